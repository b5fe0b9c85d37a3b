"""What a broker says of the cluster, and when it says nothing."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest
from support.core.controller_bench import FOUNDED

from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage
from logcluster.core.metadata.records import (
    BrokerChangeRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from logcluster.model.caller import NOBODY
from logcluster.model.errors import InvalidRequest, NotReady
from logcluster.model.ids import TopicId
from logcluster.protocols.grpc.encoded_topics import CHUNK_COST
from logcluster.protocols.grpc.metadata_service import MetadataServicer
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire.gen.logcluster.v1 import metadata_pb2

CONTEXT = cast("Any", SimpleNamespace(caller=NOBODY))


def servicer(image: Any, turns: LoopBudget | None = None) -> MetadataServicer:
    return MetadataServicer(
        MetadataRequests(access=Access()),
        cast("Any", None),
        turns=turns,
        loader=cast("Any", SimpleNamespace(image=image, full_brokers=frozenset({2}))),
        client=cast("Any", SimpleNamespace(controller_id=1)),
        node_status=metadata_pb2.GetNodeStatusResponse,
    )


async def test_a_broker_without_metadata_refuses_rather_than_to_name_no_topics() -> None:
    # Found by the simulator: clients took the empty answer of a starting broker for the deletion of all topics.
    with pytest.raises(NotReady) as refusal:
        await servicer(EMPTY).GetMetadata(metadata_pb2.GetMetadataRequest(all_topics=True), CONTEXT)
    assert refusal.value.retriable


async def test_a_broker_with_metadata_answers() -> None:
    image, _ = EMPTY.apply(
        [
            RegisterBrokerRecord(
                broker_id=broker_id,
                broker_epoch=1,
                incarnation_id=b"i" * 16,
                directory_id=b"d" * 16,
                host="a",
                grpc_port=1,
                lane_port=2,
                http_port=3,
                rack="",
            )
            for broker_id in (1, 2)
        ],
        offset=1,
        term=1,
    )
    answer = await servicer(image).GetMetadata(metadata_pb2.GetMetadataRequest(all_topics=True), CONTEXT)
    assert [(broker.broker_id, broker.disk_full) for broker in answer.brokers] == [(1, False), (2, True)]


TOPIC_ID = TopicId(b"t" * 16)


def cluster(partitions: int) -> MetadataImage:
    """Two brokers with a topic, all of it led by the first one."""
    records: list[MetadataRecord] = [
        RegisterBrokerRecord(
            broker_id=broker_id,
            broker_epoch=1,
            incarnation_id=b"i" * 16,
            directory_id=b"d" * 16,
            host="a",
            grpc_port=1,
            lane_port=2,
            http_port=3,
            rack="",
            fenced=False,
        )
        for broker_id in (1, 2)
    ]
    records.append(TopicRecord(name="t", topic_id=TOPIC_ID))
    records.extend(
        PartitionRecord(topic_id=TOPIC_ID, partition=index, replicas=(1, 2), in_sync_replicas=(1, 2), leader_id=1)
        for index in range(partitions)
    )
    return FOUNDED.apply(records, offset=1, term=1)[0]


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


async def test_what_changed_is_told_and_the_rest_is_not_encoded_again() -> None:
    turns = CountedTurns()
    image = cluster(100)
    service = servicer(image, turns)
    request = metadata_pb2.GetMetadataRequest(topics=["t", "u"])
    answer = await service.GetMetadata(request, CONTEXT)
    assert [(one.partition, one.leader_id) for one in answer.topics[0].partitions] == [(n, 1) for n in range(100)]
    assert answer.topics[0].topic_id == TOPIC_ID
    assert answer.topics[1].HasField("error")
    whole = sum(turns.costs)

    service._loader = cast(
        "Any", SimpleNamespace(image=image.apply([led_by_2(40)], offset=2, term=1)[0], full_brokers=())
    )
    answer = await service.GetMetadata(request, CONTEXT)
    assert [one.partition for one in answer.topics[0].partitions if one.leader_id == 2] == [40]
    assert sum(turns.costs) - whole == whole // 7, "one chunk of seven"


async def test_a_broker_that_is_fenced_is_offline_everywhere() -> None:
    image = cluster(20)
    service = servicer(image)
    request = metadata_pb2.GetMetadataRequest(all_topics=True)
    answer = await service.GetMetadata(request, CONTEXT)
    assert not any(one.offline_replicas for one in answer.topics[0].partitions)
    fenced = image.apply([BrokerChangeRecord(broker_id=2, broker_epoch=1, fenced=True)], offset=2, term=1)[0]
    service._loader = cast("Any", SimpleNamespace(image=fenced, full_brokers=()))
    answer = await service.GetMetadata(request, CONTEXT)
    assert [list(one.offline_replicas) for one in answer.topics[0].partitions] == [[2]] * 20


async def test_a_topic_of_many_partitions_is_told_in_many_turns() -> None:
    turns = CountedTurns()
    answer = await servicer(cluster(3_000), turns).GetMetadata(metadata_pb2.GetMetadataRequest(topics=["t"]), CONTEXT)
    assert len(answer.topics[0].partitions) == 3_000
    assert len(turns.costs) > 3
    assert max(turns.costs) <= TURN_COST_MAX + CHUNK_COST


def led_by_2(index: int) -> PartitionChangeRecord:
    return PartitionChangeRecord(
        topic_id=TOPIC_ID,
        partition=index,
        in_sync_replicas=(2,),
        eligible_leader_replicas=(),
        last_known_leaders=(),
        leader_id=2,
        leader_epoch=1,
        partition_epoch=1,
        recovering=False,
    )


def lost(*partitions: int) -> metadata_pb2.GetMetadataRequest:
    """A client knows of each partition that it was led in epoch 0."""
    leaders = metadata_pb2.TopicLeaders(topic="t", partitions=partitions, leader_epochs=[0] * len(partitions))
    return metadata_pb2.GetMetadataRequest(lost_leaders=[leaders])


def serving(image: MetadataImage) -> tuple[MetadataServicer, MetadataLoader]:
    loader = MetadataLoader()
    loader._publish(image, MetadataDelta())
    service = servicer(EMPTY)
    service._loader = loader
    return service, loader


async def test_who_has_lost_leaders_is_answered_when_all_of_them_have_successors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("logcluster.protocols.grpc.metadata_service.LEADERS_WAIT_MS", 600_000)
    service, loader = serving(cluster(100))
    answering = asyncio.ensure_future(service.GetMetadata(lost(40, 50, 1_000), CONTEXT))
    for index in (50, 40):
        for _ in range(10):
            await asyncio.sleep(0)
        assert not answering.done()
        loader._publish(*loader.image.apply([led_by_2(index)], offset=loader.image.offset + 1, term=1))
    answer = await answering
    assert not answer.topics
    (led,) = answer.leaders
    assert (led.topic, led.topic_id) == ("t", TOPIC_ID)
    assert list(zip(led.partitions, led.leader_ids, led.leader_epochs, strict=True)) == [(40, 2, 1), (50, 2, 1)]


async def test_who_has_lost_a_leader_that_stays_the_same_is_told_so_soon() -> None:
    service, _ = serving(cluster(100))
    async with asyncio.timeout(60):
        answer = await service.GetMetadata(lost(40), CONTEXT)
    assert [list(led.partitions) for led in answer.leaders] == [[]]


async def test_questions_for_lost_leaders_are_bounded_and_name_epochs() -> None:
    service, _ = serving(cluster(100))
    with pytest.raises(InvalidRequest):
        await service.GetMetadata(lost(*range(1_001)), CONTEXT)
    request = lost(40)
    request.lost_leaders[0].partitions.append(41)
    with pytest.raises(InvalidRequest):
        await service.GetMetadata(request, CONTEXT)
