"""The requests and responses of the active controller, as plain values.

The error of one item is returned in that item's result. `Controller.handle` raises the error of a whole request.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from enum import Enum

from logcluster.core.controller.balance_requests import BalanceRequest
from logcluster.core.controller.move_requests import AlterReassignments, CompleteMoves, ReassignmentResult
from logcluster.core.controller.rights_requests import RightsRequest, RightsResponse
from logcluster.core.controller.user_shares import UNLIMITED, UserShare
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.records import MetadataRecord, RemoteLogRecord
from logcluster.model.errors import LogClusterError
from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress
from logcluster.model.ids import TopicId
from logcluster.model.replica_reports import ReplicaReport
from logcluster.model.tiering.remote_log import RemoteLog


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterBroker:
    """Registers a broker process. `previous_broker_epoch` is from its clean-shutdown marker, or None without one."""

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
    is_gateway: bool = False
    previous_broker_epoch: int | None = None
    feature_level_max: int = FEATURE_LEVEL_MAX
    """The highest feature level that the broker's version supports."""
    is_continued: bool = False
    """Whether this continues a registration that takes several entries."""
    demands_proof_of_nodes: bool = False
    """The broker requires callers of the internal services to authenticate as nodes."""
    history_id: bytes | None = None
    """See `ClusterRecord`. None if the broker has never received metadata."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterBrokerResult:
    """The broker's epoch, and whether its disk is the one with which its previous registration shut down cleanly."""

    broker_epoch: int
    is_clean_restart: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedReplica:
    """A broker found its log of a partition damaged; ignored unless `leader_epoch` is still the partition's."""

    topic_id: TopicId
    partition: int
    leader_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A broker is alive and has applied the metadata log up to `metadata_offset`.

    `failed_replicas` lists all its currently damaged replicas; a replica that is no longer listed has been repaired.
    """

    broker_id: int
    broker_epoch: int
    metadata_offset: int
    want_shutdown: bool = False
    log_directory_failed: bool = False
    failed_replicas: tuple[FailedReplica, ...] = ()
    torn_logs: Set[tuple[TopicId, int]] = frozenset()
    """The broker's torn logs, by topic ID and partition."""
    has_unverified_logs: bool = False
    replica_reports: Mapping[tuple[TopicId, int], ReplicaReport] = field(default_factory=dict)
    """Some of the logs that the broker has to report; see `log_reports`."""
    feature_level_max: int = FEATURE_LEVEL_MAX
    disk_full: bool = False
    disk_critical: bool = False
    storage_use: Mapping[str, int] = field(default_factory=dict)
    """The storage used by the partitions that the broker leads, by topic prefix; see `core.rights.storage`."""
    waiting_use: Mapping[str, int] = field(default_factory=dict)
    """The storage used by the scheduled and prepared records that the broker coordinates."""
    demands_proof_of_nodes: bool = False
    machine: str = ""
    """The name of the broker's machine; empty if it reports none."""
    external: ExternalAddress = NO_EXTERNAL_ADDRESS
    lacks_object_store: bool = False
    history_id: bytes | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatResult:
    """The current state of the broker."""

    is_fenced: bool
    may_shut_down: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceBroker:
    """The controller's own request to fence a broker; ignored unless `broker_epoch` is still its registration."""

    broker_id: int
    broker_epoch: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ImpairBroker:
    """The controller's own request to mark a broker as impaired or, without evidence, to clear the mark."""

    broker_id: int
    evidence: str


