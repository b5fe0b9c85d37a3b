"""Restarting a queue at an offset."""

from __future__ import annotations

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import TOPIC, QueueBroker

from logcluster.broker.requests.fetch import FetchPartition
from logcluster.model.errors import InvalidRequest, NonEmptyGroup

VALUES = [b"a", b"b", b"c", b"d"]


async def reset(bench, offset):
    await bench.queues.reset("g", FetchPartition(TOPIC, 0, 0), offset, timeout_ms=1_000)


@pytest.mark.parametrize("offset", [0, 2, 4, 99])
@in_virtual_time
async def test_a_reset_replaces_the_progress_and_survives_a_leader_change(offset):
    async with QueueBroker() as bench:
        bench.produce(*VALUES)
        await bench.join()
        await bench.values(wait_ms=100)
        await bench.settle("w1", 0, kind="fail")
        await bench.settle("w1", 1, 3)
        bench.queues.end_session("g", "w1")
        await bench.pass_time()
        await reset(bench, offset)
        bench.lead()
        bench.produce(b"new")
        await bench.join("w2")
        await bench.pass_time(60_000)
        await bench.join("w3")
        assert await bench.values("w3", wait_ms=100) == [*VALUES[offset:], b"new"]


@in_virtual_time
async def test_a_reset_creates_a_queue_whatever_its_start_policy():
    async with QueueBroker(start="latest") as bench:
        bench.produce(*VALUES)
        await reset(bench, 1)
        await bench.join()
        assert await bench.values(wait_ms=100) == VALUES[1:]


@in_virtual_time
async def test_a_negative_offset_and_a_queue_with_workers_are_refused():
    async with QueueBroker() as bench:
        bench.produce(*VALUES)
        with pytest.raises(InvalidRequest):
            await reset(bench, -1)
        await bench.join()
        with pytest.raises(NonEmptyGroup):
            await reset(bench, 3)
        assert await bench.values(wait_ms=100) == VALUES
