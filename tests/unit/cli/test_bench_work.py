"""Workloads of `logcluster bench` whose topic has not settled yet, or is led by another broker since."""

from __future__ import annotations

import pytest

from logcluster.cli.bench.workloads import LeaderCalls
from logcluster.cli.command import CommandFailed
from logcluster.model.errors import LogClusterError, MessageTooLarge, NotLeaderOrFollower
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_detail


class Broker:
    """Refuses as many Produce calls as it has errors, and acknowledges the others."""

    def __init__(self, *errors: LogClusterError) -> None:
        self.errors = list(errors)
        self.acknowledged_count = 0

    async def produce(self, _request, *, timeout) -> data_pb2.ProduceResponse:
        answer = data_pb2.PartitionAck()
        if self.errors:
            answer.error.CopyFrom(error_detail(self.errors.pop(0)))
        else:
            self.acknowledged_count += 1
        return data_pb2.ProduceResponse(partitions=[answer])


async def test_a_batch_follows_its_partition_to_another_leader() -> None:
    before, after = Broker(NotLeaderOrFollower("not here")), Broker()
    leaders = [before, after]

    async def find() -> list[object]:
        return [leaders.pop(0).produce]

    calls = LeaderCalls(find)
    await calls.produce(0, data_pb2.ProduceRequest())
    await calls.produce(0, data_pb2.ProduceRequest())

    assert (before.acknowledged_count, after.acknowledged_count) == (0, 2)


async def test_what_is_refused_for_good_ends_the_benchmark() -> None:
    broker = Broker(MessageTooLarge("too large"))

    async def find() -> list[object]:
        return [broker.produce]

    calls = LeaderCalls(find)
    with pytest.raises(CommandFailed, match="too large"):
        await calls.produce(0, data_pb2.ProduceRequest())
