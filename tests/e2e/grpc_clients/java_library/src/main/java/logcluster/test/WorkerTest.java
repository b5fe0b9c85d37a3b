package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getReceiveMethod;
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
import java.util.List;
import java.util.concurrent.CompletableFuture;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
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
}
