"""The metrics of a broker that `top`, `doctor` and the console need. Performs no I/O."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from logcluster.apps.overview.steps import Steps, at_once

Labels = tuple[tuple[str, str], ...]
"""Names and values, in order of name."""

_NAME: Final = re.compile(r"(?:# TYPE )?(\w*)")
_LINES_PER_STEP: Final = 250

START_TIME: Final = "process_start_time_seconds"
EVENT_LOOP_LAG: Final = "logcluster_event_loop_lag_seconds"
REQUESTS: Final = "logcluster_broker_requests_total"
REQUEST_BYTES: Final = "logcluster_broker_request_bytes_total"
RESPONSE_BYTES: Final = "logcluster_broker_response_bytes_total"
CPU_SECONDS: Final = "process_cpu_seconds_total"
MEMORY: Final = "process_resident_memory_bytes"
DISK_FREE: Final = "logcluster_log_directory_free_bytes"
DISK_SIZE: Final = "logcluster_log_directory_disk_bytes"
DISK_FAILED: Final = "logcluster_log_directory_failed"
DISK_FULL: Final = "logcluster_log_directory_full"
REPLICAS_FAILED: Final = "logcluster_log_replicas_failed"
REPLICAS_REFUSING: Final = "logcluster_log_replicas_refusing"
TIERING_PROBLEMS: Final = "logcluster_tiering_problems"
NODE_OPEN: Final = "logcluster_node_open"
UNDER_MIN_IN_SYNC: Final = "logcluster_partitions_under_min_in_sync"
END_OFFSET: Final = "logcluster_partition_log_end_offset"
PARTITION_BYTES: Final = "logcluster_partition_appended_bytes_total"
WANTED: Final = frozenset({
    START_TIME, f"{EVENT_LOOP_LAG}_bucket", f"{EVENT_LOOP_LAG}_count", f"{EVENT_LOOP_LAG}_sum", REQUESTS, REQUEST_BYTES,
    RESPONSE_BYTES, CPU_SECONDS, MEMORY, DISK_FREE, DISK_SIZE, DISK_FAILED, DISK_FULL, REPLICAS_FAILED,
    REPLICAS_REFUSING, TIERING_PROBLEMS, NODE_OPEN, UNDER_MIN_IN_SYNC, END_OFFSET, PARTITION_BYTES,
})  # fmt: skip


@dataclass(frozen=True, slots=True)
class Metrics:
    """The series of one scrape.

    Args:
        series: The values by metric name, then by labels.
        declared: All metrics that the scrape declares, including those without a series yet.
    """

    series: Mapping[str, Mapping[Labels, float]] = field(default_factory=dict)
    declared: frozenset[str] = frozenset()

    def total(self, name: str, **labels: str) -> float | None:
        """Sum of the series that have these labels, whatever others they have.

        None: the metric is not there at all. One that is declared, and has no such series, counts as 0: labels appear
        with the first event.
        """
        if name not in self.series and name not in self.declared:
            return None
        wanted = set(labels.items())
        return sum(value for found, value in self.series.get(name, {}).items() if wanted <= set(found))

    def partition(self, name: str, topic: str, partition: int) -> float | None:
        """The one series of a partition."""
        return self.series.get(name, {}).get((("partition", str(partition)), ("topic", topic)))

    def buckets(self, name: str) -> Iterator[tuple[float, float]]:
        """Upper bounds and cumulated counts of a histogram without other labels, in order."""
        found = [(dict(labels).get("le"), count) for labels, count in self.series.get(f"{name}_bucket", {}).items()]
        yield from sorted((float(bound), count) for bound, count in found if bound is not None)


def parse_metrics(text: str) -> Metrics:
    """Parse a scrape, keeping only the metrics in `WANTED`."""
    return at_once(parse_in_steps(text))


def parse_in_steps(text: str) -> Steps[Metrics]:
    """As `parse_metrics`, with pauses."""
    series: dict[str, dict[Labels, float]] = {}
    declared = set()
    for number, line in enumerate(text.splitlines(), 1):
        if number % _LINES_PER_STEP == 0:
            yield
        if (found := _NAME.match(line)) is None or found[1] not in WANTED:
            continue
        declared.add(found[1])
        with suppress(ValueError):  # one broken line must not hide the others
            for family in text_string_to_metric_families(line):
                for name, labels, value, *_ in family.samples:
                    if math.isfinite(value):
                        series.setdefault(name, {})[tuple(sorted(labels.items()))] = value
    return Metrics(series, frozenset(declared))


def increase(before: Metrics, after: Metrics, name: str, **labels: str) -> float | None:
    """Return a counter's increase between two scrapes, or None if it was reset or is unknown."""
    earlier, later = before.total(name, **labels), after.total(name, **labels)
    if earlier is None or later is None or is_restart(before, after) or later < earlier:
        return None
    return later - earlier


def is_restart(before: Metrics, after: Metrics) -> bool:
    """Return whether the process restarted between two scrapes."""
    # The start time is worked out from the machine's uptime, and may differ by a clock tick.
    earlier, later = before.total(START_TIME), after.total(START_TIME)
    return earlier is not None and later is not None and abs(later - earlier) > 0.5


def event_loop_lag(before: Metrics, after: Metrics) -> tuple[float | None, float | None]:
    """Return the mean lag between two scrapes and an upper bound for the longest lag, in seconds.

    A lag above the last bucket counts as that bucket's bound. Both are None if nothing was measured.
    """
    count = increase(before, after, f"{EVENT_LOOP_LAG}_count")
    seconds = increase(before, after, f"{EVENT_LOOP_LAG}_sum")
    if not count or seconds is None:
        return None, None
    earlier = dict(before.buckets(EVENT_LOOP_LAG))
    worst: float | None = None
    cumulated = 0.0
    for bound, later in after.buckets(EVENT_LOOP_LAG):
        grown = later - earlier.get(bound, 0.0)
        if grown > cumulated:
            worst = bound if math.isfinite(bound) else _last_bound(after)
        cumulated = max(cumulated, grown)
    return seconds / count, worst


def _last_bound(metrics: Metrics) -> float | None:
    """The last bound of the event loop's histogram that is a number."""
    return max((bound for bound, _ in metrics.buckets(EVENT_LOOP_LAG) if math.isfinite(bound)), default=None)
