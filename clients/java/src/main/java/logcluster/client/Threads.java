package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.function.BooleanSupplier;

/** Background threads, and waiting. Idle threads end, so nothing here has to be shut down. */
final class Threads {
  static final Duration FOREVER = Duration.ofDays(36_500);

  /** These are not daemons, so buffered records are still sent if {@code main} returns. */
  static final Executor POOL =
      new ThreadPoolExecutor(0, Integer.MAX_VALUE, 250, MILLISECONDS, new SynchronousQueue<>());

  /** These are daemons, so a handler that hangs beyond its time limit cannot keep the JVM alive. */
  static final Executor HANDLERS =
      new ThreadPoolExecutor(
          0,
          Integer.MAX_VALUE,
          10_000,
          MILLISECONDS,
          new SynchronousQueue<>(),
          task -> {
            var thread = new Thread(task, "logcluster-handler");
            thread.setDaemon(true);
            return thread;
          });

  /** The resource that is calling the application, and so cannot be waited for. */
  static final ThreadLocal<Resource> CALLER = new ThreadLocal<>();

  static Deadline after(Duration duration) {
    return Deadline.after(NANOSECONDS.convert(duration), NANOSECONDS);
  }

  static Deadline later(Deadline one, Deadline other) {
    return one.isBefore(other) ? other : one;
  }

  /** Waits for a future that fails only with the library's errors. */
  static <R> R get(Future<R> future) {
    try {
      return future.get();
    } catch (ExecutionException e) {
      throw ((LogClusterException) e.getCause()).copy();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new CancellationException("the thread was interrupted");
    }
  }

  static void await(Object monitor, BooleanSupplier condition) {
    await(monitor, after(FOREVER), condition);
  }

  /** Waits for a condition that the monitor guards. Returns false if the deadline comes first. */
  static boolean await(Object monitor, Deadline deadline, BooleanSupplier condition) {
    synchronized (monitor) {
      while (!condition.getAsBoolean() && !deadline.isExpired()) {
        checkInterrupt();
        try {
          NANOSECONDS.timedWait(monitor, deadline.timeRemaining(NANOSECONDS));
        } catch (InterruptedException e) {
          Thread.currentThread().interrupt();
        }
      }
      return condition.getAsBoolean();
    }
  }

  /**
   * Waits for handlers or callbacks. Returns false if one is in {@code System.exit}, which never
   * returns, and waits for the shutdown hook that may be calling this.
   */
  static boolean awaitUnlessExiting(Object monitor, BooleanSupplier condition) {
    while (!await(monitor, after(Duration.ofSeconds(5)), condition)) {
      var stacks = Thread.getAllStackTraces().values().stream().map(Arrays::toString);
      if (stacks.anyMatch(
          s -> s.contains("lang.Runtime.exit(") && s.contains("logcluster.client."))) {
        return false;
      }
    }
    return true;
  }

  static void sleep(long millis) {
    await(new Object(), Deadline.after(millis, MILLISECONDS), () -> false);
  }

  /** Starts a task again after each interrupt, and restores the interrupt flag in the end. */
  static void uninterrupted(Runnable task) {
    boolean interrupted = Thread.interrupted();
    try {
      task.run();
    } catch (CancellationException e) {
      uninterrupted(task);
    } finally {
      if (interrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  static void checkInterrupt() {
    if (Thread.currentThread().isInterrupted()) {
      throw new CancellationException("the thread was interrupted");
    }
  }
}
