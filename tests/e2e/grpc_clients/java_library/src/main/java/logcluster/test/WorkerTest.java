package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getReceiveMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendBatchesMethod;
import static logcluster.v1.MessagingServiceGrpc.getSettleMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_DONE;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_EXPIRED;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_FINISHED;
import static logcluster.v1.SettleAction.SETTLE_ACTION_ACKNOWLEDGE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_EXTEND;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RELEASE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RETRY;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Propagator;
import logcluster.client.Worker;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.ReceiveResponse;
import logcluster.v1.RecordLease;
import logcluster.v1.SettleAction;
import logcluster.v1.SettleResponse;
import org.junit.jupiter.api.Test;

class WorkerTest extends FakeBroker {
  private static final int LONG_MS = 600_000;

  private static ReceiveResponse oneJob(int leaseMs) {
    return ReceiveResponse.newBuilder()
        .setLeaseMs(leaseMs)
        .addLeases(RecordLease.newBuilder().setRecord(record(0)))
        .build();
  }

  private Worker<String> start(int concurrency, int leaseMs, Worker.Handler<String> handler)
      throws Exception {
    var options = new Worker.Options("g", concurrency);
    var starting = async(() -> client.work("t", Codec.string(), options, handler));
    take(getReceiveMethod()).reply(oneJob(leaseMs));
    return starting.get();
  }

  private ReceiptAction expect(SettleAction action, ReceiptOutcome outcome) throws Exception {
    var call = take(getSettleMethod());
    assertEquals(action, call.request.getActions(0).getAction());
    call.reply(SettleResponse.newBuilder().addOutcomes(outcome).build());
    return call.request.getActions(0);
  }

  @Test
  void anErrorRetriesTheJobUnderItsName() throws Exception {
    start(
        1,
        LONG_MS,
        job -> {
          throw new CompletionException(new StackOverflowError("deep"));
        });
    var action = expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
    assertEquals("StackOverflowError: deep", action.getReason());
    assertTrue(action.getTraceback().contains("anErrorRetriesTheJobUnderItsName"));
  }

