"""The result types of admin calls on the cluster, and their conversion from protobuf."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from logcluster.client.metadata_cache import BrokerFacts
from logcluster.model.errors import LogClusterError
from logcluster.wire.gen.logcluster.v1 import admin_pb2, metadata_pb2


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigValue:
    """One setting of a topic or group."""

    key: str
    """The name of the setting."""
    value: str
    """The effective value."""
    is_default: bool
    """Whether the default value is in effect."""
    default_value: str
    """The default value."""
    description: str
    """What the setting does."""
    has_cluster_default: bool = False
    """Whether `default_value` is a cluster-wide default, such as `log.retention.ms`, instead of the built-in one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """The cluster, as reported by one broker."""

    cluster_id: str
    """The cluster id."""
    controller_id: int | None
    """The node id of the active controller, or `None` if the broker knows of none."""
    metadata_offset: int
    """The offset in the metadata log that this description reflects."""
    brokers: tuple[BrokerFacts, ...]
    """The registered brokers."""
    is_stale: bool = False
    """Whether the reporting broker has lost contact with the controller, so that this may be outdated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VoterFacts:
    """A member of the metadata quorum."""

    node_id: int
    """The node id."""
    directory_id: bytes
    """The id of the data directory with which the node votes."""
    host: str
    """The host at which the other voters reach the node."""
    port: int
    """The lane port of the node."""
    match_index: int
    """The last index of the metadata log that is known to be replicated to the node."""
    last_contact_ms: int | None
    """Milliseconds since the leader last heard from the node. `None` for the leader itself."""
    disk_lost: bool = False
    """Whether the node runs on a new disk. It cannot vote until that disk has caught up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumFacts:
    """The metadata quorum, as reported by the active controller."""

    leader_id: int | None
    """The node id of the active controller, or `None` if there is none."""
    term: int
    """The current Raft term."""
    commit_index: int
    """The last committed index of the metadata log."""
    voters: tuple[VoterFacts, ...]
    """The members of the quorum."""
    joining: VoterFacts | None = None
    """The node that is catching up to become a voter or to replace its lost disk, if any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteLogProblem:
    """A failure of a tiered partition's work on the object store."""

    kind: str
    """`damaged` (an object is missing or fails its checksum), `write` (uploads or cleanup) or `read`."""
    message: str
    """What has failed."""
    hint: str
    """What to do about it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteLogFacts:
    """The part of a tiered partition that is in the object store. It starts at `ReplicaFacts.log_start_offset`."""

    local_start_offset: int
    """The first offset on the replica's disk. Earlier records are read from the store."""
    end_offset: int
    """The offset after the last record in the store, or the log start offset if there is none."""
    size_bytes: int
    """The size of the records in the store."""
    segment_count: int
    """The number of segments in the store."""
    total_size_bytes: int
    """The size of the partition in the store and on the replica's disk, counting each record once."""
    manifest: str
    """The name of the object that lists the segments. Every upload replaces it."""
    problems: tuple[RemoteLogProblem, ...] = ()
    """What the leader knows to fail. It knows of damage once a read has met it during its leadership."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaFacts:
    """One replica of a partition on one broker."""

    broker_id: int
    """The broker that hosts the replica."""
    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    topic_id: bytes
    """The topic id."""
    is_leader: bool
    """Whether the replica is the leader."""
    leader_epoch: int
    """The leader epoch that the replica knows."""
    log_start_offset: int
    """The first offset that can be read."""
    log_end_offset: int
    """The next offset to be written."""
    flushed_offset: int
    """All records before this offset are synced to the replica's disk."""
    high_watermark: int
    """All records before this offset are committed."""
    size_bytes: int
    """The size of the log on the replica's disk."""
    state: str
    """One of `"online"`, `"offline"` (corrupt data) and `"failed"` (disk failure)."""
    producer_count: int
    """The number of producer ids for which the replica keeps state."""
    followers: tuple[tuple[int, int, int, bool], ...]
    """On the leader, `(broker id, log end offset, lag in milliseconds, is in sync)` for each follower."""
    remote: RemoteLogFacts | None = None
    """`None` if the topic is not tiered and the object store holds no records of the partition."""

    @property
    def total_size_bytes(self) -> int:
        """The size of the partition, including the records that are only in the object store."""
        return self.size_bytes if self.remote is None else self.remote.total_size_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectionResult:
    """The result of `Admin.elect_leaders` for one partition."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    leader_id: int | None
    """The leader after the election, or `None` if none was reported."""
    error: LogClusterError | None
    """The reason why no leader was elected, or `None` on success."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFeatureLevel:
    """The feature level that one node supports."""

    node_id: int
    """The node id."""
    is_broker: bool
    """Whether the node is a broker."""
    is_voter: bool
    """Whether the node is a voter of the metadata quorum."""
    feature_level_max: int | None
    """The highest feature level that the node supports, or `None` while it is offline."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeFacts:
    """The result of `Admin.upgrade_cluster`."""

    feature_level: int
    """The feature level of the cluster before the call."""
    feature_level_next: int
    """The feature level after the upgrade."""
    feature_level_max: int
    """The highest feature level that the active controller supports."""
    nodes: tuple[NodeFeatureLevel, ...]
    """The feature level that each node supports."""
    hindrance: str
    """Why the feature level cannot be raised now. Empty if it can be raised or is already the highest."""


def upgrade_facts(response: admin_pb2.UpgradeClusterResponse) -> UpgradeFacts:
    """Read the answer to an upgrade off the wire."""
    return UpgradeFacts(
        feature_level=response.feature_level,
        feature_level_next=response.feature_level_next,
        feature_level_max=response.feature_level_max,
        nodes=tuple(
            NodeFeatureLevel(
                node_id=node.node_id,
                is_broker=node.is_broker,
                is_voter=node.is_voter,
                feature_level_max=node.feature_level_max if node.HasField("feature_level_max") else None,
            )
            for node in response.nodes
        ),
        hindrance=response.hindrance,
    )


def quorum_facts(response: metadata_pb2.DescribeQuorumResponse) -> QuorumFacts:
    """Read the quorum off the wire."""
    return QuorumFacts(
        leader_id=response.leader_id if response.HasField("leader_id") else None,
        term=response.term,
        commit_index=response.commit_index,
        voters=tuple(_voter_facts(voter) for voter in response.voters),
        joining=_voter_facts(response.joining) if response.HasField("joining") else None,
    )


def _voter_facts(voter: metadata_pb2.QuorumVoter) -> VoterFacts:
    return VoterFacts(
        node_id=voter.node_id,
        directory_id=voter.directory_id,
        host=voter.host,
        port=voter.port,
        match_index=voter.match_index,
        last_contact_ms=voter.last_contact_ms if voter.HasField("last_contact_ms") else None,
        disk_lost=voter.disk_lost,
    )


def replica_facts(broker_id: int, replica: admin_pb2.ReplicaStatus) -> ReplicaFacts:
    """Read one replica off the wire."""
    return ReplicaFacts(
        broker_id=broker_id,
        topic=replica.topic,
        partition=replica.partition,
        topic_id=replica.topic_id,
        is_leader=replica.is_leader,
        leader_epoch=replica.leader_epoch,
        log_start_offset=replica.log_start_offset,
        log_end_offset=replica.log_end_offset,
        flushed_offset=replica.flushed_offset,
        high_watermark=replica.high_watermark,
        size_bytes=replica.size_bytes,
        state=replica.state,
        producer_count=replica.producer_count,
        followers=tuple(
            (follower.broker_id, follower.log_end_offset, follower.lag_ms, follower.in_sync)
            for follower in replica.followers
        ),
        remote=_remote_log_facts(replica.remote) if replica.HasField("remote") else None,
    )


def _remote_log_facts(remote: admin_pb2.RemoteLogStatus) -> RemoteLogFacts:
    return RemoteLogFacts(
        local_start_offset=remote.local_start_offset,
        end_offset=remote.end_offset,
        size_bytes=remote.size_bytes,
        segment_count=remote.segment_count,
        total_size_bytes=remote.total_size_bytes,
        manifest=remote.manifest,
        problems=tuple(RemoteLogProblem(kind=one.kind, message=one.message, hint=one.hint) for one in remote.problems),
    )


def is_compacted(config: Mapping[str, ConfigValue]) -> bool:
    """Whether the topic with these settings is compacted."""
    return "compact" in config["cleanup.policy"].value
