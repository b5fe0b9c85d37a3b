"""A `View` of a cluster and its rows, which `top` and the console show. An unknown value is None."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from logcluster.client.admin.lag import LagTotal, LagTrend
from logcluster.model.queue_names import QueueName

if TYPE_CHECKING:
    from logcluster.apps.overview.cluster_checks import Check
    from logcluster.client.redrive.values import DeadLetterListing


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerRow:
    """One broker in a view. Rates are per second between the two snapshots."""

    broker_id: int
    state: str
    reachable: bool
    restarted: bool
    is_controller: bool
    leaders: int
    replicas: int
    in_bytes_per_second: float | None = None
    out_bytes_per_second: float | None = None
    produce_per_second: float | None = None
    fetch_per_second: float | None = None
    event_loop_lag_ms: float | None = None
    event_loop_lag_max_ms: float | None = None
    cpu_percent: float | None = None
    memory_bytes: int | None = None
    disk_free_bytes: int | None = None
    disk_size_bytes: int | None = None
    log_directory_failed: bool | None = None
    log_directory_full: bool | None = None
    replicas_failed: int | None = None
    replicas_refusing: int | None = None
    size_bytes: int | None = None
    """The total size of its replicas."""
    is_decommissioning: bool = False
    is_gateway: bool = False
    impairment: str | None = None
    error: str | None = None

    @property
    def is_up(self) -> bool:
        """Whether the broker is active and responds."""
        return self.reachable and self.state == "active"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionCounts:
    """Counts of all partitions, including internal ones. `under_min_in_sync` is None if no broker returned metrics."""

    count: int
    offline: int
    under_min_in_sync: int | None
    under_replicated: int
    moving: int = 0
    leader_unreachable: int = 0
    """Partitions that are not offline according to the metadata, but whose leader does not respond."""
    rejecting_writes: int | None = None
    """Under `min.insync.replicas` by the metadata or by the metrics, which omit partitions without a live leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicRow:
    """The write rates of one topic, summed over the partitions for which they are known."""

    topic: str
    internal: bool
    partitions: int
    records_per_second: float | None
    bytes_per_second: float | None
    unknown_partitions: int
    """Without a rate of records."""
    size_bytes: int | None = None
    """The size of one replica of each partition. None unless it is known for all partitions."""
    records: int | None = None
    """The number of offsets in the logs, including those of transaction markers and compacted records."""
    offline_partitions: int = 0
    under_replicated_partitions: int = 0
    leader_unreachable_partitions: int = 0
    read_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupRow:
    """The lag of one group and its trend."""

    group: str
    state: str
    members: int
    total: LagTotal
    trend: LagTrend
    topics: tuple[str, ...] = ()
    stalled_partitions: int = 0
    """Partitions with a lag in which nothing was committed."""
    unused_partitions: int = 0
    """Partitions of its topics with neither a committed offset nor an owner. The lag does not include them."""
    partition_lag_max: int | None = None
    """The largest lag of a single partition."""
    is_hidden: bool = False
    """Whether the caller may see the group in the list, but may not describe it or any of its topics."""

    @property
    def is_lower_bound(self) -> bool:
        """Whether the lag is known, but omits some partitions."""
        return self.total.records is not None and bool(self.total.unknown_count or self.total.hidden_topic_count)


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRow:
    """The queues of one group. The figures are None if they are unknown."""

    group: str
    topics: tuple[str, ...]
    name: str = ""
    """The name that the queue's clients use."""
    protocol: str = "native"
    virtual_host: str | None = None
    state: str = "unknown"
    """`blocked`, `stalled`, `no-workers` (records are waiting), `working`, `idle` or `unknown`."""
    is_paused: bool = False
    """Whether records are known to wait because the queue is paused."""
    depth: int | None = None
    in_flight: int | None = None
    delayed: int | None = None
    workers: int | None = None
    """The workers and AMQP consumers."""
    has_receivers: bool = False
    """Whether receivers without a session, which cannot be counted, are at work."""
    in_per_second: float | None = None
    out_per_second: float | None = None
    oldest_seconds: float | None = None
    """The age of the oldest unfinished record; 0 if there is none."""
    blocked_partitions: int | None = None
    stalled_partitions: int | None = None
    unknown_partitions: int = 0
    """Partitions that are missing from the figures, because their leader did not respond."""
    hidden_partitions: int = 0
    """Partitions that are missing from the figures, because the caller may not describe their topics."""
    dead_letters: int | None = None
    holds_dead_letters: bool = False
    """Whether it has only the dead letters of other queues, so that it needs no consumers."""
    is_hidden: bool = False
    """Whether the caller may see the queue in the list, but may not describe it."""

    @property
    def title(self) -> str:
        """The name, with the virtual host unless that is the default one."""
        return str(QueueName(name=self.name or self.group, group=self.group, virtual_host=self.virtual_host))

    @property
    def needs_operator(self) -> bool:
        return self.state in {"blocked", "stalled"}

    @property
    def is_partial(self) -> bool:
        """Whether the figures are unknown, or omit some partitions."""
        return self.depth is None or bool(self.unknown_partitions or self.hidden_partitions)


@dataclass(frozen=True, slots=True, kw_only=True)
class Totals:
    """Sums over the cluster, of what is known. Internal topics do not count."""

    records_per_second: float | None = None
    in_bytes_per_second: float | None = None
    out_bytes_per_second: float | None = None
    size_bytes: int | None = None
    is_size_complete: bool = True
    lag: int | None = None
    depth: int | None = None
    dead_letters: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """The result of comparing two snapshots."""

    time_ms: int
    seconds: float
    """Between the snapshots."""
    cluster_id: str
    controller_id: int | None
    brokers: tuple[BrokerRow, ...]
    partitions: PartitionCounts
    topics: tuple[TopicRow, ...]
    """The hottest first."""
    groups: tuple[GroupRow, ...]
    """The furthest behind first."""
    groups_error: str | None = None
    queues: tuple[QueueRow, ...] = ()
    """Those that need an operator first, then the deepest."""
    queues_error: str | None = None
    dead_letters: tuple[DeadLetterListing, ...] | None = None
    """The groups with undecided dead letters, those with the most first. None if they are unknown."""
    dead_letters_error: str | None = None
    totals: Totals = field(default_factory=Totals)
    checks: tuple[Check, ...] = ()
    sees_all: bool = True
    """If false, the rows and all counts cover only what the caller may see."""
