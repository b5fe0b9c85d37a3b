"""The clock that shows the cluster time. `metadata/clock_comparison.py` keeps it right."""

from __future__ import annotations

from logcluster.core.cluster_time import NO_GAP, TOLERANCE_MS, ClusterTime
from logcluster.runtime.clock import Clock


class ClusterTimeClock:
    """A `Clock` whose `now_ms` is the cluster time. It shows the machine's wall clock for as long as the two agree.

    Attributes:
        machine: the machine's own clock.
    """

    def __init__(self, machine: Clock, *, grace_ms: int) -> None:
        self.machine = machine
        now_ms = machine.monotonic_ms()
        self.time = ClusterTime(machine.now_ms() - now_ms, now_ms=now_ms, grace_ms=grace_ms)
        # Bound directly, because these are called for every request.
        self.monotonic_ms = machine.monotonic_ms
        self.sleep_ms = machine.sleep_ms

    def now_ms(self) -> int:
        wall_ms, cluster_ms = self.machine.now_ms(), self.monotonic_ms() + self.time.offset_ms
        # ablation cluster-time: wall_ms
        return wall_ms if -TOLERANCE_MS <= wall_ms - cluster_ms <= TOLERANCE_MS else cluster_ms

    def stamp_ms(self) -> int:
        """See the function of this name."""
        # ablation stamps-by-latest-clock: True
        if self.time.is_confirmed:
            return self.now_ms()
        wall_ms, now_ms = self.machine.now_ms(), self.monotonic_ms()
        latest_ms = now_ms + self.time.latest_offset_ms(wall_ms - now_ms)
        return wall_ms if -TOLERANCE_MS <= wall_ms - latest_ms <= TOLERANCE_MS else latest_ms

    @property
    def skew_ms(self) -> int:
        """How far the machine's clock is ahead of the cluster time."""
        return self.machine.now_ms() - self.monotonic_ms() - self.time.offset_ms

    @property
    def is_skewed(self) -> bool:
        """Whether the machine's clock is being ignored."""
        return abs(self.skew_ms) > TOLERANCE_MS


class CredentialClock:
    """A `Clock` for the times in tokens and signatures: the machine's, unless other machines have outvoted it.

    The cluster time alone would reject valid credentials while it waits to accept the correction of a lone clock.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.monotonic_ms = clock.monotonic_ms
        self.sleep_ms = clock.sleep_ms

    def now_ms(self) -> int:
        clock = self._clock
        if isinstance(clock, ClusterTimeClock) and not clock.time.is_confirmed:
            return clock.machine.now_ms()
        return clock.now_ms()


def stamp_ms(clock: Clock) -> int:
    """The time from which new data counts its age. While the clocks are in doubt, that is the latest of them.

    An early stamp would expire the data as soon as the cluster time is corrected.
    """
    if not isinstance(clock, ClusterTimeClock):
        return clock.now_ms()
    # Every append on every replica comes here, so the usual case makes no further calls.
    time, wall_ms = clock.time, clock.machine.now_ms()
    if abs(wall_ms - clock.monotonic_ms() - time.offset_ms) <= TOLERANCE_MS and not time.is_in_doubt:
        return wall_ms
    return clock.stamp_ms()


def is_certain(clock: Clock) -> bool:
    """False while this node may be the one whose time is wrong."""
    if not isinstance(clock, ClusterTimeClock):
        return True
    time = clock.time
    return time.is_established and not time.is_in_doubt and (time.is_confirmed or not clock.is_skewed)


def certain_ms(clock: Clock) -> int:
    """The time by which clients correct their clocks, or 0 if it is not certain."""
    return clock.now_ms() if is_certain(clock) else 0


def time_gap(clock: Clock) -> range:
    """The expiry times that do not count as passed yet; see `ClusterTime.gap`."""
    return clock.time.gap if isinstance(clock, ClusterTimeClock) else NO_GAP


def expiry_ms(clock: Clock) -> int:
    """The time by which periodic clean-ups judge ages. It stays before the gap until the time is established."""
    gap, now_ms = time_gap(clock), clock.now_ms()
    return min(gap.start, now_ms) if gap else now_ms


def safe_retention_ms(clock: Clock, retention_ms: int | None, start_ms: int) -> int | None:
    """A retention that deletes, by `now_ms`, only what has expired by `expiry_ms`, counted from `start_ms` at least."""
    # ablation retention-start: retention_ms is None
    if retention_ms is None or (start_ms and expiry_ms(clock) <= start_ms + retention_ms):
        return None
    gap = time_gap(clock)
    return retention_ms + max(0, clock.now_ms() - gap.start) if gap else retention_ms
