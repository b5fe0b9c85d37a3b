"""Records accepted in transactions, and the broker that leads: who is asked first, what is kept, what is too late."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.coordinator_bench import TOPIC_ID, in_virtual_time
from support.broker.queue_broker import QueueBroker
from support.broker.queue_transactions import FIRST, SECOND, accept, begin

from logcluster.model.errors import (
    Disconnected,
    InvalidProducerEpoch,
    LogClusterError,
    NotEnoughReplicas,
    NotLeaderOrFollower,
    OffsetNotAvailable,
    TransactionAborted,
)
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity

QUEUE = QueuePartitionKey("g", TOPIC_ID, 0)


async def end(bench: QueueBroker, outcome: Outcome, transaction: TransactionIdentity = FIRST) -> None:
    await bench.queues.end_transaction(QUEUE, transaction, outcome, timeout_ms=1_000)


@in_virtual_time
async def test_the_coordinator_knows_the_queue_before_it_keeps_anything() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        bench.coordinator.gate.clear()
        told = accept(bench, 0)
        await bench.pass_time()
        assert bench.coordinator.asked == [(FIRST, [QUEUE])]
        assert not any(write.records for write in bench.keeper.writes)
        bench.coordinator.gate.set()
        assert await told == []
        assert [record.transaction for record in bench.keeper.writes[-1].records] == [FIRST]
        await accept(bench, 1)
        assert len(bench.coordinator.asked) == 1  # once is enough


@in_virtual_time
async def test_a_worker_is_answered_when_it_is_kept() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        bench.keeper.gate.clear()
        told = accept(bench, 0)
        await bench.pass_time(500)
        assert not told.done()
        bench.keeper.failures.append(NotEnoughReplicas())
        bench.keeper.gate.set()
        assert await told == []
        assert [record.transaction for record in bench.keeper.writes[-1].records] == [FIRST]


@in_virtual_time
async def test_what_the_coordinator_refuses_stays_with_its_worker() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        bench.coordinator.refusal = InvalidProducerEpoch()
        with pytest.raises(InvalidProducerEpoch):
            await accept(bench, 0)
        assert await bench.settle("w1", 0, kind="renew") == []


@pytest.mark.parametrize(
    ("ended", "outcome", "error"),
    [
        (FIRST, "abort", TransactionAborted),
        (FIRST, "commit", InvalidProducerEpoch),
        (SECOND, "abort", InvalidProducerEpoch),
    ],
)
@in_virtual_time
async def test_what_comes_after_the_end_is_refused_though_the_coordinator_had_agreed(
    ended: TransactionIdentity, outcome: Outcome, error: type[LogClusterError]
) -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        bench.coordinator.gate.clear()
        told = accept(bench, 0)
        await bench.pass_time()
        await end(bench, outcome, ended)
        bench.coordinator.gate.set()
        with pytest.raises(error):
            await told
        assert not any(write.records for write in bench.keeper.writes)


@in_virtual_time
async def test_the_end_of_a_transaction_before_stops_no_later_one() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        bench.coordinator.gate.clear()
        told = accept(bench, 0, transaction=SECOND)
        await bench.pass_time()
        await end(bench, "abort")
        bench.coordinator.gate.set()
        assert await told == []


@in_virtual_time
async def test_another_leader_goes_on_where_the_coordinators_answer_would_be_late() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        bench.coordinator.gate.clear()
        told = accept(bench, 0)
        await bench.pass_time()
        bench.lead()
        bench.coordinator.gate.set()
        with pytest.raises(NotLeaderOrFollower):
            await told
        assert not any(write.records for write in bench.keeper.writes)


@pytest.mark.parametrize("outcome", ["commit", "abort"])
@in_virtual_time
async def test_a_new_leader_is_told_of_the_end_also_without_workers(outcome: Outcome) -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        await accept(bench, 0, 1)
        bench.queues.end_session("g", "w1")
        bench.lead()
        await bench.pass_time(2_000)
        await end(bench, outcome)
        await end(bench, outcome)
        await bench.join("w2")
        await bench.pass_time(2_000)
        assert await bench.values("w2") == ([b"c"] if outcome == "commit" else [b"a", b"b", b"c"])


@in_virtual_time
async def test_nobody_is_given_what_waits_for_the_end() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        await accept(bench, 0)
        bench.lead()
        await bench.join("w2")
        await bench.pass_time(5_000)
        assert await bench.values("w2") == [b"b", b"c"]


@in_virtual_time
async def test_the_end_is_told_again_until_it_is_kept() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        await accept(bench, 0)
        bench.keeper.gate.clear()
        ending = asyncio.ensure_future(end(bench, "abort"))
        await bench.pass_time(1_500)
        assert isinstance(ending.exception(), LogClusterError)
        bench.keeper.gate.set()
        await end(bench, "abort")
        assert await bench.values() == [b"a"]


@in_virtual_time
async def test_a_leader_that_was_replaced_unawares_does_not_say_that_it_is_done() -> None:
    async with QueueBroker() as bench:
        await begin(bench)
        await bench.keeper.read(QUEUE, bench.epoch + 1, timeout_ms=100)  # its successor
        with pytest.raises((Disconnected, NotLeaderOrFollower)):
            await end(bench, "commit")


@in_virtual_time
async def test_a_queue_that_was_deleted_holds_nothing_up() -> None:
    async with QueueBroker() as bench:
        await end(bench, "commit")
        assert not bench.keeper.kept
        bench.lead(leader_id=2)
        with pytest.raises(NotLeaderOrFollower):
            await end(bench, "commit")


@in_virtual_time
async def test_a_new_leader_reads_a_record_before_it_is_accepted() -> None:
    async with QueueBroker() as bench:
        large = b"x" * 200_000  # cut off the event loop
        bench.produce(large)
        await bench.join()
        assert await bench.values() == [large]
        bench.disk.hold()
        bench.lead()
        await bench.pass_time()
        with pytest.raises(OffsetNotAvailable):
            await accept(bench, 0)
        bench.disk.release()
        await bench.pass_time()
        assert await accept(bench, 0) == []
