package logcluster.client;

/** One call of an application's handler, which another thread can cancel. */
final class Invocation {
  /** So many handlers may ignore their time limit before they keep their slots. */
  static final int MAX_ABANDONED = 256;

  final Sends.Window window;
  private final long startedAt = System.nanoTime();
  private Thread thread;
  private boolean cancelled;

  Invocation(Sends.Window window) {
    this.window = window;
  }

  /** Makes the calling thread the handler's, until {@link #leave}. */
  synchronized void enter(Resource caller) {
    Threads.CALLER.set(caller);
    Sends.HANDLER.set(window);
    thread = Thread.currentThread();
    if (cancelled) {
      thread.interrupt();
    }
  }

  /** After this, no cancellation can reach the thread's next handler. */
  synchronized void leave() {
    Threads.CALLER.set(null);
    Sends.HANDLER.set(null);
    thread = null;
    Thread.interrupted();
  }

  synchronized void cancel() {
    cancelled = true;
    if (thread != null) {
      thread.interrupt();
    }
  }

  /** Cancels the handler, and returns an error with the stack at which it hangs. */
  synchronized LogClusterException expire(long limitMs) {
    var error = Failure.TIME_LIMIT.error("the handler has run for " + limitMs + " ms", null);
    if (thread != null) {
      error.setStackTrace(thread.getStackTrace());
    }
    cancel();
    return error;
  }

  long elapsedNanos() {
    return System.nanoTime() - startedAt;
  }

  /** A limit of 0 means none. */
  boolean exceeds(long limitMs) {
    return limitMs > 0 && elapsedNanos() / 1_000_000 >= limitMs;
  }
}
