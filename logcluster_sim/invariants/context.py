"""State shared by all invariants: findings, partition histories, and the last observed state of each node.

There is one `Context` per world. A `Watch` belongs to one process of a node, and is discarded with it like the
process's memory. State that is on disk is kept in a `Copy`, which survives.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from logcluster.broker.controller.active_term import ActiveTerm
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.role import Role as ReplicaRole
from logcluster.core.metadata.image import EMPTY, MetadataImage, TopicImage
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.raft.messages import HardState
from logcluster.core.raft.roles import Role
from logcluster.core.raft.state import ReplicaState
from logcluster.core.replication.leader import LeaderState
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.ids import TopicId
from logcluster.node.components.queues import Queues
from logcluster.node.node import Node
from logcluster_sim.findings import Finding
from logcluster_sim.invariants.catalogue import INVARIANTS
from logcluster_sim.invariants.history import CommitListener, Copy, PartitionHistory
from logcluster_sim.invariants.view import NodeView, PartitionKey, WorldView, hosted_partitions


class Seen:
    """The state of a hosted partition after the last event that changed it."""

    __slots__ = (
        "copy",
        "high_watermark",
        "leader",
        "log",
        "log_end_offset",
        "log_start_offset",
        "partition",
        "replica",
        "role",
    )

    def __init__(self, partition: Partition, copy: Copy) -> None:
        self.partition = partition
        self.log = partition.log
        self.replica = partition.replica
        self.copy = copy
        self.high_watermark = -1
        self.log_start_offset = partition.log.log_start_offset
        self.log_end_offset = partition.log.log_end_offset
        self.role: ReplicaRole[int | None] | None = None
        self.leader: LeaderState | None = None


class Watch:
    """One process of a node, and its last observed state."""

    def __init__(self, machine: NodeView, node: Node, raft: ReplicaState | None) -> None:
        self.machine = machine
        self.node = node
        self.process = machine.process
        self.node_id = machine.node_id
        self.name = machine.name
        self.hosted: Mapping[PartitionKey, Partition] = hosted_partitions(node)
        self.rows: list[Seen] = []
        """What was last seen of each hosted replica, in the order of `hosted`."""
        self.partitions: list[Partition] = []
        """Those of `rows`."""
        self.assigned: set[int] = set()
        """The positions of the rows that may have changed since they were last compared."""
        self.compared: set[int] = set()
        """The positions of the rows that were compared or are new, until a later observer takes them."""
        self.queues = node.components.find(Queues)
        self.raft = raft
        self.hard_state: HardState | None = None
        self.commit_index = -1
        self.role: Role | None = None
        self.image: MetadataImage = EMPTY
        self.committed: MetadataImage = EMPTY
        self.active_term: ActiveTerm | None = None
        self.damaged_count = 0
        self.room = DiskSpaceLevel.PLENTY
        """What its disk had room for after its last event."""


class Context:
    """The state that the invariants of one world share.

    Args:
        on_finding: called immediately with every finding. It may raise to stop the run.
    """

    def __init__(self, world: WorldView, on_finding: Callable[[Finding], None]) -> None:
        self.world = world
        self.findings: list[Finding] = []
        self.histories: dict[PartitionKey, PartitionHistory] = {}
        self.copies: dict[PartitionKey, dict[int, Copy]] = {}
        self.removed_in_epoch: dict[tuple[PartitionKey, int], int] = {}
        """The leader epoch that began with a node's last removal from a partition's replicas."""
        self.watches: dict[int, Watch] = {}
        self.image: MetadataImage = EMPTY
        """The newest committed metadata, replayed from the quorum's log independently of the nodes."""
        self.on_commit: CommitListener | None = None
        self._on_finding = on_finding
        self._configs: dict[TopicId, tuple[TopicImage, TopicConfig]] = {}
        self._reported: dict[tuple[str, object], None] = {}

    def report(self, name: str, subject: object, detail: str) -> None:
        """Record a violation; the second one of the same invariant about the same subject is left out."""
        assert name in INVARIANTS, name
        if (name, subject) in self._reported:
            return
        self._reported[name, subject] = None
        finding = Finding(name, detail, self.world.now_ms, "invariant")
        self.findings.append(finding)
        self._on_finding(finding)

    def history(self, key: PartitionKey, name: str) -> PartitionHistory:
        """The history of a partition, begun on first sight."""
        history = self.histories.get(key)
        if history is None:
            history = self.histories[key] = PartitionHistory(key, name)
            history.on_commit = self.on_commit
        return history

    def copy(self, key: PartitionKey, node_id: int) -> Copy | None:
        """A node's copy of a partition, if it was ever seen."""
        return self.copies.get(key, {}).get(node_id)

    def is_deleted_below(self, key: PartitionKey, offset: int) -> bool:
        """Whether some replica has deleted all records below `offset`. A follower then drops them to catch up.

        Local deletion in a tiered topic counts too. `remote-record-lost` checks that the object store has the records.
        """
        return any(copy.log_start_offset >= offset for copy in self.copies[key].values())

    def copies_on(self, node_id: int) -> list[Copy]:
        """Every copy that a node was ever seen to host."""
        return [copies[node_id] for copies in self.copies.values() if node_id in copies]

    def note_flush_mode(self, history: PartitionHistory, partition: Partition) -> None:
        """Remember whether page caches ever counted: by the topic's committed settings, not by what replicas do."""
        topic = self.image.topics.get(history.key.topic_id)
        config = partition.replica.config if topic is None else self._config_of(topic)
        if config.flush_mode != "sync":
            history.was_async = True
        if config.is_compacted or config.standby_source:  # a copy has gaps where its source has deleted records
            history.is_compacted = True

    def _config_of(self, topic: TopicImage) -> TopicConfig:
        known = self._configs.get(topic.topic_id)
        if known is None or known[0] is not topic:
            known = self._configs[topic.topic_id] = (topic, topic.settings)
        return known[1]

    def adopt(self, watch: Watch, key: PartitionKey, partition: Partition) -> tuple[Copy, bool]:
        """The copy behind a hosted partition that is seen for the first time; also whether its files are new ones."""
        copies = self.copies.setdefault(key, {})
        history = self.history(key, str(partition.topic_partition))
        self.note_flush_mode(history, partition)
        directory, disk = partition.log.directory, watch.machine.disk
        copy = copies.get(watch.node_id)
        if copy is None:
            copy = copies[watch.node_id] = Copy(watch.node_id, history, disk, directory)
            return copy, True
        if copy.disk is not disk:
            copy.begin(disk, directory)
            return copy, True
        if copy.is_deleted:
            copy.begin(disk, directory)
            if not partition.log.size_bytes:  # otherwise a power loss has brought the old files back
                copy.was_damaged, copy.excuse = False, None
        return copy, False
