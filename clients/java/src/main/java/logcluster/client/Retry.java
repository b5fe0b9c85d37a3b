package logcluster.client;

import static java.lang.System.Logger.Level.DEBUG;
import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;

/** The attempts of one operation: how long each may take, and when to make the next. */
final class Retry {
  static final long ATTEMPT_MS = 5_000;

  private static final Set<String> ALREADY_AWAITED =
      Set.of(LogClusterException.UNKNOWN_TOPIC_OR_PARTITION, LogClusterException.UNKNOWN_TOPIC_ID);

  private final Deadline deadline;
  private long attemptMs;
  private long backoffMs = 10;
  private Deadline halfway;
  private Deadline quickUntil;
  private Deadline nextWarning;
  private boolean repeated;
  private boolean uncertain;

  Retry(Duration timeout) {
    this(timeout, ATTEMPT_MS);
  }

  Retry(Duration timeout, long firstAttemptMs) {
    deadline = Threads.after(timeout);
    attemptMs = firstAttemptMs;
  }

  /** Returns at least 1, because 0 means no limit to the broker. */
  int remainingMs() {
    return (int) Math.max(1, Math.min(deadline.timeRemaining(MILLISECONDS), Integer.MAX_VALUE));
  }

  /** Starts an attempt, and returns the milliseconds that it may take. */
  long begin() {
    halfway = Deadline.after(attemptMs / 2, MILLISECONDS);
    // The last attempt gets an extra second, in which the broker can report why it has failed.
    return Math.min(attemptMs, remainingMs() + 1_000L);
  }

  boolean isRepeated() {
    return repeated;
  }

  /** Takes into account that an earlier attempt may have had an effect. */
  LogClusterException qualify(LogClusterException error) {
    return error.withDefinite(error.isDefinite() && !uncertain);
  }

  /** Returns the milliseconds until the next attempt, or throws the error if there is none. */
  long failed(LogClusterException error) {
    repeated = true;
    uncertain |= !error.isDefinite();
    if (!error.isRetriable() || ALREADY_AWAITED.contains(error.name())) {
      throw qualify(error);
    }
    if (halfway != null && halfway.isExpired()) {
      attemptMs = Math.min(2 * attemptMs, 30_000);
    }
    return backoff(error);
  }

  /** Like {@link #failed}, after the broker has answered with a new token and done nothing else. */
  long renewed(LogClusterException reason) {
    repeated = false;
    uncertain = false;
    return backoff(reason.withDefinite(true));
  }

  private long backoff(LogClusterException error) {
    if (deadline.isExpired()) {
      throw qualify(error);
    }
    if (quickUntil == null) {
      quickUntil = Deadline.after(5, SECONDS);
      nextWarning = quickUntil;
    }
    boolean warn = nextWarning.isExpired();
    if (warn) {
      nextWarning = Deadline.after(30, SECONDS);
    }
    Client.LOG.log(warn ? WARNING : DEBUG, "Retrying after {0}", error.getMessage());

    long pauseMs = ThreadLocalRandom.current().nextLong(backoffMs / 2, backoffMs + 1);
    backoffMs = Math.min(2 * backoffMs, quickUntil.isExpired() ? 1_000 : 200);
    String requested = error.facts().getOrDefault("retry_after_ms", "");
    if (requested.matches("\\d{1,18}")) {
      pauseMs = Math.max(pauseMs, Long.parseLong(requested));
    }
    return Math.min(pauseMs, remainingMs());
  }
}
