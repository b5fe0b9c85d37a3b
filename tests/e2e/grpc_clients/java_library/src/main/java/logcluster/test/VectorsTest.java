package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getSendBatchesMethod;
import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.google.protobuf.ByteString;
import java.io.File;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import logcluster.client.Codec;
import logcluster.client.Message;
import logcluster.client.Outgoing;
import logcluster.v1.EncodedRecords;
import logcluster.v1.Header;
import logcluster.v1.PartitionRecords;
import logcluster.v1.Record;
import logcluster.v1.SubscribeResponse;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Checks the key hashes and the record format against those of the broker. */
class VectorsTest extends FakeBroker {
  private JsonNode vectors;

  @BeforeEach
  void load() throws IOException {
    vectors = new ObjectMapper().readTree(new File(System.getProperty("vectors")));
  }

  private static ByteString binary(JsonNode text) throws IOException {
    return ByteString.copyFrom(text.binaryValue());
  }

  private static List<Record> records(JsonNode batch) throws IOException {
    var records = new ArrayList<Record>();
    for (var each : batch.get("records")) {
      var record = Record.newBuilder().setOffset(each.get("offset_delta").asLong());
      long baseMs = batch.get("base_timestamp_ms").asLong();
      record.setTimestampMs(baseMs + each.get("timestamp_delta_ms").asLong());
      if (each.hasNonNull("key")) {
        record.setKey(binary(each.get("key")));
      }
      if (each.hasNonNull("value")) {
        record.setValue(binary(each.get("value")));
      }
      for (var pair : each.get("headers")) {
        var header = Header.newBuilder().setKey(pair.get("key").asText());
        record.addHeaders(
            pair.hasNonNull("value") ? header.setValue(binary(pair.get("value"))) : header);
      }
      records.add(record.build());
    }
    return records;
  }

  private static Outgoing<byte[]> outgoing(Record record) {
    return new Outgoing<>(null, record.hasValue() ? record.getValue().toByteArray() : null)
        .with(fields -> {
          fields.setTimestampMs(record.getTimestampMs()).addAllHeaders(record.getHeadersList());
          if (record.hasKey()) {
            fields.setKey(record.getKey());
          }
        });
  }

  @Test
  void keysHaveTheBrokersPartitions() throws Exception {
    var counts = vectors.get("partition_counts");
    for (var partitioner : vectors.get("partitioners").properties()) {
      for (int i = 0; i < counts.size(); i++) {
        var layout = layout(counts.get(i).asInt()).setPartitioner(partitioner.getKey());
        var producer = producer(Codec.bytes(), layout);
        for (var vector : partitioner.getValue()) {
          var key = binary(vector.get("key"));
          var sent = producer.send(new Outgoing<byte[]>(null, null).with(r -> r.setKey(key)));
          take(getSendBatchesMethod()).reply(stored(0));
          assertEquals(vector.get("partitions").get(i).asInt(), sent.get().partition());
        }
      }
    }
  }

  @Test
  void recordsAreEncodedLikeTheBrokers() throws Exception {
    var producer = producer(Codec.bytes(), layout(1));
    producer.send(null, null);
    var call = take(getSendBatchesMethod());
    for (var batch : vectors.get("batches")) {
      var records = records(batch);
      if (records.get(records.size() - 1).getOffset() >= records.size()) {
        continue; // Only compaction leaves gaps.
      }
      records.forEach(record -> producer.send(outgoing(record)));
      call.reply(stored(0));
      call = take(getSendBatchesMethod());
      var expected = EncodedRecords.newBuilder().setData(binary(batch.get("data")));
      expected.setCount(records.size()).setBaseTimestampMs(batch.get("base_timestamp_ms").asLong());
      records.stream()
          .mapToLong(Record::getTimestampMs)
          .max()
          .ifPresent(expected::setMaxTimestampMs);
      assertEquals(expected.build(), call.request.getBatches(0).getRecords());
    }
  }

  @Test
  void theBrokersRecordsAreDecoded() throws Exception {
    for (var batch : vectors.get("batches")) {
      var records = records(batch);
      var encoded = EncodedRecords.newBuilder().setData(binary(batch.get("data")));
      encoded.setCount(records.size()).setBaseTimestampMs(batch.get("base_timestamp_ms").asLong());
      var opening = async(() -> client.subscribe("t", Codec.bytes(), options -> {}));
      var partition = PartitionRecords.newBuilder().addBatches(encoded);
      take(getSubscribeMethod())
          .rpc
          .sendMessage(SubscribeResponse.newBuilder().addPartitions(partition).build());
      try (var subscription = opening.get()) {
        assertEquals(records, subscription.next(100).stream().map(Message::record).toList());
      }
    }
  }
}
