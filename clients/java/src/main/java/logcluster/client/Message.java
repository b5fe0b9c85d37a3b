package logcluster.client;

import java.io.IOException;
import logcluster.v1.Record;

/** A received record. */
public final class Message<T> {
  /** What the messages of one subscription's partition, or of one response, have in common. */
  record Origin<T>(String topic, int partition, Codec<T> codec, Propagator propagator) {}

  private final Origin<T> origin;
  private final Records.Slice slice;
  private final Runnable acknowledge;
  private volatile Record record;
  private volatile T value;
  private volatile boolean acknowledged;

  Message(Origin<T> origin, Records.Slice slice, Runnable acknowledge) {
    this.origin = origin;
    this.slice = slice;
    this.acknowledge = acknowledge;
  }

  Message(Origin<T> origin, Record record, Runnable acknowledge) {
    this(origin, (Records.Slice) null, acknowledge);
    this.record = record;
  }

  /** Returns a message for a unit test. It is at offset 0, and needs no cluster. */
  public static <T> Message<T> of(String topic, Codec<T> codec, Outgoing<T> content) {
    var sent = content.encode(codec, Propagator.NONE);
    var record = Record.newBuilder().addAllHeaders(sent.getHeadersList());
    record.setTimestampMs(
        sent.hasTimestampMs() ? sent.getTimestampMs() : System.currentTimeMillis());
    if (sent.hasKey()) {
      record.setKey(sent.getKey());
    }
    if (sent.hasValue()) {
      record.setValue(sent.getValue());
    }
    var origin = new Origin<>(topic, sent.getPartition(), codec, Propagator.NONE);
    return new Message<>(origin, record.build(), () -> {});
  }

  /** Returns the name of the record's topic. */
  public String topic() {
    return origin.topic;
  }

  /** Returns the number of the record's partition. */
  public int partition() {
    return origin.partition;
  }

  /** Returns the record's offset in its partition. */
  public long offset() {
    return slice == null ? record.getOffset() : slice.offset();
  }

  /** Returns the offset, timestamp and headers, and the bytes of the key and the value. */
  public Record record() {
    if (record == null) {
      record = slice.parse();
    }
    return record;
  }

  /** Returns the key as UTF-8 text, or null if there is none. */
  public String key() {
    return record().hasKey() ? record().getKey().toStringUtf8() : null;
  }

  /**
   * Returns the decoded value, or null for a tombstone.
   *
   * @throws LogClusterException {@code UndecodableRecord}. To skip the record, catch this inside
   *     the loop. Such a record is always alone in its batch.
   */
  public T value() {
    try {
      if (value == null && record().hasValue()) {
        value = origin.codec.decoder().apply(record().getValue().toByteArray());
      }
      return value;
    } catch (IOException | RuntimeException e) {
      throw Failure.UNDECODABLE.error("cannot decode " + this + ": " + e, e);
    }
  }

  /**
   * Marks the record as processed, from any thread and in any order. It is committed once its
   * outputs are stored and the earlier records of its partition are acknowledged. For the message
   * of a job, this is {@link Job#ack}.
   */
  public void ack() {
    acknowledge.run();
    acknowledged = true;
  }

  /** Returns whether {@link #ack} was called on this message, for example by a tested handler. */
  public boolean isAcknowledged() {
    return acknowledged;
  }

  /**
   * Makes the record's trace context current until the scope is closed. Handlers have it already.
   */
  public Propagator.Scope enterTrace() {
    return origin.propagator.enter(this);
  }

  Origin<T> origin() {
    return origin;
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
    return topic() + "/" + partition() + "@" + offset();
  }
}
