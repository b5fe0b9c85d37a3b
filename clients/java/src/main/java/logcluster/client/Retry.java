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
import java.util.function.Supplier;
import logcluster.v1.ReceiveRequest;
import logcluster.v1.SettleRequest;

/** The attempts of one operation. */
final class Retry {
  static final long ATTEMPT_MS = 5_000;

  long attemptMs = ATTEMPT_MS;
  boolean repeated;

  /** Whether an earlier attempt may have had an effect. */
  boolean uncertain;

  private final Connection connection;
  private final Deadline deadline;
  private Deadline nextWarning = Deadline.after(5, SECONDS);
  private long backoffMs = 10;

  Retry(Connection connection, Duration timeout) {
    this.connection = connection;
    this.deadline = Threads.after(timeout);
  }

  /** Repeats a call until it succeeds, its error is permanent, or the time is up. */
  <Q, R> R call(MethodDescriptor<Q, R> method, Supplier<Q> request) {
    for (repeated = uncertain = false; ; repeated = true) {
      try {
        return callOnce(method, request.get(), deadline);
      } catch (LogClusterException e) {
        uncertain |= !e.isDefinite();
        if (!isWorthwhile(e)) {
          throw qualify(e);
        }
        backOff(qualify(e));
      }
    }
  }

  /** Makes one attempt, which lasts until a second after the limit at most. */
  <Q, R> R callOnce(MethodDescriptor<Q, R> method, Q request, Deadline limit) {
    Threads.checkInterrupt();
    // A worker bounds its own calls, and would lose its leases while it waits behind others.
    return request instanceof SettleRequest || request instanceof ReceiveRequest
        ? invoke(method, request, limit)
        : connection.inSlot(limit, () -> invoke(method, request, limit));
  }

  private <Q, R> R invoke(MethodDescriptor<Q, R> method, Q request, Deadline limit) {
    var attempt = connection.attempt();
    // The last attempt gets an extra second, in which the broker can report why it has failed.
    long allowedMs = Math.min(attemptMs, Math.max(0, limit.timeRemaining(MILLISECONDS)) + 1_000);
    var halfway = Deadline.after(allowedMs / 2, MILLISECONDS);
    var options = CallOptions.DEFAULT.withDeadlineAfter(allowedMs, MILLISECONDS);
    try {
      R response = ClientCalls.blockingUnaryCall(attempt.newCall(method, options), request);
      attempt.succeeded();
      return response;
    } catch (StatusRuntimeException e) {
      Threads.checkInterrupt();
      if (halfway.isExpired()) {
        bePatient();
      }
      throw attempt.failed(e);
    }
  }

  /** Gives the next attempt more time. */
  void bePatient() {
    attemptMs = Math.min(2 * attemptMs, 30_000);
  }

  static boolean isWorthwhile(LogClusterException error) {
    // The broker has already waited for an unknown topic.
    return error.isRetriable() && !error.name().startsWith("UnknownTopic");
  }

  /** Pauses before the next attempt, or throws the error if the time is up. */
  void backOff(LogClusterException error) {
    if (deadline.isExpired()) {
      throw error;
    }
    Threads.sleep(Math.min(nextPauseMs(error), deadline.timeRemaining(MILLISECONDS)));
  }

  /** Returns how long to pause after this error, and warns if the attempts have taken long. */
  long nextPauseMs(LogClusterException error) {
    if (nextWarning.isExpired()) {
      nextWarning = Deadline.after(30, SECONDS);
      Client.LOG.log(WARNING, "Retrying after {0}", error.getMessage());
    }
    boolean isLoad = Failure.OVERLOADED.is(error);
    backoffMs = isLoad ? Math.clamp(backoffMs, 100, 4_000) : Math.min(backoffMs, 200);
    long pauseMs = ThreadLocalRandom.current().nextLong(backoffMs / 2, backoffMs + 1);
    backoffMs *= 2;
    return Math.max(pauseMs, Long.parseLong(error.facts().getOrDefault("retry_after_ms", "0")));
  }

  /** Takes into account that an earlier attempt may have had an effect. */
  private LogClusterException qualify(LogClusterException error) {
    return error.withDefinite(error.isDefinite() && !uncertain);
  }
}
