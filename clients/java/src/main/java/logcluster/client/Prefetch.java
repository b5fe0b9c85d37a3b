package logcluster.client;

/** Estimates how many jobs a worker will start soon. The worker's monitor guards it. */
final class Prefetch {
  private static final double HORIZON_NANOS = 200e6;
  private static final int MAX_JOBS = 3_000;

  private final int concurrency;
  private double meanNanos;
  private boolean isAllowed;

  /** Grows with each finished job, so that a few quick ones do not fetch thousands. */
  private int earned;

  Prefetch(int concurrency) {
    this.concurrency = concurrency;
  }

  void allow(boolean allowed) {
    isAllowed = allowed;
  }

  void onFinished(long nanos) {
    meanNanos = earned == 0 ? nanos : meanNanos + (nanos - meanNanos) / 16;
    earned = Math.min(earned + 1, MAX_JOBS);
  }

  /** Starts again from none, because jobs have waited far longer than estimated. */
  void reset() {
    earned = 0;
  }

  /** Returns how many jobs to hold beyond the running ones. */
  int jobs() {
    double startable = concurrency * HORIZON_NANOS / Math.max(1, meanNanos);
    return isAllowed ? (int) Math.min(earned, startable) : 0;
  }
}
