package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.CallOptions;
import io.grpc.Deadline;
import io.grpc.MethodDescriptor;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.ClientCalls;
import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;
import java.util.function.Supplier;

/** The attempts of one operation. */
final class Retry {
  static final long ATTEMPT_MS = 5_000;

  long attemptMs = ATTEMPT_MS;
  boolean repeated;

  private final Connection connection;
  private final Deadline deadline;
  private Deadline nextWarning = Deadline.after(5, SECONDS);
  private long backoffMs = 10;
  private boolean uncertain;

  Retry(Connection connection, Duration timeout) {
    this.connection = connection;
    this.deadline = Threads.after(timeout);
  }

  /** Repeats an attempt until it succeeds, its error is permanent, or the time is up. */
  <R> R run(Function<Retry, R> attempt) {
    for (repeated = uncertain = false; ; repeated = true) {
      Threads.checkInterrupt();
      // The last attempt gets an extra second, in which the broker can report why it has failed.
      attemptMs = Math.min(attemptMs, remainingMs() + 1_000L);
      var halfway = Deadline.after(attemptMs / 2, MILLISECONDS);
      try {
        return attempt.apply(this);
      } catch (LogClusterException e) {
        uncertain |= !e.isDefinite();
        // The broker has already waited for an unknown topic.
        if (!e.isRetriable() || e.name().startsWith("UnknownTopic")) {
          throw qualify(e);
        }
        attemptMs = halfway.isExpired() ? Math.min(2 * attemptMs, 30_000) : attemptMs;
        backOff(qualify(e));
      }
    }
  }

  /** Repeats a unary call, with a request that is built for each attempt. */
  <Q, R> R call(MethodDescriptor<Q, R> method, Supplier<Q> request) {
    return run(retry -> callOnce(method, request.get()));
  }

  private <Q, R> R callOnce(MethodDescriptor<Q, R> method, Q request) {
    var channel = connection.channel();
    var options = CallOptions.DEFAULT.withDeadlineAfter(attemptMs, MILLISECONDS);
    try {
      return ClientCalls.blockingUnaryCall(connection.newCall(channel, method, options), request);
    } catch (StatusRuntimeException e) {
      Threads.checkInterrupt();
      throw connection.failed(channel, e);
    }
  }

  /** Pauses before the next attempt, or throws the error if the time is up. */
  void backOff(LogClusterException error) {
    if (deadline.isExpired()) {
      throw error;
    }
    if (nextWarning.isExpired()) {
      nextWarning = Deadline.after(30, SECONDS);
      Client.LOG.log(WARNING, "Retrying after {0}", error.getMessage());
    }
    long pauseMs = ThreadLocalRandom.current().nextLong(backoffMs / 2, backoffMs + 1);
    long requestedMs = Long.parseLong(error.facts().getOrDefault("retry_after_ms", "0"));
    backoffMs = Math.min(2 * backoffMs, 200);
    Threads.sleep(Math.min(Math.max(pauseMs, requestedMs), remainingMs()));
  }

  /** Returns at least 1, because 0 means no limit to the broker. */
  int remainingMs() {
    return (int) Math.max(1, Math.min(deadline.timeRemaining(MILLISECONDS), Integer.MAX_VALUE));
  }

  /** Takes into account that an earlier attempt may have had an effect. */
  LogClusterException qualify(LogClusterException error) {
    return error.withDefinite(error.isDefinite() && !uncertain);
  }
}
