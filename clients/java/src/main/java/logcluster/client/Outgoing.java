package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import com.google.protobuf.ByteString;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import logcluster.v1.OutgoingRecord;

/**
 * Builds a record to send, as in {@code Outgoing.of(order).key("ada").header("source", "web")}.
 * Sending takes a copy, so later changes have no effect. Not thread-safe.
 *
 * @param <T> the type of the value
 */
public final class Outgoing<T> {
  private static final int MAX_BYTES = 8 << 20;

  private final OutgoingRecord.Builder fields = OutgoingRecord.newBuilder();
  private final T value;
  private Duration delay = Duration.ZERO;

  private Outgoing(T value) {
    this.value = value;
  }

  /** Starts a record with a value, which must not be null. */
  public static <T> Outgoing<T> of(T value) {
    return new Outgoing<>(requireNonNull(value, "the value is null; use Outgoing.tombstone"));
  }

  /** Starts a record without a value, which deletes its key from a compacted topic. */
  public static <T> Outgoing<T> tombstone(String key) {
    return new Outgoing<T>(null).key(key);
  }

  /** Starts a tombstone with a binary key. */
  public static <T> Outgoing<T> tombstone(byte[] key) {
    return new Outgoing<T>(null).key(key);
  }

  /** Sets the key, or none if null. Records with the same key go to the same partition. */
  public Outgoing<T> key(String key) {
    return key(utf8(key));
  }

  /** Sets a binary key, or none if null. */
  public Outgoing<T> key(byte[] key) {
    if (key == null) {
      fields.clearKey();
    } else {
      fields.setKey(ByteString.copyFrom(key));
    }
    return this;
  }

  /** Adds a header. A name may occur several times, and a value may be null. */
  public Outgoing<T> header(String name, String value) {
    return header(name, utf8(value));
  }

  /** Adds a binary header. */
  public Outgoing<T> header(String name, byte[] value) {
    var header = logcluster.v1.Header.newBuilder().setKey(name);
    fields.addHeaders(value == null ? header : header.setValue(ByteString.copyFrom(value)));
    return this;
  }

  /** Sets the timestamp. The default is the broker's time. */
  public Outgoing<T> timestamp(Instant timestamp) {
    fields.setTimestampMs(timestamp.toEpochMilli());
    return this;
  }

  /** Chooses the partition, regardless of the key. */
  public Outgoing<T> partition(int partition) {
    fields.setPartition(partition);
    return this;
  }

  /** Makes the record enter its topic this long after it is sent. Not for transactions. */
  public Outgoing<T> delay(Duration delay) {
    Client.require(!delay.isNegative(), "the delay must not be negative");
    this.delay = delay;
    return this;
  }

  OutgoingRecord encode(Codec<T> codec) {
    var builder = fields.build().toBuilder();
    try {
      if (value != null) {
        builder.setValue(ByteString.copyFrom(codec.encode(value)));
      }
      if (!delay.isZero()) {
        builder.setDeliverAtMs(Instant.now().plus(delay).toEpochMilli());
      }
    } catch (IOException | RuntimeException e) {
      throw Failure.INVALID_RECORD.error("cannot encode the record: " + e, e);
    }
    var record = builder.build();
    if (record.getSerializedSize() > MAX_BYTES) {
      throw Failure.TOO_LARGE.error(
          "a record of " + record.getSerializedSize() + " bytes exceeds 8 MiB");
    }
    return record;
  }

  private static byte[] utf8(String text) {
    return text == null ? null : text.getBytes(UTF_8);
  }
}
