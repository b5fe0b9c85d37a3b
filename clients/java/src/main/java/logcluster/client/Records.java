package logcluster.client;

import static com.google.protobuf.CodedOutputStream.computeSInt32SizeNoTag;
import static com.google.protobuf.CodedOutputStream.computeSInt64SizeNoTag;

import com.google.protobuf.ByteString;
import com.google.protobuf.CodedInputStream;
import com.google.protobuf.CodedOutputStream;
import com.google.protobuf.UnsafeByteOperations;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import logcluster.v1.EncodedRecords;
import logcluster.v1.Header;
import logcluster.v1.OutgoingRecord;
import logcluster.v1.Record;

/** The records of a Kafka v2 batch. Its varints are the same as Protobuf's signed ones. */
final class Records {
  private Records() {}

  /** A received record whose key, value and headers are not parsed yet. */
  record Slice(ByteString data, int start, int end, long offset, long timestampMs) {
    /** The result shares the batch's bytes. */
    Record parse() {
      var body = data.substring(start, end);
      var in = body.newCodedInput();
      var record = Record.newBuilder().setOffset(offset).setTimestampMs(timestampMs);
      try {
        var key = readBytes(in, body);
        var value = readBytes(in, body);
        if (key != null) {
          record.setKey(key);
        }
        if (value != null) {
          record.setValue(value);
        }
        for (int left = in.readSInt32(); left > 0; left--) {
          var header = Header.newBuilder().setKey(readBytes(in, body).toStringUtf8());
          var content = readBytes(in, body);
          record.addHeaders(content == null ? header : header.setValue(content));
        }
      } catch (IOException e) {
        throw damaged(e);
      }
      return record.build();
    }
  }

  static List<Slice> split(EncodedRecords batch) {
    var slices = new ArrayList<Slice>();
    var in = batch.getData().newCodedInput();
    try {
      for (int left = batch.getCount(); left > 0; left--) {
        int end = in.readSInt32() + in.getTotalBytesRead();
        in.readRawByte(); // The attributes are unused.
        long delta = in.readSInt64();
        long timestampMs = batch.getBaseTimestampMs() + (batch.getIsAppendTime() ? 0 : delta);
        long offset = batch.getBaseOffset() + in.readSInt32();
        slices.add(new Slice(batch.getData(), in.getTotalBytesRead(), end, offset, timestampMs));
        in.skipRawBytes(end - in.getTotalBytesRead());
      }
    } catch (IOException e) {
      throw damaged(e);
    }
    return slices;
  }

  private static ByteString readBytes(CodedInputStream in, ByteString body) throws IOException {
    int size = in.readSInt32();
    if (size < 0) {
      return null;
    }
    in.skipRawBytes(size);
    return body.substring(in.getTotalBytesRead() - size, in.getTotalBytesRead());
  }

  private static LogClusterException damaged(IOException cause) {
    return Failure.UNKNOWN.error("the broker has sent a damaged batch", cause);
  }

  /** Returns the size of a batch that has only this record. */
  static int sizeAlone(OutgoingRecord record) {
    int length = length(record, 0, 0);
    return computeSInt32SizeNoTag(length) + length;
  }

  private static int length(OutgoingRecord record, long timestampDelta, int index) {
    int length = 1 + computeSInt64SizeNoTag(timestampDelta) + computeSInt32SizeNoTag(index);
    length += sizeOf(record.getKey()) + sizeOf(record.getValue());
    length += computeSInt32SizeNoTag(record.getHeadersCount());
    for (int i = 0; i < record.getHeadersCount(); i++) {
      var header = record.getHeaders(i);
      length += sizeOf(header.getKeyBytes()) + sizeOf(header.getValue());
    }
    return length;
  }

  /** An absent field takes one byte, like an empty one. */
  private static int sizeOf(ByteString field) {
    return computeSInt32SizeNoTag(field.size()) + field.size();
  }

  /** Collects the records of one batch. */
  static final class Builder {
    private final List<OutgoingRecord> records = new ArrayList<>();
    private final int maxBytes;
    private final long nowMs;
    private int bytes;

    /**
     * @param nowMs the timestamp of records that have none, if others in the batch have one
     */
    Builder(int maxBytes, long nowMs) {
      this.maxBytes = maxBytes;
      this.nowMs = nowMs;
    }

    /** Returns false if the record does not fit. The first one always does. */
    boolean add(OutgoingRecord record) {
      int length = length(record, records.isEmpty() ? 0 : delta(record), records.size());
      int size = computeSInt32SizeNoTag(length) + length;
      if (!records.isEmpty() && bytes + size > maxBytes) {
        return false;
      }
      bytes += size;
      return records.add(record);
    }

    EncodedRecords build() {
      var data = new byte[bytes];
      var out = CodedOutputStream.newInstance(data);
      var batch = EncodedRecords.newBuilder().setCount(records.size());
      long maxTimestampMs = 0;
      boolean hasTimestamps = false;
      for (int index = 0; index < records.size(); index++) {
        var record = records.get(index);
        hasTimestamps |= record.hasTimestampMs();
        maxTimestampMs = Math.max(maxTimestampMs, timestamp(record));
        try {
          write(out, record, index);
        } catch (IOException e) {
          throw new UncheckedIOException(e);
        }
      }
      if (hasTimestamps) {
        batch.setBaseTimestampMs(timestamp(records.get(0))).setMaxTimestampMs(maxTimestampMs);
      }
      return batch.setData(UnsafeByteOperations.unsafeWrap(data)).build();
    }

    private void write(CodedOutputStream out, OutgoingRecord record, int index) throws IOException {
      long delta = delta(record);
      out.writeSInt32NoTag(length(record, delta, index));
      out.writeRawByte(0);
      out.writeSInt64NoTag(delta);
      out.writeSInt32NoTag(index);
      writeBytes(out, record.hasKey(), record.getKey());
      writeBytes(out, record.hasValue(), record.getValue());
      out.writeSInt32NoTag(record.getHeadersCount());
      for (var header : record.getHeadersList()) {
        writeBytes(out, true, header.getKeyBytes());
        writeBytes(out, header.hasValue(), header.getValue());
      }
    }

    private static void writeBytes(CodedOutputStream out, boolean isPresent, ByteString field)
        throws IOException {
      out.writeSInt32NoTag(isPresent ? field.size() : -1);
      out.writeRawBytes(field);
    }

    private long timestamp(OutgoingRecord record) {
      return record.hasTimestampMs() ? record.getTimestampMs() : nowMs;
    }

    private long delta(OutgoingRecord record) {
      return timestamp(record) - timestamp(records.get(0));
    }
  }
}
