package logcluster.client;

import logcluster.v1.OutgoingRecord;

/** A record that a transaction writes. */
public record Output<T>(String topic, Codec<T> codec, Outgoing<T> record) {
  OutgoingRecord encode(Propagator propagator) {
    if (record.messageId() != null) {
      throw Failure.INVALID_REQUEST.error("a record in a transaction cannot have an ID", null);
    }
    return record.encode(codec, propagator);
  }
}
