"""What the active controller can be asked, and what it answers; values without behaviour.

An error of one item travels in that item's result; an error of the whole request is raised by `Controller.handle`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

from logcluster.core.controller.rights_requests import RightsRequest, RightsResponse
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterBroker:
    """A broker process wants to join; `previous_broker_epoch` is from its clean-shutdown marker, None without one."""

    cluster_id: str
    broker_id: int
    incarnation_id: bytes
    directory_id: bytes
    host: str
    grpc_port: int
    lane_port: int
    http_port: int
    kafka_port: int = 0
    rack: str = ""
    previous_broker_epoch: int | None = None
    feature_level_max: int = 1
    """The newest feature level that the broker's program knows."""
    is_continued: bool = False
    """A further step of the same request."""
    demands_proof_of_nodes: bool = False
    """It lets only nodes do what is for nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterBrokerResult:
    """The broker's epoch."""

    broker_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedReplica:
    """A broker found its log of a partition damaged; ignored unless `leader_epoch` is still the partition's."""

    topic_id: TopicId
    partition: int
    leader_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A broker is alive and has applied the metadata log up to `metadata_offset`.

    `failed_replicas` are all of its replicas that are damaged at present; what is not named any more is sound again.
    """

    broker_id: int
    broker_epoch: int
    metadata_offset: int
    want_shutdown: bool = False
    log_directory_failed: bool = False
    failed_replicas: tuple[FailedReplica, ...] = ()
    feature_level_max: int = 1
    disk_full: bool = False
    storage_use: Mapping[str, int] = field(default_factory=dict)
    """What the partitions take that the broker leads, by topic prefix; see `core.rights.storage`."""
    waiting_use: Mapping[str, int] = field(default_factory=dict)
    """The same for the scheduled and prepared records that it coordinates."""
    demands_proof_of_nodes: bool = False
    machine: str = ""
    """What the broker calls its machine; empty: it does not say."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatResult:
    """What the broker is now."""

    is_fenced: bool
    may_shut_down: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceBroker:
    """The controller itself found a broker dead; ignored unless `broker_epoch` is still its registration."""

    broker_id: int
    broker_epoch: int
    reason: str


class BulkChangePurpose(Enum):
    """What many partitions are changed for."""

    LEAVE = "leave"
    """A broker is no longer active."""
    FILL_VACANCIES = "fill-vacancies"
    DRAIN = "drain"
    MAKE_ROOM = "make-room"


