"""Provides the earlier samples of a group's lag that a diagnosis needs for rates. Performs no I/O.

The monitor's two readings serve the first look at a group. While somebody keeps looking, `RecentSamples` covers a
minute. All samples here have wall-clock times.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.client.admin.lag import LagSample

if TYPE_CHECKING:
    from logcluster.apps.overview.history import Point
    from logcluster.apps.overview.monitor import Observation

AGE_MS_MAX: Final = 75_000
SPACING_MS: Final = 10_000
PARTITIONS_MAX: Final = 100_000
"""Over all samples of all groups."""


class RecentSamples:
    """The samples of the groups that were looked at recently."""

    def __init__(self) -> None:
        self._by_group: dict[str, list[LagSample]] = {}

    def add(self, group: str, sample: LagSample) -> list[LagSample]:
        """Keep a sample, and return the earlier ones of its group, oldest first."""
        earlier = [one for one in self._by_group.pop(group, ()) if 0 <= sample.at_ms - one.at_ms <= AGE_MS_MAX]
        is_due = not earlier or sample.at_ms - earlier[-1].at_ms >= SPACING_MS
        self._by_group[group] = [*earlier, sample] if is_due else earlier
        size = 0
        for name, samples in reversed(list(self._by_group.items())):
            size += sum(len(one.lags) for one in samples)
            if size > PARTITIONS_MAX or sample.at_ms - samples[-1].at_ms > AGE_MS_MAX:
                del self._by_group[name]
        return earlier


def observed_samples(observation: Observation, group: str, records_out: Sequence[Point]) -> list[LagSample]:
    """The monitor's readings of a group, oldest first.

    If the history shows that the group has processed nothing for longer, a first sample has the same committed offsets
    at that time, and no end offsets.
    """
    snapshot = observation.snapshot
    samples = [
        LagSample(at_ms=one.at_ms + snapshot.time_ms - snapshot.at_ms, lags=one.lags)
        for one in (*observation.earlier_groups, *snapshot.groups)
        if one.group == group and one.lags is not None
    ]
    idle_ms = None
    for time_ms, rate in reversed(records_out):
        if rate != 0:
            break
        idle_ms = time_ms
    if samples and idle_ms is not None and idle_ms < samples[0].at_ms <= records_out[-1][0]:
        samples.insert(
            0,
            LagSample(
                at_ms=idle_ms, lags=tuple(replace(one, end_offset=None, records=None) for one in samples[0].lags)
            ),
        )
    return samples
