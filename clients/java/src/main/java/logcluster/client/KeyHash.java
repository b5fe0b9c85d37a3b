package logcluster.client;

import com.google.protobuf.ByteString;
import java.util.zip.CRC32;

/** Maps keys to partitions, like every other client of the topic. */
final class KeyHash {
  private static final int MURMUR_SEED = 0x9747b28c;
  private static final int MURMUR_FACTOR = 0x5bd1e995;

  private KeyHash() {}

  static int partition(String partitioner, ByteString key, int partitionCount) {
    long hash =
        switch (partitioner) {
          case "crc32" -> crc32(key);
          case "fnv1a" -> Math.abs((long) fnv1a(key));
          default -> murmur2(key) & Integer.MAX_VALUE;
        };
    return (int) (hash % partitionCount);
  }

  private static long crc32(ByteString key) {
    var checksum = new CRC32();
    checksum.update(key.toByteArray());
    return checksum.getValue();
  }

  private static int fnv1a(ByteString key) {
    int hash = 0x811c9dc5;
    for (int i = 0; i < key.size(); i++) {
      hash = (hash ^ (key.byteAt(i) & 0xff)) * 0x01000193;
    }
    return hash;
  }

  private static int murmur2(ByteString key) {
    int hash = MURMUR_SEED ^ key.size();
    int rest = key.size() % 4;
    for (int i = 0; i < key.size() - rest; i += 4) {
      int word = littleEndian(key, i, 4) * MURMUR_FACTOR;
      hash = (hash * MURMUR_FACTOR) ^ ((word ^ (word >>> 24)) * MURMUR_FACTOR);
    }
    if (rest > 0) {
      hash = (hash ^ littleEndian(key, key.size() - rest, rest)) * MURMUR_FACTOR;
    }
    hash = (hash ^ (hash >>> 13)) * MURMUR_FACTOR;
    return hash ^ (hash >>> 15);
  }

  private static int littleEndian(ByteString bytes, int start, int size) {
    int word = 0;
    for (int i = 0; i < size; i++) {
      word |= (bytes.byteAt(start + i) & 0xff) << (8 * i);
    }
    return word;
  }
}
