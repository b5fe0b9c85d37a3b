package logcluster.client;

import java.time.Duration;

/** The options of {@link Subscription#process}. */
public final class ProcessOptions<T> {
  /** Decides whether a handler is called again. */
  public interface RetryRule<T> {
    /**
     * Returns true to retry the record, or false to stop processing with this error.
     *
     * @param attempt how often the handler has failed for this record, from 1
     */
    boolean shouldRetry(Message<T> message, Throwable error, int attempt);
  }

  int concurrency = 1;
  long timeLimitMs;
  RetryRule<T> retry = (message, error, attempt) -> false;

  ProcessOptions() {}

  /** Sets how many handlers run at once. The default is one. */
  public ProcessOptions<T> concurrency(int handlers) {
    Client.require(handlers > 0, "the concurrency must be positive");
    concurrency = handlers;
    return this;
  }

  /** Retries every failure, after 100 ms growing to 30 s. Only the record's key waits. */
  public ProcessOptions<T> retry() {
    return retry((message, error, attempt) -> true);
  }

  /** Retries the failures that the rule selects. */
  public ProcessOptions<T> retry(RetryRule<T> rule) {
    retry = rule;
    return this;
  }

  /** Interrupts a handler after this time, which counts as the error {@code TimeLimitExceeded}. */
  public ProcessOptions<T> timeLimit(Duration limit) {
    timeLimitMs = Client.limitMs(limit);
    return this;
  }
}
