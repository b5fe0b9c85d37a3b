package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_DONE;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_FINISHED;
import static logcluster.v1.ReceiptOutcome.RECEIPT_OUTCOME_TOO_LONG;
import static logcluster.v1.SettleAction.SETTLE_ACTION_ACKNOWLEDGE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_EXTEND;
import static logcluster.v1.SettleAction.SETTLE_ACTION_REJECT;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RELEASE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RETRY;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.concurrent.Future;
import logcluster.v1.QueueReceipt;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.RecordLease;
import logcluster.v1.SettleAction;
import logcluster.v1.TransactRequest;

/**
 * A leased record of a queue. The lease is extended until the job is settled, either by one of
 * these methods or by the end of its {@link Worker.Handler}. Each method waits until its effect is
 * durable, and throws {@code LeaseExpired} if the lease is lost.
 *
 * @param <T> the type of the value
 */
public final class Job<T> extends Delivery<T> {
  private static final int MAX_REASON_LENGTH = 1_024;

  private final Leases leases;
  private final RecordLease lease;
  private final long leaseMs;

  // Held during calls, so that an extension cannot overtake a settlement.
  private final Object lock = new Object();
  private Deadline expiry;
  private Future<?> renewal;

  private final Object threadLock = new Object();
  private Thread handlerThread;
  private volatile boolean lost;

  Job(Leases leases, RecordLease lease, long leaseMs, Codec<T> codec) {
    super(leases.topic, lease.getPartition(), lease.getRecord(), codec);
    this.leases = leases;
    this.lease = lease;
    this.leaseMs = leaseMs;
    synchronized (lock) {
      leased(leaseMs);
    }
  }

  /** Returns how often the record has been delivered, including this time. */
  public int deliveryCount() {
    return lease.getDeliveryCount();
  }

  /** Returns whether another worker may have the job. If so, the handler has been interrupted. */
  public boolean isLeaseLost() {
    return lost;
  }

  @Override
  public void acknowledge() {
    synchronized (lock) {
      if (state != State.ACKNOWLEDGED) {
        settle(action(SETTLE_ACTION_ACKNOWLEDGE));
      }
    }
  }

  /** Counts a failure, and has the record delivered again after the queue's backoff. */
  public void retry() {
    settle(action(SETTLE_ACTION_RETRY));
  }

  /** Counts a failure, and has the record delivered again after this delay. */
  public void retry(Duration delay) {
    Client.require(!delay.isNegative(), "the delay must not be negative");
    settle(action(SETTLE_ACTION_RETRY).setDelayMs(delay.toMillis()));
  }

  /** Gives up on the record. It becomes a dead letter if the queue has them. */
  public void reject(String reason) {
    settle(action(SETTLE_ACTION_REJECT, reason));
  }

  /** Makes the lease end this long from now. Automatic extensions resume shortly before then. */
  public void extend(Duration duration) {
    Client.require(duration.toMillis() > 0, "the duration must be positive");
    synchronized (lock) {
      if (!isUndecided()) {
        throw misuse();
      }
      extend(duration.toMillis(), leases.connection.retry());
    }
  }

  @Override
  boolean enlist(TransactRequest.Builder request) {
    request.addReceipts(
        QueueReceipt.newBuilder()
            .setGroup(leases.group)
            .setTopic(topic())
            .setReceipt(lease.getReceipt()));
    synchronized (lock) {
      return enter(request);
    }
  }

  @Override
  void conclude(TransactRequest.Builder request, State outcome) {
    synchronized (lock) {
      if (leave(request)) {
        state = outcome;
      }
      lock.notifyAll();
    }
  }

  void process(Worker.Handler<T> handler) {
    finish(decide(handler));
  }

  private ReceiptAction.Builder decide(Worker.Handler<T> handler) {
    try {
      value();
    } catch (LogClusterException | Error e) {
      Client.LOG.log(WARNING, "Rejecting " + this, e);
      return action(SETTLE_ACTION_REJECT, describe(e));
    }
    try {
      return run(handler) && state == State.OPEN
          ? action(SETTLE_ACTION_ACKNOWLEDGE)
          : action(SETTLE_ACTION_RETRY, "the handler has not finished the job");
    } catch (Throwable e) {
      Client.LOG.log(WARNING, "The handler of " + this + " has failed", e);
      return action(SETTLE_ACTION_RETRY, describe(e));
    }
  }