  @Test
  void aFailedRejectionDoesNotBecomeAnAcknowledgement() throws Exception {
    start(1, LONG_MS, job -> assertThrows(LogClusterException.class, () -> job.reject("bad")));
    take(getSettleMethod()).refuse("InvalidRequest", false);
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aHandlerThatReturnsAfterLosingItsLeaseAcknowledgesNothing() throws Exception {
    var worker =
        start(1, 600, job -> assertThrows(InterruptedException.class, () -> Thread.sleep(LONG_MS)));
    expect(SETTLE_ACTION_EXTEND, RECEIPT_OUTCOME_EXPIRED);
    take(getReceiveMethod()).refuse("GroupAuthorizationFailed", false);
    assertThrows(LogClusterException.class, worker::join);
    assertFalse(wasCalled(getSettleMethod()));
    worker.close();
  }

  @Test
  void aHandlerThatClosesTheWorkerCancelsItsReceive() throws Exception {
    var self = new CompletableFuture<Worker<String>>();
    var worker = start(2, LONG_MS, job -> self.get().close());
    var lost = take(getReceiveMethod());
    lost.end(Status.UNAVAILABLE);
    var waiting = take(getReceiveMethod());
    assertEquals(lost.request.toBuilder().setIsRetry(true).build(), waiting.request);
    self.complete(worker);
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
    waiting.cancelled.get();
    worker.join();
  }

  @Test
  void aHandlerThatClosesTheClientStillAcknowledgesItsJob() throws Exception {
    var started = new CompletableFuture<Void>();
    start(
        1,
        LONG_MS,
        job -> {
          started.get();
          client.close();
        });
    started.complete(null);
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aLeaseThatItsOwnTransactionEndsIsNotLost() throws Exception {
    var committed = new CompletableFuture<Boolean>();
    start(1, 3_000, job -> committed.complete(job.transact(List.of()) && !Thread.interrupted()));
    var transaction = take(getTransactMethod());
    expect(SETTLE_ACTION_EXTEND, RECEIPT_OUTCOME_FINISHED);
    assertWaiting(transaction.cancelled);
    transaction.reply(outcome("COMMITTED"));
    assertTrue(committed.get());
  }

  @Test
  void aHandlerThatReturnsInterruptedIsRetried() throws Exception {
    start(1, LONG_MS, job -> Thread.currentThread().interrupt());
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aJobIsAcknowledgedOnlyIfItsSendsAreStored() throws Exception {
    var out = producer(Codec.string(), layout(1));
    start(1, LONG_MS, job -> out.send(null, job.value()));
    take(getSendBatchesMethod()).reply(stored(0));
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
    take(getReceiveMethod()).reply(oneJob(LONG_MS));
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    assertEquals("InvalidRecord:", expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE).getReason());
  }

  @Test
  void failuresThatTheHandlerHasWaitedForDoNotRetryTheJob() throws Exception {
    var out = failingProducer();
    start(
        1,
        LONG_MS,
        job -> {
          assertThrows(CompletionException.class, out.send(null, "ok")::join);
          errorOf(out.send(null, "?"));
          out.send(null, "?").exceptionally(e -> null).get(1, TimeUnit.MINUTES);
          errorOf(out.send(null, "?").exceptionallyCompose(e -> out.send(null, "?")));
        });
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aWaitThatTimesOutHasNotSeenTheFailure() throws Exception {
    var out = failingProducer();
    var waited = new CompletableFuture<Object>();
    start(
        1,
        LONG_MS,
        job ->
            waited.complete(
                out.send(null, "ok").completeOnTimeout(null, 0, TimeUnit.SECONDS).join()));
    waited.get();
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aFailedChainedSendRetriesTheJob() throws Exception {
    var out = failingProducer();
    var chained = new CompletableFuture<Object>();
    start(
        1,
        LONG_MS,
        job -> chained.complete(out.send(null, "ok").thenCompose(at -> out.send(null, "ok"))));
    chained.get();
    take(getSendBatchesMethod()).reply(stored(0));
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void anotherFlushDoesNotHideAFailureFromItsHandler() throws Exception {
    var out = failingProducer();
    start(
        1,
        LONG_MS,
        job -> {
          out.send(null, "?");
          errorOf(background(out::flush));
          assertThrows(LogClusterException.class, out::flush);
        });
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void closeReportsAFailedAcknowledgement() throws Exception {
    var worker = start(1, LONG_MS, job -> {});
    take(getSettleMethod()).refuse("InvalidRequest", false);
    assertEquals("InvalidRequest", errorOf(background(worker::close)).name());
  }

  @Test
  void aWorkerRecoversFromAFailedAcknowledgementAndAnExpiredToken() throws Exception {
    var worker = start(1, LONG_MS, job -> {});
    take(getSettleMethod()).refuse("InvalidRequest", false);
    take(getReceiveMethod()).refuse("AuthenticationFailed", false);
    take(getReceiveMethod()).reply(oneJob(LONG_MS));
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
    take(getReceiveMethod());
    worker.close();
  }

  @Test
  void anErrorInTheDecoderDoesNotRejectTheJob() throws Exception {
    var codec =
        new Codec<String>(
            String::getBytes,
            bytes -> {
              throw new NoClassDefFoundError();
            });
    async(() -> client.work("t", codec, new Worker.Options("g", 1), job -> {}));
    take(getReceiveMethod()).reply(oneJob(LONG_MS));
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void closeStopsEveryWorkerBeforeItWaitsForOne() throws Exception {
    var gate = new CompletableFuture<Void>();
    start(1, LONG_MS, job -> gate.get());
    var middle = start(2, LONG_MS, job -> {});
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
    take(getReceiveMethod());
    start(1, LONG_MS, job -> gate.get());
    background(client::close);
    middle.join();
    gate.complete(null);
  }

  static final class Exiting {
    public static void main(String[] args) {
      var client = Client.connect(args[0]);
      Runtime.getRuntime().addShutdownHook(new Thread(client::close));
      client.work("t", Codec.string(), new Worker.Options("g", 1), job -> System.exit(7));
    }
  }

  @Test
  void aShutdownHookDoesNotWaitForTheHandlerThatExits() throws Exception {
    var process = java(Exiting.class.getName(), address);
    try {
      authenticateUntil(() -> wasCalled(getReceiveMethod()));
      take(getReceiveMethod()).reply(oneJob(LONG_MS));
      assertEquals(7, process.waitFor());
    } finally {
      process.destroyForcibly();
    }
  }

  private static ReceiveResponse jobs(int first, int count, boolean mayPrefetch) {
    var response = ReceiveResponse.newBuilder().setLeaseMs(LONG_MS).setMayPrefetch(mayPrefetch);
    for (int offset = first; offset < first + count; offset++) {
      response.addLeasesBuilder().setRecord(record(offset)).setReceipt("" + offset);
    }
    return response.build();
  }

  private Worker<String> start(
      Worker.Options options, ReceiveResponse first, Worker.Handler<String> handler)
      throws Exception {
    var starting = async(() -> client.work("t", Codec.string(), options, handler));
    take(getReceiveMethod()).reply(first);
    return starting.get();
  }

  /** Confirms this many actions, and returns them by receipt. */
  private Map<String, SettleAction> settle(int count) throws Exception {
    var actions = new HashMap<String, SettleAction>();
    while (actions.size() < count) {
      var call = take(getSettleMethod());
      var response = SettleResponse.newBuilder();
      for (var action : call.request.getActionsList()) {
        actions.put(action.getReceipt(), action.getAction());
        response.addOutcomes(RECEIPT_OUTCOME_DONE);
      }
      call.reply(response.build());
    }
    return actions;
  }

  @Test
  void outcomesShareACallAndDoNotOccupySlots() throws Exception {
    var gate = new CompletableFuture<Void>();
    var last = new CompletableFuture<Void>();
    start(
        new Worker.Options("g", 1),
        jobs(0, 50, true),
        job -> {
          if (job.message().offset() == 1) {
            gate.get();
          } else if (job.message().offset() == 49) {
            last.complete(null);
            new CompletableFuture<>().get();
          }
        });
    var first = take(getSettleMethod());
    assertEquals(1, first.request.getWorker().getConcurrency());
    gate.complete(null);
    last.get();
    first.reply(SettleResponse.newBuilder().addOutcomes(RECEIPT_OUTCOME_DONE).build());
    assertEquals(48, take(getSettleMethod()).request.getActionsCount());
  }

  @Test
  void quickJobsArePrefetchedOnlyWhileTheBrokerAllowsIt() throws Exception {
    start(new Worker.Options("g", 1), jobs(0, 1, false), job -> {});
    for (int offset = 1; offset < 10; offset++) {
      settle(1);
      var receive = take(getReceiveMethod());
      assertEquals(1, receive.request.getMaxRecords());
      receive.reply(jobs(offset, 1, offset == 9));
    }
    settle(1);
    assertTrue(take(getReceiveMethod()).request.getMaxRecords() > 1);
  }

  @Test
  void jobsBehindASlowOneAreReleased() throws Exception {
    start(new Worker.Options("g", 1), jobs(0, 3, true), job -> Thread.sleep(LONG_MS));
    assertEquals(Map.of("1", SETTLE_ACTION_RELEASE, "2", SETTLE_ACTION_RELEASE), settle(2));
    Thread.sleep(200);
    assertFalse(wasCalled(getReceiveMethod()));
  }

  @Test
  void aRiskyJobStartsOnlyWhenEarlierOutcomesAreSettled() throws Exception {
    var started = new CompletableFuture<Void>();
    start(
        new Worker.Options("g", 1),
        jobs(0, 1, true),
        job -> {
          if (job.message().offset() == 1) {
            started.complete(null);
          }
        });
    take(getReceiveMethod()).reply(jobs(1, 1, false));
    assertWaiting(started);
    settle(1);
    started.get();
  }

  @Test
  void aRiskyJobDoesNotWaitForTheSendsOfEarlierJobs() throws Exception {
    var out = failingProducer();
    var started = new CompletableFuture<Void>();
    start(
        new Worker.Options("g", 1),
        jobs(0, 1, true),
        job -> {
          if (job.message().offset() == 0) {
            out.send(null, "ok");
          } else {
            started.complete(null);
          }
        });
    var sending = take(getSendBatchesMethod());
    take(getReceiveMethod()).reply(jobs(1, 1, false));
    started.get(10, TimeUnit.SECONDS);
    sending.reply(stored(0));
    assertEquals(Map.of("0", SETTLE_ACTION_ACKNOWLEDGE, "1", SETTLE_ACTION_ACKNOWLEDGE), settle(2));
  }

  @Test
  void aWaitThatOutlastsTheHandlerTakesNothing() throws Exception {
    var out = failingProducer();
    start(1, LONG_MS, job -> async(out.send(null, "ok")::join));
    var sending = take(getSendBatchesMethod());
    take(getReceiveMethod());
    Thread.sleep(200);
    sending.refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aHandlerThatIgnoresItsTimeLimitLosesItsSlotAndItsResult() throws Exception {
    var gate = new CompletableFuture<Void>();
    var options = new Worker.Options("g", 1).withTimeLimit(Duration.ofHours(1));
    var first = jobs(0, 1, false).toBuilder().setTimeLimitMs(500).build();
    var worker = start(options, first, job -> gate.join());
    var action = expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
    assertTrue(action.getReason().startsWith("TimeLimitExceeded: "));
    assertTrue(action.getTraceback().contains("CompletableFuture.join"));
    take(getReceiveMethod());
    worker.close();
    gate.complete(null);
    Thread.sleep(200);
    assertFalse(wasCalled(getSettleMethod()));
  }

  @Test
  void anExplicitAcknowledgementFailsWithItsSend() throws Exception {
    var out = failingProducer();
    start(
        1,
        LONG_MS,
        job -> {
          out.send(null, "ok");
          assertThrows(LogClusterException.class, job::ack);
        });
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    assertEquals("InvalidRecord:", expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE).getReason());
  }

  @Test
  void aFailedSendRetriesItsOwnJobAndReleasesTheOthers() throws Exception {
    var out = failingProducer();
    var allOpen = new CountDownLatch(5);
    var sent = new CompletableFuture<Void>();
    var refusal = new CompletableFuture<String>();
    var committed = new CompletableFuture<Boolean>();
    start(
        new Worker.Options("g", 5),
        jobs(0, 5, true),
        job -> {
          allOpen.countDown();
          allOpen.await();
          if (job.message().offset() == 0) {
            out.send(null, "ok");
            sent.complete(null);
          }
          sent.get();
          switch ((int) job.message().offset()) {
            case 1 -> refusal.complete(assertThrows(LogClusterException.class, job::ack).name());
            case 2 -> committed.complete(job.transact(List.of()));
            case 3 -> out.send(null, "?");
            default -> {}
          }
        });
    var sending = take(getSendBatchesMethod());
    assertWaiting(refusal);
    assertFalse(wasCalled(getSettleMethod()));
    sending.refuse("InvalidRecord", false);
    var retry = SETTLE_ACTION_RETRY;
    var release = SETTLE_ACTION_RELEASE;
    assertEquals(
        Map.of("0", retry, "1", release, "2", release, "3", retry, "4", release), settle(5));
    assertEquals("LeaseExpired", refusal.get());
    assertFalse(committed.get());
  }

  @Test
  void aHandlersFlushLeavesTheFailuresOfOthers() throws Exception {
    var out = failingProducer();
    out.send(null, "?");
    start(1, LONG_MS, job -> out.flush());
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
    assertThrows(LogClusterException.class, out::flush);
  }

  @Test
  void aCallbackMayAcknowledgeItsJob() throws Exception {
    var out = failingProducer();
    start(1, LONG_MS, job -> out.send(null, "ok").thenRun(job::ack).join());
    take(getSendBatchesMethod()).reply(stored(0));
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aCallbackMayRetryAJobWhoseHandlerIsAcknowledgingIt() throws Exception {
    var out = failingProducer();
    var acknowledging = new CompletableFuture<Void>();
    var refusal = new CompletableFuture<LogClusterException>();
    start(
        1,
        LONG_MS,
        job -> {
          out.send(null, "ok").whenComplete((position, error) -> job.retry(Duration.ofMillis(7)));
          acknowledging.complete(null);
          refusal.complete(assertThrows(LogClusterException.class, job::ack));
        });
    acknowledging.get();
    assertWaiting(refusal);
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    assertEquals(7, expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE).getDelayMs());
    assertEquals("InvalidRecord", refusal.get().name());
  }

  @Test
  void aFailingPartitionDoesNotHoldUpTheOutcomesOfOthers() throws Exception {
    var first = jobs(0, 3, true).toBuilder();
    first.getLeasesBuilder(2).setPartition(1);
    start(new Worker.Options("g", 3), first.build(), job -> {});
    while (true) {
      var call = take(getSettleMethod());
      if (call.request.getActionsList().stream().allMatch(a -> a.getReceipt().equals("2"))) {
        return;
      }
      call.refuse("LeaderNotAvailable", true);
    }
  }

  @Test
  void closeReleasesWaitingJobsAndCancelsHandlersAtItsDeadline() throws Exception {
    start(new Worker.Options("g", 1), jobs(0, 2, true), job -> Thread.sleep(LONG_MS));
    var closing = background(() -> client.close(Duration.ofMillis(200)));
    assertEquals(Map.of("0", SETTLE_ACTION_RETRY, "1", SETTLE_ACTION_RELEASE), settle(2));
    assertTrue(errorOf(closing).getMessage().contains("jobs of t"));
  }

  @Test
  void aHandlerRunsInTheTraceContextOfItsRecord() throws Exception {
    var events = new LinkedBlockingQueue<String>();
    var propagator =
        new Propagator(
            headers -> {},
            headers -> {
              events.add(headers.get("traceparent"));
              return () -> events.add("left");
            });
    client = connect(options -> options.propagator(propagator));
    var first = jobs(0, 1, false).toBuilder();
    var header = first.getLeasesBuilder(0).getRecordBuilder().addHeadersBuilder();
    header.setKey("traceparent").setValue(bytes("entered"));
    start(new Worker.Options("g", 1), first.build(), job -> events.add("handled"));
    settle(1);
    assertEquals(List.of("entered", "handled", "left"), List.copyOf(events));
  }
}
