package logcluster.client;

import logcluster.v1.OutgoingRecord;

/** A record that a transaction writes. */
public record Output<T>(String topic, Codec<T> codec, Outgoing<T> record) {
  OutgoingRecord encode() {
    return record.encode(codec);
  }
}
