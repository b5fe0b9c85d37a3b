"""The metadata of one broker and of one partition; parts of the image (see `image`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress
from logcluster.model.ids import TopicId
from logcluster.model.invariants import invariant
from logcluster.model.moves import PartitionMove
from logcluster.model.rebuilds import EPOCHS_PER_REBUILD


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerRegistration:
    """One registered broker process and its state according to the controller."""

    broker_id: int
    broker_epoch: int
    incarnation_id: bytes
    directory_id: bytes
    host: str
    grpc_port: int
    lane_port: int
    http_port: int
    rack: str
    is_fenced: bool
    in_controlled_shutdown: bool
    is_draining: bool
    kafka_port: int = 0
    """0: it does not listen for clients of Apache Kafka."""
    is_drain_until_restart: bool = False
    """The drain is over when the broker registers again; false while it does not drain."""
    machine: str = ""
    """As its configuration calls the machine; empty: it does not say."""
    is_decommissioning: bool = False
    """It is being removed from the cluster: it gets no new replicas, and leads only as a last resort."""
    external: ExternalAddress = NO_EXTERNAL_ADDRESS
    """For clients on external ports only. Nodes always use `host`."""
    is_gateway: bool = False
    """It serves clients, but never hosts a replica."""
    impairment: str = ""
    """The evidence of a faulty disk or link. If set, it leads and is in sync only where it cannot be replaced."""

    @property
    def is_active(self) -> bool:
        """May lead and join in-sync replicas: neither fenced nor shutting down."""
        return not self.is_fenced and not self.in_controlled_shutdown

    @property
    def machine_name(self) -> str:
        """A name shared by brokers that fail together: their configured machine, or else their address."""
        return self.machine or self.host


@dataclass(slots=True, unsafe_hash=True)
class PartitionRegistration:
    """The replicas, leader and ISR of one partition.

    `leader_epoch` increases with every change of leader, and `partition_epoch` with every change. `last_known_leaders`
    is filled only while there is no leader. Thousands of instances are created at once, and a frozen class or keyword
    arguments would take several times as long. Only the type checker therefore enforces immutability, and bulk code
    passes positional arguments.

    While `move` is set, `replicas` is the union of the original and the target replicas.
    """

    topic_id: Final[TopicId]
    partition: Final[int]
    replicas: Final[tuple[int, ...]]
    in_sync_replicas: Final[tuple[int, ...]]
    eligible_leader_replicas: Final[tuple[int, ...]]
    last_known_leaders: Final[tuple[int, ...]]
    leader_id: Final[int | None]
    leader_epoch: Final[int]
    partition_epoch: Final[int]
    is_recovering: Final[bool]
    move: Final[PartitionMove | None] = None
    unclean_epoch: Final[int] = 0
    """The leader epoch of the last unclean election; 0 if there was none, or a snapshot below level 4 covers it."""

    @property
    def history_epoch(self) -> int:
        """The leader epoch from which on every committed record must survive.

        An unclean election or a rebuilt quorum may have given up earlier ones. With `flush.mode=async`, electing the
        last known leader after a crash also counts as unclean.
        """
        return max(self.unclean_epoch, self.leader_epoch - self.leader_epoch % EPOCHS_PER_REBUILD)

    @property
    def preferred_leader_id(self) -> int:
        """The first replica of the assignment."""
        return self.replicas[0]

    @property
    def replication_factor(self) -> int:
        """The number of replicas, not counting those that a move is adding. It caps `min.insync.replicas`."""
        return len(self.replicas if self.move is None else self.move.original)

    @property
    def target_replicas(self) -> tuple[int, ...]:
        """The replicas once the move, if any, has completed."""
        return self.replicas if self.move is None else self.move.target

    @property
    def is_under_replicated(self) -> bool:
        """Whether fewer replicas are in sync than the replication factor. An adding replica is not expected to be."""
        return len(self.in_sync_replicas) < self.replication_factor


def check_partition(partition: PartitionRegistration) -> None:
    """Check one partition.

    Raises:
        InvariantViolation: its members contradict each other.
    """
    replicas, in_sync = partition.replicas, partition.in_sync_replicas
    eligible = partition.eligible_leader_replicas
    facts = {"partition": partition}
    invariant(bool(replicas) and len(frozenset(replicas)) == len(replicas), "replicas are distinct", **facts)
    invariant(len(frozenset(in_sync)) == len(in_sync), "in-sync replicas are distinct", **facts)
    invariant(len(frozenset(eligible)) == len(eligible), "eligible leader replicas are distinct", **facts)
    invariant(all(member in replicas for member in in_sync), "in-sync replicas are replicas", **facts)
    invariant(all(member in replicas for member in eligible), "eligible leader replicas are replicas", **facts)
    invariant(not any(member in in_sync for member in eligible), "a replica is in sync or eligible, not both", **facts)
    invariant(partition.leader_id is None or partition.leader_id in in_sync, "a leader is in sync", **facts)
    invariant(
        not partition.is_recovering or len(in_sync) <= 1, "a recovering leader is the only in-sync replica", **facts
    )
    if (move := partition.move) is not None:
        invariant(replicas == move.replicas, "a moving partition has its original and target replicas", **facts)
        invariant(bool(move.original and move.target), "a move has original and target replicas", **facts)
        invariant(bool(move.adding or move.removing), "a move adds or removes a replica", **facts)


def replica_hosts(brokers: Mapping[int, BrokerRegistration]) -> dict[int, BrokerRegistration]:
    """The brokers that are not gateways, by ID."""
    return {broker_id: broker for broker_id, broker in brokers.items() if not broker.is_gateway}
