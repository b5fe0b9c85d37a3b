package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static logcluster.v1.SettleAction.SETTLE_ACTION_ACKNOWLEDGE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_EXTEND;
import static logcluster.v1.SettleAction.SETTLE_ACTION_REJECT;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RETRY;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import logcluster.v1.ReceiptAction;
import logcluster.v1.Record;
import logcluster.v1.SettleAction;

/**
 * A leased record of a queue. The lease is extended until the job is settled, once: by one of these
 * methods, or else by the end of its {@link Worker.Handler}. Settling and extending wait until the
 * effect is durable, and throw {@code LeaseExpired} if the lease is lost.
 */
public final class Job<T> {
  /** Carries out the explicit calls of a job: the cluster, or a {@link TestJob}. */
  interface Holder {
    /** Throws the failure of a send that the job depends on. */
    default void awaitSends() {}

    void apply(ReceiptAction.Builder action);

    boolean commit(List<? extends Output<?>> outputs);
  }

  private final Message<T> message;
  private final int deliveryCount;
  private final Holder holder;
  private volatile boolean settled;

  /** What the handler's return means. It must not acknowledge after a failed attempt to settle. */
  private volatile ReceiptAction.Builder onReturn = action(SETTLE_ACTION_ACKNOWLEDGE, "");

  Job(Message.Origin<T> origin, Record record, int deliveryCount, Holder holder) {
    message = new Message<>(origin, record, this::ack);
    this.deliveryCount = deliveryCount;
    this.holder = holder;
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
    return deliveryCount;
  }

  /**
   * Waits for the client's sends, and finishes the job. Throws if one has failed unnoticed: {@code
   * LeaseExpired} if that was another handler's, as the job is then given back.
   */
  public void ack() {
    awaitSends();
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
    Client.checkState(!settled, "the job is already settled");
    holder.apply(action(SETTLE_ACTION_EXTEND, "").setDelayMs(duration.toMillis()));
  }

  /**
   * Writes records and finishes the job atomically. After false or an exception, an unfinished job
   * is retried, unless you settle it.
   *
   * @return true if committed, or false if nothing was written because the job is no longer held
   */
  public boolean transact(List<? extends Output<?>> outputs) {
    awaitSends();
    synchronized (this) {
      attempt(() -> settled = holder.commit(outputs));
      return settled;
    }
  }

  /** Waits without the monitor, because a send's callback may settle the job. */
  private void awaitSends() {
    Client.checkState(!settled, "the job is already settled");
    try {
      holder.awaitSends();
    } catch (RuntimeException e) {
      onReturn = failure(SETTLE_ACTION_RETRY, e);
      throw e;
    }
  }

  private synchronized void settle(ReceiptAction.Builder action) {
    attempt(() -> holder.apply(action));
    settled = true;
  }

  private void attempt(Runnable settlement) {
    Client.checkState(!settled, "the job is already settled");
    onReturn = unfinished();
    try {
      settlement.run();
    } catch (LogClusterException e) {
      onReturn = failure(SETTLE_ACTION_RETRY, e);
      throw e;
    }
  }

  /** Calls the handler. Returns the outcome, or null if the handler has settled the job. */
  ReceiptAction.Builder run(Worker.Handler<T> handler) {
    var onFailure = SETTLE_ACTION_REJECT;
    ReceiptAction.Builder failure = null;
    try {
      message.value();
      onFailure = SETTLE_ACTION_RETRY;
      var trace = message.enterTrace();
      try (trace) {
        handler.handle(this);
      }
    } catch (Throwable thrown) {
      // An Error in a decoder, such as a missing class, is not the record's fault.
      failure = failure(thrown instanceof Error ? SETTLE_ACTION_RETRY : onFailure, thrown);
      Client.LOG.log(WARNING, "Cannot process " + message, thrown);
    }
    // An interrupted handler may have returned early.
    if (Thread.interrupted() && failure == null) {
      failure = unfinished();
    }
    synchronized (this) {
      var outcome = settled ? null : failure == null ? onReturn : failure;
      settled = true;
      return outcome;
    }
  }

  static ReceiptAction.Builder action(SettleAction kind, String reason) {
    return ReceiptAction.newBuilder().setAction(kind).setReason(shorten(reason, 1_024));
  }

  /** The queue selects its rule for an error by the name before the colon. */
  static ReceiptAction.Builder failure(SettleAction kind, Throwable thrown) {
    var error = unwrap(thrown);
    Class<?> type = error.getClass();
    String name = (type.isAnonymousClass() ? type.getSuperclass() : type).getSimpleName();
    String text = error.getMessage() == null ? "" : error.getMessage();
    var stack = new StringWriter();
    error.printStackTrace(new PrintWriter(stack));
    return action(kind, error instanceof LogClusterException ? text : name + ": " + text)
        .setTraceback(shorten(stack.toString(), 8_000));
  }

  /** Returns the error that a future has wrapped. */
  static Throwable unwrap(Throwable thrown) {
    boolean wraps = thrown instanceof CompletionException || thrown instanceof ExecutionException;
    return wraps && thrown.getCause() != null ? unwrap(thrown.getCause()) : thrown;
  }

  private static ReceiptAction.Builder unfinished() {
    return action(SETTLE_ACTION_RETRY, "the handler has not finished the job");
  }

  private static String shorten(String text, int maxLength) {
    return text.substring(0, Math.min(text.length(), maxLength));
  }
}
