"""What brokers tell of queues, for people who look for the reason of something."""

from __future__ import annotations

import logging

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker

from logcluster.broker.queues.sessions import GRACE_MS
from logcluster.model.queues import QueuePolicy


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Events since the last look, but for `queue_loaded`."""
    messages = [record.getMessage() for record in caplog.records]
    caplog.clear()
    return [message for message in messages if not message.startswith("queue_loaded")]


@pytest.fixture(autouse=True)
def _everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="logcluster")


@in_virtual_time
async def test_a_worker_that_is_lost_with_records_is_told_and_one_that_leaves_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        for session_id in ("lost", "peaceful"):
            connection = await bench.join(session_id)
            assert len(await bench.values(session_id)) == 2
            if session_id == "peaceful":
                bench.queues.end_session("g", session_id)
            connection.close()
            await bench.pass_time(GRACE_MS + 10)
        (message,) = told(caplog)
        assert message.startswith("queue_session_lost group=g session_id=lost")
        assert message.endswith("records=2")


@in_virtual_time
async def test_a_blocked_partition_is_told_once_and_when_it_goes_on(caplog: pytest.LogCaptureFixture) -> None:
    async with QueueBroker(failure_count_limit=1, end_action="block") as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, kind="release", reason="no such job")
        await bench.settle("w1", 1, kind="release", reason="neither")
        (message,) = told(caplog)
        assert message.startswith("queue_blocked group=g partition=jobs-0 offset=0 failures=1 reason=")
        (queue,) = bench.queues.group("g").queues.values()
        queue.decide([0], "drop", lambda refused, error: None)
        await bench.pass_time()
        assert [message.split()[3] for message in told(caplog)] == ["offset=1"]
        queue.decide([1], "retry", lambda refused, error: None)
        await bench.pass_time()
        assert told(caplog) == ["queue_unblocked group=g partition=jobs-0"]


@in_virtual_time
async def test_a_pause_is_told(caplog: pytest.LogCaptureFixture) -> None:
    async with QueueBroker() as bench:
        await bench.join()
        group = bench.queues.group("g")
        group.set_policy(QueuePolicy(is_paused=True))
        group.set_policy(QueuePolicy(is_paused=True, lock_duration_ms=5_000))
        group.set_policy(QueuePolicy())
        assert told(caplog) == ["queue_paused group=g", "queue_resumed group=g"]


@in_virtual_time
async def test_a_decision_about_an_offset_that_does_not_exist_says_so() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        (queue,) = bench.queues.group("g").queues.values()
        refusals = []
        queue.decide([0, 99], "retry", lambda refused, error: refusals.extend(refused))
        await bench.pass_time()
        held, missing = (reason for _, _, reason in refusals)
        assert "held by a worker" in held
        assert missing == "the partition has no such offset; its end offset is 2"
