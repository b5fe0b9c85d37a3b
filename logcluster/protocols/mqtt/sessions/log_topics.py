"""The topics that MQTT uses: creates them on first use, and finds the partition for a message."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple, cast

from logcluster.broker.coordinators.internal_topic import InternalTopic
from logcluster.broker.relay.carriers import LogPartition
from logcluster.broker.requests.admin import AdminRequests
from logcluster.core.controller.requests import CreateTopics, NewTopic, TopicResult
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.named_queues import check_automatic_topic
from logcluster.core.mqtt.messages import MESSAGE_BYTES_MAX, Headers
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.records import LogMessage
from logcluster.core.mqtt.topics import TopicMap, check_name
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import InvalidTopic, LogClusterError, TopicAlreadyExists
from logcluster.model.hashing import DEFAULT_PARTITIONER, PARTITIONERS
from logcluster.protocols.mqtt.core.cursors import LogTopic
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.protocols.mqtt.sessions.restoring import accepts_imports, is_being_restored
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope

log = get_logger("mqtt")

CACHED_ROUTES_MAX: Final = 50_000
"""A route counts once, and once more for every 100 bytes of its name."""
CREATE_PAUSE_MS: Final = 1_000
FORMER_RULES_MS: Final = 60_000
CREATED_WAIT_MS: Final = 2_000


class Route(NamedTuple):
    """Where the messages of an MQTT topic go, and that topic's name as text."""

    target: LogPartition
    name: str


