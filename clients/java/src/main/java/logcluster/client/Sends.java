package logcluster.client;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;

/**
 * Knows which of a client's sends each acknowledgement must wait for.
 *
 * <p>Sends are numbered, and count for every input whose {@link Window} includes their number,
 * because one handler may send for another. A send's owner only decides who is to blame. This
 * monitor is always the last one to be taken.
 */
final class Sends {
  /** The window of the handler that this thread runs, or whose callback it runs. */
  static final ThreadLocal<Window> HANDLER = new ThreadLocal<>();

  /**
   * Why an input cannot be acknowledged.
   *
   * @param isForeign whether only sends of other handlers have failed
   */
  record Fault(LogClusterException error, boolean isForeign) {}

  private static final long UNNUMBERED = -1;

  private final TreeSet<Long> pending = new TreeSet<>();

  /** The failures that nobody has taken, and that a window may still include. */
  private final TreeMap<Long, Send> failedUnowned = new TreeMap<>();

  private final TreeMap<Long, Send> failedOwned = new TreeMap<>();

  /** How many windows begin at each number. */
  private final TreeMap<Long, Integer> starts = new TreeMap<>();

  private final Set<Signal> waiting = new HashSet<>();
  private long next;

  /** Begins an input's window, which must be released in the end. */
  synchronized Window open() {
    starts.merge(next, 1, Integer::sum);
    return new Window(next);
  }

  /** Registers a send of the calling thread. */
  Send start(Producer<?> producer) {
    var owner = HANDLER.get();
    return owner == null ? start(producer, null) : owner.start(producer);
  }

  private synchronized Send start(Producer<?> producer, Window owner) {
    if (owner == null && starts.isEmpty()) {
      return new Send(producer, null, UNNUMBERED);
    }
    pending.add(next);
    return new Send(producer, owner, next++);
  }

  private void wake() {
    if (!waiting.isEmpty()) {
      waiting.forEach(Signal::raise);
      waiting.clear();
    }
  }

  /** The sends that count for one input. */
  final class Window {
    private final long start;
    private long end = Long.MAX_VALUE;
    private int ownPending;
    private int ownCallbacks;
    private Set<Send> ownFailures = Set.of();
    private boolean released;

    private Window(long start) {
      this.start = start;
    }

    private Send start(Producer<?> producer) {
      synchronized (Sends.this) {
        ownPending++;
        ownCallbacks++;
        return Sends.this.start(producer, this);
      }
    }

    /** Excludes later sends, except those of the handler's callbacks. */
    void close() {
      synchronized (Sends.this) {
        end = Math.min(end, next);
      }
    }

    /** Returns whether the sends have ended. If not, the signal is raised when they may have. */
    boolean isDecided(Signal signal) {
      synchronized (Sends.this) {
        return isDecided(end, false, signal);
      }
    }

    /** A callback cannot wait for callbacks, nor for threads that may be waiting for it. */
    private boolean isDecided(long limit, boolean inCallback, Signal signal) {
      Long first = pending.ceiling(start);
      boolean decided =
          (first == null || first >= limit) && (inCallback ? ownPending : ownCallbacks) == 0;
      // A thread that is waiting for a failed send is about to take the failure.
      var failure = decided ? firstFailure(limit) : null;
      if (decided && (failure == null || failure.waiters == 0 || inCallback)) {
        return true;
      }
      waiting.add(signal);
      return false;
    }

    private Send firstFailure(long limit) {
      if (!ownFailures.isEmpty()) {
        return ownFailures.iterator().next();
      }
      var unowned = firstIn(failedUnowned, limit);
      return unowned != null ? unowned : firstIn(failedOwned, limit);
    }

    private Send firstIn(TreeMap<Long, Send> failures, long limit) {
      var first = failures.ceilingEntry(start);
      return first == null || first.getKey() >= limit ? null : first.getValue();
    }

    private Fault fault(long limit) {
      var send = firstFailure(limit);
      return send == null ? null : new Fault(send.error, send.isOwned() && send.owner != this);
    }

