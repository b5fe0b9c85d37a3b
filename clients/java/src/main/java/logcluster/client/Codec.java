package logcluster.client;

import static com.fasterxml.jackson.databind.DeserializationFeature.ACCEPT_FLOAT_AS_INT;
import static com.fasterxml.jackson.databind.DeserializationFeature.FAIL_ON_TRAILING_TOKENS;
import static com.fasterxml.jackson.databind.DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES;
import static com.fasterxml.jackson.databind.SerializationFeature.WRITE_DATES_AS_TIMESTAMPS;
import static com.fasterxml.jackson.databind.SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import com.google.protobuf.MessageLite;
import java.io.IOException;
import java.nio.ByteBuffer;

/**
 * Converts values to and from bytes, as in {@code new Codec<>(Order::toByteArray,
 * Order::parseFrom)}. Both functions must be thread-safe. They are not called for tombstones.
 * {@link SchemaRegistry} makes the codecs that use a schema registry.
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

  /**
   * Uses Jackson. Unknown properties are ignored, and {@code java.time} values are ISO 8601. An
   * integer beyond 2^53 is refused if its field would round it.
   */
  public static <T> Codec<T> json(Class<T> type) {
    return new Codec<>(
        JSON::writeValueAsBytes,
        bytes -> {
          try (var parser = new ExactJsonParser(JSON.createParser(unframed(bytes)))) {
            return JSON.readValue(parser, type);
          }
        });
  }

  /** Uses Protobuf without a registry, as in {@code protobuf(Order.getDefaultInstance())}. */
  @SuppressWarnings("unchecked") // A message's parser returns the message's own class.
  public static <T extends MessageLite> Codec<T> protobuf(T prototype) {
    var parser = prototype.getParserForType();
    return new Codec<>(MessageLite::toByteArray, bytes -> (T) parser.parseFrom(unframed(bytes)));
  }

  /** Neither UTF-8 JSON nor Protobuf can start with a zero byte. */
  private static byte[] unframed(byte[] bytes) throws IOException {
    if (bytes.length > 0 && bytes[0] == 0) {
      throw new IOException(
          "the value starts with a zero byte; if it has a schema ID, use a registry codec");
    }
    return bytes;
  }
}
