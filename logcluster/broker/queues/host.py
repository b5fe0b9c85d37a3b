"""The queues of one broker: those of the partitions that it leads, for every group that has workers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import zip_longest
from typing import Final

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.queues import waiting
from logcluster.broker.queues.budget import loaded_size_bytes
from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.queues.environment import Environment, Router
from logcluster.broker.queues.group_queues import GroupQueues, Taken
from logcluster.broker.queues.partition_driver import Notify, QueuePartitionDriver
from logcluster.broker.queues.reported_workers import ReportedWorkers
from logcluster.broker.queues.sessions import Connection, OpenSession
from logcluster.broker.queues.stalls import find_stall
from logcluster.broker.queues.state_writer import STATE_TIMEOUT_MS, QueueStates
from logcluster.broker.queues.topic_groups import TopicGroups
from logcluster.broker.queues.transactions import QueueTransactions
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.requests.partitions import NamesPartition, PartitionFinder, find_partition
from logcluster.broker.requests.pools import Pools
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.named_queues import refuse_named_queue
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.queues.counts import CountBook
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.waiting import RecordCounts
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    BrokerNotAvailable,
    CoordinatorNotAvailable,
    InvalidRequest,
    LeaderNotAvailable,
    LogClusterError,
    NotLeaderOrFollower,
    QueueSessionNotFound,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.names import check_group_id
from logcluster.model.queues import QueuePartitionKey, QueuePolicy, QueueStall
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import FaultHandler, TaskScope

GROUP_SIZE_BYTES: Final = 3_000
START_WAIT_MS: Final = 3_000
ROLE_PAUSE_MS: Final = 20
DELETION_MS: Final = 60_000
"""How long the coordinators may take to delete the state of a queue in all partitions."""


class LocalQueues:
    """The queues of one broker. It follows the metadata. Call `close` once.

    Args:
        image: returns the newest metadata.
        policy_of: returns a group's delivery policy according to the newest metadata.
        random: returns a number from 0 to 1.
        letters: the dead-letter topics.
        add_to_transaction: contacts a transaction's coordinator.
    """

    def __init__(  # noqa: PLR0913 - everything that queues need
        self,
        partitions: PartitionFinder,
        *,
        broker_id: int,
        image: Callable[[], MetadataImage],
        policy_of: Callable[[str], QueuePolicy],
        states: QueueStates,
        channels: Channels,
        clock: Clock,
        disk: DiskExecutor,
        random: Callable[[], float],
        letters: DeadLetterTopics,
        add_to_transaction: AddToTransaction,
        may_be_fenced: Callable[[], bool] = lambda: False,
        was_paused: Callable[[], bool] = lambda: False,
        may_be_replaced: Callable[[TopicIdPartition], bool] = lambda _: False,
        pools: Pools | None = None,
        turns: LoopBudget | None = None,
        on_fault: FaultHandler | None = None,
    ) -> None:
        self._partitions = partitions
        self.broker_id = broker_id
        self._image = image
        self.policy_of = policy_of
        self._clock = clock
        self._scope = TaskScope("queues", on_fault=on_fault)
        self._environment = Environment(
            states=states,
            clock=clock,
            disk=disk,
            turns=turns or LoopBudget(),
            random=random,
            scope=self._scope,
            letters=letters,
            image=image,
            channels=channels,
            pools=pools or Pools(clock),
            may_be_fenced=may_be_fenced,
            was_paused=was_paused,
            may_be_replaced=may_be_replaced,
        )
        self.transactions = QueueTransactions(add_to_transaction, clock=clock)
        self.reported_workers = ReportedWorkers(clock, self._environment.pools["queue_workers"])
        self.on_open: Callable[[QueuePartitionDriver], None] = lambda _: None
        """Called with each queue that begins to load."""
        self._topic_groups = TopicGroups(self._environment)
        self._groups: dict[str, GroupQueues] = {}
        self._deleting: dict[str, int] = {}
        """Until when the state of each group may be partly deleted."""
        self._is_ending = False

    # -- life ----------------------------------------------------------------------------------------------------

    def end(self) -> None:
        """The broker shuts down: every stream and every wait ends now, and none begins any more."""
        self._is_ending = True
        for group in list(self._groups.values()):
            group.close()
        self._groups.clear()

    async def close(self) -> None:
        """End every queue."""
        self.end()
        await self._scope.close()

    def route_with(self, router: Router) -> None:
        """Set what takes the records whose action is `route`. Until then, they wait."""
        self._environment.router = router

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Leaders, partitions, topics or settings may have changed."""
        if not self._groups:
            return
        changed = _topic_names(image, delta.changed_partitions)
        steps = zip_longest(delta.earlier_partitions, delta.changed_partitions)  # the former may be empty
        relocated = _topic_names(
            image, (now for before, now in steps if before is None or before.leader_id != now.leader_id)
        )
        for name, group in self._groups.items():
            group.set_policy(self.policy_of(name))
            if group.sessions.read_any(changed):
                group.refresh()
            if group.sessions.read_any(relocated):
                group.sessions.notify_all()  # a worker may have no session with the new leader

    def unload(self, leadership: Leadership) -> None:
        """Close the queues of a partition that has become read-only. Their stored state stays."""
        for machine in list(leadership.machines):
            if isinstance(machine, QueuePartitionDriver):
                machine.close()

    # -- finding -------------------------------------------------------------------------------------------------

    def group(self, name: str) -> GroupQueues:
        """The queues of a group, awake from now on.

        Raises:
            InvalidGroupId: no group can be called so.
            BrokerNotAvailable: this broker shuts down.
        """
        group = self._groups.get(name)
        if group is None:
            if self._is_ending:
                raise BrokerNotAvailable("the broker is shutting down")
            check_group_id(name)
            group = self._groups[name] = GroupQueues(
                name,
                self._environment,
                policy=self.policy_of(name),
                led=self._led,
                on_open=self._on_open,
                on_idle=self._forget,
            )
        group.use()
        return group

    def _admit(self, name: str, user: str, leaderships: Sequence[Leadership]) -> GroupQueues:
        """As `group`, for a user who needs these partitions. Raises `LimitExceeded` if they cannot be loaded."""
        missing = [one.replica for one in leaderships if self.loaded(name, one) is None]
        size_bytes = sum([loaded_size_bytes(name, replica) for replica in missing])
        known = self._groups.get(name)
        group_bytes = GROUP_SIZE_BYTES if known is None and (size_bytes or not missing) else 0
        owner = (known.consumer if known else "") or user
        self._environment.pools["queue_workers"].check(owner, group_bytes + size_bytes)
        group = self.group(name)
        group.consumer = owner
        group.account.add(owner, group_bytes)
        return group

    def _group_for(self, name: str, user: str, leadership: Leadership) -> GroupQueues:
        """As `_admit`, but quick for a loaded queue. The broker's own requests have no user, and are not refused."""
        known = self._groups.get(name)
        if not user or (known and known.consumer and leadership.replica.topic_id_partition in known.queues):
            return self.group(name)
        return self._admit(name, user, (leadership,))

    def _on_open(self, queue: QueuePartitionDriver) -> None:
        self.on_open(queue)  # may be replaced after a group was created

    def _forget(self, group: GroupQueues) -> None:
        if self._groups.get(group.group) is group:
            del self._groups[group.group]
        group.close()

    def awake(self, name: str) -> GroupQueues | None:
        """The queues of a group, if somebody has wanted something of them lately."""
        return self._groups.get(name)

    def keep_awake(self, name: str) -> None:
        """Delay the unloading of a group's queues."""
        if (group := self._groups.get(name)) is not None:
            group.use()

    def loaded(self, group: str, leadership: Leadership) -> QueuePartitionDriver | None:
        """A group's queue in a partition, if it is loaded or being loaded."""
        awake = self._groups.get(group)
        return None if awake is None else awake.queues.get(leadership.replica.topic_id_partition)

    @property
    def environment(self) -> Environment:
        """What all queues of this broker share."""
        return self._environment

    @property
    def is_ending(self) -> bool:
        """Whether the broker is shutting down."""
        return self._is_ending

    def session_topics(self, name: str, session_id: str) -> tuple[str, ...]:
        """What a worker of a group takes records of; nothing if there is no such session."""
        group = self._groups.get(name)
        session = None if group is None else group.sessions.by_id.get(session_id)
        return () if session is None else tuple(session.topics)

    def all_awake(self) -> list[GroupQueues]:
        """Those of every group."""
        return list(self._groups.values())

    def stall_of(self, queue: QueuePartitionDriver) -> QueueStall | None:
        """What holds a queue up at this moment."""
        return find_stall(queue, self._clock.monotonic_ms())

    def stalls(self) -> list[QueueStall]:
        """The stalls that have lasted for some seconds, of all queues that are loaded."""
        return [stall for group in self._groups.values() for stall in group.sessions.state.stalls]

    @property
    def counters(self) -> CountBook:
        """What has happened here to the records of every queue since the start."""
        return self._environment.counts

    def topics(self) -> Iterable[str]:
        """Every topic."""
        return self._image().topic_ids

    def led(self, topics: Iterable[str]) -> list[Leadership]:
        """What this broker leads of these topics."""
        return self._led(topics)[0]

    def _led(self, topics: Iterable[str]) -> tuple[list[Leadership], bool]:
        """What this broker leads of these topics, and whether there is more to come: roles are taken one by one."""
        image = self._image()
        led: list[Leadership] = []
        has_more = False
        for topic in topics:
            found = image.topic_by_name(topic)
            for index, registration in () if found is None else found.partitions.items():
                if registration.leader_id != self.broker_id:
                    continue
                try:
                    leadership = self._partitions.partition_by_id(registration.topic_id, index).leadership
                except LogClusterError:
                    leadership = None
                if leadership is None or leadership.leader_epoch < registration.leader_epoch:
                    has_more = True
                elif leadership.replica.config.restore_id or leadership.replica.config.standby_source:
                    has_more = True  # a queue must not be loaded before its state is completely restored
                else:
                    led.append(leadership)
        return led, has_more

    def check_deletable(self, group: str) -> None:
        """Raises `InvalidRequest` for the group of a named queue, which would deliver its messages again."""
        refuse_named_queue(self._image(), group, "delete the queue's progress", InvalidRequest)

    def prepare_deletion(self, name: str, topic_ids: Container[TopicId] | None) -> None:
        """Keep this broker from storing a group's state again, unless it has workers. Every broker gets a deletion."""
        now_ms, group = self._clock.monotonic_ms(), self._groups.get(name)
        self._deleting = {other: until_ms for other, until_ms in self._deleting.items() if until_ms > now_ms}
        self._deleting[name] = now_ms + DELETION_MS
        if group is not None:
            for queue in list(group.queues.values()):
                is_named = topic_ids is None or queue.name.topic_id in topic_ids
                if is_named and not group.sessions.read_any(frozenset([queue.topic])):
                    queue.close()

    def topic_id(self, topic: str) -> TopicId:
        """Raises UnknownTopicOrPartition."""
        topic_id = self._image().topic_ids.get(topic)
        if topic_id is None:
            raise UnknownTopicOrPartition(topic=topic)
        return topic_id

    def leadership(self, item: NamesPartition) -> Leadership:
        """Raises UnknownTopicOrPartition, UnknownTopicId, NotLeaderOrFollower: the partition is not led here."""
        return find_partition(self._partitions, item).require_leader()

    async def existing(self, group: str, leadership: Leadership, *, timeout_ms: int) -> QueuePartitionDriver | None:
        """A group's queue in a partition, if it has ever worked there: who only looks must not make one.

        Raises:
            LogClusterError: nobody can say so now.
        Cancellation: atomic.
        """
        if not await self._exists(group, leadership, timeout_ms=timeout_ms):
            return None
        return self.group(group).open(leadership)

    async def dependents(
        self, leadership: Leadership, *, excluded: str = "", timeout_ms: int
    ) -> list[QueuePartitionDriver]:
        """Load every queue that needs a partition's records. Raises as `existing`. Cancellation: atomic.

        That includes a queue with state only in other partitions, such as one that had no workers since this was added.
        """
        topic_id, index = leadership.replica.topic_id_partition
        elsewhere = await self._topic_groups.find(topic_id)
        here = await self.groups_of(leadership, timeout_ms=timeout_ms)
        groups = [group for group in dict.fromkeys([*here, *elsewhere]) if group != excluded]
        authors = {
            group: await self._stored_author(QueuePartitionKey(group, topic_id, elsewhere[group]), timeout_ms)
            for group in groups
            if group not in here
        }
        if leadership.is_over:
            raise NotLeaderOrFollower(topic=leadership.replica.topic, partition=index)
        for group in groups:
            if self._deleting.get(group, 0) > self._clock.monotonic_ms() and self.loaded(group, leadership) is None:
                raise CoordinatorNotAvailable(f"queue {group!r} is being deleted, and loading it would create it again")
        queues = [self.group(group).open(leadership) for group in groups]
        for queue in queues:
            queue.inherited_author = authors.get(queue.name.group, queue.inherited_author)
        return queues

    async def _stored_author(self, queue: QueuePartitionKey, timeout_ms: int) -> str:
        progress = await self._environment.states.progress_of(queue, timeout_ms=timeout_ms)
        return "" if progress is None else progress.author

    async def _exists(self, group: str, leadership: Leadership, *, timeout_ms: int) -> bool:
        if self.loaded(group, leadership) is not None:
            return True
        return group in await self.groups_of(leadership, timeout_ms=timeout_ms) and not leadership.is_over

    async def reset(
        self, group: str, item: NamesPartition, start_offset: int, *, timeout_ms: int, user: str = "", author: str = ""
    ) -> None:
        """Restart a group's queue in a partition at an offset; returns when that is stored.

        Raises:
            InvalidRequest: the offset is negative.
            LogClusterError: as `leadership`, `GroupQueues.reset` and `QueuePartitionDriver.keep`.
        Cancellation: it may be reset.
        """
        if start_offset < 0:
            raise InvalidRequest(f"the start offset of a queue must not be negative, got {start_offset}")
        leadership = self.leadership(item)
        self.check_state_available(group, leadership)
        queue = self._group_for(group, user, leadership).reset(leadership, start_offset)
        queue.last_author = author
        await queue.require_core(timeout_ms=timeout_ms)
        await queue.keep()

    def check_state_available(self, group: str, leadership: Leadership) -> None:
        """Refuse an operator's request that could only time out, and whose change would take effect much later.

        Raises:
            CoordinatorNotAvailable: the partition that stores the queue's state is offline.
        """
        self._environment.states.check_available(QueuePartitionKey(group, *leadership.replica.topic_id_partition))

    async def groups_of(self, leadership: Leadership, *, timeout_ms: int) -> list[str]:
        """Groups that have a queue in a partition, awake or not.

        Raises:
            LogClusterError: nobody can say so now.
        Cancellation: atomic.
        """
        topic_id, index = leadership.replica.topic_id_partition
        return await self._environment.states.groups_of(topic_id, index, timeout_ms=timeout_ms)

    # -- waiting records -----------------------------------------------------------------------------------------

    async def counts(self, group: str, item: NamesPartition, *, timeout_ms: int = STATE_TIMEOUT_MS) -> RecordCounts:
        """Count the ready and in-flight records of a group's queue in a partition. A missing queue is created.

        Raises:
            LogClusterError: as `leadership` and `QueuePartitionDriver.require_core`; or the log cannot be read.
        Cancellation: atomic.
        """
        return await waiting.count(self.open(group, item), self._environment, timeout_ms=timeout_ms)

    async def letter_count(self, group: str, item: NamesPartition) -> int:
        """Count the records that wait to be dead-lettered, or may do so. Raises as `counts`. Cancellation: atomic."""
        return await waiting.count_letters(self.open(group, item), self._environment, timeout_ms=STATE_TIMEOUT_MS)

    async def has_expiring(self, group: str, item: NamesPartition) -> bool:
        """Whether a record near the head of the queue has a time to live. Raises as `counts`."""
        return await waiting.has_expiring(self.open(group, item), self._environment, timeout_ms=STATE_TIMEOUT_MS)

    async def purge(self, group: str, item: NamesPartition, *, timeout_ms: int = STATE_TIMEOUT_MS) -> int:
        """Finish the records that `counts` calls ready, and return their number when that is stored.

        Raises:
            CoordinatorNotAvailable: the queue's state is offline. Nothing was purged.
            LogClusterError: as `counts` and `QueuePartitionDriver.keep`.
        Cancellation: they may be purged.
        """
        return await waiting.purge(self.open(group, item), self._environment, timeout_ms=timeout_ms)

    def open(self, group: str, item: NamesPartition, user: str = "", author: str = "") -> QueuePartitionDriver:
        """Return a group's queue in a partition, and create it if it is missing. Raises as `leadership` does."""
        leadership = self.leadership(item)
        queue = self._group_for(group, user, leadership).open(leadership)
        queue.last_author = author or queue.last_author
        return queue

    # -- workers -------------------------------------------------------------------------------------------------

    def open_session(self, request: OpenSession, caller: Caller) -> Connection:
        """Let a worker take part, or go on.

        Raises:
            CoordinatorNotAvailable: this broker has not loaded the metadata yet.
            UnknownTopicOrPartition: none of the topics exists.
            LeaderNotAvailable: the group is that of a named queue that is being deleted.
            LogClusterError: as `GroupSessions.open`.
        """
        image = self._image()
        image.check_loaded()
        topic_ids = dict.fromkeys(image.topic_ids[topic] for topic in request.topics if topic in image.topic_ids)
        if not topic_ids:
            raise UnknownTopicOrPartition(topic=request.topics[0])
        if any(leadership.is_being_deleted for leadership in self.led([request.group])):
            raise LeaderNotAvailable("the queue is being deleted", topic=request.group, partition=0)
        # What else it may have held is deleted.
        held = {key: ranges for key, ranges in request.held.items() if key.topic_id in topic_ids}
        group = self._admit(request.group, caller.principal, self.led(request.topics))
        return group.open_session(replace(request, held=held), caller)

    async def await_start(self, name: str, topics: Collection[str]) -> None:
        """Wait until a queue that starts at `latest` skips no later record. One partition tells the others the time.

        Raises:
            CoordinatorNotAvailable: none of the partitions here has stored its start.
        Cancellation: atomic.
        """
        group = self._groups.get(name)
        if group is None or self.policy_of(name).start != "latest":
            return
        queues: list[QueuePartitionDriver] = []
        with suppress(TimeoutError):
            async with asyncio.timeout(START_WAIT_MS / 1000):
                while self._led(topics) == ([], True):  # the leaders of a new topic are taking their roles
                    await self._clock.sleep_ms(ROLE_PAUSE_MS)
                group.refresh()
                queues = [queue for queue in group.queues.values() if queue.topic in topics]
                for queue in queues:
                    with suppress(LogClusterError):
                        await queue.store_start(timeout_ms=START_WAIT_MS)
        if queues and not any(queue.is_start_stored for queue in queues):
            raise CoordinatorNotAvailable(f"the start of queue {name!r} cannot be stored yet")

    async def acquire(
        self,
        group: str,
        session_id: str,
        *,
        count_max: int,
        size_bytes_max: int,
        wait_ms: int,
        only: Container[TopicIdPartition] | None = None,
    ) -> list[Taken]:
        """Take records for a worker, or wait for some. Raises and cancellation: as `GroupQueues.acquire`."""
        found = self._groups.get(group)
        if found is None:
            raise QueueSessionNotFound(session_id=session_id)
        return await found.acquire(
            session_id, count_max=count_max, size_bytes_max=size_bytes_max, wait_ms=wait_ms, only=only
        )

    def deliveries(
        self, group: str, session_id: str, item: NamesPartition, offsets: Sequence[int]
    ) -> dict[int, list[int]]:
        """The offsets by their delivery count, for workers that do not say it; 0: the session does not hold them.

        Raises:
            UnknownTopicOrPartition, UnknownTopicId, NotLeaderOrFollower: it is not here.
        """
        leadership = self.leadership(item)
        found = self._groups.get(group)
        queue = None if found is None else found.queues.get(leadership.replica.topic_id_partition)
        if queue is None or queue.core is None:
            return {0: list(offsets)}
        return queue.core.held_deliveries(session_id, offsets)

    def settle(
        self,
        group: str,
        session_id: str,
        item: NamesPartition,
        settlements: Sequence[Settlement],
        notify: Notify,
        transaction: TransactionIdentity | None = None,
        *,
        user: str = "",
        author: str = "",
    ) -> int:
        """Say how deliveries of one partition ended; returns the epoch of the leader that is told.

        Args:
            notify: as with `QueuePartitionDriver.settle`.
            transaction: accept the records when it is committed.

        Raises:
            InvalidGroupId: no group can be called so.
            UnknownTopicOrPartition, UnknownTopicId, NotLeaderOrFollower: it is not here.
            LogClusterError: as `QueuePartitionDriver.settle`.
        """
        leadership = self.leadership(item)
        found = self._group_for(group, user, leadership)
        queue = found.open(leadership)
        queue.last_author = author or queue.last_author
        if transaction is None:
            queue.settle(session_id, settlements, notify)
        else:
            self._scope.spawn(
                self.transactions.accept(
                    queue, session_id, settlements, transaction, notify, timeout_ms=STATE_TIMEOUT_MS
                ),
                name="accept",
            )
        if count := sum([len(settlement.offsets) for settlement in settlements if settlement.kind == "accept"]):
            found.on_settled(session_id, count)
        return leadership.leader_epoch

    async def end_transaction(
        self, name: QueuePartitionKey, transaction: TransactionIdentity, outcome: Outcome, *, timeout_ms: int
    ) -> None:
        """Finish what was accepted from a queue in a transaction, or let it be delivered again. May be repeated.

        Nothing happens if the queue was deleted.

        Raises:
            UnknownTopicId, NotLeaderOrFollower: the partition is not led here.
            LogClusterError: it is not known to be kept; ask again.
        Cancellation: it may be done.
        """
        leadership = self._partitions.partition_by_id(name.topic_id, name.partition).require_leader()
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        if await self._exists(name.group, leadership, timeout_ms=timeout_ms):
            # Also in a read-only topic: the coordinator forgets the outcome after this call.
            queue = self.group(name.group).load(leadership)
            remaining_ms = max(1, deadline_ms - self._clock.monotonic_ms())
            try:
                await self.transactions.end(queue, transaction, outcome, timeout_ms=remaining_ms)
            finally:
                if leadership.replica.config.standby_source:
                    queue.close()
        elif leadership.is_over:
            raise NotLeaderOrFollower(
                "the leader has changed", topic=leadership.replica.topic, partition=name.partition
            )

    def end_session(self, group: str, session_id: str) -> None:
        """A worker leaves in peace; nothing happens if it is gone already."""
        found = self._groups.get(group)
        if found is not None:
            found.end_session(session_id)


def _topic_names(image: MetadataImage, partitions: Iterable[PartitionRegistration]) -> frozenset[str]:
    topic_ids = dict.fromkeys(partition.topic_id for partition in partitions)
    return frozenset(image.topics[topic_id].name for topic_id in topic_ids if topic_id in image.topics)
