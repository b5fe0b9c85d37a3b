"""One kind of coordinator on one broker: the shards that it hosts, and the routing of requests to them.

The runtime is a metadata publisher with a shard (see `shard`) for every hosted partition of the coordinator's topic. It
shares the store with other kinds of coordinator and does not own it (see `store`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Any, Final, Protocol, TypeVar

from logcluster.broker.coordinators.environment import Environment
from logcluster.broker.coordinators.listeners import Listener, Listeners
from logcluster.broker.coordinators.requests import Request
from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.coordinators.shares import current_user
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.replication.partition import Partition
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.machine import Coordinator, RecordCodec, Result
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage, TopicImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    InvalidRequest,
    LogClusterError,
    NotCoordinator,
    Overloaded,
    RequestTimedOut,
    StorageFailure,
)
from logcluster.model.hashing import partition_of
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.interval import Interval
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.runtime.timeouts import Timeouts
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.shard_store import ShardStore

Response = TypeVar("Response")
Item = TypeVar("Item")
HOSTING_PAUSE_MS: Final = 200
GRACE_MS: Final = 100
"""Added to a request's time, so that the shard's own answer, which knows more, comes first."""


class Replicas(Protocol):
    """The part of the replica manager that the runtime uses."""

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        """Raises UnknownTopicId, NotLeaderOrFollower."""
        ...


class CoordinatorRuntime:
    """Hosts the shards of one kind of coordinator. Call `start` once and `close` once.

    Args:
        store: the broker's store for all kinds of coordinator. Close it after all of them.
        on_fault: called with a task that failed because of a bug or a failed store. The node should stop.
        turn_end: runs the requests of all shards together, before the broker sends the turn's messages.

    Attributes:
        may_be_replaced: requests are refused for a shard for which it returns True.
    """

    def __init__(
        self,
        coordinator: Coordinator[Any, Any],
        *,
        codec: RecordCodec[Any],
        store: StateStore,
        replicas: Replicas,
        broker_id: int,
        clock: Clock,
        disk: DiskExecutor,
        on_fault: FaultHandler | None = None,
        allowance_ms: Callable[[], int] = int,
        turn_end: TurnEnd | None = None,
    ) -> None:
        self.may_be_replaced: Callable[[PartitionRegistration], bool] = lambda _: False
        self.on_limit: Callable[[str, str], None] = lambda _limit, _user: None
        self._topic_name = coordinator.topic
        self._replicas = replicas
        self._broker_id = broker_id
        self._clock = clock
        self._image: MetadataImage = EMPTY
        self._topic: TopicImage | None = None
        self._timeouts = Timeouts(clock)
        self._shards: dict[TopicIdPartition, Shard] = {}
        self._tasks: dict[TopicIdPartition, asyncio.Task[None]] = {}
        self._is_started = False
        self._partition_counts: dict[TopicId, int] = {}
        self._scope = TaskScope(f"coordinators/{coordinator.topic}", on_fault=on_fault)
        self._environment = Environment(
            coordinator=coordinator,
            codec=codec,
            store=store,
            clock=clock,
            disk=disk,
            scope=self._scope,
            listeners=Listeners(),
            allowance_ms=allowance_ms,
            turn_end=turn_end or TurnEnd(),
        )

    @property
    def store(self) -> StateStore:
        """What is kept of the shards' committed records."""
        return self._environment.store

    @property
    def codec(self) -> RecordCodec[Any]:
        """The encoding of the coordinator's records."""
        return self._environment.codec

    def listen(self, listener: Listener) -> None:
        """Tell somebody what happens in the shards from now on."""
        self._environment.listeners.add(listener)

    # -- life ----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin with the shards that are hosted, as far as known."""
        self._is_started = True
        self._note_sizes(self._image.delta_since(EMPTY))
        self._follow_hosted()

    async def close(self) -> None:
        """End every shard."""
        await self._scope.close()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take the next committed image: begin and end shards, and let groups look at changed topics and rights."""
        before, self._image = self._image.rights, image
        self._topic = image.topic_by_name(self._topic_name)
        has_other_rights = image.rights.acls is not before.acls or image.rights.users is not before.users
        if not self._is_started:
            return
        own_id = image.topic_ids.get(self._topic_name)
        if delta.removed_topics or any(partition.topic_id == own_id for partition in delta.changed_partitions):
            self._follow_hosted()
        if self._note_sizes(delta) or delta.removed_topics or has_other_rights:
            for shard in self._shards.values():
                shard.on_metadata_changed()

    def _note_sizes(self, delta: MetadataDelta) -> bool:
        """Whether a topic is new, or has more partitions; of changed leaders and the like nobody here need hear."""
        has_changed = False
        for topic_id in dict.fromkeys(partition.topic_id for partition in delta.changed_partitions):
            topic = self._image.topics.get(topic_id)
            count = 0 if topic is None else len(topic.partitions)
            if self._partition_counts.get(topic_id) != count:
                self._partition_counts[topic_id] = count
                has_changed = True
        for removed in delta.removed_topics:
            self._partition_counts.pop(removed.topic_id, None)
        return has_changed

    def _follow_hosted(self) -> None:
        """Have a task for every partition of the topic with a replica here, and for no other."""
        topic = self._topic
        wanted: dict[TopicIdPartition, None] = {}
        if topic is not None:
            for index, registration in topic.partitions.items():
                if self._broker_id in registration.replicas:
                    wanted[TopicIdPartition(topic.topic_id, index)] = None
        for key in [key for key in self._tasks if key not in wanted]:
            self._tasks.pop(key).cancel()
        for key in wanted:
            if key not in self._tasks:
                self._tasks[key] = self._scope.spawn(self._follow(key), name=f"shard-{key.partition}")

    async def _follow(self, key: TopicIdPartition) -> None:
        """Run the shard of one partition, again whenever the replica is another one."""
        while True:
            partition = self._hosted(key)
            if partition is None:
                await self._clock.sleep_ms(HOSTING_PAUSE_MS)
                continue
            shard = Shard(partition, self._environment)
            self._shards[key] = shard
            try:
                await shard.follow(lambda: self._hosted(key) is partition)  # noqa: B023 - not kept
            finally:
                if self._shards.get(key) is shard:
                    del self._shards[key]

    def _hosted(self, key: TopicIdPartition) -> Partition | None:
        try:
            return self._replicas.partition_by_id(key.topic_id, key.partition)
        except LogClusterError:
            return None

    # -- requests ------------------------------------------------------------------------------------------------

    def shard_index(self, key: str) -> int:
        """Which partition of the topic an entity belongs to.

        Raises:
            CoordinatorNotAvailable: the topic does not exist, as far as known here.
        """
        topic = self._topic
        if topic is None:
            raise CoordinatorNotAvailable(f"internal topic {self._topic_name} does not exist yet")
        return partition_of(self._environment.coordinator.shard_key(key), len(topic.partitions))

    def shard_of(self, key: str) -> Shard:
        """The shard here that an entity belongs to.

        Raises:
            CoordinatorNotAvailable: there are no shards yet.
            NotCoordinator: it is not here.
        """
        index = self.shard_index(key)
        topic = self._topic
        assert topic is not None
        shard = self._shards.get(TopicIdPartition(topic.topic_id, index))
        if shard is None:
            registration = topic.partitions[index]
            raise NotCoordinator(
                "this broker is not the coordinator",
                leader_id=registration.leader_id,
                leader_epoch=registration.leader_epoch,
            )
        return shard

    def serving_shard_of(self, key: str) -> Shard:
        """As `shard_of`, but also raises CoordinatorNotAvailable if this broker may have been replaced."""
        shard = self.shard_of(key)
        topic = self._topic
        if topic is not None and self.may_be_replaced(topic.partitions[shard.index]):
            raise CoordinatorNotAvailable("the coordinator is cut off from the other brokers")
        return shard

    def active_shard(self, index: int) -> Shard:
        """Return the shard of a partition, if this broker serves it.

        Raises:
            NotCoordinator, CoordinatorLoadInProgress: it does not.
        """
        shard = next((one for one in self._shards.values() if one.index == index), None)
        if shard is None or shard.state == "standby":
            raise NotCoordinator(f"this broker does not lead {self._topic_name}-{index}")
        if shard.state == "loading":
            raise CoordinatorLoadInProgress("the coordinator is still loading its latest state")
        return shard

    async def submit(
        self,
        key: str,
        handler: Callable[[Any, int, int], Result[Any, Response]],
        *,
        timeout_ms: int,
        is_linearizable: bool = False,
    ) -> Response:
        """Let the entity `key` handle a request; returns the handler's response when it is committed.

        Args:
            handler: given the entity and the time (monotonic, wall; milliseconds); returns a `Result`.
            is_linearizable: a question without records that must not be answered by a deposed leader.

        Raises:
            LogClusterError: what the handler raised; NotCoordinator, CoordinatorNotAvailable, Overloaded,
                CoordinatorLoadInProgress, NotEnoughReplicas: nothing was done; RequestTimedOut, Disconnected,
                NotEnoughReplicasAfterAppend: it may have been.
        Cancellation: it may be done all the same.
        """
        if "\x00" in key:
            raise InvalidRequest(f"the name {key!r} must not contain a NUL character")
        shard = self.serving_shard_of(key)
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        request = Request(
            key,
            handler,
            deadline_ms=self._clock.monotonic_ms() + timeout_ms,
            future=future,
            is_linearizable=is_linearizable,
        )
        try:
            shard.submit(request)
        except Overloaded:
            self.on_limit("coordinator_pending_requests", current_user())
            raise
        try:
            return await self._timeouts.wait(future, request.deadline_ms + GRACE_MS)
        except TimeoutError:
            if request.was_appended:
                raise RequestTimedOut("the coordinator's records were not committed before the timeout") from None
            raise CoordinatorLoadInProgress("the coordinator is still loading its latest state") from None

    def post(self, key: str, handler: Callable[[Any, int, int], Result[Any, Any]]) -> None:
        """As `submit`, but nobody waits, and nothing happens when the entity is not coordinated here."""
        try:
            shard = self.shard_of(key)
        except LogClusterError:
            return
        shard.post(key, handler)

    async def entities(self, shard: Shard) -> list[str]:
        """Every entity of a shard that is served here, by name. Cancellation: atomic.

        Raises:
            StorageFailure: the store cannot be read.
        """
        codec, key = self._environment.codec, shard.partition.topic_id_partition
        held = set(shard.held)  # whoever leaves memory during the read is in the store by then, perhaps not before
        stored = await self.store.read(lambda shards: _stored_entities(shards, codec, key))
        return sorted({*held, *stored, *shard.held})

    # -- all shards ------------------------------------------------------------------------------------------------

    @property
    def shards(self) -> Iterable[Shard]:
        """Every hosted shard."""
        return self._shards.values()

    async def list_shards(
        self, list_shard: Callable[[Shard], Awaitable[Iterable[Item]]]
    ) -> tuple[list[Item], Coverage]:
        """Return what `list_shard` finds in the shards that are served here, and which shards those are.

        Raises:
            LogClusterError: as `list_shard`, except for NotCoordinator: a shard that has moved is not covered.
        Cancellation: atomic, if `list_shard` is.
        """
        found: list[Item] = []
        listed: list[int] = []
        for shard in list(self._shards.values()):
            if shard.state == "active":
                epoch = shard.epoch
                with suppress(NotCoordinator):
                    items = await list_shard(shard)
                    if shard.epoch == epoch:  # otherwise its entities have left memory during the listing
                        found.extend(items)
                        listed.append(shard.index)
        return found, self.coverage(listed)

    def coverage(self, listed: Collection[int]) -> Coverage:
        """Describe a list of these shards. Others that this broker leads are loading, even if they have not begun."""
        topic = self._topic
        leaders = {} if topic is None else {index: one.leader_id for index, one in topic.partitions.items()}
        others = sorted(leaders.keys() - set(listed))
        return Coverage(
            topic=self._topic_name,
            partition_count=len(leaders),
            listed=tuple(sorted(listed)),
            loading=tuple(index for index in others if leaders[index] == self._broker_id),
            offline=tuple(index for index in others if leaders[index] is None),
        )

    async def run_sweeps(self, sweep_shard: Callable[[Shard], Awaitable[None]], *, interval: Interval) -> None:
        """Go through the shards that are served here from time to time, for ever; one that refuses is left for later.

        Raises:
            StorageFailure: the store cannot be read.
        """
        while True:
            await interval.wait()
            await self._sweep(sweep_shard)

    async def _sweep(self, sweep_shard: Callable[[Shard], Awaitable[None]]) -> None:
        """A separate frame, so that the waiting task does not hold a shard that has left this broker."""
        for shard in list(self._shards.values()):
            if shard.state != "active":
                continue
            try:
                await sweep_shard(shard)
            except StorageFailure:
                if shard.partition.log.failure is None:
                    raise
            except LogClusterError:
                probe("coordinator.sweep.refused")


def _stored_entities(store: ShardStore, codec: RecordCodec[Any], shard: TopicIdPartition) -> list[str]:
    found: list[str] = []
    start = b""
    while (first := store.first_key(shard, start)) is not None:
        entity = codec.entity_of(first)
        found.append(entity)
        start = codec.prefix(entity) + b"\xff" * 8
    return found
