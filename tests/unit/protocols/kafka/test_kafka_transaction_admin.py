"""What Kafka's tools show of transactions and producers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from kafka_messages import ask
from support.broker.transaction_broker import TOPIC_ID, Broker

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.producers import ProducerRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.core.coordinators.transactions.requests import TransactionDescription, TransactionListing
from logcluster.model.errors import CoordinatorLoadInProgress, TransactionalIdNotFound, UnknownTopicOrPartition
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.protocols.kafka.transactions.admin import (
    DESCRIBE_PRODUCERS,
    DESCRIBE_TRANSACTIONS,
    LIST_TRANSACTIONS,
    TransactionAdminRequests,
)

LISTINGS = [
    TransactionListing("idle", "empty", ProducerKey(6, 0)),
    TransactionListing("shop", "ongoing", ProducerKey(7, 3, 2), started_ms=1_000, open_ms=50),
    TransactionListing("till", "committing", ProducerKey(8, 0), started_ms=900, open_ms=150),
]


class Host:
    """Coordinates three ids."""

    def __init__(self) -> None:
        self.loading: list[int] = []

    async def list_transactions(self, states: list[str]) -> tuple[list[TransactionListing], Coverage]:
        return [one for one in LISTINGS if not states or one.state in states], Coverage(loading=tuple(self.loading))

    async def describe(self, name: str, *, timeout_ms: int) -> TransactionDescription:
        for listing in LISTINGS:
            if listing.transactional_id == name:
                return TransactionDescription(
                    listing=listing,
                    timeout_ms=60_000,
                    partitions=(TopicIdPartition(TOPIC_ID, 0), TopicIdPartition(TopicId(b"deleted".ljust(16)), 0)),
                    groups=("g",),
                    queues=(),
                    last_outcome="",
                    last_reason="",
                )
        raise TransactionalIdNotFound


class Scene:
    """A listener before that host, and before a partition."""

    def __init__(self) -> None:
        self.host: Any = Host()
        self.broker = Broker()
        image: Any = SimpleNamespace(topics={TOPIC_ID: SimpleNamespace(name="orders")})
        finder: Any = SimpleNamespace(partition=self.partition)
        self.served = TransactionAdminRequests(
            TransactionRequests(self.host, image=lambda: image, access=Access()),
            ProducerRequests(finder, access=Access()),
        ).served()

    def partition(self, topic: str, index: int) -> Any:
        if (topic, index) != ("orders", 0):
            raise UnknownTopicOrPartition
        return self.broker.partition


@pytest.fixture
def scene() -> Scene:
    return Scene()


@pytest.mark.parametrize(
    ("version", "filters", "names", "unknown"),
    [
        (0, {}, ["idle", "shop", "till"], []),
        (0, {"state_filters": ["Ongoing", "PrepareCommit"]}, ["shop", "till"], []),
        (0, {"state_filters": ["CompleteCommit"]}, [], []),
        (0, {"state_filters": ["Ongoing", "Asleep"]}, ["shop"], ["Asleep"]),
        (0, {"producer_id_filters": [8]}, ["till"], []),
        (1, {"duration_filter": 0}, ["shop", "till"], []),
        (1, {"duration_filter": 100}, ["till"], []),
    ],
)
async def test_ids_are_listed(
    scene: Scene, version: int, filters: dict[str, Any], names: list[str], unknown: list[str]
) -> None:
    wanted = {"state_filters": [], "producer_id_filters": [], **filters}
    answer = await ask(LIST_TRANSACTIONS, scene.served, version, **wanted)
    assert [one.transactional_id for one in answer.transaction_states] == names
    assert (answer.error_code, answer.unknown_state_filters) == (0, unknown)


async def test_a_list_that_would_not_be_whole_is_refused(scene: Scene) -> None:
    scene.host.loading = [3]
    answer = await ask(LIST_TRANSACTIONS, scene.served, 0, state_filters=[], producer_id_filters=[])
    assert answer.error_code == CoordinatorLoadInProgress.code


async def test_ids_are_described(scene: Scene) -> None:
    answer = await ask(DESCRIBE_TRANSACTIONS, scene.served, 0, transactional_ids=["shop", "nobody"])
    shop, nobody = answer.transaction_states
    assert (shop.transaction_state, shop.producer_id, shop.producer_epoch) == ("Ongoing", 7, 3)
    assert (shop.transaction_start_time_ms, shop.transaction_timeout_ms) == (1_000, 60_000)
    assert [(topic.topic, topic.partitions) for topic in shop.topics] == [("orders", [0])]
    assert (nobody.transactional_id, nobody.error_code) == ("nobody", TransactionalIdNotFound.code)


async def test_producers_of_a_partition_are_described(scene: Scene) -> None:
    await scene.broker.send(b"a", producer=(7, 0, 0))
    await scene.broker.end("commit", producer=(7, 0), coordinator_epoch=4)
    await scene.broker.send(b"b", producer=(7, 1, 0))
    await scene.broker.produce(b"c", b"d", producer=(3, 2, 5))
    topic = DESCRIBE_PRODUCERS.request.TopicRequest(name="orders", partition_indexes=[0, 1])
    answer = await ask(DESCRIBE_PRODUCERS, scene.served, 0, topics=[topic])
    found, missing = answer.topics[0].partitions
    assert [
        (one.producer_id, one.producer_epoch, one.last_sequence, one.coordinator_epoch, one.current_txn_start_offset)
        for one in found.active_producers
    ] == [(3, 2, 6, -1, -1), (7, 1, 0, 4, 2)]
    assert missing.error_code == UnknownTopicOrPartition.code
