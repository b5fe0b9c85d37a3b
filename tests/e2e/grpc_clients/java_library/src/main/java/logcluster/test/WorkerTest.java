package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getReceiveMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendMethod;
import static logcluster.v1.MessagingServiceGrpc.getSettleMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_DONE;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_EXPIRED;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_FINISHED;
import static logcluster.v1.SettleAction.SETTLE_ACTION_ACKNOWLEDGE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_EXTEND;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RETRY;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Producer;
import logcluster.client.Worker;
import logcluster.v1.OpenProducerResponse;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.ReceiveResponse;
import logcluster.v1.RecordLease;
import logcluster.v1.SendResponse;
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
          throw new StackOverflowError("deep");
        });
    assertEquals(
        "StackOverflowError: deep", expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE).getReason());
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
    var opening = async(() -> client.producer("out", Codec.string()));
    take(getOpenProducerMethod()).reply(OpenProducerResponse.getDefaultInstance());
    start(1, LONG_MS, job -> opening.get().send(null, job.value()));
    take(getSendMethod()).reply(SendResponse.newBuilder().addPartitions(0).addOffsets(0).build());
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
    take(getReceiveMethod()).reply(oneJob(LONG_MS));
    take(getSendMethod()).refuse("InvalidRecord", false);
    assertEquals("InvalidRecord:", expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE).getReason());
  }

  /** The value "?" fails without a request. */
  private Producer<String> producer() throws Exception {
    var codec = new Codec<String>(Base64.getDecoder()::decode, String::new);
    var opening = async(() -> client.producer("out", codec));
    take(getOpenProducerMethod()).reply(OpenProducerResponse.getDefaultInstance());
    return opening.get();
  }

  @Test
  void failuresThatTheHandlerHasWaitedForDoNotRetryTheJob() throws Exception {
    var out = producer();
    start(
        1,
        LONG_MS,
        job -> {
          assertThrows(CompletionException.class, out.send(null, "ok")::join);
          errorOf(out.send(null, "?"));
          out.send(null, "?").exceptionally(e -> null).get(1, TimeUnit.MINUTES);
          errorOf(out.send(null, "?").exceptionallyCompose(e -> out.send(null, "?")));
        });
    take(getSendMethod()).refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_ACKNOWLEDGE, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aWaitThatTimesOutHasNotSeenTheFailure() throws Exception {
    var out = producer();
    var waited = new CompletableFuture<Object>();
    start(
        1,
        LONG_MS,
        job ->
            waited.complete(
                out.send(null, "ok").completeOnTimeout(null, 0, TimeUnit.SECONDS).join()));
    waited.get();
    take(getSendMethod()).refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void aFailedChainedSendRetriesTheJob() throws Exception {
    var out = producer();
    var chained = new CompletableFuture<Object>();
    start(
        1,
        LONG_MS,
        job -> chained.complete(out.send(null, "ok").thenCompose(at -> out.send(null, "ok"))));
    chained.get();
    take(getSendMethod()).reply(SendResponse.newBuilder().addPartitions(0).addOffsets(0).build());
    take(getSendMethod()).refuse("InvalidRecord", false);
    expect(SETTLE_ACTION_RETRY, RECEIPT_OUTCOME_DONE);
  }

  @Test
  void anotherFlushDoesNotHideAFailureFromItsHandler() throws Exception {
    var out = producer();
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
    String path = System.getProperty("java.class.path");
    var process =
        new ProcessBuilder(
                "java", "-XX:TieredStopAtLevel=1", "-cp", path, Exiting.class.getName(), address)
            .start();
    try {
      authenticateUntil(() -> wasCalled(getReceiveMethod()));
      take(getReceiveMethod()).reply(oneJob(LONG_MS));
      assertEquals(7, process.waitFor());
    } finally {
      process.destroyForcibly();
    }
  }
}
