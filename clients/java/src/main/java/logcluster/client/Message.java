package logcluster.client;

import java.io.IOException;

/**
 * A received record.
 *
 * @param record has the offset, timestamp and headers, and the bytes of the key and the value
 */
public record Message<T>(String topic, int partition, logcluster.v1.Record record, Codec<T> codec) {
  /** Returns the key as UTF-8 text, or null if there is none. */
  public String key() {
    return record.hasKey() ? record.getKey().toStringUtf8() : null;
  }

  /**
   * Decodes the value, or returns null for a tombstone.
   *
   * @throws LogClusterException {@code UndecodableRecord}. To skip the record, catch this inside
   *     the loop.
   */
  public T value() {
    try {
      return record.hasValue() ? codec.decoder().apply(record.getValue().toByteArray()) : null;
    } catch (IOException | RuntimeException e) {
      throw Failure.UNDECODABLE.error("cannot decode " + this + ": " + e, e);
    }
  }

  /** Returns the topic, partition and offset, as in {@code orders/2@17}. */
  @Override
  public String toString() {
    return topic + "/" + partition + "@" + record.getOffset();
  }
}
