"""A queue that makes no progress reports why, and recovers when the cause is gone."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import MIB, QueueBroker

from logcluster.broker.queues import log_reader, sessions
from logcluster.broker.queues.group_queues import CHECK_INTERVAL_MS
from logcluster.broker.queues.stalls import CHECKS_MIN
from logcluster.core.queues import read_ahead
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError, NotEnoughReplicas, StorageFailure

REPORT_MS = (CHECKS_MIN + 1) * CHECK_INTERVAL_MS


async def reasons(bench):
    """What the broker reports after a while; the worker has been sent the same."""
    await bench.pass_time(REPORT_MS)
    stalls = bench.queues.stalls()
    assert list((await bench.connections["w1"].next_state()).stalls) == stalls
    return [stall.reason for stall in stalls]


def break_reads(monkeypatch):
    def fail(*_arguments):
        raise StorageFailure("too many open files")

    monkeypatch.setattr(log_reader, "read_tail", fail)


@in_virtual_time
async def test_the_retry_limit_is_reported_and_logged_until_records_finish(monkeypatch, caplog):
    caplog.set_level(logging.INFO, logger="logcluster")
    monkeypatch.setattr(read_ahead, "KEPT_COUNT_MAX", 2)
    async with QueueBroker() as bench:
        bench.produce(b"bad", b"bad")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, 1, kind="release", delay_ms=60_000)
        assert await reasons(bench) == [], "no record is held up yet"
        bench.produce(b"good")
        assert await reasons(bench) == ["retry-limit"]
        assert bench.queues.stalls()[0].is_fault
        assert await bench.values(wait_ms=60_000) == [b"bad", b"bad"]
        await bench.settle("w1", 0, 1, delivery_count=2)
        assert await bench.values(wait_ms=2 * CHECK_INTERVAL_MS) == [b"good"]
        assert await reasons(bench) == []
    events = [record.getMessage().split()[0] for record in caplog.records]
    assert [event for event in events if "stall" in event] == ["queue_stalled", "queue_stall_ended"]


@in_virtual_time
async def test_a_failing_read_is_reported_and_logged_once(monkeypatch, caplog):
    async with QueueBroker() as bench:
        bench.produce(b"a")
        break_reads(monkeypatch)
        await bench.join()
        assert await reasons(bench) == ["read-failed"]
        assert "too many open files" in bench.queues.stalls()[0].message
        monkeypatch.undo()
        assert await reasons(bench) == []
        assert await bench.values() == [b"a"]
    assert caplog.text.count("queue_read_failed") == 1


@in_virtual_time
async def test_a_failing_read_for_a_retry_is_reported(monkeypatch):
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, kind="release", delay_ms=0)
        break_reads(monkeypatch)
        with pytest.raises(StorageFailure):
            await bench.take()
        assert await reasons(bench) == ["read-failed"]
        monkeypatch.undo()
        assert await bench.values() == [b"a"]
        assert await reasons(bench) == []


@in_virtual_time
async def test_state_that_cannot_be_loaded_is_reported(monkeypatch):
    async def fail(*_arguments, **_options):
        raise CoordinatorNotAvailable

    async with QueueBroker() as bench:
        monkeypatch.setattr(bench.keeper, "read", fail)
        await bench.join()
        assert await reasons(bench) == ["state-unavailable"]
        monkeypatch.undo()
        assert await reasons(bench) == []


@in_virtual_time
async def test_state_that_cannot_be_written_is_reported():
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        bench.keeper.failures = [NotEnoughReplicas() for _ in range(1_000)]
        settling = asyncio.ensure_future(bench.settle("w1", 0))
        assert await reasons(bench) == ["state-unavailable"]
        bench.keeper.failures.clear()
        assert await settling == []
        assert await reasons(bench) == []


@in_virtual_time
async def test_dead_letters_that_cannot_be_written_are_reported():
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        bench.letters.failures = [NotEnoughReplicas() for _ in range(1_000)]
        await bench.settle("w1", 0, kind="reject")
        assert await reasons(bench) == ["dead-letters"]
        bench.letters.failures.clear()
        assert await reasons(bench) == []
        assert len(bench.letters.read()) == 1


@in_virtual_time
async def test_a_dead_letter_that_was_too_large_is_copied_when_the_limit_is_raised():
    async with QueueBroker() as bench:
        bench.letters.size_bytes_max = 10
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, kind="reject")
        assert await reasons(bench) == ["dead-letters"]
        bench.letters.size_bytes_max = MIB
        assert await reasons(bench) == []
        assert len(bench.letters.read()) == 1


@in_virtual_time
async def test_stalls_that_the_policy_asks_for_are_reported_and_are_no_faults():
    async with QueueBroker(in_flight_count_max=1, lock_duration_ms=10_000, end_action="block") as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        assert await reasons(bench) == [], "a full window alone is ordinary backpressure"
        await bench.settle("w1", 0, kind="renew")
        await bench.pass_time(6_000)
        await bench.settle("w1", 0, kind="renew")
        assert await reasons(bench) == ["in-flight-limit"]
        assert not bench.queues.stalls()[0].is_fault
        await bench.settle("w1", 0, kind="reject")
        assert await reasons(bench) == ["blocked"]
        assert not bench.queues.stalls()[0].is_fault
        bench.policy = replace(bench.policy, end_action="drop")
        bench.learn(1)
        assert await reasons(bench) == []


@in_virtual_time
async def test_a_short_stall_is_not_reported(monkeypatch, caplog):
    async with QueueBroker() as bench:
        bench.produce(b"a")
        break_reads(monkeypatch)
        await bench.join()
        await bench.pass_time((CHECKS_MIN - 1) * CHECK_INTERVAL_MS)
        monkeypatch.undo()
        assert await reasons(bench) == []
    assert "queue_stalled" not in caplog.text


@in_virtual_time
async def test_the_limit_of_workers_is_an_error_that_clients_do_not_retry(monkeypatch):
    monkeypatch.setattr(sessions, "QUEUE_SESSIONS_MAX", 1)
    async with QueueBroker() as bench:
        await bench.join("w1")
        with pytest.raises(LogClusterError, match="limit of 1 workers") as caught:
            await bench.join("w2")
        assert caught.value.definite and not caught.value.retriable
        bench.queues.end_session("g", "w1")
        await bench.join("w2")
