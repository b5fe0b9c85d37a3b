package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.concurrent.Semaphore;

/** Wakes one background loop. It takes no lock, so it can be raised while any is held. */
final class Signal {
  private final Semaphore raised = new Semaphore(0);

  void raise() {
    if (raised.availablePermits() == 0) {
      raised.release();
    }
  }

  /** Waits until the signal is raised or the time is up, and lowers it. */
  void await(long millis) {
    try {
      raised.tryAcquire(millis, MILLISECONDS);
      raised.drainPermits();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      Threads.checkInterrupt();
    }
  }
}
