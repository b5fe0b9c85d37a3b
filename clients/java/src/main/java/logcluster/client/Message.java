package logcluster.client;

import java.io.IOException;

/** A received record. */
public final class Message<T> {
  private final String topic;
  private final int partition;
  private final logcluster.v1.Record record;
  private final Codec<T> codec;
  private volatile T value;

  Message(String topic, int partition, logcluster.v1.Record record, Codec<T> codec) {
    this.topic = topic;
    this.partition = partition;
    this.record = record;
    this.codec = codec;
  }

  /** Returns the name of the record's topic. */
  public String topic() {
    return topic;
  }

  /** Returns the number of the record's partition. */
  public int partition() {
    return partition;
  }

  /** Returns the offset, timestamp and headers, and the bytes of the key and the value. */
  public logcluster.v1.Record record() {
    return record;
  }

  /** Returns the key as UTF-8 text, or null if there is none. */
  public String key() {
    return record.hasKey() ? record.getKey().toStringUtf8() : null;
  }

  /**
   * Returns the decoded value, or null for a tombstone.
   *
   * @throws LogClusterException {@code UndecodableRecord}. To skip the record, catch this inside
   *     the loop. Such a record is always alone in its batch.
   */
  public T value() {
    try {
      if (value == null && record.hasValue()) {
        value = codec.decoder().apply(record.getValue().toByteArray());
      }
      return value;
    } catch (IOException | RuntimeException e) {
      throw Failure.UNDECODABLE.error("cannot decode " + this + ": " + e, e);
    }
  }

  boolean isDecodable() {
    try {
      value();
      return true;
    } catch (LogClusterException e) {
      return false;
    }
  }

  /** Returns the topic, partition and offset, as in {@code orders/2@17}. */
  @Override
  public String toString() {
    return topic + "/" + partition + "@" + record.getOffset();
  }
}
