package logcluster.client;

import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;

/** Completes futures away from the sender's thread, because their callbacks may block. */
final class Callbacks {
  private static final ThreadLocal<Boolean> INSIDE = ThreadLocal.withInitial(() -> false);

  private final Queue<Runnable> waiting;
  private final AtomicInteger unfinished;
  private final Runnable whenFinished;

  private Callbacks(List<Runnable> completions, Runnable whenFinished) {
    this.waiting = new ConcurrentLinkedQueue<>(completions);
    this.unfinished = new AtomicInteger(completions.size());
    this.whenFinished = whenFinished;
  }

  static void run(List<Runnable> completions, Runnable whenFinished) {
    Threads.POOL.execute(new Callbacks(completions, whenFinished)::drain);
  }

  static boolean areOnThisThread() {
    return INSIDE.get();
  }

  private void drain() {
    // A callback may wait for a future behind it, so another thread joins in if this takes long.
    var relief = Threads.schedule(100, this::drain);
    INSIDE.set(true);
    for (var next = waiting.poll(); next != null; next = waiting.poll()) {
      next.run();
      if (unfinished.decrementAndGet() == 0) {
        whenFinished.run();
      }
    }
    INSIDE.remove();
    relief.cancel(false);
  }
}
