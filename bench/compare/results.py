"""The measurements of a run, their JSON file, and the statistics over its rounds."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from typing import NamedTuple

SIZES = {100: "100 B", 1024: "1 KiB"}
LATENCY_SIZE_BYTES = 100
MODES = {False: "without fsync", True: "with fsync"}
PER_MILLE = {"p50": 500, "p99": 990, "p99.9": 999}
TAIL_SAMPLES_MIN = 10
LABELS = {
    "plain": "logcluster, plain",
    "image": "logcluster, image",
    "plain-python": "logcluster, plain, Python client",
    "image-python": "logcluster, image, Python client",
    "kafka": "Apache Kafka",
    "rabbitmq": "RabbitMQ",
    "nats": "NATS JetStream",
    "redis": "Redis Streams",
}
CALLERS = 200
CALLER_SIZE_BYTES = 1024


class Shape(NamedTuple):
    """What the callers of the spread load write to."""

    driver: str
    logs: int
    consume: bool = False


SHAPES = {
    "1 partition": Shape("kafka", 1),
    "100 partitions": Shape("kafka", 100),
    "1,000 partitions": Shape("kafka", 1000),
    "100 queues": Shape("amqp", 100),
    "100 queues and consumers": Shape("amqp", 100, consume=True),
}


@dataclass(frozen=True)
class Measurement:
    """One step of one round. `acknowledged`, `elapsed_s` and the CPU times include the lead-in."""

    series: str
    fsync: bool
    size_bytes: int
    rate: int
    """Offered records per second, or 0 for as many as possible."""
    round: int
    acknowledged: int
    per_s: float
    sustained: bool
    histogram: list[list[int]]
    """Pairs of a latency in microseconds and its count."""
    elapsed_s: float
    server_cpu_s: float
    client_cpu_s: float
    other_cpu_s: float
    """Of all other processes, to show whether the machine was quiet."""
    compiler_cpu_s: float
    """The part of `server_cpu_s` that a JVM spent compiling, to show whether it was warm."""
    shape: str = ""
    """For the spread load, a key of `SHAPES`."""


@dataclass
class Results:
    """Everything that the charts and tables are drawn from."""

    command: str
    machine: str
    versions: dict[str, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    measurements: list[Measurement] = field(default_factory=list)
    finished: bool = False
    is_spread: bool = False
    commit: str = ""

    def save(self, path: Path) -> None:
        """Replace the file atomically, so that an interrupted run keeps its measurements."""
        draft = path.with_suffix(".tmp")
        draft.write_text(json.dumps(asdict(self), separators=(",", ":")) + "\n")
        draft.replace(path)

    @classmethod
    def load(cls, path: Path) -> Results:
        fields = json.loads(path.read_text())
        return cls(**{**fields, "measurements": [Measurement(**one) for one in fields["measurements"]]})

    @property
    def rates(self) -> list[int]:
        return sorted({one.rate for one in self.measurements} - {0})

    def series(self, *, paced: bool) -> list[str]:
        """The series that were measured at fixed rates, or at full speed."""
        found = {one.series for one in self.measurements if bool(one.rate) == paced}
        return [name for name in LABELS if name in found]

    def rounds(self, series: str, fsync: bool, size_bytes: int, rate: int = 0) -> list[Measurement]:
        wanted = series, fsync, size_bytes, rate
        return [one for one in self.measurements if (one.series, one.fsync, one.size_bytes, one.rate) == wanted]


class Spread(NamedTuple):
    """A figure over the rounds."""

    median: float
    low: float
    high: float


def _spread(values: Sequence[float]) -> Spread:
    return Spread(median(values), min(values), max(values))


def thousands_per_s(rounds: Sequence[Measurement]) -> Spread:
    return _spread([one.per_s / 1000 for one in rounds])


def server_s_per_million(rounds: Sequence[Measurement]) -> Spread:
    return _spread([one.server_cpu_s / one.acknowledged * 1e6 for one in rounds])


def overloaded(rounds: Sequence[Measurement]) -> int:
    """The number of rounds in which the rate was not sustained."""
    return sum(not one.sustained for one in rounds)


def percentile_ms(rounds: Sequence[Measurement], per_mille: int) -> float | None:
    """A percentile of the merged histograms, or None if a round was overloaded or there are too few samples."""
    buckets = sorted(bucket for one in rounds for bucket in one.histogram)
    above = sum(count for _, count in buckets) * (1000 - per_mille) // 1000
    if overloaded(rounds) or above < TAIL_SAMPLES_MIN:
        return None
    while above >= buckets[-1][1]:
        above -= buckets.pop()[1]
    return buckets[-1][0] / 1000
