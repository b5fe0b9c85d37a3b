package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;

/** Background threads, and waiting. Idle threads end, so nothing here has to be shut down. */
final class Threads {
  static final Duration FOREVER = Duration.ofDays(36_500);

  /** These are not daemons, so buffered records are still sent if {@code main} returns. */
  static final Executor POOL =
      new ThreadPoolExecutor(
          0,
          Integer.MAX_VALUE,
          250,
          MILLISECONDS,
          new SynchronousQueue<>(),
          factory("logcluster", false));

  private static final ScheduledThreadPoolExecutor TIMER =
      new ScheduledThreadPoolExecutor(1, factory("logcluster-timer", true));

  static {
    TIMER.setRemoveOnCancelPolicy(true);
    TIMER.setKeepAliveTime(1, SECONDS);
    TIMER.allowCoreThreadTimeOut(true);
  }

  private Threads() {}

  static ThreadFactory factory(String name, boolean daemon) {
    var count = new AtomicInteger();
    return task -> {
      var thread = new Thread(null, task, name + "-" + count.incrementAndGet(), 0, false);
      thread.setDaemon(daemon);
      return thread;
    };
  }

  static Future<?> schedule(long delayMs, Runnable task) {
    return TIMER.schedule(() -> POOL.execute(task), delayMs, MILLISECONDS);
  }

  static Deadline after(Duration duration) {
    return Deadline.after(NANOSECONDS.convert(duration), NANOSECONDS);
  }

  static void await(Object monitor, BooleanSupplier condition) {
    await(monitor, after(FOREVER), condition);
  }

  /** Waits for a condition that the monitor guards. Returns false if the deadline comes first. */
  static boolean await(Object monitor, Deadline deadline, BooleanSupplier condition) {
    synchronized (monitor) {
      try {
        while (!condition.getAsBoolean()) {
          if (deadline.isExpired()) {
            return false;
          }
          NANOSECONDS.timedWait(monitor, deadline.timeRemaining(NANOSECONDS));
        }
        return true;
      } catch (InterruptedException e) {
        throw cancelled();
      }
    }
  }

  static void sleep(long millis) {
    try {
      MILLISECONDS.sleep(millis);
    } catch (InterruptedException e) {
      throw cancelled();
    }
  }

  static <T> T get(Future<T> future) {
    try {
      return future.get();
    } catch (InterruptedException e) {
      throw cancelled();
    } catch (ExecutionException e) {
      throw rethrown(e.getCause());
    }
  }

  static <T> T getUninterruptibly(CompletableFuture<T> future) {
    try {
      return future.join();
    } catch (CompletionException e) {
      throw rethrown(e.getCause());
    }
  }

  static void checkInterrupt() {
    if (Thread.currentThread().isInterrupted()) {
      throw cancelled();
    }
  }

  private static RuntimeException rethrown(Throwable cause) {
    return cause instanceof LogClusterException error
        ? error.copy()
        : new CompletionException(cause);
  }

  private static CancellationException cancelled() {
    Thread.currentThread().interrupt();
    return new CancellationException("the thread was interrupted");
  }
}
