package logcluster.test;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendBatchesMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Deadline;
import io.grpc.Status;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Logger;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Outgoing;
import logcluster.client.Output;
import logcluster.client.Position;
import logcluster.client.Producer;
import logcluster.client.Propagator;
import logcluster.v1.ErrorDetail;
import logcluster.v1.OpenProducerResponse;
import logcluster.v1.OutgoingBatch;
import logcluster.v1.SendBatchesRequest;
import logcluster.v1.SendBatchesResponse;
import logcluster.v1.SendFailure;
import logcluster.v1.StoredRecord;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class ProducerTest extends FakeBroker {
  private static final byte[] VALUE = {1};
  private Producer<byte[]> producer;

  @BeforeEach
  void open() throws Exception {
    producer = producer(Codec.bytes(), layout(1));
  }

  private static Outgoing<byte[]> to(int partition, byte[] value) {
    return new Outgoing<>(null, value).with(record -> record.setPartition(partition));
  }

  private Call<SendBatchesRequest, SendBatchesResponse> inFlight() throws Exception {
    producer.send(to(0, VALUE));
    return take(getSendBatchesMethod());
  }

  private static String text(OutgoingBatch batch) {
    return batch.getRecords().getData().toStringUtf8();
  }

  @Test
  void aRetryIsUnchangedAndAnAbandonedBatchIsCounted() throws Exception {
    inFlight().reply(stored(0));
    var failing = producer.send(null, VALUE);
    var first = take(getSendBatchesMethod());
    var batch = first.request.getBatches(0);
    assertEquals(bytes("STORED"), batch.getLaneToken());
    producer.send(null, VALUE);
    first.end(Status.UNAVAILABLE);
    var second = take(getSendBatchesMethod());
    assertEquals(List.of(batch.toBuilder().setIsRetry(true).build()), batches(second));
    assertFalse(batch.getIsRetry());
    second.refuse("TopicAuthorizationFailed", false);
    assertFalse(errorOf(failing).isDefinite());
    var third = take(getSendBatchesMethod());
    assertEquals(batch.toBuilder().setAbandonedCount(1).build(), third.request.getBatches(0));
    third.reply(stored(0));
    assertThrows(LogClusterException.class, producer::flush);
    producer.flush();
    assertEquals(0, inFlight().request.getBatches(0).getAbandonedCount());
  }

  private static List<OutgoingBatch> batches(Call<SendBatchesRequest, ?> call) {
    return call.request.getBatchesList();
  }

  @Test
  void theNextRequestFollowsTheQuota() throws Exception {
    var first = inFlight();
    var reused = new byte[1];
    for (reused[0] = 'a'; reused[0] <= 'c'; reused[0]++) {
      producer.send(null, reused);
    }
    var throttle = Deadline.after(190, MILLISECONDS);
    var limited = layout(1).setMaxRequestBytes(1);
    first.reply(stored(0).toBuilder().setThrottleMs(200).setLayout(limited).build());
    var batch = take(getSendBatchesMethod()).request.getBatches(0);
    assertTrue(batch.getRecords().getCount() == 1 && text(batch).contains("a"));
    assertTrue(throttle.isExpired());
  }

  @Test
  void aPendingPartitionDelaysNoOtherAndGetsNoKeylessRecords() throws Exception {
    producer = producer(Codec.bytes(), layout(2));
    inFlight().reply(results(result("PENDING")));
    var repeated = take(getSendBatchesMethod());
    var behind = producer.send(to(0, VALUE));
    for (int offset = 0; offset < 3; offset++) {
      var keyless = producer.send(null, VALUE);
      var call = take(getSendBatchesMethod());
      assertEquals(List.of(1), batches(call).stream().map(OutgoingBatch::getPartition).toList());
      call.reply(stored(offset));
      assertEquals(new Position(1, offset), keyless.get());
    }
    repeated.reply(stored(7));
    take(getSendBatchesMethod()).reply(stored(8));
    assertEquals(new Position(0, 8), behind.get());
  }

  @Test
  void keylessRecordsAvoidAPartitionWhoseCallIsOverdue() throws Exception {
    producer = producer(Codec.bytes(), layout(2));
    var overdue = inFlight();
    Thread.sleep(600);
    // The second record does not fit into the batch of the first.
    producer.send(null, new byte[2 << 20]);
    producer.send(null, new byte[2 << 20]);
    overdue.reply(stored(0));
    for (int i = 0; i < 2; i++) {
      var call = take(getSendBatchesMethod());
      assertEquals(1, call.request.getBatches(0).getPartition());
      call.reply(stored(i));
    }
  }

  @Test
  void keylessRecordsVisitEveryOnlinePartition() throws Exception {
    producer = producer(Codec.bytes(), layout(3).addOfflinePartitions(1));
    var visited = new HashSet<Integer>();
    for (int i = 0; i < 4; i++) {
      var sent = producer.send(null, VALUE);
      take(getSendBatchesMethod()).reply(stored(0));
      visited.add(sent.get().partition());
    }
    assertEquals(new HashSet<>(List.of(0, 2)), visited);
  }

  @Test
  void recordsAreRoutedAgainInOrderOnceEveryBatchIsFinal() throws Exception {
    producer = producer(Codec.bytes(), layout(2));
    producer.send(to(1, VALUE));
    take(getSendBatchesMethod()).reply(results(result("PENDING")));
    var undecided = take(getSendBatchesMethod());
    // This key has partition 0 of 2, and 4 of 6.
    var first = producer.send("a", "first".getBytes());
    var misrouted = take(getSendBatchesMethod());
    producer.send("a", "second".getBytes());
    misrouted.reply(results(result("MISROUTED")).toBuilder().setLayout(layout(6)).build());
    assertWaiting(first);
    assertFalse(wasCalled(getSendBatchesMethod()));
    undecided.reply(stored(0));
    var batch = take(getSendBatchesMethod()).request.getBatches(0);
    assertEquals(List.of(4, 6), List.of(batch.getPartition(), batch.getPartitionCount()));
    assertTrue(text(batch).matches("(?s).*first.*second.*") && !batch.getIsRetry());
  }

  @Test
  void aRecordThatWasNeverSentTimesOutDefinitely() throws Exception {
    client = connect(options -> options.timeout(Duration.ofSeconds(1)));
    open();
    var sent = producer.send(null, VALUE);
    take(getSendBatchesMethod());
    var unsent = producer.send(null, VALUE);
    assertFalse(errorOf(sent).isDefinite());
    assertTrue(errorOf(unsent).isDefinite());
  }

  @Test
  void aStaleLayoutIsRefreshedBeforeItRefusesARecord() throws Exception {
    var sending = async(() -> producer.send(to(1, VALUE)));
    take(getOpenProducerMethod())
        .reply(OpenProducerResponse.newBuilder().setLayout(layout(2)).build());
    take(getSendBatchesMethod()).reply(stored(3));
    assertEquals(new Position(1, 3), sending.get().get());
  }

  @Test
  void invalidRecordsAreRefusedWithoutARequest() throws Exception {
    producer = producer(Codec.bytes(), layout(1).setRequiresKey(true));
    var second = Duration.ofSeconds(1);
    for (var invalid :
        List.of(
            new Outgoing<>(null, VALUE),
            new Outgoing<>("k", VALUE).with(record -> record.setTimestampMs(-1)),
            new Outgoing<>("k", VALUE).priority(256),
            new Outgoing<>("k", VALUE).timeToLive(Duration.ZERO),
            new Outgoing<>("k", VALUE).messageId(""),
            new Outgoing<>("k", VALUE).messageId("m".repeat(513)),
            new Outgoing<>("k", VALUE).messageId("m").delay(second),
            new Outgoing<>("k", VALUE).messageId("m").with(record -> record.setTimestampMs(1)),
            new Outgoing<byte[]>("k", null).messageId("m"))) {
      var sending = async(() -> producer.send(invalid));
      answerUntil(sending::isDone, getOpenProducerMethod(), opened(layout(1).setRequiresKey(true)));
      assertTrue(errorOf(sending.get()).name().startsWith("Invalid"));
    }
    var output = new Output<>("t", Codec.bytes(), new Outgoing<>("k", VALUE).messageId("m"));
    assertThrows(LogClusterException.class, () -> client.transact(List.of(output)));
  }

  @Test
  void recordsWithIdsHaveTheirOwnBatchAndResults() throws Exception {
    var first = inFlight();
    var duplicate = producer.send(new Outgoing<>(null, VALUE).messageId("a"));
    var refused = producer.send(new Outgoing<>(null, VALUE).messageId("b"));
    producer.send(null, VALUE);
    first.reply(stored(0));
    var call = take(getSendBatchesMethod());
    var batch = call.request.getBatches(0);
    assertTrue(batch.getHasMessageIds() && batch.getRecords().getCount() == 2);
    assertFalse(batch.getRecords().hasBaseTimestampMs());
    var failure = SendFailure.newBuilder().addIndexes(1);
    call.reply(
        results(
            result("STORED")
                .addStored(StoredRecord.newBuilder().setOffset(5).setIsDuplicate(true))
                .addStored(StoredRecord.getDefaultInstance())
                .addFailures(failure.setError(ErrorDetail.newBuilder().setName("Refused")))));
    assertEquals(new Position(0, 5, true), duplicate.get());
    assertEquals("Refused", errorOf(refused).name());
    assertFalse(take(getSendBatchesMethod()).request.getBatches(0).getHasMessageIds());
  }

  @Test
  void theTraceContextIsAddedUnlessTheRecordHasOne() throws Exception {
    var propagator = new Propagator(headers -> headers.put("traceparent", "ours"), null);
    client = connect(options -> options.propagator(propagator));
    open();
    var call = inFlight();
    assertTrue(text(call.request.getBatches(0)).contains("ours"));
    call.reply(stored(0));
    producer.send(to(0, VALUE).header("traceparent", VALUE));
    assertFalse(text(take(getSendBatchesMethod()).request.getBatches(0)).contains("ours"));
  }

  @Test
  void aBrokerWithoutLayoutsIsExplained() throws Exception {
    var opening = async(() -> client.producer("t", Codec.bytes()));
    take(getOpenProducerMethod()).reply(OpenProducerResponse.getDefaultInstance());
    assertTrue(errorOf(opening).hint().contains("0.15"));
  }

  @Test
  void aCallbackMaySendIntoAFullBufferAndCloseTheClientButNotFlush() throws Exception {
    var callback =
        producer
            .send(null, VALUE)
            .thenRun(() -> {
              producer.send(null, VALUE);
              assertThrows(IllegalStateException.class, producer::flush);
              client.close();
            });
    var first = take(getSendBatchesMethod());
    for (int i = 0; i < 8; i++) {
      producer.send(null, new byte[2 << 20]);
    }
    first.reply(stored(0));
    callback.get();
  }

  @Test
  void closeWaitsForRecordsAndCallbacksDespiteAnInterrupt() throws Exception {
    var gate = new CompletableFuture<Void>();
    producer.send(null, VALUE).thenRun(gate::join);
    var closing =
        async(() -> {
          Thread.currentThread().interrupt();
          assertThrows(CancellationException.class, producer::flush);
          client.close();
          return Thread.interrupted();
        });
    take(getSendBatchesMethod()).reply(stored(0));
    assertWaiting(closing);
    gate.complete(null);
    assertTrue(closing.get());
  }

  @Test
  void aPartitionWithHalfOfTheBufferBlocksOnlyItsOwnRecords() throws Exception {
    producer = producer(Codec.bytes(), layout(2));
    var first = inFlight();
    for (int i = 0; i < 8; i++) {
      producer.send(to(0, new byte[2 << 20]));
    }
    var blocked = async(() -> producer.send(to(0, VALUE)));
    producer.send(to(1, VALUE));
    assertWaiting(blocked);
    first.reply(stored(0));
    take(getSendBatchesMethod()).reply(stored(1, 0));
    blocked.get();
  }

  @Test
  void closeEndsAtItsDeadlineAndSaysWhatIsUnconfirmed() throws Exception {
    var sent = producer.send(null, VALUE);
    take(getSendBatchesMethod());
    var unsent = producer.send(null, VALUE);
    var error = assertThrows(LogClusterException.class, () -> client.close(Duration.ofMillis(50)));
    assertTrue(error.getMessage().contains("2 records for t"));
    assertNotEquals(errorOf(sent).isDefinite(), errorOf(unsent).isDefinite());
  }

  @Test
  void closeLetsCallbacksSendToOtherProducers() throws Exception {
    var older = producer;
    open();
    var chain = producer.send(null, VALUE).thenCompose(stored -> older.send(null, VALUE));
    var closing = background(client::close);
    assertWaiting(closing);
    take(getSendBatchesMethod()).reply(stored(0));
    take(getSendBatchesMethod()).reply(stored(1));
    closing.get();
    assertEquals(1, chain.get().offset());
  }

  @Test
  void closeReportsASendThatACallbackCouldNotMake() throws Exception {
    var closed = producer;
    closed.close();
    open();
    producer.send(null, VALUE).thenRun(() -> closed.send(null, VALUE));
    take(getSendBatchesMethod()).reply(stored(0));
    assertThrows(LogClusterException.class, client::close);
  }

  @Test
  void aCloseInACallbackLeavesItsFailureToTheNext() throws Exception {
    var warned = new CompletableFuture<Void>();
    var logger = Logger.getLogger("logcluster.client");
    logger.setFilter(
        entry -> String.valueOf(entry.getThrown()).contains("8 MiB") && warned.complete(null));
    producer.send(null, new byte[9 << 20]);
    producer.send(null, VALUE).thenRun(client::close);
    take(getSendBatchesMethod()).reply(stored(0));
    warned.get();
    logger.setFilter(null);
    assertThrows(LogClusterException.class, client::close);
    client.close();
  }
}
