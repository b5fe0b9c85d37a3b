"""How the data service translates: what it refuses by itself, and that answers keep the order of the request."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.core.metadata.image import EMPTY
from logcluster.model.caller import NOBODY
from logcluster.model.errors import InvalidRequest, InvalidRequiredAcks, NotLeaderOrFollower, UnknownTopicOrPartition
from logcluster.protocols.grpc.data.service import DataServicer
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb

CONTEXT: Any = SimpleNamespace(caller=NOBODY)


class Elsewhere:
    """Hosts nothing; partition 1 of every topic is led by broker 2."""

    def partition(self, topic: str, index: int) -> Any:
        if index == 1:
            raise NotLeaderOrFollower(leader_id=2, leader_epoch=7)
        raise UnknownTopicOrPartition(topic=topic)


def servicer(turns: LoopBudget | None = None) -> DataServicer:
    finder: Any = Elsewhere()
    turns = turns or LoopBudget()
    common: Any = {"clock": SystemClock(), "disk": InlineDisk(), "turns": turns}
    return DataServicer(
        produce=ProduceHandler(finder, image=lambda: EMPTY, **common, access=Access()),
        fetch=FetchHandler(finder, **common, access=Access()),
        offsets=OffsetRequests(finder, disk=InlineDisk(), access=Access(), confirm=AsyncMock()),
        producer_ids=ProducerIdRequests(finder, access=Access()),
        turns=turns,
    )


REQUESTS: list[tuple[str, Any]] = [
    ("Produce", pb.ProduceRequest(partitions=[pb.PartitionProduce(topic="t", partition=index) for index in (1, 0)])),
    ("Fetch", pb.FetchRequest(partitions=[pb.FetchPartition(topic="t", partition=index) for index in (1, 0)])),
    (
        "ListOffsets",
        pb.ListOffsetsRequest(
            partitions=[pb.ListOffsetsPartition(topic="t", partition=index, timestamp_ms=0) for index in (1, 0)]
        ),
    ),
]


@pytest.mark.parametrize(("method", "asked"), REQUESTS, ids=lambda value: value if isinstance(value, str) else "")
async def test_each_partition_has_its_own_error_and_a_hint_of_who_leads(method: str, asked: Any) -> None:
    led_elsewhere, unknown = (await getattr(servicer(), method)(asked, CONTEXT)).partitions
    assert (led_elsewhere.partition, led_elsewhere.error.code) == (1, NotLeaderOrFollower.code)
    assert (led_elsewhere.leader.leader_id, led_elsewhere.leader.leader_epoch) == (2, 7)
    assert (unknown.partition, unknown.error.code, unknown.HasField("leader")) == (
        0,
        UnknownTopicOrPartition.code,
        False,
    )


async def test_acks_that_nobody_knows_are_refused() -> None:
    with pytest.raises(InvalidRequiredAcks):
        await servicer().Produce(pb.ProduceRequest.FromString(b"\x08\x09"), CONTEXT)


async def test_a_look_up_names_a_position_or_a_time() -> None:
    request = pb.ListOffsetsRequest(partitions=[pb.ListOffsetsPartition(topic="t")])
    (answer,) = (await servicer().ListOffsets(request, CONTEXT)).partitions
    assert answer.error.code == InvalidRequest.code


class CountedTurns(LoopBudget):
    """Counts how often somebody waits for a later turn."""

    waits = 0

    async def next(self) -> None:
        self.waits += 1
        await super().next()


async def test_a_fetch_of_very_many_partitions_is_read_in_turns() -> None:
    turns = CountedTurns()
    names = [pb.FetchPartition(topic=f"t-{index}") for index in range(3 * PARTITIONS_PER_TURN)]
    answer = await servicer(turns).Fetch(pb.FetchRequest(partitions=names), CONTEXT)
    assert [part.topic for part in answer.partitions] == [name.topic for name in names]
    assert turns.waits == 6, "three times to read what is asked, and three times to answer"