  /** Returns {@code NAME: TEXT}, by which the queue selects its rule for the error. */
  private static String describe(Throwable error) {
    return error instanceof LogClusterException
        ? error.getMessage()
        : error.getClass().getSimpleName() + ": " + error.getMessage();
  }

  void release() {
    finish(action(SETTLE_ACTION_RELEASE));
  }

  /** Stops extending the lease, and interrupts the handler. */
  void abandon() {
    synchronized (threadLock) {
      lost = true;
      if (handlerThread != null) {
        handlerThread.interrupt();
      }
    }
  }

  /** Returns false if the handler was interrupted, because it may then have returned early. */
  private boolean run(Worker.Handler<T> handler) throws Exception {
    try {
      synchronized (threadLock) {
        handlerThread = Thread.currentThread();
      }
      if (!lost) {
        handler.handle(this);
      }
      return !lost && !Thread.currentThread().isInterrupted();
    } finally {
      synchronized (threadLock) {
        handlerThread = null;
        Thread.interrupted();
      }
    }
  }

  private void finish(ReceiptAction.Builder action) {
    synchronized (lock) {
      try {
        Threads.await(lock, () -> state != State.IN_TRANSACTION);
        if (isUndecided() && (!lost || action.getAction() == SETTLE_ACTION_ACKNOWLEDGE)) {
          settle(action);
        }
      } catch (RuntimeException e) {
        Client.LOG.log(WARNING, "Cannot settle " + this + ", so it may be delivered again", e);
      }
      renewal.cancel(false);
      if (isUndecided()) {
        state = State.RETURNED;
      }
    }
  }

  private void settle(ReceiptAction.Builder action) {
    synchronized (lock) {
      if (!isUndecided()) {
        throw misuse();
      }
      state = State.IN_DOUBT; // If the call fails, the handler's return must not acknowledge.
      boolean acknowledges = action.getAction() == SETTLE_ACTION_ACKNOWLEDGE;
      var outcome =
          acknowledges
              ? leases.acknowledge(action.build())
              : leases.settle(action.build(), leases.connection.retry());
      if (outcome != RECEIPT_OUTCOME_FINISHED) {
        check(outcome);
      }
      state = acknowledges ? State.ACKNOWLEDGED : State.RETURNED;
    }
  }

  private void extend(long durationMs, Retry retry) {
    check(leases.settle(action(SETTLE_ACTION_EXTEND).setDelayMs(durationMs).build(), retry));
    renewal.cancel(false);
    leased(durationMs);
  }

  private void leased(long durationMs) {
    var end = Deadline.after(durationMs, MILLISECONDS);
    expiry = end;
    renewal =
        Threads.schedule(durationMs - Math.min(durationMs, leaseMs) * 2 / 3, () -> renew(end));
  }

  private void renew(Deadline end) {
    synchronized (lock) {
      if (end != expiry || lost || state == State.ACKNOWLEDGED || state == State.RETURNED) {
        return;
      }
      try {
        long leftMs = end.timeRemaining(MILLISECONDS);
        // If this broker hangs, there must be time left to ask another.
        long attemptMs = Math.max(500, Math.min(leftMs / 2, Retry.ATTEMPT_MS));
        extend(leaseMs, new Retry(Duration.ofMillis(leftMs), attemptMs));
      } catch (RuntimeException e) {
        boolean over =
            end.isExpired()
                || (e instanceof LogClusterException error
                    && error.name().equals(LogClusterException.LEASE_EXPIRED));
        // A transaction ends the lease before its caller learns that it has committed.
        if (over && state != State.IN_TRANSACTION) {
          Client.LOG.log(WARNING, "Lost the lease of " + this, e);
          abandon();
        } else {
          renewal = Threads.schedule(leaseMs / 3, () -> renew(end));
        }
      }
    }
  }

  private void check(ReceiptOutcome outcome) {
    if (outcome == RECEIPT_OUTCOME_TOO_LONG) {
      throw Failure.INVALID_REQUEST.error("the lease of " + this + " would exceed 12 hours");
    }
    if (outcome != RECEIPT_OUTCOME_DONE) {
      throw Failure.LEASE_EXPIRED.error("the lease of " + this + " has ended");
    }
  }

  private ReceiptAction.Builder action(SettleAction action) {
    return ReceiptAction.newBuilder().setReceipt(lease.getReceipt()).setAction(action);
  }

  private ReceiptAction.Builder action(SettleAction action, String reason) {
    return action(action)
        .setReason(reason.substring(0, Math.min(reason.length(), MAX_REASON_LENGTH)));
  }
}
