"""A leader that is cut off from the other brokers for a while, and is not replaced."""

import asyncio

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker

from logcluster.broker.queues.group_queues import CHECK_INTERVAL_MS
from logcluster.model.errors import Disconnected, NotLeaderOrFollower


async def set_cut_off(bench, is_cut_off):
    environment = bench.queues.environment
    environment.may_be_fenced, environment.may_be_replaced = lambda: is_cut_off, lambda _: is_cut_off
    (bench.keeper.gate.clear if is_cut_off else bench.keeper.gate.set)()
    await bench.pass_time(3 * CHECK_INTERVAL_MS)


async def deliver(bench):
    bench.produce(b"job")
    await bench.join("w1")
    await bench.join("w2")
    assert await bench.values("w1") == [b"job"]


@in_virtual_time
async def test_a_worker_keeps_its_records():
    async with QueueBroker() as bench:
        await deliver(bench)
        await set_cut_off(bench, True)
        await set_cut_off(bench, False)
        assert await bench.values("w2", wait_ms=5_000) == []
        assert await bench.settle("w1", 0, kind="renew") == []


@in_virtual_time
async def test_nothing_is_delivered_until_the_broker_is_in_contact_again():
    async with QueueBroker() as bench:
        await deliver(bench)
        await set_cut_off(bench, True)
        bench.produce(b"next")
        waiting = asyncio.ensure_future(bench.values("w2", wait_ms=20_000))
        await bench.pass_time(5_000)
        assert not waiting.done()
        await set_cut_off(bench, False)
        assert waiting.result() == [b"next"]


@in_virtual_time
async def test_a_settlement_fails_with_an_unknown_outcome_and_can_be_repeated():
    async with QueueBroker() as bench:
        await deliver(bench)
        await set_cut_off(bench, True)
        settling = asyncio.ensure_future(bench.settle("w1", 0))
        await bench.pass_time(2 * CHECK_INTERVAL_MS)
        assert settling.done() and isinstance(settling.exception(), Disconnected)
        await set_cut_off(bench, False)
        assert await bench.values("w2", wait_ms=5_000) == []
        assert await bench.settle("w1", 0) == []


@in_virtual_time
async def test_other_requests_are_sent_to_the_next_leader():
    async with QueueBroker() as bench:
        await deliver(bench)
        [queue] = bench.queues.awake("g").queues.values()
        await set_cut_off(bench, True)
        with pytest.raises(NotLeaderOrFollower):
            await queue.require_core(timeout_ms=1_000)
        await set_cut_off(bench, False)
        assert await queue.require_core(timeout_ms=1_000) is queue.core
