package logcluster.client;

import java.time.Duration;

/** The longest of the recent processing times: of at least ten minutes and ten measurements. */
final class Slowest {
  private static final long PERIOD_NANOS = Duration.ofMinutes(10).toNanos();
  private static final int PERIOD_COUNT = 10;

  private long periodStart = System.nanoTime();
  private long count;
  private long present;
  private long previous;

  void add(long startedAt, long now) {
    if (count >= PERIOD_COUNT && now - periodStart >= PERIOD_NANOS) {
      previous = present;
      present = count = 0;
      periodStart = now;
    }
    count++;
    present = Math.max(present, now - startedAt);
  }

  /** Returns 0 only before the first measurement. */
  int millis() {
    return (int) Math.min((Math.max(present, previous) + 999_999) / 1_000_000, Integer.MAX_VALUE);
  }
}