@dataclass(frozen=True, slots=True, kw_only=True)
class ContinueSweep:
    """The controller itself goes on with a change that is too large for one entry; ignored once that is complete."""

    purpose: BulkChangePurpose
    broker_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class IsrMember:
    """A proposed in-sync replica and the registration under which the leader knows it."""

    broker_id: int
    broker_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterPartition:
    """The leader's proposal for one partition."""

    topic_id: TopicId
    partition: int
    leader_epoch: int
    partition_epoch: int
    new_in_sync_replicas: tuple[IsrMember, ...]
    recovering: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterPartitions:
    """Proposals of one leader broker."""

    broker_id: int
    broker_epoch: int
    partitions: tuple[AlterPartition, ...]
    done: tuple[AlterPartitionResult, ...] = ()
    """What became of earlier ones, where they are too many for one entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterPartitionResult:
    """What became of one proposal, and the partition's state then (None: unknown partition)."""

    topic_id: TopicId
    partition: int
    error: LogClusterError | None = None
    leader_id: int | None = None
    leader_epoch: int = -1
    partition_epoch: int = -1
    in_sync_replicas: tuple[int, ...] = ()
    recovering: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocateProducerIds:
    """A broker needs producer ids."""

    broker_id: int
    broker_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocateProducerIdsResult:
    """Ids `[first_producer_id, first_producer_id + count)` are the broker's alone."""

    first_producer_id: int
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTopic:
    """A topic to create: counts of 0 mean the cluster's default; `assignments` replaces both."""

    name: str
    partitions: int = 0
    replication_factor: int = 0
    config: Mapping[str, str] = field(default_factory=dict)
    assignments: tuple[tuple[int, ...], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateTopics:
    """Create topics; each succeeds or fails alone, those that succeed do so together.

    Args:
        by_cluster: a broker asks for an internal topic; users cannot make any.
    """

    topics: tuple[NewTopic, ...]
    validate_only: bool = False
    by_cluster: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteTopics:
    """Delete topics by name.

    Args:
        topic_ids: by name, where only the topic of this id is meant, not one that was made again under the name.
    """

    names: tuple[str, ...]
    validate_only: bool = False
    topic_ids: Mapping[str, TopicId] = field(default_factory=dict)
    done: tuple[TopicResult, ...] = ()
    """What became of earlier ones, where they have too many partitions for one entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResult:
    """What became of one topic; the id is None on an error and for a creation that was only validated."""

    name: str
    topic_id: TopicId | None = None
    partitions: int = 0
    replication_factor: int = 0
    error: LogClusterError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CreatePartitions:
    """Grow a topic to `partitions` in total; `assignments` names the replicas of the new ones."""

    topic: str
    partitions: int
    assignments: tuple[tuple[int, ...], ...] = ()
    validate_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterTopicConfig:
    """Set and unset overrides of a topic, together."""

    topic: str
    set_values: Mapping[str, str]
    unset_keys: tuple[str, ...] = ()
    validate_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterGroupConfig:
    """Set and unset overrides of a group, together; there need be no such group."""

    group: str
    set_values: Mapping[str, str]
    unset_keys: tuple[str, ...] = ()
    validate_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectLeaders:
    """Give leadership to preferred leaders, or with `unclean` to anybody alive where there is no leader.

    `partitions` None means every partition that needs it.
    """

    partitions: tuple[tuple[str, int], ...] | None
    unclean: bool = False
    done: tuple[ElectResult, ...] = ()
    """What became of earlier ones, where they are too many for one entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectResult:
    """The leader after the election, or why there was none."""

    topic: str
    partition: int
    leader_id: int | None = None
    error: LogClusterError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalanceLeaders:
    """The controller itself moves leaderships: off draining brokers, and back to preferred leaders."""

    partitions: tuple[tuple[TopicId, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainBroker:
    """Move leaderships off a broker and keep them off, or take that back.

    Args:
        until_restart: the drain ends when the broker registers again. Neither this nor its taking back changes a drain
            that was asked for without it.
    """

    broker_id: int
    drain: bool
    until_restart: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainBrokerResult:
    """How many partitions the broker still leads, for want of another in-sync replica."""

    leaders_remaining: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UnregisterBroker:
    """Forget a broker that is gone for good."""

    broker_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeCluster:
    """Raise the feature level to the newest that every node knows.

    Args:
        voters: the newest level that each voter knows; None for one that is away.
    """

    voters: Mapping[int, int | None]
    validate_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFeatureLevel:
    """The newest feature level that a node knows; None while it is away."""

    node_id: int
    is_broker: bool
    is_voter: bool
    feature_level_max: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeClusterResult:
    """The level before, the one that the request raises it to, and the newest that the active controller knows.

    `hindrance` says why the level cannot rise now; empty when it can, or need not.
    """

    feature_level: int
    feature_level_next: int
    feature_level_max: int
    nodes: tuple[NodeFeatureLevel, ...]
    hindrance: str = ""


AdminRequest = (
    CreateTopics
    | DeleteTopics
    | CreatePartitions
    | AlterTopicConfig
    | AlterGroupConfig
    | ElectLeaders
    | RebalanceLeaders
    | DrainBroker
    | UnregisterBroker
    | UpgradeCluster
    | RightsRequest
)

Request = (
    RegisterBroker | Heartbeat | FenceBroker | ContinueSweep | AlterPartitions | AllocateProducerIds | AdminRequest
)

Response = (
    RegisterBrokerResult
    | HeartbeatResult
    | AllocateProducerIdsResult
    | DrainBrokerResult
    | UpgradeClusterResult
    | TopicResult
    | tuple[AlterPartitionResult, ...]
    | tuple[TopicResult, ...]
    | tuple[ElectResult, ...]
    | RightsResponse
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """Records that make the request happen, all or none, and the answer once they are committed.

    A large change takes several entries: `more` is then the request for the next one, to be made in a later turn of the
    event loop, and the answer is that of the last.
    """

    records: tuple[MetadataRecord, ...]
    response: Response
    more: Request | None = None