class BulkChangePurpose(Enum):
    """The reason for a bulk change."""

    LEAVE = "leave"
    """A broker is no longer active."""
    ELECT_LEADERLESS = "elect-leaderless"
    DRAIN = "drain"
    HAND_OVER = "hand-over"
    """A broker is impaired, or its disk is full."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContinueSweep:
    """The controller's own request for the next step of a bulk change; ignored once the change is complete."""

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
    """The results of the earlier entries, if the request is too large for one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterPartitionResult:
    """The result of one proposal, and the partition's state afterwards (None for an unknown partition)."""

    topic_id: TopicId
    partition: int
    error: LogClusterError | None = None
    leader_id: int | None = None
    leader_epoch: int = -1
    partition_epoch: int = -1
    in_sync_replicas: tuple[int, ...] = ()
    recovering: bool = False
    has_eligible_replicas: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitRemoteLog:
    """The leader of a tiered partition proposes a new manifest, a higher start offset, or both."""

    broker_id: int
    leader_epoch: int
    proposal: RemoteLogRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitRemoteLogResult:
    """The remote log after a proposal, or the reason for refusing it.

    A refusal is a result, so that it is not sent before the state on which it is based is committed.
    """

    outcome: RemoteLog | LogClusterError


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
    """Create topics. Each succeeds or fails separately, and the successful ones are created atomically.

    Args:
        by_cluster: a broker requests an internal topic, which users cannot create.
        if_standby_source: unless it is empty, an existing topic must have this `standby.source`.
    """

    topics: tuple[NewTopic, ...]
    validate_only: bool = False
    by_cluster: bool = False
    if_standby_source: str = ""
    share: UserShare = UNLIMITED


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteTopics:
    """Delete topics by name.

    Args:
        topic_ids: expected ids by name. A topic that was recreated under the same name is not deleted.
        if_standby_source: a topic with another `standby.source` is not deleted; None for no such condition.
        leader_epoch_max: a topic with a partition in a later leader epoch is not deleted.
    """

    if_standby_source: str | None = None
    leader_epoch_max: int | None = None
    names: tuple[str, ...]
    validate_only: bool = False
    topic_ids: Mapping[str, TopicId] = field(default_factory=dict)
    done: tuple[TopicResult, ...] = ()
    """The results of the earlier entries, if the topics have too many partitions for one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResult:
    """The result for one topic. The id is None after an error, and for a creation that was only validated."""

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
    if_standby_source: str = ""
    """Unless it is empty, the `standby.source` that the topic must have."""
    share: UserShare = UNLIMITED


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterTopicConfig:
    """Set and unset overrides of a topic, together."""

    topic: str
    set_values: Mapping[str, str]
    unset_keys: tuple[str, ...] = ()
    validate_only: bool = False
    catalog_epoch: int | None = None
    """Set by the catalog's coordinator, which may change the fixed settings of a cloud queue."""
    if_standby_source: str | None = None
    """The `standby.source` that the topic must have, unless the request changes nothing."""
    share: UserShare = UNLIMITED


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterGroupConfig:
    """Set and unset overrides of a group atomically. The group does not have to exist."""

    group: str
    set_values: Mapping[str, str]
    unset_keys: tuple[str, ...] = ()
    validate_only: bool = False
    catalog_epoch: int | None = None
    """Set by the catalog's coordinator, which may change the fixed settings of a cloud queue."""
    share: UserShare = UNLIMITED


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterSettings:
    """Set and unset dynamic values of node settings atomically, for one node or, if `node_id` is None, for all."""

    node_id: int | None = None
    set_values: Mapping[str, str] = field(default_factory=dict)
    unset_keys: tuple[str, ...] = ()
    validate_only: bool = False
    voter_ids: tuple[int, ...] = ()
    """Filled in by the active controller, because a dedicated controller is not in the metadata."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterSettingsResult:
    """A node has the change once its metadata have reached this offset."""

    metadata_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectLeaders:
    """Elect preferred leaders or, with `unclean`, any active replica of a leaderless partition.

    If `partitions` is None, the request covers every partition that needs an election.
    """

    partitions: tuple[tuple[str, int], ...] | None
    unclean: bool = False
    done: tuple[ElectResult, ...] = ()
    """The results of the earlier entries, if the request is too large for one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectResult:
    """The leader after the election, or why there was none."""

    topic: str
    partition: int
    leader_id: int | None = None
    error: LogClusterError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalanceLeaders:
    """The controller's own request to move leaderships off draining brokers, and back to preferred leaders."""

    partitions: tuple[tuple[TopicId, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainBroker:
    """Move leaderships off a broker and keep them off, or cancel that.

    Args:
        until_restart: the drain ends when the broker registers again. Starting or cancelling such a drain does not
            affect a drain that was requested without this flag.
    """

    broker_id: int
    drain: bool
    until_restart: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainBrokerResult:
    """The number of partitions that the broker still leads because they have no other in-sync replica."""

    leaders_remaining: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UnregisterBroker:
    """Remove the registration of a broker that will not return."""

    broker_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeCluster:
    """Raise the feature level to the highest that every node supports.

    Args:
        voters: the highest level that each voter supports; None for an unreachable voter.
    """

    voters: Mapping[int, int | None]
    validate_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFeatureLevel:
    """The highest feature level that a node supports; None while it is unreachable."""

    node_id: int
    is_broker: bool
    is_voter: bool
    feature_level_max: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeClusterResult:
    """The previous level, the level after the request, and the highest level that the active controller supports.

    `hindrance` explains why the level cannot be raised now. It is empty if the level can be raised or is already the
    highest.
    """

    feature_level: int
    feature_level_next: int
    feature_level_max: int
    nodes: tuple[NodeFeatureLevel, ...]
    hindrance: str = ""


OtherAdminRequest = (
    CreateTopics
    | DeleteTopics
    | CreatePartitions
    | AlterTopicConfig
    | AlterGroupConfig
    | AlterSettings
    | ElectLeaders
    | RebalanceLeaders
    | DrainBroker
    | UnregisterBroker
    | UpgradeCluster
    | RightsRequest
)

AdminRequest = AlterReassignments | CompleteMoves | BalanceRequest | OtherAdminRequest

Request = (
    RegisterBroker
    | Heartbeat
    | FenceBroker
    | ImpairBroker
    | ContinueSweep
    | AlterPartitions
    | CommitRemoteLog
    | AllocateProducerIds
    | AdminRequest
)

Response = (
    RegisterBrokerResult
    | HeartbeatResult
    | CommitRemoteLogResult
    | AllocateProducerIdsResult
    | AlterSettingsResult
    | DrainBrokerResult
    | UpgradeClusterResult
    | TopicResult
    | tuple[AlterPartitionResult, ...]
    | tuple[TopicResult, ...]
    | tuple[ElectResult, ...]
    | tuple[ReassignmentResult, ...]
    | RightsResponse
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The records that apply a request atomically, and the response to send once they are committed.

    A large change takes several entries. `more` is then the request for the next entry, to be handled in a later turn
    of the event loop, and the response is that of the last entry.
    """

    records: tuple[MetadataRecord, ...]
    response: Response
    more: Request | None = None
