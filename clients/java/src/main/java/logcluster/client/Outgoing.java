package logcluster.client;

import com.google.protobuf.ByteString;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.function.Consumer;
import logcluster.v1.Header;
import logcluster.v1.OutgoingRecord;

/**
 * A record to send, as in {@code new Outgoing<>("ada", order).delay(Duration.ofHours(1))}. Sending
 * takes a copy, so later changes have no effect. Not thread-safe.
 */
public final class Outgoing<T> {
  private static final int MAX_ID_BYTES = 512;

  private final OutgoingRecord.Builder fields = OutgoingRecord.newBuilder();
  private final T value;
  private Duration delay = Duration.ZERO;
  private Duration timeToLive;
  private Integer priority;
  private ByteString messageId;

  /**
   * Starts a record.
   *
   * @param key selects the partition, and may be null
   * @param value null for a tombstone, which deletes its key from a compacted topic
   */
  public Outgoing(String key, T value) {
    this.value = value;
    if (key != null) {
      fields.setKey(ByteString.copyFromUtf8(key));
    }
  }

  /** Adds a header. A name may occur several times, and a value may be null. */
  public Outgoing<T> header(String name, byte[] value) {
    var header = Header.newBuilder().setKey(name);
    fields.addHeaders(value == null ? header : header.setValue(ByteString.copyFrom(value)));
    return this;
  }

  /** Makes the record enter its topic this long after it is sent. Not for transactions. */
  public Outgoing<T> delay(Duration delay) {
    this.delay = delay;
    return this;
  }

  /** Lets the record expire this long after it enters its topic. */
  public Outgoing<T> timeToLive(Duration timeToLive) {
    this.timeToLive = timeToLive;
    return this;
  }

  /** Sets the priority in queues that have priorities, from 0 (the default) to 255. */
  public Outgoing<T> priority(int priority) {
    this.priority = priority;
    return this;
  }

  /**
   * Stores the record only if its partition has not stored this ID within the topic's {@code
   * message.deduplication.ms}. Without a key, the ID selects the partition. Not for tombstones,
   * delayed records, explicit timestamps or transactions.
   */
  public Outgoing<T> messageId(String id) {
    messageId = ByteString.copyFromUtf8(id);
    return this;
  }

  /** Returns the key as UTF-8 text, or null if there is none. */
  public String key() {
    return fields.hasKey() ? fields.getKey().toStringUtf8() : null;
  }

  /** Returns the value, or null for a tombstone. */
  public T value() {
    return value;
  }

  /** Sets a binary key, the timestamp or the partition: {@code with(r -> r.setPartition(2))}. */
  public Outgoing<T> with(Consumer<OutgoingRecord.Builder> change) {
    change.accept(fields);
    return this;
  }

  ByteString messageId() {
    return messageId;
  }

  OutgoingRecord encode(Codec<T> codec, Propagator propagator) {
    validate();
    var builder = fields.clone();
    try {
      if (value != null) {
        builder.setValue(ByteString.copyFrom(codec.encoder().apply(value)));
      }
      if (!delay.isZero()) {
        builder.setDeliverAtMs(Instant.now().plus(delay).toEpochMilli());
      }
      if (timeToLive != null) {
        long startMs = Math.max(builder.getDeliverAtMs(), System.currentTimeMillis());
        long endMs = Math.addExact(startMs, timeToLive.toMillis());
        addHeader(builder, "logcluster.expires_at_ms", ByteString.copyFromUtf8("" + endMs));
      }
      if (priority != null) {
        addHeader(builder, "logcluster.priority", ByteString.copyFromUtf8("" + priority));
      }
      propagator.addTo(builder);
      if (messageId != null) {
        addHeader(builder, "logcluster.message_id", messageId);
      }
    } catch (IOException | RuntimeException e) {
      throw Failure.INVALID_RECORD.error("cannot encode the record: " + e, e);
    }
    var record = builder.build();
    if (record.getSerializedSize() > 8 << 20) {
      throw Failure.TOO_LARGE.error("the record exceeds 8 MiB", null);
    }
    return record;
  }

  private void validate() {
    if (fields.getTimestampMs() < 0) {
      throw Failure.INVALID_TIMESTAMP.error("the timestamp is negative", null);
    }
    check(priority == null || (priority >= 0 && priority <= 255), "a priority is from 0 to 255");
    check(
        timeToLive == null || timeToLive.compareTo(Duration.ofMillis(1)) >= 0,
        "the time to live must be at least 1 ms");
    boolean isDelayed = !delay.isZero() || fields.getDeliverAtMs() != 0;
    if (messageId != null) {
      check(
          !messageId.isEmpty() && messageId.size() <= MAX_ID_BYTES,
          "a message ID has from 1 to " + MAX_ID_BYTES + " bytes");
      check(!isDelayed, "a delayed record cannot have a message ID");
      check(!fields.hasTimestampMs(), "a record with a message ID cannot have a timestamp");
      if (value == null && !fields.hasValue()) {
        throw Failure.INVALID_RECORD.error("a tombstone cannot have a message ID", null);
      }
    }
  }

  private static void check(boolean condition, String message) {
    if (!condition) {
      throw Failure.INVALID_REQUEST.error(message, null);
    }
  }

  private static void addHeader(OutgoingRecord.Builder record, String name, ByteString value) {
    record.addHeaders(Header.newBuilder().setKey(name).setValue(value));
  }
}
