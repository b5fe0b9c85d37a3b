"""Consumer group members that join, read, commit, pause, leave or are killed, and rejoin.

Each actor is one process with one member at a time. Deliveries and commits are recorded in `GroupLedger`, which sees
all members and can therefore detect violations.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.client import Client
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.membership import AssignedPartition
from logcluster.client.records import ConsumerRecord
from logcluster.core.coordinators.groups.group import Group
from logcluster.model.errors import LogClusterError
from logcluster.node.components.groups import Groups
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.group_ledger import GroupLedger, WatchedCommits
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.options import GroupMemberOptions

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World


RECORDS_PER_READ_MAX: Final = 500


class GroupActor(Actor):
    """A process that is a member of a group most of the time.

    Args:
        may_take_part: checked before joining and during membership. While it is false, other clients use the group.
    """

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        rng: random.Random,
        options: GroupMemberOptions,
        group_ledger: GroupLedger,
        may_take_part: Callable[[], bool] = lambda: True,
    ) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options
        self._group_ledger = group_ledger
        self._may_take_part = may_take_part
        self.is_hurrying = False
        """The faults are over: read as fast as it goes."""
        self._losses = 0
        """How often a membership was over before its time."""

    async def work(self, client: Client, process: Process) -> None:
        options = self._options
        topics = [topic.name for topic in self.ledger.usable_topics() if topic.options.is_read_by_group]
        if not topics or not self._may_take_part():
            await process.clock.sleep_ms(100)
            return
        chosen: dict[str, Any] = {"pattern": options.pattern} if options.by_pattern else {}
        if options.instance_id:
            chosen["instance_id"] = options.instance_id
        consumer = client.consumer(
            *(() if options.by_pattern else topics),
            group=self._group_ledger.group,
            start="earliest",
            on_out_of_range="earliest",
            assignor=options.assignor,
            auto_commit_interval_ms=options.auto_commit_interval_ms,
            session_timeout_ms=options.session_timeout_ms,
            rebalance_timeout_ms=options.rebalance_timeout_ms,
            max_wait_ms=options.max_wait_ms,
            **chosen,
        )
        assert isinstance(consumer, GroupConsumer)
        assignment = consumer._assignment
        assignment.commits = WatchedCommits(assignment.commits, self._group_ledger, self.name)
        beginnings = StartOffsets(consumer)
        self._watch_losses(consumer)
        try:
            async with consumer:
                try:
                    await self._read(consumer, beginnings, process)
                finally:
                    self.look_at(consumer._scope)
        except LogClusterError:
            self._group_ledger.note_lost(self.name)
            raise
        self._group_ledger.note_left(self.name)
        await self.rest(process, self.rng.randint(1, options.idle_ms_max))

    async def _read(self, consumer: GroupConsumer, beginnings: StartOffsets, process: Process) -> None:
        options = self._options
        rounds = self.rng.randint(1, options.reads_max)
        while not self.is_stopping and (rounds > 0 or self.is_hurrying) and self._may_take_part():
            rounds -= 1
            count_max = RECORDS_PER_READ_MAX if self.is_hurrying else options.records_per_read_max
            losses = self._losses
            records = await consumer.read(count_max, timeout_ms=options.read_ms_max)
            self._note(consumer, records)
            self._group_ledger.note_given(self.name, topic_ids(consumer), records)
            if self._losses != losses:  # Some were gathered before the loss, and come again, maybe in this very read.
                self._group_ledger.note_lost(self.name)
            for item, told, first in beginnings.seen():
                self._group_ledger.note_begun(self.name, item, told=told, first=first)
            await self._handle(process)
            self._group_ledger.note_handled(topic_ids(consumer), records)
            self._group_ledger.note_owned(
                self.name, consumer._assignment.membership, group_in_memory(self.world, self._group_ledger.group)
            )
            if records and self.rng.random() < options.commit_probability:
                try:
                    await consumer.commit()
                    self.ledger.count("group-commit", "ok")
                except LogClusterError as error:
                    self.ledger.count("group-commit", type(error).__name__)
        consumer.stop()
        await consumer.read(1)  # acknowledges the last records

    def _watch_losses(self, consumer: GroupConsumer) -> None:
        lost = consumer._assignment.lost

        async def note_and_lose(partitions: Collection[AssignedPartition]) -> None:
            self._losses += 1
            self._group_ledger.note_lost(self.name)
            await lost(partitions)

        consumer._assignment.lost = note_and_lose  # type: ignore[method-assign]

    async def _handle(self, process: Process) -> None:
        """Be busy with what was read: wait for something, or keep the event loop."""
        options = self._options
        if options.blocking_probability and self.rng.random() < options.blocking_probability and not self.is_hurrying:
            self.ledger.count("group-block", "ok")
            await process.block(self.rng.randint(1, options.blocking_ms_max))
            return
        handling_ms = self.rng.randint(0, options.handling_ms_max)
        await process.clock.sleep_ms(0 if self.is_hurrying else handling_ms)

    def kill(self, reason: str) -> None:
        self._group_ledger.note_lost(self.name)
        super().kill(reason)

    def _note(self, consumer: GroupConsumer, records: list[ConsumerRecord]) -> None:
        self.ledger.received_in_group(self.name, records)
        self.ledger.count("group-read", "ok")


class StartOffsets:
    """A consumer's start offset in each assigned partition, kept until it receives a record from that partition."""

    def __init__(self, consumer: GroupConsumer) -> None:
        self._assignment = consumer._assignment
        self._deliveries = consumer._deliveries
        self._told: dict[PartitionState, tuple[AssignedPartition, int]] = {}
        self._assigned = self._assignment.assigned
        self._assignment.assigned = self._assign_and_look  # type: ignore[method-assign]

    async def _assign_and_look(self, partitions: Collection[AssignedPartition]) -> None:
        await self._assigned(partitions)
        for item in partitions:
            state = self._assignment.partitions.get(item)
            if state is not None and state.position is not None:
                self._told[state] = item, state.position

    def seen(self) -> list[tuple[AssignedPartition, int, int]]:
        """Partition, where to begin, first record: of those that the application is given for the first time."""
        firsts = [(state, self._deliveries.first_unprocessed(state)) for state in self._told]
        return [(*self._told.pop(state), first) for state, first in firsts if first is not None]


def topic_ids(consumer: GroupConsumer) -> dict[str, bytes]:
    """Which topics the names mean that the consumer reads."""
    return {item.topic: item.topic_id for item in consumer._assignment.partitions}


def group_in_memory(world: World, name: str) -> tuple[int, Group] | None:
    """The group as its newest coordinator knows it, and in which leader epoch; None while that one does not serve it.

    A coordinator that was replaced and has not heard of it knows an old group, and is none.
    """
    nodes = [machine.node for machine in world.nodes.values() if machine.node is not None]
    coordinators = [node.components.find(Groups) for node in nodes]
    shards = [shard for groups in coordinators if groups is not None for shard in groups.runtime.shards]
    serving = [shard for shard in shards if shard.state == "active" and name in shard.held]
    newest = max(serving, key=lambda shard: shard.epoch or 0, default=None)
    if newest is None or newest.epoch is None:
        return None
    key = newest.partition.topic_id_partition
    known = [node.loader.image.partition(*key) for node in nodes]
    if any(registration is not None and registration.leader_epoch > newest.epoch for registration in known):
        return None
    return newest.epoch, newest.held[name].entity
