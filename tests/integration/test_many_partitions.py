"""Thousands of partitions at once: each turn of the event loop does a part, and nobody waits behind all of it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest
from data_plane_world import Broker, World, eventually, raise_for, stored

from logcluster.broker.replication.new_logs import GROUP_MAX, THREADS_MAX
from logcluster.broker.replication.stream import NEW_LOGS_PER_MESSAGE
from logcluster.broker.requests.append_batcher import NEW_LOG_COST
from logcluster.record.batch import validate_batch
from logcluster.record.builder import build_batch
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, TURN_COST_MAX
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb


@pytest.fixture
async def world() -> AsyncIterator[World]:
    async with World() as world:
        yield world


def hold_new_logs(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """Threads that make logs go on when the event is set."""
    goes_on, run = asyncio.Event(), broker.manager.new_logs._disk.run

    async def run_later(work: Any) -> Any:
        await goes_on.wait()
        return await run(work)

    monkeypatch.setattr(broker.manager.new_logs, "_disk", SimpleNamespace(run=run_later))
    return goes_on


async def test_nobody_waits_behind_the_logs_that_a_follower_makes(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    count = 200
    world.controller.create_topic(partitions=count, replicas=(1, 2))
    led = [index for index in range(count) if index % 2 == 0]
    await eventually(lambda: all(one.state.remotes[2].broker_epoch for one in world[1].manager.hosted.led()))
    raise_for(await world.produce(1, b"there already"))
    goes_on = hold_new_logs(world[2], monkeypatch)
    batch = build_batch([(1_000, None, b"a", [])])
    for index in led[1:]:
        leadership = world[1].partition(index).require_leader()
        for _ in range(2):
            leadership.append(batch, validate_batch(batch, size_bytes_max=1 << 20), acks_all=True)

    def copied() -> int:
        return sum(world[2].partition(index).log.log_end_offset == 2 for index in led[1:])

    raise_for(await world.produce(1, b"beside"))
    assert world[2].partition(0).log.log_end_offset == 2
    assert 0 < copied() <= NEW_LOGS_PER_MESSAGE
    goes_on.set()
    await eventually(lambda: copied() == len(led) - 1)
    for index in led:
        assert stored(world[2].partition(index).log) == stored(world[1].partition(index).log)


async def test_nobody_waits_behind_the_logs_that_a_leader_makes(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    count = 300
    world.controller.create_topic(partitions=count, replicas=(1,))
    await eventually(lambda: len(world[1].manager.hosted.by_id) == count)
    raise_for(await world.produce(1, b"a"))
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=60_000)
    for index in range(1, count):
        request.partitions.add(topic="orders", partition=index, batch=build_batch([(1_000, None, b"a", [])]))
    goes_on = hold_new_logs(world[1], monkeypatch)
    answering = asyncio.ensure_future(world.stub(1).Produce(request))
    await eventually(lambda: world[1].manager.new_logs.is_busy)
    for _ in range(3):
        raise_for(await world.produce(1, b"b"))
    written = sum(bool(world[1].partition(index).log.log_end_offset) for index in range(1, count))
    assert 0 < written <= 1 + TURN_COST_MAX // NEW_LOG_COST
    goes_on.set()
    for ack in (await answering).partitions:
        raise_for(ack)


async def test_a_small_batch_does_not_wait_behind_large_ones(world: World) -> None:
    world.controller.create_topic(replicas=(1,))
    raise_for(await world.produce(1, b"a"))
    turns = world[1].produce._checks.turns
    waiting = [asyncio.ensure_future(turns.next()) for _ in range(100)]

    async def fill_each_turn() -> None:
        while True:
            turns.spend(TURN_COST_MAX)
            await asyncio.sleep(0)

    busy = asyncio.create_task(fill_each_turn())
    await asyncio.sleep(0)
    raise_for(await world.produce(1, b"b"))
    assert not waiting[-1].done()
    busy.cancel()
    await asyncio.wait(waiting)


async def test_a_leader_makes_many_new_logs_in_many_turns(world: World) -> None:
    count = 200
    world.controller.create_topic(partitions=count, replicas=(1,))
    await eventually(lambda: len(world[1].manager.hosted.by_id) == count)
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=5_000)
    for index in range(count):
        request.partitions.add(topic="orders", partition=index, batch=build_batch([(1_000, None, b"a", [])]))
    answering = asyncio.ensure_future(world.stub(1).Produce(request))
    found = [0]
    while found[-1] < count:
        await asyncio.sleep(0)
        found.append(sum(bool(log.log_end_offset) for log in world[1].manager.log_manager.logs()))
    assert max(after - before for before, after in pairwise(found)) <= max(
        1 + TURN_COST_MAX // NEW_LOG_COST, GROUP_MAX * THREADS_MAX
    )
    for ack in (await answering).partitions:
        raise_for(ack)


async def test_a_request_to_very_many_partitions_is_taken_in_many_turns(world: World) -> None:
    count = 4 * PARTITIONS_PER_TURN
    world.controller.create_topic(partitions=count, replicas=(1,))
    await eventually(lambda: len(world[1].manager.hosted.by_id) == count)
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=60_000)
    for index in range(count):
        request.partitions.add(topic="orders", partition=index, batch=build_batch([(1_000, None, b"a", [])]))
    await world.stub(1).Produce(request)  # now all logs have their files
    answering = asyncio.ensure_future(world.stub(1).Produce(request))
    found = [0]
    while found[-1] < count:
        await asyncio.sleep(0)
        found.append(sum(log.log_end_offset > 1 for log in world[1].manager.log_manager.logs()))
    assert max(after - before for before, after in pairwise(found)) <= PARTITIONS_PER_TURN
    answer = await answering
    assert [ack.partition for ack in answer.partitions] == list(range(count))
    for ack in answer.partitions:
        raise_for(ack)
