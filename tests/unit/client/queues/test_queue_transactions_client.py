"""`txn.ack`: records of a queue, accepted with what a transaction sends."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest
from support.client.job_cluster import working

from logcluster.model import errors


async def test_records_are_accepted_with_what_is_sent_or_come_again() -> None:
    async with working() as (cluster, producer, queue):
        one, *others = await queue.read(3)
        async with producer.transaction() as txn:
            await txn.send("done", one.value)
            await txn.ack(one)
            await txn.ack(others)
            assert cluster.states("jobs")[:3] == ["in transaction"] * 3
        assert cluster.states("jobs")[:3] == ["accepted"] * 3
        (last,) = await queue.read(1)
        with pytest.raises(ZeroDivisionError):
            async with producer.transaction() as txn:
                await txn.ack(last)
                raise ZeroDivisionError
        assert cluster.states("jobs")[3] == "available"
        (again,) = await queue.read(1)
        async with producer.transaction() as txn:  # nothing but this
            await txn.ack(again)
    assert cluster.states("jobs") == ["accepted"] * 4
    assert not any(cluster.continued)  # a queue is asked each time


async def test_a_commit_waits_for_what_is_being_accepted() -> None:
    async with working() as (cluster, producer, queue):
        deliveries = await queue.read(2)
        async with producer.transaction() as txn:
            cluster.gate.clear()
            accepting = asyncio.ensure_future(txn.ack(deliveries))
            await asyncio.sleep(0.01)
            committing = asyncio.ensure_future(txn.commit())
            await asyncio.sleep(0.01)
            assert not cluster.count("EndTransaction")
            cluster.gate.set()
            await accepting
            await committing
    assert cluster.states("jobs")[:2] == ["accepted"] * 2


async def test_nothing_counts_when_a_record_is_somebody_elses_though_the_error_is_swallowed() -> None:
    async with working() as (cluster, producer, queue):
        first, second = await queue.read(2)
        cluster.record("jobs", 0, 0).session_id = "another worker"
        with pytest.raises(errors.InvalidRecordState):
            async with producer.transaction() as txn:
                await txn.send("done", b"lost")
                with pytest.raises(errors.InvalidRecordState):
                    await txn.ack(first)
        assert txn.outcome == "abort"
        assert cluster.committed("done") == [[]]
        await second.ack()


async def test_a_record_that_a_transaction_did_not_take_stays_with_its_worker() -> None:
    async with working() as (cluster, producer, queue):
        (delivery,) = await queue.read(1)
        with pytest.raises(errors.TransactionAborted):
            async with producer.transaction() as txn:
                await txn.send("done", b"late")
                cluster.time_out()
                await txn.ack(delivery)
        assert delivery._lease.holds(delivery.offset)  # whose lock is renewed until the application lets it go


async def test_who_is_interrupted_commits_nothing() -> None:
    async with working() as (cluster, producer, queue):
        (delivery,) = await queue.read(1)
        cluster.gate.clear()
        with pytest.raises(errors.TransactionAborted, match="interrupted"):
            async with producer.transaction() as txn:
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.01):
                        await txn.ack(delivery)
                cluster.gate.set()


async def test_mistakes_are_named_and_cost_nothing() -> None:
    async with working() as (_, producer, queue):
        (delivery,) = await queue.read(1)
        txn = producer.transaction()
        with pytest.raises(errors.InvalidTransactionState, match="not started"):
            await txn.ack(delivery)
        async with txn:
            with pytest.raises(errors.InvalidRequest, match="queue"):
                await txn.ack(cast(Any, b"a record of something else"))
            with pytest.raises(errors.InvalidRequest, match="queue"):
                await txn.ack(cast(Any, [b"the same"]))
            await txn.ack([])
            cluster_id, producer._context.cache.cluster_id = producer._context.cache.cluster_id, "another"
            queue_context = queue._context
            queue._context = cast(Any, ElsewhereContext(queue_context))
            with pytest.raises(errors.InvalidRequest, match="another cluster"):
                await txn.ack(delivery)
            queue._context, producer._context.cache.cluster_id = queue_context, cluster_id
            await txn.ack(delivery)
            with pytest.raises(errors.InvalidTransactionState, match="queue"):
                await txn.prepare()
        assert txn.outcome == "commit"
        (other,) = await queue.read(1)
        await queue.close()
        async with producer.transaction() as txn:
            with pytest.raises(errors.InvalidRequest, match="not open"):
                await txn.ack(other)


class ElsewhereContext:
    """As of a client of another cluster."""

    def __init__(self, context: Any) -> None:
        self.connections = context.connections
        self.cache = self
        self.cluster_id = "elsewhere"
