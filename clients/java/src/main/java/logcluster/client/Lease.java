package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_DONE;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_FINISHED;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_TOO_LONG;
import static logcluster.v1.SettleAction.SETTLE_ACTION_EXTEND;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RELEASE;

import io.grpc.Deadline;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import logcluster.v1.QueueReceipt;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.TransactRequest;

/** Keeps one record leased, and ends its lease. */
final class Lease implements Job.Holder {
  /** After a pause of this process, an extension gets this long to show that nothing is lost. */
  private static final long GRACE_MS = 1_000;

  /** The sends of the job's handler, from its start. */
  volatile Sends.Window window;

  private final Client client;
  private final Settler settler;
  private final QueueReceipt receipt;
  private final int partition;
  private final long leaseMs;
  private final Transaction transaction;

  // The monitor guards the rest.
  private CompletableFuture<ReceiptOutcome> latest;
  private Deadline expiry;
  private Deadline grace;
  private int extensions;
  private int endings;
  private boolean refused;
  private boolean ended;
  private boolean revoked;

  Lease(Client client, Settler settler, QueueReceipt receipt, int partition, long leaseMs) {
    this.client = client;
    this.settler = settler;
    this.receipt = receipt;
    this.partition = partition;
    this.leaseMs = leaseMs;
    transaction = new Transaction(client);
    expiry = Deadline.after(leaseMs, MILLISECONDS);
  }

  @Override
  public void apply(ReceiptAction.Builder action) {
    if (isRevoked()) {
      throw expired();
    }
    boolean extendsIt = action.getAction() == SETTLE_ACTION_EXTEND;
    var outcome = Threads.get(extendsIt ? extend(action) : end(action));
    Client.require(outcome != RECEIPT_OUTCOME_TOO_LONG, "the duration exceeds 12 hours");
    if (extendsIt ? outcome != RECEIPT_OUTCOME_DONE : !isEnd(outcome)) {
      throw expired();
    }
  }

  @Override
  public boolean commit(List<? extends Output<?>> outputs) {
    synchronized (this) {
      if (revoked) {
        return false;
      }
      endings++;
    }
    boolean committed = false;
    try {
      committed = transaction.commit(TransactRequest.newBuilder().addReceipts(receipt), outputs);
      return committed;
    } finally {
      onEnding(committed);
    }
  }

  /** If only another handler's send has failed, it gives up the lease instead of throwing. */
  @Override
  public void awaitSends() {
    var fault = window.await();
    if (fault != null && !fault.isForeign()) {
      throw fault.error().copy();
    }
    if (fault != null && !isRevoked()) {
      Threads.get(end(Job.action(SETTLE_ACTION_RELEASE, "")));
      revoke();
    }
  }

  synchronized CompletableFuture<ReceiptOutcome> end(ReceiptAction.Builder action) {
    endings++;
    return submit(action).whenComplete((outcome, error) -> onEnding(isEnd(outcome)));
  }

  /** Extends the lease if that is due. Returns false when it first notices that it is lost. */
  synchronized boolean keep() {
    if (ended) {
      return true;
    }
    if (refused || (extensions > 0 && expiry.isExpired() && grace.isExpired())) {
      // A running settlement or transaction may be what has ended the lease.
      boolean isNews = endings == 0 && !revoked;
      revoked |= isNews;
      return !isNews;
    }
    if (extensions == 0 && expiry.timeRemaining(MILLISECONDS) <= leaseMs * 2 / 3) {
      extend(Job.action(SETTLE_ACTION_EXTEND, "").setDelayMs(leaseMs))
          .whenComplete((outcome, error) -> onRenewal(outcome));
    }
    return true;
  }

  /** Refuses the handler's further calls. Returns whether the lease still needs an outcome. */
  synchronized boolean revoke() {
    boolean isHeld = !ended && !revoked;
    revoked = true;
    return isHeld;
  }

  synchronized boolean isRevoked() {
    return revoked;
  }

  static boolean isEnd(ReceiptOutcome outcome) {
    return outcome == RECEIPT_OUTCOME_DONE || outcome == RECEIPT_OUTCOME_FINISHED;
  }

  private synchronized CompletableFuture<ReceiptOutcome> extend(ReceiptAction.Builder action) {
    extensions++;
    grace = Deadline.after(GRACE_MS, MILLISECONDS);
    var requested = Deadline.after(action.getDelayMs(), MILLISECONDS);
    return submit(action).whenComplete((outcome, error) -> onExtension(outcome, requested));
  }

  /** One action at a time, so that an automatic extension cannot overtake an explicit call. */
  private CompletableFuture<ReceiptOutcome> submit(ReceiptAction.Builder action) {
    var complete = action.setReceipt(receipt.getReceipt()).build();
    latest =
        latest == null || latest.isDone()
            ? settler.submit(complete, partition)
            : latest
                .exceptionally(error -> null)
                .thenCompose(outcome -> settler.submit(complete, partition));
    return latest;
  }

  private synchronized void onExtension(ReceiptOutcome outcome, Deadline requested) {
    extensions--;
    if (outcome == RECEIPT_OUTCOME_DONE) {
      expiry = requested;
    }
  }

  private synchronized void onRenewal(ReceiptOutcome outcome) {
    // Without an answer, the lease lasts until its expiry.
    refused |= outcome == null ? expiry.isExpired() : outcome != RECEIPT_OUTCOME_DONE;
  }

  private synchronized void onEnding(boolean succeeded) {
    endings--;
    ended |= succeeded;
  }

  private LogClusterException expired() {
    var error = Failure.LEASE_EXPIRED;
    return error.error("a job of " + receipt.getTopic() + " is no longer leased", null);
  }
}
