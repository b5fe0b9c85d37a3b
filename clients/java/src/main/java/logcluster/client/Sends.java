package logcluster.client;

import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The sends of one job's handler, including those that their callbacks make. */
final class Sends {
  static final ThreadLocal<Sends> CURRENT = new ThreadLocal<>();

  /** The failures that the handler has not waited for. Each send has its own instance. */
  private final Map<LogClusterException, Producer<?>> unseen = new ConcurrentHashMap<>();

  private final Thread handler = Thread.currentThread();
  private int pending;

  /** Returns the handler's own future, so that cancelling it cannot hide the outcome. */
  CompletableFuture<Position> track(Producer<?> producer, CompletableFuture<Position> send) {
    var result = new Watched<Position>(null);
    addPending(1);
    send.whenComplete(
        (position, error) -> {
          var outer = CURRENT.get();
          CURRENT.set(this);
          if (error == null) {
            result.complete(position);
          } else {
            var own = ((LogClusterException) error).copy();
            unseen.put(own, producer);
            result.completeExceptionally(own);
          }
          CURRENT.set(outer);
          addPending(-1);
        });
    return result;
  }

  private synchronized void addPending(int change) {
    pending += change;
    notifyAll();
  }

  /** Waits for all sends, and throws a failure that the handler has not seen. */
  void await() {
    Threads.await(this, () -> pending == 0);
    unseen.values().forEach(this::throwUnseen);
  }

  /** Throws one failure on behalf of all that this producer has had. */
  void throwUnseen(Producer<?> producer) {
    var errors = unseen.keySet().stream().filter(e -> unseen.get(e) == producer).toList();
    errors.forEach(unseen::remove);
    if (!errors.isEmpty()) {
      throw errors.get(0).copy();
    }
  }

  /** Notices when the handler waits for a send, or for a stage that depends on it. */
  private final class Watched<V> extends CompletableFuture<V> {
    private final Watched<?> source;

    Watched(Watched<?> source) {
      this.source = source;
    }

    @Override
    public <U> CompletableFuture<U> newIncompleteFuture() {
      return new Watched<>(this);
    }

    @Override
    public V join() {
      try {
        return super.join();
      } finally {
        markSeen(null);
      }
    }

    @Override
    public V get() throws InterruptedException, ExecutionException {
      try {
        return markSeen(super.get());
      } catch (ExecutionException e) {
        throw markSeen(e);
      }
    }

    @Override
    public V get(long timeout, TimeUnit unit)
        throws InterruptedException, ExecutionException, TimeoutException {
      try {
        return markSeen(super.get(timeout, unit));
      } catch (ExecutionException e) {
        throw markSeen(e);
      }
    }

    private <R> R markSeen(R outcome) {
      // A callback's exception goes to a future that may have no reader.
      if (Thread.currentThread() == handler) {
        for (Watched<?> stage = this; stage != null; stage = stage.source) {
          try {
            stage.getNow(null);
          } catch (RuntimeException e) {
            unseen.remove(e.getCause() == null ? e : e.getCause());
          }
        }
      }
      return outcome;
    }
  }
}
