"""Derives the cluster time from the wall clocks of several machines, so that one wrong clock cannot move it.

Every clock is expressed as its offset from this node's monotonic clock. The cluster time is one such offset, so it
advances steadily whatever the wall clocks do between two comparisons. See docs/protocol/time.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low
from typing import Final, NamedTuple

TOLERANCE_MS: Final = 1_000
"""Clocks that differ by no more than this agree."""
GRACE_MS_MIN: Final = 240_000
"""The shortest time for which an unconfirmed jump is ignored, unless the configured grace period is shorter."""
NO_GAP: Final = range(0)


class Reading(NamedTuple):
    """The clocks of one node, as offsets from this node's monotonic clock.

    Attributes:
        machine: nodes on one machine share a clock, so they have one vote.
        cluster_offset_ms: the node's cluster time, if it has established one.
        is_confirmed: see `ClusterTime`.
    """

    machine: str
    wall_offset_ms: int
    cluster_offset_ms: int | None = None
    is_confirmed: bool = False


class _Jump(NamedTuple):
    offset_ms: int
    accept_at_ms: int


def agree(offset_ms: int, other_ms: int) -> bool:
    """Whether two clocks show the same time, within the tolerance."""
    return abs(offset_ms - other_ms) <= TOLERANCE_MS


class ClusterTime:
    """One node's view of the cluster time.

    Args:
        offset_ms: the offset of the node's own wall clock, which is used until the first comparison.
        grace_ms: the longest time for which a jump is ignored if no majority confirms it.

    Attributes:
        offset_ms: the cluster time minus the monotonic time.
        gap: the times that have passed since the node last ran only if its clock is right. Data that expires at such
            a time is kept. It is `NO_GAP` once the time is established.
        is_confirmed: whether a majority of the machines has agreed with this time, and one of them still does.
        is_in_doubt: whether a later clock may be the right one.
    """

    def __init__(self, offset_ms: int, *, now_ms: int, grace_ms: int) -> None:
        self.offset_ms = offset_ms
        self.gap = range(1, now_ms + offset_ms + 1)
        self.is_confirmed = self.is_in_doubt = False
        self._own_offset_ms = self._latest_offset_ms = self._recorded_offset_ms = offset_ms
        self._latest_of_peers: list[int] = []
        """The latest clock of another machine since all nodes responded or a majority agreed; at most one entry."""
        self._started_ms = now_ms
        self._grace_ms = grace_ms
        self._steady_since_ms = now_ms
        self._jump: _Jump | None = None
        self._has_jumped_at_start = False

    def resume(self, recorded_ms: int) -> None:
        """Take the last cluster time of the node's previous run. Call it before the first comparison."""
        offset_ms = recorded_ms - self._started_ms
        self.gap = range(recorded_ms + GRACE_MS_MIN, self.gap.stop)
        # ablation clock-checked-against-last-run: False
        self._has_jumped_at_start = abs(offset_ms - self.offset_ms) > self._grace_ms
        self._recorded_offset_ms = max(offset_ms, self.offset_ms)
        self._set_latest(self._recorded_offset_ms)

    def skip(self, suspended_ms: int) -> None:
        """Add the time for which the machine was suspended, and the monotonic clock stood still."""
        self.offset_ms += suspended_ms
        self._set_latest(self._latest_offset_ms)

    @property
    def is_established(self) -> bool:
        """Whether there is reason to believe the time, or to stop waiting for one."""
        return self.gap is NO_GAP

    def latest_offset_ms(self, own_offset_ms: int) -> int:
        """The latest of the machines' clocks, including a jump of this node's that has not been compared yet."""
        if agree(own_offset_ms, self._own_offset_ms):
            return self._latest_offset_ms if self.is_in_doubt else self.offset_ms
        return max(own_offset_ms, self._latest_offset_ms, self.offset_ms)

    def offset_of(self, time_ms: int, *, sent_ms: int, received_ms: int) -> int:
        """The offset of a clock that showed `time_ms` at some moment of a round trip.

        The moment is chosen to agree best with the cluster time, so that a delay never looks like a wrong clock.
        """
        return min(max(self.offset_ms, time_ms - received_ms), time_ms - sent_ms)

    def compare(
        self, now_ms: int, own: Reading, peers: Sequence[Reading], *, silent_count: int = 0, clockless_count: int = 0
    ) -> None:
        """Update the time from one round of readings.

        Args:
            now_ms: the monotonic time.
            silent_count: the number of nodes that were asked and did not respond.
            clockless_count: the number of nodes that responded without a reading, because they use their own clocks.
        """
        own_offset_ms, clocks = own.wall_offset_ms, _clock_per_machine([own, *peers])
        chosen = _majority(clocks)
        confirmed = [
            peer.cluster_offset_ms for peer in peers if peer.is_confirmed and peer.cluster_offset_ms is not None
        ]
        confirmed += [self.offset_ms] if self.is_confirmed else []
        has_majority = chosen is not None
        has_witness = any(peer.machine != own.machine or peer.cluster_offset_ms is not None for peer in peers)
        if chosen is None and not self.is_established and has_witness:
            chosen = _first_time(clocks, peers)
        if chosen is None:
            chosen = self._unconfirmed(now_ms, clocks, may_jump=len(peers) >= silent_count)
        if chosen is not None:
            self._set(now_ms, own_offset_ms if agree(own_offset_ms, chosen) else chosen)
        is_continued = all(any(agree(one, self.offset_ms) for one in some) for some in (confirmed, clocks))
        self.is_confirmed = has_majority or is_continued
        is_plausible = not self._has_jumped_at_start and (bool(peers or clockless_count) or not silent_count)
        wait_ms = self._grace_ms if silent_count else min(self._grace_ms, GRACE_MS_MIN)  # NTP acts soon after a boot
        has_waited = now_ms - self._started_ms >= wait_ms and self._jump is None
        if has_witness or is_plausible or has_waited:
            self.gap = NO_GAP
        self._own_offset_ms = own_offset_ms
        # A round in which a node is silent does not show that its clock was wrong.
        others = _clock_per_machine([peer for peer in peers if peer.machine != own.machine])
        self._latest_of_peers = sorted(others + (self._latest_of_peers if silent_count and not has_majority else []))[
            -1:
        ]
        recorded = [] if self.is_established else [self._recorded_offset_ms]
        self._set_latest(max(clocks + self._latest_of_peers + recorded))

    def _set_latest(self, offset_ms: int) -> None:
        self._latest_offset_ms = offset_ms
        self.is_in_doubt = not self.is_confirmed and offset_ms > self.offset_ms + TOLERANCE_MS

    def _unconfirmed(self, now_ms: int, clocks: Sequence[int], *, may_jump: bool) -> int | None:
        """Follow the clock that is closest to the current time. If even that one has jumped, wait."""
        closest = min(clocks, key=lambda offset_ms: abs(offset_ms - self.offset_ms))
        if agree(closest, self.offset_ms):
            return closest
        if self._jump is None or not agree(self._jump.offset_ms, closest):
            # A jump soon after a start or another jump is usually a correction, so it is accepted sooner.
            grace_ms = min(self._grace_ms, max(GRACE_MS_MIN, now_ms - self._steady_since_ms))
            # ablation clock-jump-grace: _Jump(closest, now_ms)
            self._jump = _Jump(closest, now_ms + grace_ms)
        return closest if may_jump and now_ms >= self._jump.accept_at_ms else None

    def _set(self, now_ms: int, offset_ms: int) -> None:
        if not agree(offset_ms, self.offset_ms):
            self._steady_since_ms = now_ms
        self.offset_ms, self._jump = offset_ms, None


def _clock_per_machine(readings: Sequence[Reading]) -> list[int]:
    by_machine: dict[str, list[int]] = {}
    for reading in readings:
        by_machine.setdefault(reading.machine, []).append(reading.wall_offset_ms)
    return [median_low(offsets) for offsets in by_machine.values()]


def _majority(clocks: Sequence[int]) -> int | None:
    """The time that most of the machines show, and at least two."""
    median = median_low(clocks)
    count = sum(agree(offset_ms, median) for offset_ms in clocks)
    return median if count > max(1, len(clocks) // 2) else None


def _first_time(clocks: Sequence[int], peers: Sequence[Reading]) -> int:
    """Without a majority, a starting node takes the time of the running ones, or else the one that expires least."""
    established = [peer.cluster_offset_ms for peer in peers if peer.cluster_offset_ms is not None]
    return median_low(established) if established else min(clocks)
