"""Who is there and who leads what, as clients of every age are told; and topics that are made because they ask."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any
from uuid import UUID

import pytest
from kafka.protocol.metadata import MetadataRequest, MetadataResponse
from kafka_cluster import Cluster
from kafka_messages import CALLER, ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.automatic_topics import PAUSE_MS, WAITING_MAX, AutomaticTopics
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import MetadataRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord
from logcluster.model.errors import InvalidReplicationFactor, NotReady
from logcluster.model.ids import TopicId
from logcluster.protocols.kafka.authorized_operations import bits
from logcluster.protocols.kafka.brokers import NO_BROKER_ID, KafkaBrokers
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.metadata import METADATA
from logcluster.protocols.kafka.metadata import CHUNK_COST, PATIENCE_MS, TOPIC_COST, KafkaMetadataRequests
from logcluster.protocols.kafka.requests import Request
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.runtime.scope import TaskScope

LIBRARY = MessageApi("Metadata", (0, METADATA.version_max))
ORDERS, OWN = TopicId(b"orders-topic-id!"), TopicId(b"__own-topic-id!!")
Topic = MetadataRequest.MetadataRequestTopic


def cluster_image(partitions: int = 3, *, fenced_id: int = 2) -> MetadataImage:
    """One broker is fenced, broker 3 does not listen for these clients; the last partition has no leader."""
    records: list[MetadataRecord] = [
        RegisterBrokerRecord(
            broker_id=broker_id,
            broker_epoch=1,
            incarnation_id=b"i" * 16,
            directory_id=b"d" * 16,
            host=f"broker-{broker_id}",
            grpc_port=1,
            lane_port=2,
            http_port=3,
            kafka_port=0 if broker_id == 3 else 9090 + broker_id,
            rack="east" if broker_id == 0 else "",
            fenced=broker_id == fenced_id,
        )
        for broker_id in range(4)
    ]
    for name, topic_id, count in (("orders", ORDERS, partitions), ("__timers", OWN, 1)):
        records.append(TopicRecord(name=name, topic_id=topic_id))
        records += [
            PartitionRecord(
                topic_id=topic_id, partition=index, replicas=(0, 1, 2), in_sync_replicas=(1, 0), leader_id=index % 2
            )
            for index in range(count)
        ]
    return EMPTY.apply(records, offset=1, term=1)[0]


class Clock:
    """Stands unless a test moves it."""

    def __init__(self) -> None:
        self.ms = 0

    def now_ms(self) -> int:
        return self.ms

    def monotonic_ms(self) -> int:
        return self.ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.ms += delay_ms


class Broker:
    """One that answers from an image, or from that of a cluster whose controller makes topics."""

    def __init__(
        self,
        image: MetadataImage | Callable[[], MetadataImage] | None = None,
        *,
        cluster: Cluster | None = None,
        is_automatic: bool = True,
        turns: LoopBudget | None = None,
    ) -> None:
        self.cluster = cluster or Cluster()
        self.clock = Clock()
        self.scope = TaskScope("test")
        automatic = AutomaticTopics(
            self.cluster.requests,
            image=lambda: self.cluster.image,
            is_on=is_automatic,
            clock=self.clock,
            scope=self.scope,
        )
        given = image or (lambda: self.cluster.image)
        brokers = KafkaBrokers(given if callable(given) else lambda: given, broker_id=1)
        self.served = KafkaMetadataRequests(
            brokers, automatic=automatic, metadata=MetadataRequests(access=Access()), clock=self.clock, turns=turns
        ).served()

    async def ask(self, version: int = 12, *names: str, **fields: Any) -> Any:
        fields.setdefault("topics", [Topic(name=name) for name in names])
        return await ask(LIBRARY, self.served, version, **fields)

    async def until_made(self) -> None:
        while self.scope.task_count:
            await asyncio.sleep(0)


def encoded(answer: Any, version: int) -> Any:
    """An answer that was read, as the library writes it."""
    answer._header = None  # it asks for one
    return answer.encode(version=version)


@pytest.mark.parametrize("version", range(METADATA.version_max + 1))
async def test_every_version_is_answered_as_the_library_would_write_it(version: int) -> None:
    handler = Broker(cluster_image()).served[0].handler
    assert handler is not None
    frame = MetadataRequest(topics=None if version else []).encode(version=version)
    body = b"".join(await handler(Request(METADATA, version, 1, CALLER, frame, 0)))  # type: ignore[arg-type]
    answer = MetadataResponse.decode(body, version=version)
    assert encoded(answer, version) == body
    assert [(one.node_id, one.host, one.port) for one in answer.brokers] == [
        (0, "broker-0", 9090),
        (1, "broker-1", 9091),
    ]
    own, orders = answer.topics
    assert (own.name, orders.name, own.error_code) == ("__timers", "orders", 0)
    assert [
        (one.partition_index, one.leader_id, list(one.replica_nodes), list(one.isr_nodes), one.error_code)
        for one in orders.partitions
    ] == [(index, index % 2, [0, 1, 2], [1, 0], 0) for index in range(3)]
    if version >= 1:
        assert [one.rack for one in answer.brokers] == ["east", None]
        assert (answer.controller_id, own.is_internal, orders.is_internal) == (1, True, False)
    if version >= 5:
        assert list(orders.partitions[0].offline_replicas) == [2]
    if version >= 7:
        assert orders.partitions[0].leader_epoch == 0
    if version >= 8:
        assert orders.authorized_operations is None
    if version >= 10:
        assert orders.topic_id.bytes == ORDERS


async def test_topics_are_found_by_id() -> None:
    unknown = UUID(int=5)
    topics = [Topic(name=None, topic_id=UUID(bytes=ORDERS)), Topic(name=None, topic_id=unknown)]
    for version in (10, 12, 13):
        found, missing = (await Broker(cluster_image()).ask(version, topics=topics)).topics
        assert (found.name, found.error_code, len(found.partitions)) == ("orders", 0, 3)
        assert (missing.name, missing.topic_id, missing.error_code) == (None if version > 11 else "", unknown, 100)


@pytest.mark.parametrize("version", [1, 4, 6, 7, 12])
async def test_a_partition_without_a_leader_is_no_error_to_older_clients_that_did_not_name_it(version: int) -> None:
    """kafkajs asks for all topics when it connects, and takes the error of any partition for its own."""
    changes = [PartitionRecord(topic_id=ORDERS, partition=3, replicas=(2,), in_sync_replicas=(2,), leader_id=None)]
    broker = Broker(cluster_image().apply(changes, offset=2, term=1)[0])
    for topics, code in (([Topic(name="orders")], 5), (None, 5 if version >= 7 else 0), ([Topic(name="orders")], 5)):
        orders = (await broker.ask(version, topics=topics)).topics[-1]
        assert [one.error_code for one in orders.partitions] == [0, 0, 0, code]
        assert orders.partitions[-1].leader_id == NO_BROKER_ID


async def test_who_asks_is_told_what_it_may_do() -> None:
    broker = Broker(cluster_image())
    answer = await broker.ask(
        10,
        "orders",
        "__timers",
        include_cluster_authorized_operations=True,
        include_topic_authorized_operations=True,
    )
    operations = {one.name: one.authorized_operations for one in answer.topics}
    assert operations == {
        name: MetadataRequests(access=Access()).topic_operations(CALLER, name) for name in ("orders", "__timers")
    }
    assert bits(operations["orders"]) == 3576, "as Kafka has it without rights"
    assert operations["__timers"] < operations["orders"]
    assert answer.authorized_operations == MetadataRequests(access=Access()).cluster_operations(CALLER)


async def test_a_broker_without_metadata_refuses_rather_than_to_name_no_topics() -> None:
    broker = Broker(EMPTY)
    with pytest.raises(NotReady):
        await broker.ask(topics=None)
    assert PATIENCE_MS <= broker.clock.ms < 2 * PATIENCE_MS


async def test_a_client_that_comes_while_its_broker_starts_is_answered_when_that_knows_the_cluster() -> None:
    """kafkajs would take the end of the connection for final."""
    known = cluster_image()
    broker = Broker(lambda: known if broker.clock.ms >= PATIENCE_MS // 2 else EMPTY)
    assert [topic.name for topic in (await broker.ask(topics=None)).topics] == ["__timers", "orders"]
    assert broker.clock.ms < PATIENCE_MS


async def test_a_client_waits_until_the_cluster_has_taken_its_broker_in() -> None:
    """What the broker knows before may be old."""
    broker = Broker(lambda: cluster_image(fenced_id=2 if broker.clock.ms >= PATIENCE_MS // 2 else 1))
    answer = await broker.ask()
    assert ([one.node_id for one in answer.brokers], answer.controller_id) == ([0, 1], 1)
    assert broker.clock.ms < PATIENCE_MS


async def test_the_controller_is_always_one_of_the_brokers() -> None:
    """kafkajs fails otherwise: a broker that is fenced answers, but names another one."""
    broker = Broker(cluster_image(fenced_id=1))
    answer = await broker.ask()
    assert ([one.node_id for one in answer.brokers], answer.controller_id) == ([0, 2], 0)
    assert broker.clock.ms >= PATIENCE_MS

    nobody = KafkaBrokers(lambda: EMPTY, broker_id=1)
    assert nobody.controller_id == NO_BROKER_ID


async def test_a_broker_that_is_fenced_later_answers_at_once() -> None:
    fenced_ids = [2]
    broker = Broker(lambda: cluster_image(fenced_id=fenced_ids[0]))
    await broker.ask()
    fenced_ids[0] = 1
    assert (await broker.ask()).controller_id == 0
    assert broker.clock.ms == 0


@pytest.mark.parametrize("frame", [b"", b"\x00\x00\x00\x05", b"\x7f\xff\xff\xff", b"\x00\x00\x00\x01\xff\xff"])
async def test_what_is_no_request_is_refused(frame: bytes) -> None:
    handler = Broker(cluster_image()).served[0].handler
    assert handler is not None
    with pytest.raises(FrameError):
        await handler(Request(METADATA, 1, 1, CALLER, frame, 0))


class CountedTurns(LoopBudget):
    """Remembers the cost of each turn."""

    def __init__(self) -> None:
        super().__init__()
        self.costs = [0]

    def spend(self, cost: int) -> None:
        super().spend(cost)
        self.costs[-1] += cost

    async def next(self) -> None:
        await super().next()
        self.costs.append(0)


async def test_ten_thousand_partitions_are_told_in_many_turns_and_encoded_once() -> None:
    turns = CountedTurns()
    broker = Broker(cluster_image(10_000), turns=turns)
    first = await broker.ask(12, "orders")
    assert [one.partition_index for one in first.topics[0].partitions] == list(range(10_000))
    assert len(turns.costs) > 3
    assert max(turns.costs) <= TURN_COST_MAX + CHUNK_COST
    before = sum(turns.costs)
    assert await broker.ask(12, "orders") == first
    assert sum(turns.costs) == before + TOPIC_COST


async def test_a_topic_that_is_asked_for_is_there_a_moment_later() -> None:
    broker = Broker()
    for version in (0, 3, 4, 13):
        name = f"new-{version}"
        assert (await broker.ask(version, name)).topics[0].error_code == 3
        await broker.until_made()
        assert [one.error_code for one in (await broker.ask(version, name)).topics] == [0]


async def test_nothing_is_made_that_nobody_may_have() -> None:
    broker = Broker()
    names = ("__consumer_offsets", "__share_group_state", "a b")
    assert [one.error_code for one in (await broker.ask(12, *names)).topics] == [3, 17, 17]
    assert (await broker.ask(12, "new", allow_auto_topic_creation=False)).topics[0].error_code == 3
    assert (await broker.ask(12, topics=None)).topics == []
    switched_off = Broker(cluster=broker.cluster, is_automatic=False)
    assert (await switched_off.ask(12, "new")).topics[0].error_code == 3
    assert broker.scope.task_count == switched_off.scope.task_count == 0
    assert broker.cluster.changes == []


async def test_many_clients_that_ask_at_once_make_one_topic() -> None:
    broker = Broker()
    answers = await asyncio.gather(*(broker.ask(12, "new", "other") for _ in range(50)))
    assert {one.error_code for answer in answers for one in answer.topics} == {3}
    await broker.until_made()
    assert [[topic.name for topic in change.topics] for change in broker.cluster.changes] == [["new", "other"]]
    assert sorted(broker.cluster.image.topic_ids) == ["new", "other"]


async def test_a_controller_that_refuses_is_left_alone_for_a_moment() -> None:
    broker = Broker()
    broker.cluster.error = InvalidReplicationFactor()
    for _ in range(3):
        await broker.ask(12, "new")
        await broker.until_made()
    assert len(broker.cluster.changes) == 1
    broker.clock.ms += PAUSE_MS
    broker.cluster.error = None
    await broker.ask(12, "new")
    await broker.until_made()
    assert len(broker.cluster.changes) == 2
    assert (await broker.ask(12, "new")).topics[0].error_code == 0


class EndlessTurn(LoopBudget):
    """Everything is done in one."""

    def spend(self, cost: int) -> None:
        pass


async def test_who_asks_for_very_many_topics_has_to_ask_again() -> None:
    broker = Broker(turns=EndlessTurn())
    await broker.ask(12, *(f"t{number}" for number in range(WAITING_MAX + 5)))
    await broker.until_made()
    assert len(broker.cluster.image.topic_ids) == WAITING_MAX
    await broker.ask(12, *(f"t{number}" for number in range(WAITING_MAX + 5)))
    await broker.until_made()
    assert len(broker.cluster.image.topic_ids) == WAITING_MAX + 5


async def test_an_automatic_topic_gets_the_configured_partition_count() -> None:
    broker = Broker()
    automatic = AutomaticTopics(
        broker.cluster.requests,
        image=lambda: broker.cluster.image,
        is_on=True,
        clock=broker.clock,
        scope=broker.scope,
        partitions=4,
    )
    automatic.want(CALLER, "new")
    await broker.until_made()
    assert len(broker.cluster.image.topic_by_name("new").partitions) == 4


async def test_a_topic_named_twice_is_described_once() -> None:
    answer = await Broker(is_automatic=False).ask(12, "a", "b", "a")
    assert [topic.name for topic in answer.topics] == ["a", "b"]
