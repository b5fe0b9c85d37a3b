package logcluster.client;

import java.io.IOException;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import logcluster.v1.TransactRequest;

/**
 * A received record: a {@link Message} of a subscription, or a {@link Job} of a queue.
 *
 * @param <T> the type of the value
 */
public abstract sealed class Delivery<T> permits Message, Job {
  enum State {
    /** Will be acknowledged automatically. */
    OPEN,
    IN_TRANSACTION,
    /** Will be delivered again, unless the application acknowledges it or commits it after all. */
    FAILED,
    /** Like FAILED, but another transaction could duplicate the effect of an earlier one. */
    IN_DOUBT,
    ACKNOWLEDGED,
    /** Given back without an acknowledgement. */
    RETURNED
  }

  final logcluster.v1.Record record;
  volatile State state = State.OPEN;

  private final String topic;
  private final int partition;
  private final Codec<T> codec;
  private volatile T value;
  private TransactRequest.Builder transaction;

  Delivery(String topic, int partition, logcluster.v1.Record record, Codec<T> codec) {
    this.topic = topic;
    this.partition = partition;
    this.record = record;
    this.codec = codec;
  }

  /** Returns the name of the record's topic. */
  public String topic() {
    return topic;
  }

  /** Returns the record's partition. */
  public int partition() {
    return partition;
  }

  /** Returns the record's position in its partition. */
  public long offset() {
    return record.getOffset();
  }

  /** Returns the time that the producer or the broker gave the record. */
  public Instant timestamp() {
    return Instant.ofEpochMilli(record.getTimestampMs());
  }

  /** Returns the key as UTF-8 text, or null if there is none. */
  public String key() {
    return record.hasKey() ? record.getKey().toStringUtf8() : null;
  }

  /** Returns a copy of the key, or null if there is none. */
  public byte[] keyBytes() {
    return record.hasKey() ? record.getKey().toByteArray() : null;
  }

  /**
   * Returns the decoded value, or null for a tombstone.
   *
   * @throws LogClusterException {@code UndecodableRecord}. To skip the record, catch this inside
   *     the loop.
   */
  public T value() {
    try {
      if (value == null && !isTombstone()) {
        value = codec.decode(valueBytes());
      }
      return value;
    } catch (IOException | RuntimeException e) {
      var facts =
          Map.of(
              "topic",
              topic,
              "partition",
              Integer.toString(partition),
              "offset",
              Long.toString(offset()));
      throw Failure.UNDECODABLE.error(
          "cannot decode " + this + ": " + e,
          "Check that the codec matches the producer's.",
          facts,
          e);
    }
  }

  /** Returns a copy of the stored value, or null for a tombstone. */
  public byte[] valueBytes() {
    return isTombstone() ? null : record.getValue().toByteArray();
  }

  /** Returns whether the record has no value. */
  public boolean isTombstone() {
    return !record.hasValue();
  }

  /** Returns all headers, in order. */
  public List<Header> headers() {
    return record.getHeadersList().stream()
        .map(h -> new Header(h.getKey(), h.hasValue() ? h.getValue().toByteArray() : null))
        .toList();
  }

  /** Returns the text of the last header with this name. */
  public Optional<String> header(String name) {
    return headers().stream()
        .filter(header -> header.name().equals(name))
        .reduce((earlier, later) -> later)
        .map(Header::text);
  }

  /** Marks the record as processed now, instead of automatically. A second call does nothing. */
  public abstract void acknowledge();

  /** Returns the topic, partition and offset, as in {@code orders/2@17}. */
  @Override
  public String toString() {
    return topic + "/" + partition + "@" + offset();
  }

  /**
   * Makes this an input of a transaction, or returns false if it has to be delivered again first.
   */
  abstract boolean enlist(TransactRequest.Builder request);

  /** Receives the outcome of a transaction: ACKNOWLEDGED, FAILED or IN_DOUBT. */
  abstract void conclude(TransactRequest.Builder request, State outcome);

  final boolean enter(TransactRequest.Builder request) {
    return switch (state) {
      case OPEN, FAILED -> {
        state = State.IN_TRANSACTION;
        transaction = request;
        yield true;
      }
      case IN_DOUBT, RETURNED -> false;
      case ACKNOWLEDGED, IN_TRANSACTION -> throw misuse();
    };
  }

  /** Returns whether the outcome applies, as it does to an input that was not enlisted yet. */
  final boolean leave(TransactRequest.Builder request) {
    boolean applies = state == State.OPEN || isIn(request);
    if (applies) {
      transaction = null;
    }
    return applies;
  }

  final boolean isIn(TransactRequest.Builder request) {
    return state == State.IN_TRANSACTION && transaction == request;
  }

  /** Returns whether the application can still decide what happens to the record. */
  final boolean isUndecided() {
    return state == State.OPEN || state == State.FAILED || state == State.IN_DOUBT;
  }

  final IllegalStateException misuse() {
    String reason =
        switch (state) {
          case ACKNOWLEDGED -> "is already acknowledged";
          case IN_TRANSACTION -> "is in a running transaction";
          default -> "has been given back";
        };
    return new IllegalStateException(this + " " + reason);
  }
}
