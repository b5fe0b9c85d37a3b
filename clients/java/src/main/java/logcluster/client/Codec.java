package logcluster.client;

import static com.fasterxml.jackson.databind.DeserializationFeature.ACCEPT_FLOAT_AS_INT;
import static com.fasterxml.jackson.databind.DeserializationFeature.FAIL_ON_TRAILING_TOKENS;
import static com.fasterxml.jackson.databind.DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES;
import static com.fasterxml.jackson.databind.SerializationFeature.WRITE_DATES_AS_TIMESTAMPS;
import static com.fasterxml.jackson.databind.SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import java.io.IOException;
import java.nio.ByteBuffer;

/**
 * Converts values to and from bytes, as in {@code new Codec<>(Order::toByteArray,
 * Order::parseFrom)}. Both functions must be thread-safe. They are not called for tombstones.
 */
public record Codec<T>(Conversion<T, byte[]> encoder, Conversion<byte[], T> decoder) {
  /** One direction of a codec. */
  public interface Conversion<A, B> {
    B apply(A input) throws IOException;
  }

  private static final ObjectMapper JSON =
      new ObjectMapper()
          .registerModule(new JavaTimeModule())
          .disable(WRITE_DATES_AS_TIMESTAMPS, WRITE_DURATIONS_AS_TIMESTAMPS)
          .disable(FAIL_ON_UNKNOWN_PROPERTIES, ACCEPT_FLOAT_AS_INT)
          .enable(FAIL_ON_TRAILING_TOKENS);

  /** Leaves bytes unchanged. */
  public static Codec<byte[]> bytes() {
    return new Codec<>(bytes -> bytes, bytes -> bytes);
  }

  /** Uses UTF-8, and refuses to decode anything else. */
  public static Codec<String> string() {
    return new Codec<>(
        text -> text.getBytes(UTF_8),
        bytes -> UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString());
  }

  /** Uses Jackson. Unknown properties are ignored, and {@code java.time} values are ISO 8601. */
  public static <T> Codec<T> json(Class<T> type) {
    return new Codec<>(JSON::writeValueAsBytes, bytes -> JSON.readValue(bytes, type));
  }
}
