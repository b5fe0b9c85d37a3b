"""One hosted partition: its replica, and the role that the metadata assigns to it. All role transitions are in this
module.

Related modules: `role_changes` decides which role is due, and `hosted` keeps the table of partitions. `replica`,
`leadership` and `following` are the parts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from logcluster.broker.replication.following import Following, LeaderStream
from logcluster.broker.replication.leadership import Leadership, LeadershipHost
from logcluster.broker.replication.ports import StateMachine
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.role import Role
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.follower import FollowerState
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.leader import LeaderState
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import FencedLeaderEpoch, LogClusterError, NotLeaderOrFollower, UnknownLeaderEpoch
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.log import PartitionLog

BeginMachine = Callable[[Leadership], StateMachine]


class PartitionHost(LeadershipHost, Protocol):
    """The services that a partition needs from its broker."""

    @property
    def clock(self) -> Clock: ...

    def mark_dirty(self, partition: Partition) -> None:
        """Schedule a flush of the partition."""


class Partition:
    """A partition that has a replica on this broker, with its current role."""

    __slots__ = ("_begin_machines", "_host", "index", "log", "producers", "replica", "role", "topic", "topic_id")

    def __init__(self, log: PartitionLog, config: TopicConfig, producers: ProducerStates, host: PartitionHost) -> None:
        self._host = host
        self.replica = Replica(log, config, producers, clock=host.clock, on_dirty=partial(host.mark_dirty, self))
        self.role: Role[int | None] = Role(None, None)
        self.log = log
        self.producers = producers
        self.topic = self.replica.topic
        self.index = self.replica.index
        self.topic_id: TopicId = log.topic_id
        self._begin_machines: dict[BeginMachine, None] = {}

    @property
    def topic_partition(self) -> TopicPartition:
        return self.log.topic_partition

    @property
    def topic_id_partition(self) -> TopicIdPartition:
        return self.log.topic_id_partition

    @property
    def high_watermark(self) -> int:
        return self.replica.high_watermark

    @property
    def leader_id(self) -> int | None:
        return self.role.leader_id

    @property
    def leader_epoch(self) -> int | None:
        return self.role.leader_epoch

    @property
    def leadership(self) -> Leadership | None:
        """The current role if this broker is the leader, otherwise None."""
        role = self.role
        return role if isinstance(role, Leadership) else None

    @property
    def leader(self) -> LeaderState | None:
        """The leader's state, for reading only; None in another role."""
        role = self.role
        return role.state if isinstance(role, Leadership) else None

    @property
    def follower(self) -> FollowerState | None:
        """The follower's state, for reading only; None in another role."""
        role = self.role
        return role.state if isinstance(role, Following) else None

    def require_leader(self, leader_epoch: int | None = None) -> Leadership:
        """Return the leadership, if this broker leads in the given epoch. None accepts any epoch.

        Raises:
            NotLeaderOrFollower: this broker is not the leader. The facts name the leader, if it is known.
            FencedLeaderEpoch, UnknownLeaderEpoch: the caller's epoch is older or newer than this broker's.
        """
        role = self.role
        if not isinstance(role, Leadership):
            raise NotLeaderOrFollower(
                topic=self.topic, partition=self.index, leader_id=role.leader_id, leader_epoch=role.leader_epoch
            )
        # ablation leader-epoch-check: False
        if leader_epoch is not None and leader_epoch != role.leader_epoch:
            probe("broker.request.other_leader_epoch")
            error = FencedLeaderEpoch if leader_epoch < role.leader_epoch else UnknownLeaderEpoch
            raise error(
                topic=self.topic, partition=self.index, leader_id=role.leader_id, leader_epoch=role.leader_epoch
            )
        return role

    # -- roles ---------------------------------------------------------------------------------------------------

    def _change_role(self, role: Role[int | None], error: LogClusterError | None = None) -> None:
        """End the current role, begin the new one, and wake the waiting readers."""
        before, self.role = self.role, role
        before.end(role, error)
        role.begin()
        self.replica.wake_readers()

    def lead(self, registration: PartitionRegistration, settings: LeaderSettings) -> Leadership:
        """Become, or stay, the leader.

        Raises:
            StorageFailure: the log has failed; the role does not change.
        """
        role = self.role
        if isinstance(role, Leadership) and role.leader_epoch == registration.leader_epoch:
            role.on_metadata(registration)
            return role
        leadership = Leadership(self.replica, registration, settings, self._host)
        self._change_role(leadership)
        for begin in self._begin_machines:
            leadership.machines.append(begin(leadership))
        return leadership

    def follow(
        self, registration: PartitionRegistration, stream: LeaderStream, copy_throttle: int | None = None
    ) -> Following:
        """Become, or stay, a follower of the registration's leader.

        Args:
            copy_throttle: the bytes per second (0: unlimited) at which a move copies the log here; None if none does.
        """
        role = self.role
        if isinstance(role, Following) and role.leader_epoch == registration.leader_epoch:
            role.state.on_metadata(partition_epoch=registration.partition_epoch)
            role.set_copy_throttle(copy_throttle)
            return role
        failpoint("replication.follow.before")
        following = Following(self.replica, registration, stream)
        self._change_role(following)
        following.set_copy_throttle(copy_throttle)
        return following

    def clear_role(self, leader_id: int | None = None, leader_epoch: int | None = None) -> None:
        """Neither lead nor follow, because the partition has no leader or this replica is being removed."""
        self._change_role(Role(leader_id, leader_epoch))

    def fail(self, error: LogClusterError) -> None:
        """End the role because the log is unusable. Waiting requests fail with `error`, and an unknown outcome."""
        self._change_role(Role(self.role.leader_id, None), error)

    def attach(self, begin: BeginMachine) -> None:
        """Start a state machine for the current leadership, if any, and for every later one. Each ends with it."""
        self._begin_machines[begin] = None
        role = self.role
        if isinstance(role, Leadership):
            role.machines.append(begin(role))

    def detach(self, begin: BeginMachine) -> None:
        """Undo `attach`. A running state machine continues until its leadership ends."""
        self._begin_machines.pop(begin, None)

    # -- settings and checks -------------------------------------------------------------------------------------

    def set_config(self, config: TopicConfig) -> None:
        """Apply the topic's settings."""
        self.replica.set_config(config)
        self.role.on_config()

    def check(self) -> None:
        """Check the invariants of the role and the producer state.

        Raises:
            InvariantViolation: an invariant does not hold.
        """
        self.producers.check()
        self.role.check()

    def describe(self) -> str:
        """Return one line for the simulator's transcripts."""
        return f"{self.topic_partition} {self.role.describe()} {self.producers.describe()}"
