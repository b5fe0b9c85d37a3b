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
  private final OutgoingRecord.Builder fields = OutgoingRecord.newBuilder();
  private final T value;
  private Duration delay = Duration.ZERO;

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

  /** Sets a binary key, the timestamp or the partition: {@code with(r -> r.setPartition(2))}. */
  public Outgoing<T> with(Consumer<OutgoingRecord.Builder> change) {
    change.accept(fields);
    return this;
  }

  OutgoingRecord encode(Codec<T> codec) {
    var builder = fields.clone();
    try {
      if (value != null) {
        builder.setValue(ByteString.copyFrom(codec.encoder().apply(value)));
      }
      if (!delay.isZero()) {
        builder.setDeliverAtMs(Instant.now().plus(delay).toEpochMilli());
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
}
