"""Settlements that reach a new leader before it has read their records."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker

from logcluster.broker.queues import log_reader
from logcluster.model.errors import NotLeaderOrFollower


async def deliver_and_fail_over(bench, count=1):
    bench.produce(*[b"job"] * count)
    await bench.join()
    assert len(await bench.values()) == count
    bench.lead()


@in_virtual_time
async def test_a_release_keeps_its_delay_and_counts_as_a_failure():
    async with QueueBroker() as bench:
        await deliver_and_fail_over(bench)
        assert await bench.settle("w1", 0, kind="release", delay_ms=20_000, reason="later") == []
        [stored] = bench.keeper.writes[-1].records
        assert (stored.delivery_count, stored.failure_count, stored.last_reason) == (1, 1, "later")
        await bench.join()
        assert await bench.values(wait_ms=10_000) == []
        assert await bench.values(wait_ms=11_000) == [b"job"]


@in_virtual_time
async def test_a_rejection_becomes_a_dead_letter():
    async with QueueBroker() as bench:
        await deliver_and_fail_over(bench)
        assert await bench.settle("w1", 0, kind="reject") == []
        await bench.pass_time(100)
        assert [letter.value for letter in bench.letters.read()] == [b"job"]


@pytest.mark.parametrize("kind", ["release", "reject"])
@in_virtual_time
async def test_a_failure_beyond_the_read_ahead_is_refused_instead_of_ignored(kind):
    async with QueueBroker(in_flight_count_max=1) as bench:
        for _ in range(3_000):
            last_offset = bench.produce(b"job")
        await bench.join()
        bench.lead()
        [refusal] = await bench.settle("w1", last_offset, kind=kind)
        assert "delivered again" in refusal.reason


@in_virtual_time
async def test_a_waiting_settlement_fails_when_the_leadership_ends(monkeypatch):
    async with QueueBroker() as bench:
        await deliver_and_fail_over(bench)
        monkeypatch.setattr(log_reader.LogReader, "_read_once", lambda _self: asyncio.sleep(1))
        settling = asyncio.ensure_future(bench.settle("w1", 0, kind="release"))
        await bench.pass_time(100)
        assert not settling.done()
        bench.lead(2)
        with pytest.raises(NotLeaderOrFollower):
            await settling


@in_virtual_time
async def test_an_accept_does_not_overtake_a_waiting_release():
    async with QueueBroker() as bench:
        await deliver_and_fail_over(bench)
        released, accepted = await asyncio.gather(bench.settle("w1", 0, kind="release"), bench.settle("w1", 0))
        assert released == [] and [refusal.reason for refusal in accepted] == [
            "the delivery already ended with a different outcome"
        ]
        assert [stored.failure_count for stored in bench.keeper.writes[-1].records] == [1]
