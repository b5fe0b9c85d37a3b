"""Keeps the metadata cache up to date, with one refresh at a time.

A stale leader or a lost connection triggers a refresh. Requests that arrive during a refresh share the next one,
because the response in flight may be older than what they observed. A caller that cannot reach a leader queries only
the affected partitions, since a topic may have thousands; the broker responds when they have new leaders. Listeners are
notified after each response. A bug in a refresh fails only its waiters, and a bug in a listener is logged.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from itertools import islice

from logcluster.client.connections import Connections
from logcluster.client.metadata_cache import (
    Answer,
    BrokerFacts,
    Leader,
    MetadataCache,
    PartitionFacts,
    ProducerDefaults,
    TopicFacts,
    TopicNews,
)
from logcluster.model.denials import restated
from logcluster.model.errors import LogClusterError, ShuttingDown, UnknownServerError, UnknownTopicOrPartition
from logcluster.model.limits import TOPIC_NAME_LENGTH_MAX
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.external_addresses import external_from_pb
from logcluster.wire.gen.logcluster.v1 import metadata_pb2
from logcluster.wire.move_messages import read_move
from logcluster.wire.status import error_from_detail

logger = logging.getLogger("logcluster.client")

_STATES = {
    metadata_pb2.BROKER_STATE_FENCED: "fenced",
    metadata_pb2.BROKER_STATE_ACTIVE: "active",
    metadata_pb2.BROKER_STATE_SHUTTING_DOWN: "shutting-down",
}
_TOPIC_POLL_MS = 50
_IDLE_REFRESH_MS = 35_000
"""Longer than the default interval of consumers, which then cause no additional refresh."""
_FAILURE_DOUBLINGS_MAX = 3
_LOST_LEADERS_MAX = 1_000
"""That a broker takes in one question; of more, the first need not wait for the last."""


def _closed() -> LogClusterError:
    return ShuttingDown("the client is closed")


def _may_be_topic(name: object) -> bool:
    """Whether a name can be part of a request; one that cannot would fail the refresh of every topic."""
    return isinstance(name, str) and 0 < len(name) <= TOPIC_NAME_LENGTH_MAX and name.isascii()


def answer_from_wire(response: metadata_pb2.GetMetadataResponse) -> Answer:
    """Read a broker's answer.

    Raises:
        LogClusterError: a topic's error other than that it does not exist.
    """
    answer = routes_from_wire(response)
    for _, error in answer.refused_topics:
        raise error
    return replace(answer, topics=tuple(news.read() for news in answer.news))


def routes_from_wire(response: metadata_pb2.GetMetadataResponse) -> Answer:
    """As `answer_from_wire`, but of the topics only the news: who leads what. A topic's error affects no other."""
    news: list[TopicNews] = []
    missing: list[str] = []
    refused: list[tuple[str, LogClusterError]] = []
    for topic in response.topics:
        if topic.HasField("error") and topic.error.code:
            error = error_from_detail(topic.error)
            if isinstance(error, UnknownTopicOrPartition):
                missing.append(topic.name)
            else:
                refused.append((topic.name, error))
            continue
        leaders = [
            (one.partition, Leader(one.leader_id if one.HasField("leader_id") else None, one.leader_epoch))
            for one in topic.partitions
        ]
        defaults = ProducerDefaults(topic.compression, topic.partitioner, topic.max_message_bytes)
        news.append(TopicNews(topic.name, topic.topic_id, leaders, partial(_topic_facts, topic), defaults))
    return Answer(
        cluster_id=response.cluster_id,
        controller_id=response.controller_id if response.HasField("controller_id") else None,
        metadata_offset=response.metadata_offset,
        brokers=tuple(
            BrokerFacts(
                broker_id=broker.broker_id,
                host=broker.host,
                grpc_port=broker.grpc_port,
                lane_port=broker.lane_port,
                http_port=broker.http_port,
                kafka_port=broker.kafka_port,
                rack=broker.rack,
                broker_epoch=broker.broker_epoch,
                state=_STATES.get(broker.state, "unknown"),
                is_disk_full=broker.disk_full,
                machine=broker.machine,
                is_decommissioning=broker.decommissioning,
                is_gateway=broker.gateway,
                impairment=broker.impairment,
                external=external_from_pb(broker.external) if broker.HasField("external") else None,
                is_external=broker.is_external,
            )
            for broker in response.brokers
        ),
        news=tuple(news),
        missing_topics=tuple(missing),
        refused_topics=tuple(refused),
    )


