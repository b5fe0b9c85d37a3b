package example;

import static com.google.protobuf.ByteString.copyFromUtf8;
import static example.Cluster.check;
import static example.Cluster.deadline;
import static example.Cluster.receive;
import static example.Cluster.send;

import java.util.List;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.Executors;
import logcluster.v1.*;

/**
 * Writes numbered records with ProduceStream while it reads them back with FetchStream. If the leader fails, both
 * continue on the new one, and no record is lost, duplicated or reordered. It must be the topic's only producer.
 */
public final class Main {
  private static final int BATCH_RECORDS = 5;
  /** The broker recognizes a retry of the last five batches. */
  private static final int BATCHES_IN_FLIGHT = 5;
  private static final int HEARTBEAT_MS = 500;

  private final Cluster cluster;
  private final String topic;
  private final int count;
  private int acked;
  private int read;
  private long offset;

  private Main(String bootstrap, String topic, int count) {
    this.cluster = new Cluster(List.of(bootstrap.split(",")), topic);
    this.topic = topic;
    this.count = count;
  }

  public static void main(String[] args) {
    String count = args.length == 3 ? args[2] : "10";
    if (args.length < 2 || args.length > 3 || !count.matches("[1-9]\\d{0,8}")) {
      System.err.println("usage: example.Main HOST:PORT[,...] TOPIC [COUNT]");
      System.exit(2);
    }
    try {
      new Main(args[0], args[1], Integer.parseInt(count)).run();
    } catch (Exception error) {
      System.err.println("failed: " + error);
      System.exit(1);
    }
  }

  private void run() throws Exception {
    createTopic();
    long start = endOffset();
    offset = start;
    var threads = Executors.newFixedThreadPool(2);
    var both = new ExecutorCompletionService<Void>(threads);
    both.submit(this::produce);
    both.submit(this::consume);
    threads.shutdown();
    both.take().get();
    both.take().get();
    System.out.printf("wrote %d records from offset %d on%nread %d records%n", acked, start, read);
  }

  private void createTopic() throws Exception {
    var request = CreateTopicsRequest.newBuilder();
    request.addTopicsBuilder().setName(topic).setPartitions(1);
    cluster.onAnyBroker("create topic", (broker, alive) -> {
      var admin = AdminServiceGrpc.newBlockingV2Stub(broker).withDeadline(deadline());
      var error = admin.createTopics(request.build()).getTopics(0).getError();
      if (!error.getName().equals("TopicAlreadyExists")) check(error);
      return null;
    });
  }

  private long endOffset() throws Exception {
    var request = ListOffsetsRequest.newBuilder();
    request.addPartitionsBuilder().setTopic(topic).setPosition(OffsetPosition.OFFSET_POSITION_LATEST);
    return cluster.onLeader("list offsets", (leader, alive) -> {
      var data = DataServiceGrpc.newBlockingV2Stub(leader).withDeadline(deadline());
      var partition = data.listOffsets(request.build()).getPartitions(0);
      check(partition.getError());
      return partition.getOffset();
    });
  }

  private Void produce() throws Exception {
    var producer = cluster.onAnyBroker("init producer", (broker, alive) ->
        DataServiceGrpc.newBlockingV2Stub(broker).withDeadline(deadline())
            .initProducerId(InitProducerIdRequest.getDefaultInstance()));
    return cluster.onLeader("produce", (leader, alive) -> {
      var stream = DataServiceGrpc.newBlockingV2Stub(leader).produceStream();
      // Resend everything unacknowledged. The first batch goes alone, in case the leader does not know the producer.
      for (int sent = acked, window = 1; acked < count; window = BATCHES_IN_FLIGHT) {
        for (; sent < Math.min(count, acked + window * BATCH_RECORDS); sent += BATCH_RECORDS) {
          send(stream, batch(producer, sent));
        }
        check(receive(stream).getResponse().getPartitions(0).getError());
        acked = Math.min(acked + BATCH_RECORDS, count);
        System.out.println("acknowledged " + acked + " records");
        alive.run();
      }
      stream.halfClose();
      return null;
    });
  }

  /** Returns the same records and sequence on every retry. */
  private ProduceStreamRequest batch(InitProducerIdResponse producer, int first) {
    var request = ProduceRequest.newBuilder().setAcks(Acks.ACKS_ALL);
    var list = request.addPartitionsBuilder().setTopic(topic).getRecordsBuilder();
    list.getProducerBuilder()
        .setProducerId(producer.getProducerId())
        .setProducerEpoch(producer.getProducerEpoch())
        .setBaseSequence(first);
    for (int number = first; number < Math.min(first + BATCH_RECORDS, count); number++) {
      list.addRecordsBuilder()
          .setKey(copyFromUtf8("key-" + number))
          .setValue(copyFromUtf8("{\"from\": \"java\", \"number\": " + number + "}"));
    }
    return ProduceStreamRequest.newBuilder().setRequest(request).build();
  }

  private Void consume() throws Exception {
    return cluster.onLeader("fetch", (leader, alive) -> {
      var request = FetchRequest.newBuilder()
          .setMaxWaitMs(HEARTBEAT_MS)
          .setMinBytes(1)
          .setFormat(FetchFormat.FETCH_FORMAT_RECORDS)
          .addPartitions(FetchPartition.newBuilder().setTopic(topic).setFetchOffset(offset));
      var stream = DataServiceGrpc.newBlockingV2Stub(leader)
          .fetchStream(FetchStreamRequest.newBuilder().setRequest(request).build());
      while (read < count) {
        for (var partition : receive(stream).getResponse().getPartitionsList()) {
          check(partition.getError());
          for (var record : partition.getRecordsList()) {
            String key = record.getKey().toStringUtf8();
            if (!key.equals("key-" + read)) {
              throw new IllegalStateException("offset " + record.getOffset() + " has key " + key + ", not key-" + read);
            }
            System.out.println(record.getOffset() + " " + key + " " + record.getValue().toStringUtf8());
            read++;
          }
          offset = partition.getNextOffset();
        }
        alive.run();
      }
      return null;
    });
  }
}
