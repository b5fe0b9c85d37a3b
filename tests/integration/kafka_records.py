"""A listener for Kafka's clients on each broker of a `World`, and a client that sends Produce and Fetch."""

from __future__ import annotations

from types import TracebackType
from typing import Any, Self

from data_plane_world import TOPIC_ID, World
from support.kafka.kafka_wire import Client, Wire, frame

from logcluster.broker.requests.quotas import Quotas
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi, to_uuid
from logcluster.protocols.kafka.fetch import FetchRequests
from logcluster.protocols.kafka.produce import ProduceRequests

PRODUCE_MESSAGES = MessageApi("Produce", (0, 13))
FETCH_MESSAGES = MessageApi("Fetch", (4, 18))
WITH_TOPIC_IDS = 13


class KafkaWorld:
    """Three brokers with a topic `orders` of two partitions, led by brokers 1 and 2; `async with`."""

    def __init__(self, *, quotas: Quotas | None = None, **config: str) -> None:
        self._quotas = quotas
        self.world = World()
        self._config = config
        self.wires: dict[int, Wire] = {}

    async def __aenter__(self) -> Self:
        await self.world.__aenter__()
        self.world.controller.create_topic(partitions=2, **self._config)
        for broker_id, broker in self.world.brokers.items():
            brokers = KafkaBrokers(lambda: self.world.controller.image, broker_id=broker_id)
            fetch = FetchRequests(broker.fetch, brokers, clock=self.world.clock, quotas=self._quotas)
            self.world.controller.followers.append(fetch)
            served = (*ProduceRequests(broker.produce, brokers).served(), *fetch.served())
            self.wires[broker_id] = await Wire(served, quotas=self._quotas).__aenter__()
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for wire in self.wires.values():
            await wire.__aexit__(None, None, None)
        await self.world.__aexit__(None, None, None)

    async def connect(self, broker_id: int = 1) -> KafkaClient:
        return KafkaClient(await self.wires[broker_id].connect())


def _named(version: int, topic: str, topic_id: bytes, *, key: str) -> dict[str, Any]:
    return {"topic_id": to_uuid(topic_id)} if version >= WITH_TOPIC_IDS else {key: topic}


class KafkaClient:
    """One connection."""

    def __init__(self, client: Client) -> None:
        self.wire = client
        self._number = 0

    async def ask(self, api: MessageApi, message: Any, version: int) -> Any:
        self.send(api, message, version)
        return await self.answer(api, version)

    def send(self, api: MessageApi, message: Any, version: int) -> None:
        self._number += 1
        tags = b"\x00" if version >= api.api.flexible_from else b""
        self.wire.send(frame(api.api.key, version, self._number, tags + bytes(message.encode(version=version))))

    async def answer(self, api: MessageApi, version: int) -> Any:
        _, content = await self.wire.answer()
        return api.response.decode(content[1:] if version >= api.api.flexible_from else content, version=version)

    @staticmethod
    def records(
        *parts: tuple[int, bytes | None],
        version: int,
        acks: int = -1,
        topic: str = "orders",
        topic_id: bytes = TOPIC_ID,
    ) -> Any:
        """A produce request: partitions of one topic, and what is for them."""
        group = PRODUCE_MESSAGES.request.TopicProduceData
        data = [group.PartitionProduceData(index=index, records=records) for index, records in parts]
        named = _named(version, topic, topic_id, key="name")
        return PRODUCE_MESSAGES.request(acks=acks, timeout_ms=5_000, topic_data=[group(partition_data=data, **named)])

    async def produce(self, *parts: tuple[int, bytes | None], version: int = 13, **options: Any) -> Any:
        """The whole answer."""
        return await self.ask(PRODUCE_MESSAGES, self.records(*parts, version=version, **options), version)

    @staticmethod
    def positions(
        *parts: tuple[int, int],
        version: int,
        topic: str = "orders",
        topic_id: bytes = TOPIC_ID,
        leader_epoch: int = -1,
        wait_ms: int = 0,
        **fields: Any,
    ) -> Any:
        """A fetch request: partitions of one topic, and from where."""
        group = FETCH_MESSAGES.request.FetchTopic
        asked = [
            group.FetchPartition(
                partition=index,
                fetch_offset=offset,
                current_leader_epoch=leader_epoch,
                last_fetched_epoch=-1,
                partition_max_bytes=1_000_000,
            )
            for index, offset in parts
        ]
        head = {"max_wait_ms": wait_ms, "min_bytes": 1, "max_bytes": 10_000_000, "session_epoch": -1, **fields}
        named = _named(version, topic, topic_id, key="topic")
        return FETCH_MESSAGES.request(topics=[group(partitions=asked, **named)], **head)

    async def fetch(self, *parts: tuple[int, int], version: int = 18, **options: Any) -> Any:
        """The whole answer."""
        return await self.ask(FETCH_MESSAGES, self.positions(*parts, version=version, **options), version)