def _topic_facts(topic: metadata_pb2.Topic) -> TopicFacts:
    partitions = sorted(topic.partitions, key=lambda partition: partition.partition)
    return TopicFacts(
        name=topic.name,
        topic_id=topic.topic_id,
        is_internal=topic.internal,
        is_read_only=topic.read_only,
        is_tiered=topic.tiered,
        is_compacted=topic.compacted,
        partitions=tuple(_partition_facts(partition) for partition in partitions),
    )


def _partition_facts(partition: metadata_pb2.Partition) -> PartitionFacts:
    return PartitionFacts(
        partition=partition.partition,
        leader_id=partition.leader_id if partition.HasField("leader_id") else None,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        replicas=tuple(partition.replicas),
        in_sync_replicas=tuple(partition.in_sync_replicas),
        eligible_leader_replicas=tuple(partition.eligible_leader_replicas),
        offline_replicas=tuple(partition.offline_replicas),
        move=read_move(partition.move) if partition.HasField("move") else None,
    )


class Metadata:
    """The client's view of the cluster.

    Args:
        scope: runs the refreshes.
        refresh_interval_ms_min: the minimum time between the starts of two refreshes. Each failure doubles it, up to
            eightfold.
        topic_wait_ms: how long to wait for an unknown topic, because a new one takes a moment to reach every broker.
    """

    def __init__(  # wiring
        self,
        connections: Connections,
        cache: MetadataCache,
        *,
        clock: Clock,
        scope: TaskScope,
        topic_wait_ms: int,
        refresh_interval_ms_min: int = 10,
    ) -> None:
        self.cache = cache
        self._connections = connections
        self._clock = clock
        self._scope = scope
        self._topic_wait_ms = topic_wait_ms
        self._refresh_interval_ms_min = refresh_interval_ms_min
        self._topics: dict[str, None] = {}
        self._awaited: dict[tuple[str, int], int] = {}
        """Leader epochs of partitions without a leader that can be reached."""
        self._wanted = 0
        self._finished = 0
        self._is_running = False
        self._not_before_ms = 0
        self._failures = 0
        self._last_error: LogClusterError | None = None
        self._waiters: list[asyncio.Future[None]] = []
        self._listeners: dict[Callable[[], None], None] = {}

    def listen(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever more is known, until `unlisten`; it must not raise."""
        self._listeners[listener] = None

    def unlisten(self, listener: Callable[[], None]) -> None:
        self._listeners.pop(listener, None)

    def forget_topic(self, name: str, topic_id: bytes) -> None:
        """See `MetadataCache.forget_topic`; listeners are told."""
        self.cache.forget_topic(name, topic_id)
        self._notify()

    def add_topics(self, *names: str) -> None:
        """Ask about these topics, too, from now on."""
        for name in filter(_may_be_topic, names):
            self._topics[name] = None

    def request_refresh(self) -> None:
        """See to it that a refresh begins after now; does not wait."""
        if self._scope.is_closed:
            return
        self._wanted += 1
        self._start()

    def await_leaders(self, leader_epochs: Mapping[tuple[str, int], int]) -> None:
        """Find out who leads next, unless an answer on its way says so; does not wait.

        Args:
            leader_epochs: as known, of partitions (topic and number) without a leader that can be reached.
        """
        if leader_epochs and not self._scope.is_closed:
            self._awaited.update(leader_epochs)
            self._start()

    async def follow_brokers(self) -> None:
        """Refresh whenever the client has not done so for a while; until cancelled.

        Otherwise, an idle client would know no address once all the brokers that it started with are decommissioned.
        """
        idle_ms = 0
        while True:
            await self._clock.sleep_ms(_IDLE_REFRESH_MS - idle_ms)
            idle_ms = self._clock.monotonic_ms() - self._not_before_ms
            if idle_ms >= _IDLE_REFRESH_MS:
                idle_ms = 0
                self.request_refresh()

    def _start(self) -> None:
        if not self._is_running:
            self._is_running = True
            self._scope.spawn(self._run(), name="metadata-refresh")

    def _still_awaited(self) -> dict[tuple[str, int], int]:
        """Those of which no newer leader is known by now."""
        self._awaited = {
            (topic, partition): leader_epoch
            for (topic, partition), leader_epoch in self._awaited.items()
            if (leader := self.cache.leader(topic, partition)) is not None and leader.leader_epoch <= leader_epoch
        }
        return self._awaited

    async def refresh(self) -> None:
        """Wait for a refresh that began after this call.

        Raises:
            LogClusterError: no broker answered.
            ShuttingDown: the client is closed.
        Cancellation: the refresh goes on.
        """
        if self._scope.is_closed:
            raise _closed()
        self.request_refresh()
        ticket = self._wanted
        while self._finished < ticket:
            waiter = asyncio.get_running_loop().create_future()
            self._waiters.append(waiter)
            await waiter
        if self._last_error is not None:
            raise self._last_error

    async def topic(self, name: str, *, needs: AclOperation = AclOperation.DESCRIBE) -> TopicFacts:
        """The topic as known, or as a broker says now.

        Args:
            needs: the permission that the caller is about to use. A denial is reported as a lack of this permission.

        Raises:
            UnknownTopicOrPartition: it does not exist after the time to wait for it.
            TopicAuthorizationFailed: the client may not use it.
            LogClusterError: no broker answered.
        """
        facts = self.cache.topic(name)
        if facts is not None:
            return facts
        if not _may_be_topic(name):
            raise UnknownTopicOrPartition(
                f"topic {name!r:.80} does not exist", hint="a topic name must be a `str` of 1 to 249 ASCII characters"
            )
        deadline_ms = self._clock.monotonic_ms() + self._topic_wait_ms
        while True:
            self.add_topics(name)  # again, because a concurrent caller that gave up has removed it
            await self.refresh()
            facts = self.cache.topic(name)
            if facts is not None:
                return facts
            refusal = self.cache.refusal(name)
            if refusal is not None or self._clock.monotonic_ms() + _TOPIC_POLL_MS > deadline_ms:
                self._topics.pop(name, None)
                if refusal is not None:
                    raise restated(refusal, needs, ResourceType.TOPIC, name)
                raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
            await self._clock.sleep_ms(_TOPIC_POLL_MS)

    async def _run(self) -> None:
        try:
            while self._finished < self._wanted or self._still_awaited():
                # Whoever is told of a failure may ask again at once: the pause holds from one run to the next.
                pause_ms = self._not_before_ms - self._clock.monotonic_ms()
                if pause_ms > 0:
                    await self._clock.sleep_ms(pause_ms)
                ticket = self._wanted
                began_ms = self._clock.monotonic_ms()
                try:
                    await (self._fetch() if self._finished < ticket else self._fetch_leaders())
                    self._last_error = None
                    self._failures = 0
                except LogClusterError as error:
                    self._last_error = error
                    self._failures += 1
                except Exception as error:  # a bug, of which whoever waits must hear
                    logger.exception("a metadata refresh failed")
                    self._last_error = UnknownServerError(f"the metadata refresh failed: {error!r}")
                    self._last_error.__cause__ = error
                    self._failures += 1
                doublings = min(self._failures, _FAILURE_DOUBLINGS_MAX)
                self._not_before_ms = began_ms + (self._refresh_interval_ms_min << doublings)
                self._finished = ticket
                self._announce_change()
        finally:
            self._is_running = False
            if self._scope.is_closed:
                self._finished = self._wanted
                self._last_error = _closed()
            self._wake()

    async def _fetch(self) -> None:
        request = metadata_pb2.GetMetadataRequest(topics=list(self._topics), include_internal=True)
        response = await self._connections.ask_metadata(request)
        if not self.cache.apply(routes_from_wire(response)):
            logger.debug(
                "ignored metadata at offset %d, which is older than the cached metadata", response.metadata_offset
            )

    async def _fetch_leaders(self) -> None:
        """Ask who leads what is awaited, or about everything if a topic is gone."""
        awaited, self._awaited = self._awaited, {}
        request = metadata_pb2.GetMetadataRequest()
        by_topic: dict[str, metadata_pb2.TopicLeaders] = {}
        for (topic, partition), leader_epoch in islice(awaited.items(), _LOST_LEADERS_MAX):
            lost = by_topic.get(topic)
            if lost is None:
                lost = by_topic[topic] = request.lost_leaders.add(topic=topic)
            lost.partitions.append(partition)
            lost.leader_epochs.append(leader_epoch)
        response = await self._connections.ask_metadata(request)
        self.cache.apply(routes_from_wire(response))
        has_news = False
        for led in response.leaders:
            if led.topic_id == self.cache.topic_id(led.topic):
                by_topic.pop(led.topic, None)
            for partition, leader_id, leader_epoch in zip(
                led.partitions, led.leader_ids, led.leader_epochs, strict=True
            ):
                has_news |= self.cache.note_leader(
                    led.topic, partition, leader_id=leader_id, leader_epoch=leader_epoch, topic_id=led.topic_id
                )
        if by_topic:
            self.request_refresh()
        elif has_news:  # else whoever still fails to reach a leader asks again
            self._awaited = {**awaited, **self._awaited}

    def _announce_change(self) -> None:
        self._notify()
        self._wake()

    def _notify(self) -> None:
        for listener in list(self._listeners):
            try:
                listener()
            except Exception:
                logger.exception("a metadata listener failed")

    def _wake(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
