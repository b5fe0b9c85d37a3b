package logcluster.client;

import com.google.protobuf.CodedInputStream;
import com.google.protobuf.CodedOutputStream;
import com.google.protobuf.InvalidProtocolBufferException;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/**
 * The registry's framing: a zero byte, the schema ID, and for Protobuf the message's position,
 * which is its index in the file and then in each enclosing message. JSON has an empty position.
 */
record Framing(int id, List<Integer> position) {
  private static final int PREFIX_BYTES = 5;
  private static final int MAX_INDEXES = 100;
  private static final List<Integer> FIRST = List.of(0);

  record Value(Framing framing, byte[] payload) {}

  byte[] wrap(byte[] payload) throws IOException {
    var bytes = new ByteArrayOutputStream(PREFIX_BYTES + 1 + position.size() + payload.length);
    bytes.write(ByteBuffer.allocate(PREFIX_BYTES).putInt(1, id).array());
    if (position.equals(FIRST)) {
      bytes.write(0);
    } else if (!position.isEmpty()) {
      var indexes = CodedOutputStream.newInstance(bytes, 0);
      indexes.writeSInt32NoTag(position.size());
      for (int index : position) {
        indexes.writeSInt32NoTag(index);
      }
      indexes.flush();
    }
    bytes.write(payload);
    return bytes.toByteArray();
  }

  static byte[] unwrapJson(byte[] data) throws IOException {
    readId(data);
    if (data.length > PREFIX_BYTES && data[PREFIX_BYTES] == 0) {
      throw new IOException("the value has a schema ID, but is not JSON");
    }
    return Arrays.copyOfRange(data, PREFIX_BYTES, data.length);
  }

  static Value unwrapProtobuf(byte[] data) throws IOException {
    int id = readId(data);
    var indexes = CodedInputStream.newInstance(data, PREFIX_BYTES, data.length - PREFIX_BYTES);
    var position = new ArrayList<Integer>();
    for (int count = readNumber(indexes, MAX_INDEXES); count > 0; count--) {
      position.add(readNumber(indexes, Integer.MAX_VALUE));
    }
    var payload = Arrays.copyOfRange(data, PREFIX_BYTES + indexes.getTotalBytesRead(), data.length);
    return new Value(new Framing(id, position.isEmpty() ? FIRST : position), payload);
  }

  private static int readId(byte[] data) throws IOException {
    int id = data.length >= PREFIX_BYTES && data[0] == 0 ? ByteBuffer.wrap(data).getInt(1) : 0;
    if (id <= 0) {
      throw new IOException(
          "the value does not start with a zero byte and a schema ID;"
              + " it was written without a registry");
    }
    return id;
  }

  private static int readNumber(CodedInputStream indexes, int max) throws IOException {
    int number = indexes.isAtEnd() ? -1 : indexes.readSInt32();
    if (number < 0 || number > max) {
      throw new InvalidProtocolBufferException("the value has a schema ID, but is not Protobuf");
    }
    return number;
  }
}
