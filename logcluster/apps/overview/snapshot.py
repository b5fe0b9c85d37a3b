"""The state of a cluster at one time, as `sampling.Sampler` finds it. None stands for unknown, never for empty."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from logcluster.client.admin.queue_directory import QueueDirectory

if TYPE_CHECKING:
    from logcluster.apps.overview.queue_rates import QueueRates
    from logcluster.apps.overview.scraped_metrics import Metrics
    from logcluster.client.admin.descriptions import QuorumFacts
    from logcluster.client.admin.lag import PartitionLag
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.admin.node_settings import ClusterSettings
    from logcluster.client.admin.queue_descriptions import QueueFacts
    from logcluster.client.admin.transactions import TransactionFacts
    from logcluster.client.metadata_cache import BrokerFacts, TopicFacts
    from logcluster.client.redrive.values import DeadLetterListing
    from logcluster.client.transactions.prepared import PreparedFacts
    from logcluster.model.balance import BalanceStatus
    from logcluster.model.errors import LogClusterError
    from logcluster.model.ids import TopicPartition


class EndOffset(NamedTuple):
    """A partition's end offset, and the monotonic time at which it was read."""

    offset: int
    at_ms: int


class LogState(NamedTuple):
    """The extent of one replica's log, and the monotonic time at which it was read."""

    topic_id: bytes
    broker_id: int
    start_offset: int
    end_offset: int
    size_bytes: int
    at_ms: int


class Rights(NamedTuple):
    """What the caller may see."""

    sees_all: bool = True
    """Whether no topic, group or transaction can be hidden from the caller."""
    describes_cluster: bool = True
    describes_settings: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerSnapshot:
    """The state of one broker in a snapshot. `metrics` is None if it returned none."""

    facts: BrokerFacts
    at_ms: int
    metrics: Metrics | None = None
    is_reachable: bool = True
    memory_bytes: int | None = None
    """From the broker's status over gRPC, if it returned no metrics."""
    cpu_time_ms: int | None = None
    """From the broker's status over gRPC, if it returned no metrics."""
    size_bytes: int | None = None
    """The total size of the replicas that the caller may describe."""
    error: str | None = None
    """Why there are no metrics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSnapshot:
    """The state of one group in a snapshot. `lags` is None if the lag is unknown."""

    group: str
    state: str
    member_count: int
    at_ms: int
    lags: tuple[PartitionLag, ...] | None = None
    error: LogClusterError | None = None
    """Why the lag is unknown. None if it has not been requested yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSnapshot:
    """The queues of one group in a snapshot. `facts` is None if their state is unknown."""

    group: str
    topics: tuple[str, ...]
    facts: QueueFacts | None = None
    is_paused: bool = False
    """Whether records are known to wait because the queue is paused."""
    rates: QueueRates | None = None
    error: LogClusterError | None = None
    """Why the state is unknown. None if it has not been requested yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The state of a cluster at one time. `at_ms` is monotonic time, and `time_ms` is Unix time.

    Facts that are costly to fetch may be older than the snapshot.
    """

    at_ms: int
    time_ms: int
    cluster_id: str
    controller_id: int | None
    brokers: Mapping[int, BrokerSnapshot]
    topics: Mapping[str, TopicFacts]
    rights: Rights = field(default_factory=Rights)
    end_offsets: Mapping[TopicPartition, EndOffset] = field(default_factory=dict)
    logs: Mapping[TopicPartition, LogState] = field(default_factory=dict)
    """The leader's log of each partition."""
    min_in_sync: Mapping[str, int] = field(default_factory=dict)
    """`min.insync.replicas` of the topics that have replicas out of sync."""
    groups: tuple[GroupSnapshot, ...] = ()
    groups_error: str | None = None
    """Why the list of groups is old or missing."""
    queues: tuple[QueueSnapshot, ...] = ()
    queue_directory: QueueDirectory = field(default_factory=QueueDirectory)
    """The names of the queues, including the exclusive ones that `queues` omits."""
    queues_error: str | None = None
    """Why the list of queues is old or missing."""
    dead_letters: tuple[DeadLetterListing, ...] | None = None
    dead_letters_hidden: frozenset[str] = frozenset()
    """The queues that are missing from `dead_letters`, because the caller may not read their dead-letter topics."""
    dead_letter_queues: Mapping[str, str] = field(default_factory=dict)
    """The SQS dead-letter queue of each queue that has one."""
    dead_letters_error: str | None = None
    """Why the counts of dead letters are old, incomplete or missing."""
    quorum: QuorumFacts | None = None
    moves: tuple[MoveFacts, ...] | None = None
    balance: BalanceStatus | None = None
    balance_bytes_max: int = 0
    """The highest `balance.bytes_remaining` since the balancer was last seen idle."""
    transactions: tuple[TransactionFacts, ...] | None = None
    """The oldest of the transactions that have been open long enough to be overdue."""
    prepared: tuple[PreparedFacts, ...] | None = None
    settings: ClusterSettings | None = None
    errors: Mapping[str, LogClusterError] = field(default_factory=dict)
    """Why the latest request for a field failed, by the name of the field."""

    @property
    def unreachable_ids(self) -> frozenset[int]:
        """The brokers that do not respond. Without a controller, the metadata goes on naming them as leaders."""
        return frozenset(broker_id for broker_id, broker in self.brokers.items() if not broker.is_reachable)
