package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.ByteBuffer;

/**
 * Converts values to and from bytes. A codec must be thread-safe. It is not called for tombstones.
 *
 * @param <T> the type of the values
 */
public interface Codec<T> {
  /** Returns the bytes to store. The client copies them. */
  byte[] encode(T value) throws IOException;

  /** Returns the value of stored bytes. The codec may keep the array. */
  T decode(byte[] bytes) throws IOException;

  /** Leaves bytes unchanged. */
  static Codec<byte[]> bytes() {
    return of(bytes -> bytes, bytes -> bytes);
  }

  /** Uses UTF-8, and refuses to decode anything else. */
  static Codec<String> string() {
    return of(
        text -> text.getBytes(UTF_8),
        bytes -> UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString());
  }

  /** Uses Jackson. Unknown properties are ignored, and {@code java.time} values are ISO 8601. */
  static <T> Codec<T> json(Class<T> type) {
    return json(JsonCodec.MAPPER, type);
  }

  /** Like {@link #json(Class)}, for a generic type such as {@code List<Order>}. */
  static <T> Codec<T> json(TypeReference<T> type) {
    return new JsonCodec<>(JsonCodec.MAPPER, JsonCodec.MAPPER.constructType(type));
  }

  /** Uses your own Jackson mapper. */
  static <T> Codec<T> json(ObjectMapper mapper, Class<T> type) {
    return new JsonCodec<>(mapper, mapper.constructType(type));
  }

  /** Combines two functions, as in {@code Codec.of(Order::toByteArray, Order::parseFrom)}. */
  static <T> Codec<T> of(Conversion<T, byte[]> encoder, Conversion<byte[], T> decoder) {
    return new Codec<>() {
      @Override
      public byte[] encode(T value) throws IOException {
        return encoder.apply(value);
      }

      @Override
      public T decode(byte[] bytes) throws IOException {
        return decoder.apply(bytes);
      }
    };
  }

  /** One direction of a codec. */
  @FunctionalInterface
  interface Conversion<A, B> {
    B apply(A input) throws IOException;
  }
}
