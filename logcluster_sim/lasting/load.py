"""Creates the streams of a case. Their names are chosen so that each depends on the brokers of its route."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import permutations
from typing import Final

from logcluster.client.client import Client
from logcluster.core.metadata.image import TopicImage
from logcluster.model.hashing import partition_of
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC, QUEUE_TOPIC, TRANSACTION_TOPIC
from logcluster_sim.event_loop import SimulationError
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.lasting.amqp import AmqpStream
from logcluster_sim.lasting.kafka import KafkaStream
from logcluster_sim.lasting.kafka_transactions import KafkaTransactionStream
from logcluster_sim.lasting.mqtt import MqttStream
from logcluster_sim.lasting.native import GroupStream, QueueStream, TransactionStream
from logcluster_sim.lasting.sqs import SqsStream
from logcluster_sim.lasting.stream import TIMEOUT_MS, Route, Stream
from logcluster_sim.world import World

MQTT_TOPIC: Final = "mqtt"
REPLICAS: Final = 3
NAMES_MAX: Final = 200
_COORDINATOR_TOPICS: Final[dict[type[Stream], str]] = {
    GroupStream: GROUP_TOPIC,
    QueueStream: QUEUE_TOPIC,
    TransactionStream: TRANSACTION_TOPIC,
    KafkaTransactionStream: TRANSACTION_TOPIC,
}


async def start_load(world: World, faulty: Sequence[int]) -> list[Stream]:
    """Start a stream of each kind on each route, and wait until all make progress.

    The routes form a ring over the brokers, and cross a faulty link between two brokers in both directions.
    """
    async with world.connect(world.driver) as client:
        placement = _Placement(world, client)
        brokers = placement.brokers
        ring = [Route(brokers[index - 1], leader) for index, leader in enumerate(brokers)]
        crossing = [Route(*ends) for ends in permutations([one for one in faulty if one in brokers], 2)]
        routes = list(dict.fromkeys(ring + crossing))
        await placement.create_internal_topics(ring[0])
        streams: list[Stream] = []
        for kind in _COORDINATOR_TOPICS:
            streams += [await placement.coordinated(kind, route) for route in routes]
        streams += [KafkaStream(world, route, await placement.topic("kafka", route)) for route in ring]
        streams += await placement.queues(AmqpStream, routes)
        streams += [placement.mqtt(route) for route in routes]
        streams += await placement.queues(SqsStream, routes)
    await _start(world, streams)
    return streams


async def _start(world: World, streams: Sequence[Stream]) -> None:
    for stream in streams:
        stream.start()
    for stream in streams:
        await world.wait(partial(stream.has_progressed, 0), timeout_ms=TIMEOUT_MS, what=f"{stream.process.name} runs")


class _Placement:
    def __init__(self, world: World, client: Client) -> None:
        self._world, self._client, self._view = world, client, ClusterView(world)
        self.brokers = [node.node_id for node in world.nodes.values() if node.is_broker]

    async def create_internal_topics(self, route: Route) -> None:
        """The cluster creates them on first use."""
        name = await self.topic("first", route)
        kinds: list[type[Stream]] = [GroupStream, QueueStream, TransactionStream, MqttStream]
        streams = [kind(self._world, route, name, kind.kind) for kind in kinds]
        await _start(self._world, streams)
        for stream in streams:
            stream.process.kill()

    async def topic(self, prefix: str, route: Route) -> str:
        """Create a topic with one partition, which the route's entry follows."""
        name = f"{prefix}-{route.entry}-{route.leader}"
        others = self._others(route)
        await self._client.admin.create_topic(name, assignments=[[route.leader, route.entry, *others][:REPLICAS]])
        return name

    async def coordinated(self, kind: type[Stream], route: Route) -> Stream:
        if kind is QueueStream:
            return await self._native_queue(route)
        name = await self.topic(kind.kind, route)
        stream = kind(self._world, route, name, self._key(name, _COORDINATOR_TOPICS[kind], route.entry))
        if isinstance(stream, KafkaTransactionStream):
            stream.group = self._key(name, GROUP_TOPIC, self._others(route)[0])
        return stream

    def _others(self, route: Route) -> list[int]:
        return sorted((one for one in self.brokers if one not in route), key=lambda one: one < route.leader)

    async def _native_queue(self, route: Route) -> Stream:
        """The random ID of a queue's topic decides its coordinator, so create topics until one fits."""
        for number in range(NAMES_MAX):
            name = await self.topic(f"queue{number}", route)
            if self._leader(QUEUE_TOPIC, str(TopicIdPartition(self._image_of(name).topic_id, 0))) == route.entry:
                return QueueStream(self._world, route, name, name)
            await self._client.admin.delete_topic(name)
        raise SimulationError(f"broker {route.entry} coordinates none of {NAMES_MAX} queues")

    def mqtt(self, route: Route) -> Stream:
        return MqttStream(self._world, route, self._key(f"mqtt-{route.entry}-{route.leader}", MQTT_TOPIC, route.leader))

    async def queues(self, kind: type[AmqpStream | SqsStream], routes: Sequence[Route]) -> list[Stream]:
        """The controller places queues, so create them until each route has one."""
        names: dict[Route, str] = {}
        for number in range(NAMES_MAX):
            name = f"{kind.kind}-{number}"
            await kind.create_queue(self._world.driver, self._world.nodes[self.brokers[0]], name)
            topic = next(topic for topic in self._view.image().topics.values() if topic.name.endswith(name))
            for route in routes:
                if route not in names and route.leader == topic.partitions[0].leader_id:
                    names[route] = name
                    break
            if len(names) == len(routes):
                return [kind(self._world, route, names[route]) for route in routes]
        raise SimulationError(f"some broker leads too few of {NAMES_MAX} queues")

    def _key(self, prefix: str, topic_name: str, leader_id: int) -> str:
        """Find a key whose partition of a topic has this leader."""
        for number in range(NAMES_MAX):
            key = f"{prefix}-{number}"
            if self._leader(topic_name, key) == leader_id:
                return key
        raise SimulationError(f"broker {leader_id} leads no partition of {topic_name}")

    def _leader(self, topic_name: str, key: str) -> int | None:
        partitions = self._image_of(topic_name).partitions
        return partitions[partition_of(key, len(partitions))].leader_id

    def _image_of(self, name: str) -> TopicImage:
        topic = self._view.image().topic_by_name(name)
        assert topic is not None
        return topic