    /** Waits for the sends so far. Returns a failure that nobody has taken, or null. */
    Fault await() {
      var signal = new Signal();
      long limit;
      synchronized (Sends.this) {
        limit = Math.min(end, next);
      }
      while (true) {
        synchronized (Sends.this) {
          if (isDecided(limit, Producer.isCallback(), signal)) {
            return fault(limit);
          }
        }
        signal.await(Long.MAX_VALUE);
      }
    }

    /**
     * Takes the handler's own failures at this producer. Returns the first, or else another one
     * that will fail this input, or null.
     */
    LogClusterException flush(Producer<?> producer) {
      synchronized (Sends.this) {
        List<Send> own = new ArrayList<>(ownFailures);
        own.removeIf(send -> send.producer != producer);
        for (var send : own) {
          send.wasFlushed = true;
          send.take();
        }
        for (var send : own.isEmpty() ? failedUnowned.subMap(start, end).values() : own) {
          if (send.producer == producer) {
            return send.error;
          }
        }
        return null;
      }
    }

    /** Ends the tracking. Returns a failure that nobody has taken, or null. */
    Fault release() {
      synchronized (Sends.this) {
        var fault = fault(end);
        if (!released) {
          released = true;
          starts.compute(start, (number, count) -> count == 1 ? null : count - 1);
          if (!failedUnowned.isEmpty() || !failedOwned.isEmpty()) {
            long oldest = starts.isEmpty() ? next : starts.firstKey();
            failedUnowned.headMap(oldest).clear();
            failedOwned.headMap(oldest).clear();
          }
        }
        return fault;
      }
    }
  }

  /** One send. Its outcome is separate from its future, which the application can cancel. */
  final class Send {
    final CompletableFuture<Position> future;

    /** Whether the flush of the handler that made this send has reported its failure. */
    volatile boolean wasFlushed;

    private final Producer<?> producer;
    private final Window owner;
    private final long number;
    private Position position;
    private LogClusterException error;
    private int waiters;

    private Send(Producer<?> producer, Window owner, long number) {
      this.producer = producer;
      this.owner = owner;
      this.number = number;
      future = isTracked() ? new SendFuture<>(this) : new CompletableFuture<>();
    }

    private boolean isTracked() {
      return number != UNNUMBERED;
    }

    private TreeMap<Long, Send> failures() {
      return isOwned() ? failedOwned : failedUnowned;
    }

    boolean isOwned() {
      return owner != null;
    }

    LogClusterException error() {
      return error;
    }

    /** Sets the outcome, without running any of the application's code. */
    void resolve(Position stored, LogClusterException failure) {
      position = stored;
      if (!isTracked()) {
        error = failure;
        return;
      }
      synchronized (Sends.this) {
        error = failure == null ? null : failure.of(this);
        pending.remove(number);
        if (error != null && !starts.isEmpty() && starts.firstKey() <= number) {
          failures().put(number, this);
        }
        if (owner != null) {
          owner.ownPending--;
          if (error != null) {
            if (owner.ownFailures.isEmpty()) {
              owner.ownFailures = new LinkedHashSet<>();
            }
            owner.ownFailures.add(this);
          }
        }
        wake();
      }
    }

    /** Completes the future. What its callbacks send belongs to the same handler. */
    void announce() {
      var outer = HANDLER.get();
      HANDLER.set(owner);
      if (error == null) {
        future.complete(position);
      } else {
        future.completeExceptionally(error);
      }
      HANDLER.set(outer);
      if (owner != null) {
        synchronized (Sends.this) {
          if (--owner.ownCallbacks == 0) {
            wake();
          }
        }
      }
    }

    /** Leaves the failure to the application, unless its handler has returned without seeing it. */
    void take() {
      synchronized (Sends.this) {
        if (owner != null && owner.end != Long.MAX_VALUE) {
          return;
        }
        failures().remove(number);
        if (owner != null && !owner.ownFailures.isEmpty()) {
          owner.ownFailures.remove(this);
        }
        wake();
      }
    }

    void addWaiters(int change) {
      synchronized (Sends.this) {
        waiters += change;
        if (error != null) {
          wake();
        }
      }
    }
  }
}
