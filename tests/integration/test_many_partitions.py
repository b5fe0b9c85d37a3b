"""Thousands of partitions at once: each turn of the event loop does a part, and nobody waits behind all of it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest
from data_plane_world import Broker, World, eventually, raise_for, stored

from logcluster.broker.replication import stream
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.new_logs import GROUP_MAX, THREADS_MAX
from logcluster.broker.replication.stream import NEW_LOGS_PER_MESSAGE
from logcluster.broker.requests.append_batcher import NEW_LOG_COST, PARTITIONS_PER_ROUND
from logcluster.model.caller import NOBODY
from logcluster.record.batch import validate_batch
from logcluster.record.builder import build_batch
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, TURN_COST_MAX
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster.wire.replica_messages import encode_data, encode_reports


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


async def most_per_turn(count_done: Callable[[], int], total: int) -> int:
    """Wait until `count_done` reaches `total`, and return its largest increase in one turn of the event loop."""
    found = [count_done()]
    async with asyncio.timeout(60):
        while found[-1] < total:
            await asyncio.sleep(0)
            found.append(count_done())
    return max(after - before for before, after in pairwise(found))


def to_each(partitions: range) -> pb.ProduceRequest:
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=60_000)
    for index in partitions:
        request.partitions.add(topic="orders", partition=index, batch=build_batch([(1_000, None, b"a", [])]))
    return request


def record_count(broker: Broker) -> int:
    return sum(log.log_end_offset for log in broker.manager.log_manager.logs())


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
    request = to_each(range(1, count))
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
    request = to_each(range(count))
    answering = asyncio.ensure_future(world.stub(1).Produce(request))
    most = await most_per_turn(lambda: record_count(world[1]), count)
    assert most <= max(1 + TURN_COST_MAX // NEW_LOG_COST, GROUP_MAX * THREADS_MAX)
    for ack in (await answering).partitions:
        raise_for(ack)


async def test_a_request_to_very_many_partitions_is_taken_in_many_turns(world: World) -> None:
    count = 4 * PARTITIONS_PER_TURN
    world.controller.create_topic(partitions=count, replicas=(1,))
    await eventually(lambda: len(world[1].manager.hosted.by_id) == count)
    request = to_each(range(count))
    await world.stub(1).Produce(request)  # now all logs have their files
    answering = asyncio.ensure_future(world.stub(1).Produce(request))
    assert await most_per_turn(lambda: record_count(world[1]), 2 * count) <= PARTITIONS_PER_TURN
    answer = await answering
    assert [ack.partition for ack in answer.partitions] == list(range(count))
    for ack in answer.partitions:
        raise_for(ack)


async def test_a_round_of_many_partitions_is_appended_in_many_turns_and_in_order(world: World) -> None:
    count = 3 * PARTITIONS_PER_ROUND
    world.controller.create_topic(partitions=count, replicas=(1,))
    await eventually(lambda: len(world[1].manager.hosted.by_id) == count)
    await world.stub(1).Produce(to_each(range(count)))  # now all logs have their files
    answers: dict[int, pb.ProduceResponse] = {}
    world[1].data.produce_directly(to_each(range(count)), NOBODY, partial(answers.__setitem__, 1))
    await asyncio.sleep(0)
    assert record_count(world[1]) == count + PARTITIONS_PER_ROUND
    world[1].data.produce_directly(to_each(range(count)), NOBODY, partial(answers.__setitem__, 2))
    assert await most_per_turn(lambda: record_count(world[1]), 3 * count) <= 2 * PARTITIONS_PER_ROUND
    await eventually(lambda: len(answers) == 2)
    for offset, answer in answers.items():
        assert [ack.base_offset for ack in answer.partitions] == [offset] * count


async def test_messages_that_arrive_together_are_replicated_in_many_turns(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    count, rounds = 40, 25
    world.controller.create_topic(partitions=2 * count, replicas=(1, 2))
    await eventually(lambda: len(world[1].manager.hosted.by_id) == 2 * count)
    await world.stub(1).Produce(to_each(range(0, 2 * count, 2)))
    led = list(world[1].manager.hosted.led())
    feed, call = led[0].subscriptions[2].feed, world[2].manager._streams.to(1)._call
    batch = build_batch([(1_000, None, b"a", [])])
    for _ in range(rounds):
        for leadership in led:
            leadership.append(batch, validate_batch(batch, size_bytes_max=1 << 20), acks_all=True)
        call.deliver(b"".join(encode_data(feed.collect())))
    assert record_count(world[2]) - count <= 2 * stream.PARTITIONS_PER_TURN
    total = (1 + rounds) * count
    assert await most_per_turn(lambda: record_count(world[2]), total) <= 2 * stream.PARTITIONS_PER_TURN
    await eventually(lambda: all(one.replica.high_watermark == 1 + rounds for one in led))
    for leadership in led:
        assert stored(world[2].partition(leadership.replica.index).log) == stored(leadership.replica.log)

    taken: list[object] = []
    monkeypatch.setattr(Leadership, "on_replica_report", lambda *arguments, **_: taken.append(arguments))
    reports = [(one.subscriptions[2].handle, 1 + rounds, 1 + rounds, 0) for one in led]
    for _ in range(2 * rounds):
        feed.stream.deliver(encode_reports(reports, 0))
    assert len(taken) <= 2 * PARTITIONS_PER_TURN
    assert await most_per_turn(lambda: len(taken), 2 * rounds * count) <= 2 * PARTITIONS_PER_TURN
