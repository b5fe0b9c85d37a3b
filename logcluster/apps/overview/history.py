"""The last hour of a cluster's rates, lags and depths, for charts. Performs no I/O.

All series share one list of times, and each stores only the points at which its value changed, so an idle topic costs
one point. The more series there are, the further apart the times are, which bounds the total at `POINTS_MAX`.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.apps.overview.steps import Steps, each

if TYPE_CHECKING:
    from logcluster.apps.overview.rows import View
    from logcluster.apps.overview.snapshot import Snapshot

SPAN_MS: Final = 3_600_000
SPACING_MS_MIN: Final = 4_000
POINTS_MAX: Final = 2_000_000
"""A point takes 12 bytes."""
GAP_MS_MIN: Final = 180_000
"""A longer time without samples, as when a laptop sleeps, is shown as a gap."""
ABSENCE_MS_MAX: Final = 120_000
"""How long the series of a missing subject are kept. A group is not listed while its coordinator changes."""
MEASURES: Final = {
    "cluster": ("records_in", "bytes_in", "bytes_out", "lag"),
    "broker": ("bytes_in", "bytes_out", "cpu", "memory"),
    "topic": ("records_in", "bytes_in"),
    "group": ("lag", "lag_seconds", "records_out"),
    "queue": ("depth", "in_flight", "dead_letters", "records_in", "records_out"),
}
"""Records and bytes in and out are per second, `cpu` is in percent of a core, and `memory` is in bytes."""

Point = tuple[int, float | None]


class _Values(NamedTuple):
    kind: str
    name: str
    identity: bytes
    values: tuple[float | None, ...]


class _Series:
    """The values of one measure, each with the number of the sample from which it applies. NaN means unknown."""

    __slots__ = ("numbers", "values")

    def __init__(self) -> None:
        self.numbers = array("I")
        self.values = array("d")

    def put(self, number: int, value: float | None, *, first_number: int) -> None:
        if not self.values:
            is_change = value is not None
        else:
            is_change = not math.isnan(self.values[-1]) if value is None else value != self.values[-1]
        if is_change:
            self.numbers.append(number)
            self.values.append(math.nan if value is None else value)
        if len(self.numbers) > 1 and self.numbers[1] <= first_number:
            expired = bisect_right(self.numbers, first_number) - 1
            del self.numbers[:expired], self.values[:expired]


class _Subject:
    __slots__ = ("identity", "seen_ms", "series")

    def __init__(self, kind: str, identity: bytes) -> None:
        self.identity = identity
        self.seen_ms = 0
        self.series = tuple(_Series() for _ in MEASURES[kind])


class History:
    """Series of the cluster and of each broker, topic, group and queue."""

    def __init__(self) -> None:
        self._cluster_id = ""
        self._subjects: dict[tuple[str, str], _Subject] = {}
        self._times: deque[tuple[int, bool]] = deque()
        """The monotonic time of each sample, and whether it succeeded."""
        self._first_number = 0
        self._wall_offset_ms = 0
        """Times are stored as monotonic times, so that they stay in order when the wall clock is set."""

    @property
    def point_count(self) -> int:
        """The number of stored points."""
        return sum(len(series.values) for subject in self._subjects.values() for series in subject.series)

    def series(self, kind: str, name: str, measure: str) -> list[Point]:
        """Return Unix times in milliseconds with their values, from the first known value on. None marks a gap.

        Raises:
            ValueError: `MEASURES` does not have this kind or measure.
        """
        if measure not in MEASURES.get(kind, ()):
            raise ValueError(f"there is no measure {measure!r} of {kind!r}; the measures are {MEASURES}")
        subject = self._subjects.get((kind, name))
        if subject is None:
            return []
        series = subject.series[MEASURES[kind].index(measure)]
        points: list[Point] = []
        index, last = -1, len(series.numbers) - 1
        for number, (at_ms, is_known) in enumerate(self._times, self._first_number):
            while index < last and series.numbers[index + 1] <= number:
                index += 1
            if index >= 0:
                value = series.values[index]
                points.append((at_ms + self._wall_offset_ms, value if is_known and not math.isnan(value) else None))
        return points

    def record_gap(self, at_ms: int) -> None:
        """Note that a sample failed at this monotonic time."""
        if self._times and (self._times[-1][1] or at_ms - self._times[-1][0] >= SPACING_MS_MIN):
            self._add_time(at_ms, is_known=False)

    def record(self, snapshot: Snapshot, view: View) -> Steps[None]:
        """Add the values of a sample, unless the previous one is too recent."""
        if snapshot.cluster_id and snapshot.cluster_id != self._cluster_id:
            self._cluster_id = snapshot.cluster_id
            self._subjects.clear()
        at_ms = snapshot.at_ms
        self._wall_offset_ms = snapshot.time_ms - at_ms
        series_count = 2 * len(view.topics) + 3 * len(view.groups) + 5 * len(view.queues)
        spacing_ms = max(SPACING_MS_MIN, series_count * SPAN_MS // POINTS_MAX)
        since_ms = at_ms - self._times[-1][0] if self._times else spacing_ms
        is_due = since_ms >= spacing_ms
        if since_ms > max(GAP_MS_MIN, 2 * spacing_ms):
            self.record_gap(self._times[-1][0] + 1)
        number = self._first_number + len(self._times)

        def put(found: _Values) -> None:
            subject = self._subjects.get((found.kind, found.name))
            if subject is None or subject.identity != found.identity:
                subject = self._subjects[found.kind, found.name] = _Subject(found.kind, found.identity)
            subject.seen_ms = at_ms
            if is_due:
                for series, value in zip(subject.series, found.values, strict=True):
                    series.put(number, value, first_number=self._first_number)

        def age(key: tuple[str, str]) -> None:
            subject = self._subjects[key]
            if at_ms - subject.seen_ms > ABSENCE_MS_MAX:
                del self._subjects[key]
            elif subject.seen_ms != at_ms:
                for series in subject.series:
                    series.put(number, None, first_number=self._first_number)

        yield from each(_values_of(snapshot, view), put)
        if is_due:
            yield from each(list(self._subjects), age)
            self._add_time(at_ms, is_known=True)

    def _add_time(self, at_ms: int, *, is_known: bool) -> None:
        self._times.append((at_ms, is_known))
        while self._times[0][0] < at_ms - SPAN_MS:
            self._times.popleft()
            self._first_number += 1


def _values_of(snapshot: Snapshot, view: View) -> Iterator[_Values]:
    """Yield the values of each subject in the order of `MEASURES`."""
    totals = view.totals
    rates = totals.records_per_second, totals.in_bytes_per_second, totals.out_bytes_per_second
    yield _Values("cluster", "", b"", (*rates, totals.lag))
    for broker in view.brokers:
        values = broker.in_bytes_per_second, broker.out_bytes_per_second, broker.cpu_percent, broker.memory_bytes
        yield _Values("broker", str(broker.broker_id), b"", values)
    for topic in view.topics:
        topic_id = snapshot.topics[topic.topic].topic_id
        yield _Values("topic", topic.topic, topic_id, (topic.records_per_second, topic.bytes_per_second))
    for group in view.groups:
        lag = group.total.records, group.total.seconds, group.trend.consumed_per_second
        yield _Values("group", group.group, b"", lag)
    for queue in view.queues:
        figures = queue.depth, queue.in_flight, queue.dead_letters, queue.in_per_second, queue.out_per_second
        yield _Values("queue", queue.group, b"", figures)
