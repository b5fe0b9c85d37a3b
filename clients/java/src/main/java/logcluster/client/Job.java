package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.Objects.requireNonNullElse;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getSettleMethod;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_DONE;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_FINISHED;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_TOO_LONG;
import static logcluster.v1.SettleAction.SETTLE_ACTION_ACKNOWLEDGE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_EXTEND;
import static logcluster.v1.SettleAction.SETTLE_ACTION_REJECT;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RETRY;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.ExecutionException;
import logcluster.v1.QueueReceipt;
import logcluster.v1.ReceiptAction;
import logcluster.v1.RecordLease;
import logcluster.v1.SettleAction;
import logcluster.v1.SettleRequest;
import logcluster.v1.TransactRequest;

/**
 * A leased record of a queue. The lease is extended until the job is settled, once: by one of these
 * methods, or else by the end of its {@link Worker.Handler}. Settling and extending wait until the
 * effect is durable, and throw {@code LeaseExpired} if the lease is lost.
 */
public final class Job<T> {
  private final Client client;
  private final String group;
  private final Message<T> message;
  private final RecordLease lease;
  private final long leaseMs;
  private final Transaction transaction;

  /** Held during Settle calls, so that an extension cannot overtake a settlement. */
  private final Object timer = new Object();

  private volatile Deadline expiry;
  private volatile boolean settled;
  private volatile boolean lost;

  /** Whether an outcome was attempted. If it has failed, returning must not acknowledge. */
  private boolean attempted;

  Job(Client client, String group, Message<T> message, RecordLease lease, long leaseMs) {
    this.client = client;
    this.group = group;
    this.message = message;
    this.lease = lease;
    this.leaseMs = leaseMs;
    transaction = new Transaction(client);
    expiry = Deadline.after(leaseMs, MILLISECONDS);
  }

  /** Returns the decoded value, or null for a tombstone. */
  public T value() {
    return message.value();
  }

  /** Returns the record with its key, headers and position. */
  public Message<T> message() {
    return message;
  }

  /** Returns how often the record has been delivered, including this time. */
  public int deliveryCount() {
    return lease.getDeliveryCount();
  }

  /** Finishes the job now. */
  public void ack() {
    settle(action(SETTLE_ACTION_ACKNOWLEDGE, ""));
  }

  /** Counts a failure, and has the record delivered again after this delay. */
  public void retry(Duration delay) {
    settle(action(SETTLE_ACTION_RETRY, "").setDelayMs(delay.toMillis()));
  }

  /** Gives up on the record. It becomes a dead letter if the queue has them. */
  public void reject(String reason) {
    settle(action(SETTLE_ACTION_REJECT, reason));
  }

  /** Makes the lease end this long from now. Automatic extensions resume shortly before then. */
  public void extend(Duration duration) {
    call(action(SETTLE_ACTION_EXTEND, "").setDelayMs(duration.toMillis()), client.retry());
  }

  /**
   * Writes records and finishes the job atomically. After false or an exception, an unfinished job
   * is retried, unless you settle it.
   *
   * @return true if committed, or false if nothing was written because the job is no longer held
   */
  public synchronized boolean transact(List<? extends Output<?>> outputs) {
    Client.checkState(!settled, "the job is already settled");
    attempted = true;
    var input = QueueReceipt.newBuilder().setGroup(group).setTopic(message.topic());
    var request = TransactRequest.newBuilder().addReceipts(input.setReceipt(lease.getReceipt()));
    settled = !lost && transaction.commit(request, outputs);
    return settled;
  }

  void process(Worker.Handler<T> handler) {
    var thread = Thread.currentThread();
    Threads.POOL.execute(() -> keepLease(thread));
    Sends.CURRENT.set(new Sends());
    var onFailure = SETTLE_ACTION_REJECT;
    ReceiptAction.Builder failure = null;
    try {
      message.value();
      onFailure = SETTLE_ACTION_RETRY;
      handler.handle(this);
      if (!settled) {
        Sends.CURRENT.get().await();
      }
    } catch (Throwable thrown) {
      var e =
          thrown instanceof ExecutionException
              ? requireNonNullElse(thrown.getCause(), thrown)
              : thrown;
      // An Error in a decoder, such as a missing class, is not the record's fault.
      onFailure = e instanceof Error ? SETTLE_ACTION_RETRY : onFailure;
      // The queue selects its rule for an error by the name before the colon.
      String name = e instanceof LogClusterException ? "" : e.getClass().getSimpleName() + ": ";
      failure = action(onFailure, name + e.getMessage());
      Client.LOG.log(WARNING, "Cannot process " + message, e);
    }
    Sends.CURRENT.remove();
    finish(failure);
  }

  private synchronized void finish(ReceiptAction.Builder failure) {
    // An interrupted handler may have returned early.
    if ((Thread.interrupted() || attempted) && failure == null) {
      failure = action(SETTLE_ACTION_RETRY, "the handler has not finished the job");
    }
    synchronized (timer) {
      try {
        if (!settled && !lost) {
          settle(requireNonNullElse(failure, action(SETTLE_ACTION_ACKNOWLEDGE, "")));
        }
      } finally {
        settled = true;
        timer.notifyAll();
      }
    }
  }

  private void keepLease(Thread handler) {
    try {
      synchronized (timer) {
        while (!settled) {
          var end = expiry;
          var renewal = end.offset(-leaseMs * 2 / 3, MILLISECONDS);
          if (!Threads.await(timer, renewal, () -> settled || expiry != end)) {
            long leftMs = end.timeRemaining(MILLISECONDS);
            var retry = new Retry(client.connection, Duration.ofMillis(leftMs));
            // If this broker hangs, there must be time left to ask another.
            retry.attemptMs = Math.max(500, Math.min(leftMs / 2, Retry.ATTEMPT_MS));
            call(action(SETTLE_ACTION_EXTEND, "").setDelayMs(leaseMs), retry);
          }
        }
      }
    } catch (RuntimeException e) {
      // Waits for a running transaction, whose commit may be what has ended the lease.
      synchronized (this) {
        lost = !settled;
        if (lost) {
          Client.LOG.log(WARNING, "Lost the lease of " + message, e);
          handler.interrupt();
        }
      }
    }
  }

  private synchronized void settle(ReceiptAction.Builder action) {
    attempted = true;
    call(action, client.retry());
  }

  private void call(ReceiptAction.Builder action, Retry retry) {
    var request = SettleRequest.newBuilder().setGroup(group).setTopic(message.topic());
    boolean ends = action.getAction() != SETTLE_ACTION_EXTEND;
    synchronized (timer) {
      Client.checkState(!settled, "the job is already settled");
      var outcome = retry.call(getSettleMethod(), request.addActions(action)::build).getOutcomes(0);
      Client.require(outcome != RECEIPT_OUTCOME_TOO_LONG, "the duration exceeds 12 hours");
      if (outcome != RECEIPT_OUTCOME_DONE && !(ends && outcome == RECEIPT_OUTCOME_FINISHED)) {
        throw retry.qualify(Failure.LEASE_EXPIRED.error(message + " is no longer leased", null));
      } else if (ends) {
        settled = true;
      } else {
        expiry = Deadline.after(action.getDelayMs(), MILLISECONDS);
      }
      timer.notifyAll();
    }
  }

  private ReceiptAction.Builder action(SettleAction kind, String reason) {
    var action = ReceiptAction.newBuilder().setReceipt(lease.getReceipt()).setAction(kind);
    return action.setReason(reason.substring(0, Math.min(reason.length(), 1_024)));
  }
}