class LogTopics:
    """Follows the metadata and the settings. It must be subscribed to the first, and `refresh`ed for the second.

    Attributes:
        routes: the results of `route`, which callers may read first.
        is_creating: whether a missing topic is being created.
        is_moving: whether new messages must wait, because the routes have just changed; see `Handover`.
        wait_for_readers: returns when this broker's shards have processed all that the topics hold now.
    """

    def __init__(
        self, environment: MqttEnvironment, admin: AdminRequests, internal: Sequence[InternalTopic], scope: TaskScope
    ) -> None:
        self.map = TopicMap.parse(environment.settings().default_topic, environment.settings().topics)
        self.topics: tuple[LogTopic, ...] = ()
        self.routes: dict[bytes, Route] = {}
        self.is_creating = self.is_moving = False
        self.wait_for_readers: Callable[[], Awaitable[None]] | None = None
        self._environment, self._admin, self._internal = environment, admin, internal
        self._cached_count = 0
        self._watchers: list[Callable[[], None]] = []
        self._lock = asyncio.Lock()
        self._retry_at_ms = 0
        self._scope = scope
        self._retiring: asyncio.Task[None] | None = None
        self._update()

    def watch(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` when `topics` or `map` has changed."""
        self._watchers.append(on_change)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.config_changed_topic_ids:
            self._forget_routes()
        self._update()

    def refresh(self) -> None:
        settings = self._environment.settings()
        parsed = TopicMap.parse(settings.default_topic, settings.topics)
        if parsed[:2] == self.map[:2]:
            return
        if self.is_in_use:
            parsed = parsed.after(self.map.read_maps)
        self._change_map(parsed)

    def adopt(self, maps: Iterable[TopicMap]) -> None:
        """Also read by the maps of a shard's last leader, as if they had just been replaced."""
        if (merged := self.map.after(maps)) != self.map:
            self._change_map(merged)

    def expect(self, coming: TopicMap) -> None:
        """Also read by a map that is about to be set, for as long as by a former one."""
        self._change_map(self.map.after([coming]))

    def _change_map(self, topic_map: TopicMap) -> None:
        if self._retiring is not None:
            self._retiring.cancel()
        if not self._scope.is_closed:
            self._retiring = self._scope.spawn(self._retire_former_rules(), name="former-rules")
        self._set_map(topic_map)

    async def _retire_former_rules(self) -> None:
        await self._environment.clock.sleep_ms(FORMER_RULES_MS)
        if self.wait_for_readers is not None:
            await self.wait_for_readers()
        self._set_map(self.map._replace(former=()))

    def _set_map(self, topic_map: TopicMap) -> None:
        self.map = topic_map
        self._update(is_map_new=True)

    @property
    def is_in_use(self) -> bool:
        """Whether a client has ever connected to the cluster."""
        return all(one.exists for one in self._internal)

    def _missing(self) -> list[str]:
        return [topic.name for topic in self.topics if not topic.partition_count and topic.name in self.map.topics]

    def _update(self, *, is_map_new: bool = False) -> None:
        image = self._environment.metadata.image
        found = ((name, image.topic_by_name(name)) for name in self.map.read_topics)
        topics = tuple(
            LogTopic(name, b"", 0) if topic is None else LogTopic(name, topic.topic_id, len(topic.partitions))
            for name, topic in found
            # A restored topic then counts as newly named, so its history is not delivered again.
            if topic is None or not is_being_restored(image, topic.topic_id)
        )
        if is_map_new or topics != self.topics:
            self.topics = topics
            self._forget_routes()
            for on_change in self._watchers:
                on_change()

    def _forget_routes(self) -> None:
        self.routes.clear()
        self._cached_count = 0

    def route(self, name: bytes) -> Route:
        """Find the partition for an MQTT topic, as a producer would for that key.

        Raises:
            MqttError: the name is not valid, or its log topic does not exist.
        """
        check_name(name)
        topic = self.map.topic_for(name)
        target = self.partition(topic, self._hash(topic, name))
        if target is None:
            raise MqttError(Reason.SERVER_UNAVAILABLE, f"topic {topic!r} does not exist; see the broker's log")
        if self._cached_count >= CACHED_ROUTES_MAX:
            self._forget_routes()
        self._cached_count += 1 + len(name) // 100
        route = self.routes[name] = Route(target, name.decode())
        return route

    def reroute(self, message: LogMessage) -> LogMessage:
        """Address a message by the current map and partitions. The topic that it had before may no longer be read."""
        topic = self.map.topic_for(message.key)
        count = self._environment.shard_count(topic) or self._environment.settings().partitions
        return message._replace(topic=topic, partition=self._hash(topic, message.key) % count)

    def record_check(self, name: str) -> Callable[[bytes | None, Headers], None] | None:
        """Return the check for other producers' records, or None if those of this topic are not published now."""
        image = self._environment.metadata.image
        if (topic := image.topic_by_name(name)) is None or not self.is_in_use or accepts_imports(image, topic.topic_id):
            return None
        return partial(self.map.check_record, name)

    def is_paused(self, name: str) -> bool:
        """Whether other producers' records for this topic must wait like new MQTT messages; see `Handover`."""
        return self.is_moving and name in self.map.topics

    def _hash(self, name: str, key: bytes) -> int:
        topic = self._environment.metadata.image.topic_by_name(name)
        return PARTITIONERS[DEFAULT_PARTITIONER if topic is None else topic.settings.partitioner](key)

    def partition(self, name: str, number: int) -> LogPartition | None:
        """Return a topic's partition with this number modulo the count, or None if the topic does not exist."""
        topic = self._environment.metadata.image.topic_by_name(name)
        if topic is None or not topic.partitions:
            return None
        size_bytes_max = topic.settings.max_message_bytes
        return LogPartition(name, topic.topic_id, number % len(topic.partitions), size_bytes_max)

    @property
    def is_complete(self) -> bool:
        return not self._missing() and self.is_in_use

    async def ensure(self) -> None:
        """Create what is missing. A log topic that cannot be created is logged, and fails only its own messages.

        Raises:
            LogClusterError: an internal topic cannot be created.
        Cancellation: topics may be created.
        """
        if self.is_complete:
            return
        await self.create_missing()
        for topic in self._internal:
            await topic.ensure()

    async def create_missing(self) -> None:
        """Try to create the missing log topics, unless that has just failed."""
        clock = self._environment.clock
        async with self._lock:
            if clock.monotonic_ms() < self._retry_at_ms:
                return
            missing = [name for name in self._missing() if self._may_create(name)]
            if not missing:
                return
            self.is_creating = True
            try:
                await self._create(missing)
            except LogClusterError as error:
                log.warning("mqtt_topic_not_created", topics=missing, error=error.message)
                self._retry_at_ms = clock.monotonic_ms() + CREATE_PAUSE_MS
            finally:
                self.is_creating = False

    def _may_create(self, name: str) -> bool:
        try:
            check_automatic_topic(self._environment.metadata.image, name)
        except InvalidTopic as error:
            log.warning("mqtt_topic_not_created", topics=[name], error=error.message)
            self._retry_at_ms = self._environment.clock.monotonic_ms() + CREATE_PAUSE_MS
            return False
        return True

    async def _create(self, names: list[str]) -> None:
        partitions = self._environment.settings().partitions
        config = {"max.message.bytes": str(MESSAGE_BYTES_MAX)}
        topics = tuple(NewTopic(name=name, partitions=partitions, config=config) for name in names)
        for result in cast(tuple[TopicResult, ...], await self._admin.change(THIS_NODE, CreateTopics(topics=topics))):
            if result.error is not None and not isinstance(result.error, TopicAlreadyExists):
                raise result.error
        await self._environment.metadata.wait_until(
            lambda image: all(name in image.topic_ids for name in names), timeout_ms=CREATED_WAIT_MS
        )
