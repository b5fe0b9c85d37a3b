"""Where to begin reading, as clients of every age ask."""

from __future__ import annotations

from typing import Any, cast

import pytest
from kafka.protocol.consumer import ListOffsetsRequest, OffsetForLeaderEpochRequest
from kafka_messages import ask

from logcluster.broker.requests.offsets import FoundOffset, OffsetRequests, Position
from logcluster.model.epochs import EpochEnd
from logcluster.model.errors import FencedLeaderEpoch, NotLeaderOrFollower
from logcluster.protocols.kafka.positions import LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH, PositionRequests

TIERED = {
    Position.EARLIEST_LOCAL: FoundOffset(1),
    Position.LATEST_TIERED: FoundOffset(2),
    Position.EARLIEST_PENDING_UPLOAD: FoundOffset(),
}


class Offsets:
    """A log with three offsets of epoch 4; partition 9 is led elsewhere."""

    def __init__(self) -> None:
        self.asked: list[Any] = []

    async def find(self, _caller: Any, item: Any, wanted: Any, **options: Any) -> FoundOffset:
        del options["probes"]
        self.asked.append((item.topic, item.partition, wanted, *options.values()))
        if item.partition == 9:
            raise NotLeaderOrFollower
        if wanted is Position.EARLIEST:
            return FoundOffset(0, None, 4)
        if wanted in TIERED:
            return TIERED[wanted]
        if wanted is Position.LATEST:
            return FoundOffset(3, None, 4)
        return FoundOffset(2, 77, 4) if wanted is Position.MAX_TIMESTAMP or wanted <= 77 else FoundOffset()

    def end_of_epoch(self, _caller: Any, item: Any, epoch: int, *, leader_epoch: int | None) -> EpochEnd | None:
        if leader_epoch == 1:
            raise FencedLeaderEpoch
        return EpochEnd(4, 3) if epoch != 2 else None


async def positions(version: int, *asked: Any, offsets: Offsets | None = None, **fields: Any) -> list[Any]:
    topic = ListOffsetsRequest.ListOffsetsTopic
    served = PositionRequests(cast(OffsetRequests, offsets or Offsets())).served()
    partitions = [topic.ListOffsetsPartition(partition_index=index, timestamp=time_ms) for index, time_ms in asked]
    answer = await ask(LIST_OFFSETS, served, version, replica_id=-1, topics=[topic("t", partitions)], **fields)
    (told,) = answer.topics
    return [(one.partition_index, one.error_code, one.offset, one.timestamp) for one in told.partitions]


@pytest.mark.parametrize("version", range(1, 12))
async def test_every_version_finds_ends_and_times(version: int) -> None:
    assert await positions(version, (0, -1), (1, -2), (2, 70), (3, 80), (9, -1)) == [
        (0, 0, 3, -1),
        (1, 0, 0, -1),
        (2, 0, 2, 77),
        (3, 0, -1, -1),
        (9, 6, -1, -1),
    ]


async def test_the_newest_record_is_found_and_the_positions_of_tiered_storage() -> None:
    asked = [(0, -3), (0, -4), (0, -5), (0, -6), (0, -7)]
    found = [(0, 0, 2, 77), (0, 0, 1, -1), (0, 0, 2, -1), (0, 0, -1, -1), (0, 35, -1, -1)]
    assert await positions(11, *asked) == found


async def test_who_reads_only_what_is_committed_says_so() -> None:
    offsets = Offsets()
    await positions(2, (0, -1), offsets=offsets, isolation_level=1)
    await positions(2, (0, -1), offsets=offsets, isolation_level=0)
    assert offsets.asked == [("t", 0, Position.LATEST, None, True), ("t", 0, Position.LATEST, None, False)]


@pytest.mark.parametrize("version", range(2, 5))
async def test_the_end_of_an_epoch_is_told(version: int) -> None:
    topic = OffsetForLeaderEpochRequest.OffsetForLeaderTopic
    partitions = [
        topic.OffsetForLeaderPartition(partition=index, current_leader_epoch=current, leader_epoch=epoch)
        for index, current, epoch in ((0, -1, 4), (1, 4, 2), (2, 1, 4), (0, -1, -1))
    ]
    served = PositionRequests(cast(OffsetRequests, Offsets())).served()
    answer = await ask(OFFSET_FOR_LEADER_EPOCH, served, version, topics=[topic("t", partitions)])
    (told,) = answer.topics
    assert [(one.partition, one.error_code, one.leader_epoch, one.end_offset) for one in told.partitions] == [
        (0, 0, 4, 3),
        (1, 0, -1, -1),
        (2, 74, -1, -1),
        (0, 0, -1, -1),
    ]
