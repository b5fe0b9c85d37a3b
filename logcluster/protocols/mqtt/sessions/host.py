"""Starts and ends the leaders of the MQTT shards on this broker."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack

from logcluster.broker.coordinators.journaled import JournaledHost
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.shard import Shard
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.mqtt.records import RestoreMark
from logcluster.core.mqtt.topics import TopicMap
from logcluster.model.errors import Disconnected, InvalidRequest
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.core.journal import Effect
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.listeners import Listeners
from logcluster.protocols.mqtt.sessions.log_reads import positions_of
from logcluster.protocols.mqtt.sessions.restoring import ShardRestore, accepts_imports
from logcluster.protocols.mqtt.sessions.retained import RetainedClient, RetainedShard
from logcluster.protocols.mqtt.sessions.shard import SessionShard
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb


class MqttHost(JournaledHost):
    """Listens to the runtimes of both internal topics, and must be subscribed to the metadata.

    Attributes:
        served: the session shards that are loaded, by index.
        keeper: the shard of the retained messages, if it is loaded here.
        dropped_before: the dropped messages by cause, apart from those of the session shards in `served`.
    """

    def __init__(self, access: LogAccess, sessions: CoordinatorRuntime, retained: CoordinatorRuntime) -> None:
        super().__init__(TaskScope("mqtt-host", on_fault=access.environment.on_fault))
        self.access = access
        self.served: dict[int, Listeners] = {}
        self.keeper: RetainedShard | None = None
        self.retained = RetainedClient(access.environment, self.find_retained)
        self._runtimes = {MQTT_SESSIONS_TOPIC: sessions, MQTT_RETAINED_TOPIC: retained}
        self.dropped_before: Counter[str] = Counter()
        self._writers: dict[TopicPartition, ShardWriter] = {}
        self._restores: dict[TopicPartition, ShardRestore] = {}
        """Each led shard has one, whether or not it is being restored."""
        self._restored_with: dict[TopicPartition, bytes] = {}
        access.topics.watch(self._on_topics_changed)

    def _unload(self, name: TopicPartition) -> None:
        self._writers.pop(name, None)
        self._restores.pop(name, None)
        self._restored_with.pop(name, None)
        if name.topic == MQTT_RETAINED_TOPIC:
            if self.keeper is not None:
                self.keeper.stop()
            self.keeper = None
        elif (listeners := self.served.pop(name.partition, None)) is not None:
            listeners.stop()
            listeners.shard.stop()
            self.dropped_before.update(listeners.shard.sessions.host.dropped)

    async def _lead(
        self, name: TopicPartition, mark: RestoreMark | None = None, former: asyncio.Task[None] | None = None
    ) -> None:
        if former is not None:  # its writer must not append after this one's
            await asyncio.wait([former])
        runtime, environment = self._runtimes[name.topic], self.access.environment
        shard: Shard = next(one for one in runtime.shards if one.index == name.partition)
        writer = self._writers[name] = ShardWriter(shard, runtime.store, environment.clock, self._writers.values())
        restore = self._restores[name] = ShardRestore(writer, environment)
        await restore.run(mark, self._changed.notify)
        self._restored_with.pop(name, None)  # a cluster can be promoted again with the same topic
        scope = TaskScope(f"mqtt/{name}", on_fault=environment.on_fault)
        async with AsyncExitStack() as after_tasks, scope:
            after_tasks.callback(writer.discard)
            if name.topic == MQTT_RETAINED_TOPIC:
                keeper = RetainedShard(self.access, writer, self.dropped_before)
                await keeper.start(scope)
                self.keeper = keeper
            else:
                leader = SessionShard(self.access, self.retained, writer, scope)
                after_tasks.callback(leader.discard)
                await leader.start()
                listeners = self.served[name.partition] = Listeners(self.access, leader)
                for work in (listeners.shares.run, listeners.backlogs.refill, listeners.backlogs.watch):
                    leader.spawn(work)
            self._changed.notify()
            await asyncio.get_running_loop().create_future()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        for listeners in self.served.values():
            listeners.on_metadata(image, delta)

    def on_settings_changed(self) -> None:
        self.access.topics.refresh()
        for listeners in self.served.values():
            listeners.shard.on_settings_changed()

    def _on_topics_changed(self) -> None:
        for listeners in self.served.values():
            listeners.shard.following.on_topics_changed()
        if self.keeper is not None:
            self.keeper.following.on_topics_changed()

    async def shard(self, index: int) -> Listeners:
        """Return a session shard, and wait briefly if it is loading.

        Raises:
            NotCoordinator, CoordinatorLoadInProgress
        """
        return await self._loaded(TopicPartition(MQTT_SESSIONS_TOPIC, index), lambda: self.served.get(index))

    async def find_retained(self, request: pb.FindRetainedRequest) -> pb.FindRetainedResponse:
        """Serve `FindRetained`. Raises as `shard`."""
        return await (await self._retained_shard()).find(request)

    async def _retained_shard(self) -> RetainedShard:
        return await self._loaded(TopicPartition(MQTT_RETAINED_TOPIC, 0), lambda: self.keeper)

    async def release_log(self, request: pb.ReleaseMqttLogRequest) -> pb.ReleaseMqttLogResponse:
        """Serve `ReleaseMqttLog`. Raises as `shard` and `committed`."""
        shard: RetainedShard | SessionShard
        if request.topic == MQTT_RETAINED_TOPIC:
            shard = await self._retained_shard()
        else:
            shard = (await self.shard(request.shard)).shard
        if request.HasField("coming_mapping"):
            rules = tuple((one.topic_filter, one.topic) for one in request.coming_mapping.rules)
            self.access.topics.expect(TopicMap(request.coming_mapping.default_topic, rules))
        following = shard.following
        behind = shard.sessions.backlogs.sessions if isinstance(shard, SessionShard) else {}
        names = {key[0]: one.record.client_id for one, backlog in behind.items() for key in backlog.offsets}
        backlogs = [pb.MqttBacklog(topic_id=topic_id, name=name) for topic_id, name in names.items()]
        cursors = positions_of(following.cursors.offsets) if following.is_on else []
        following.save()  # the next leader continues from the stored cursors, and a deposed one cannot commit
        await self.committed(shard.writer)
        return pb.ReleaseMqttLogResponse(cursors=cursors, backlogs=backlogs)

    async def committed(self, writer: ShardWriter, change: Callable[[Effect], None] | None = None) -> None:
        """Wait until a shard's changes so far are committed, or until `change` runs the effect that it is given.

        Raises:
            Disconnected: its leadership has ended, so they may or may not be.
        """
        name, is_committed = writer.shard.partition.topic_partition, asyncio.Event()

        def done() -> None:
            is_committed.set()
            self._changed.notify()

        (change or writer.journal.after)(done)

        def has_ended() -> bool:
            return self._writers.get(name) is not writer

        await self._changed.until(lambda: is_committed.is_set() or has_ended())
        if not is_committed.is_set():
            raise Disconnected(f"the leader of {name} changed during the request")

    async def restore(
        self, name: TopicPartition, mark: RestoreMark, restored: Iterable[tuple[bytes, tuple[object, ...]]]
    ) -> None:
        """Store records of a backup. The first call for a restore ends the shard's links and deletes its contents.

        Raises:
            InvalidRequest: the topic of the mark is not being restored.
            NotCoordinator, CoordinatorLoadInProgress, Disconnected
        Cancellation: they may be stored.
        """

        def check_topic() -> None:
            if not accepts_imports(self.access.environment.metadata.image, mark.topic_id):
                raise InvalidRequest("MQTT state is imported only while topics are restored", topic=name.topic)

        def accepting() -> ShardRestore | None:
            found = self._restores.get(name)
            return found if found and found.accepted and found.accepted.topic_id == mark.topic_id else None

        check_topic()
        former = await self._loaded(name, lambda: self._tasks.get(name))
        check_topic()
        if not accepting() and self._restored_with.get(name) != mark.topic_id:
            self._end(name)
            self._restored_with[name] = mark.topic_id
            self._tasks[name] = self._scope.spawn(self._lead(name, mark, former), name=str(name))
        restore = await self._loaded(name, accepting)
        check_topic()
        restore.add(mark, restored)
        await self.committed(restore.writer)
