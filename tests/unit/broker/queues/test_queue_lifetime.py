"""Where a queue begins, and what remains in memory when it ends."""

from __future__ import annotations

import gc
import weakref
from dataclasses import replace

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker

from logcluster.broker.queues.group_queues import IDLE_MS
from logcluster.model.errors import NotEnoughReplicas


def latest(partitions=1):
    return QueueBroker(partitions=partitions, start="latest")


async def leave(bench):
    bench.queues.end_session("g", "w1")
    await bench.pass_time(2 * IDLE_MS)


@in_virtual_time
async def test_latest_skips_old_records_in_every_partition_that_the_queue_began_with():
    async with latest(partitions=6) as bench:
        for partition in range(6):
            bench.produce(b"old", partition=partition)
        await bench.join()
        await bench.pass_time(100)
        bench.produce(b"new", partition=5)
        assert await bench.values(wait_ms=100) == [b"new"]
        assert await bench.values(wait_ms=100) == []


@in_virtual_time
async def test_latest_applies_to_a_first_partition_whose_leader_comes_late():
    async with latest(partitions=2) as bench:
        bench.produce(b"old", partition=1)
        await bench.join()
        await leave(bench)
        del bench.keeper.kept[next(name for name in bench.keeper.kept if name.partition == 1)]
        await bench.join()
        assert await bench.values(wait_ms=100) == []


@pytest.mark.parametrize("is_from_release", [False, True])
@in_virtual_time
async def test_a_partition_that_is_added_later_begins_at_its_first_record(is_from_release):
    async with latest() as bench:
        await bench.join()
        await leave(bench)
        if is_from_release:  # 0.2.0 stores no partition count
            [(name, (epoch, version, progress, records))] = bench.keeper.kept.items()
            bench.keeper.kept[name] = (epoch, version, replace(progress, first_partition_count=0), records)
        for _ in range(6):
            bench.produce(b"job", partition=bench.add_partition())
        await bench.join()
        await bench.pass_time(100)
        assert await bench.values() == [b"job"] * 6


@pytest.mark.parametrize("end", ["leader-change", "idle"])
@in_virtual_time
async def test_the_state_of_a_queue_is_freed_without_the_garbage_collector(end):
    gc.disable()
    try:
        async with QueueBroker() as bench:
            bench.produce(b"a", b"b")
            await bench.join()
            await bench.take()
            bench.keeper.failures, bench.letters.failures = [NotEnoughReplicas()], [NotEnoughReplicas()]
            await bench.settle("w1", 0, kind="release", delay_ms=10**8)
            await bench.settle("w1", 1, kind="reject")
            [core] = [weakref.ref(queue.core) for queue in bench.queues.awake("g").queues.values()]
            if end == "idle":
                await leave(bench)
            else:
                bench.lead(2)
                await bench.pass_time(5_000)
            assert core() is None
    finally:
        gc.enable()
