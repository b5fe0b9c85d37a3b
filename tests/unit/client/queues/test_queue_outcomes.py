"""The first outcome of a delivery wins, and no text of an exception or reason harms the worker."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress

import pytest
from support.client.job_cluster import working
from support.client.queue_cluster import ACCEPT, REJECT, RELEASE
from support.client.queue_outcomes import HOSTILE, sent
from support.client.queues import make, take, until
from support.client.virtual_time import in_virtual_time

from logcluster.model import errors
from logcluster.model.limits import QUEUE_TEXT_LENGTH_MAX

KINDS = {"ack": ACCEPT, "nack": RELEASE, "reject": REJECT}


@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize("way", ["block", "process", "both"])
@pytest.mark.parametrize("method", KINDS)
@in_virtual_time
async def test_an_explicit_outcome_wins_over_the_automatic_one(method, way, raises):
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def work(delivery):
            queue.stop()
            await getattr(delivery, method)()
            if raises:
                raise KeyError("afterwards")

        async def work_in_block(delivery):
            async with delivery:
                await work(delivery)

        if way == "block":
            with pytest.raises(KeyError) if raises else nullcontext():
                await work_in_block(*await take(queue, 1))
        else:
            await queue.process(work if way == "process" else work_in_block)
    assert [(one.kind, one.error) for one in sent(cluster)] == [(KINDS[method], "")]


@pytest.mark.parametrize("second", KINDS)
@pytest.mark.parametrize("first", KINDS)
@in_virtual_time
async def test_a_second_outcome_is_a_repetition_or_is_refused(first, second):
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        (delivery,) = await take(queue, 1)
        await getattr(delivery, first)()
        with nullcontext() if first == second else pytest.raises(errors.InvalidRecordState, match="was already"):
            await getattr(delivery, second)()
    assert [one.kind for one in sent(cluster)] == [KINDS[first]]


@in_virtual_time
async def test_an_outcome_that_is_still_being_sent_wins_too():
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        (delivery,) = await take(queue, 1)
        results = await asyncio.gather(
            delivery.nack(delay_ms=700), delivery.nack(delay_ms=0), delivery.ack(), return_exceptions=True
        )
    assert [type(result) for result in results] == [type(None), type(None), errors.InvalidRecordState]
    assert [(one.kind, one.delay_ms) for one in sent(cluster)] == [(RELEASE, 700)]


@in_virtual_time
async def test_accepting_a_list_leaves_out_what_was_released():
    cluster = make(partitions=1, records=3)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=3) as queue:
        deliveries = await take(queue, 3)
        await deliveries[1].nack()
        with pytest.raises(errors.InvalidRecordState, match="offset 1") as caught:
            await queue.ack(deliveries)
        assert "the other 2 of 3 records are settled" in caught.value.__notes__
    assert cluster.states("jobs") == ["accepted", "available", "accepted"]


@pytest.mark.parametrize("ending", [KeyError, asyncio.CancelledError])
@in_virtual_time
async def test_a_failed_block_is_not_accepted_when_its_handler_returns(ending):
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def handle(delivery):
            queue.stop()
            with suppress(ending):
                async with delivery:
                    raise ending

        await queue.process(handle)
        await until(lambda: sent(cluster))
    assert [one.kind for one in sent(cluster)] == [RELEASE]


@in_virtual_time
async def test_a_block_that_fails_after_losing_its_lock_is_not_accepted_either():
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def handle(delivery):
            queue.stop()
            with suppress(KeyError):
                async with delivery:
                    delivery._lease.place.forget(delivery._lease, [delivery.offset])
                    raise KeyError

        await queue.process(handle)
    assert ACCEPT not in [one.kind for one in sent(cluster)]


@in_virtual_time
async def test_the_time_limit_does_not_release_what_is_being_accepted():
    cluster = make(partitions=1, records=1)

    async def delay(broker_id, method, request):
        if method == "SettleRecords":
            await asyncio.sleep(0.5)

    cluster.after = delay
    async with cluster.client() as client, client.queue("jobs", group="g", processing_timeout_ms=100) as queue:
        (delivery,) = await take(queue, 1)
        await delivery.ack()
    assert [one.kind for one in sent(cluster)] == [ACCEPT]


# Transactions.


async def test_a_released_delivery_cannot_be_accepted_in_a_transaction():
    async with working(1) as (cluster, producer, queue):
        (delivery,) = await queue.read(1)
        await delivery.nack()
        with pytest.raises(errors.InvalidRecordState, match="already released"):
            async with producer.transaction() as txn:
                await txn.send("done", b"result")
                await txn.ack(delivery)
    assert cluster.committed("done") == [[]]
    assert [one.kind for one in sent(cluster)] == [RELEASE]


async def test_the_end_of_a_block_does_not_accept_what_an_aborted_transaction_had():
    async with working(1) as (cluster, producer, queue):
        (delivery,) = await queue.read(1)
        async with delivery, producer.transaction() as txn:
            await txn.ack(delivery)
            await txn.abort()
    assert cluster.states("jobs") == ["available"]


async def test_the_end_of_a_block_returns_what_a_transaction_could_not_take():
    async with working(1) as (cluster, producer, queue):
        (delivery,) = await queue.read(1)
        async with delivery:
            with pytest.raises(errors.TransactionAborted):
                async with producer.transaction() as txn:
                    await txn.send("done", b"late")
                    cluster.time_out()
                    await txn.ack(delivery)
    assert [(one.kind, one.returned) for one in sent(cluster)] == [(ACCEPT, False), (RELEASE, True)]


@pytest.mark.parametrize("way", ["block", "process", "neither"])
async def test_an_exception_after_txn_ack_is_reported_as_a_failure_before_the_abort(way):
    before_abort = []

    async def note(broker_id, method, request):
        if method == "EndTransaction":
            before_abort.extend(one.error for one in sent(cluster) if one.kind == RELEASE)

    async def work(delivery):
        queue.stop()
        async with delivery if way == "block" else nullcontext(), producer.transaction() as txn:
            await txn.ack(delivery)
            raise KeyError

    async with working(1) as (cluster, producer, queue):
        cluster.before = note
        with suppress(KeyError):
            await (queue.process(work) if way == "process" else work(*await queue.read(1)))
    assert before_abort == ([] if way == "neither" else ["KeyError"])


# Text.


@pytest.mark.parametrize("way", ["raise", "block", "nack", "reject"])
@pytest.mark.parametrize("name", HOSTILE)
@in_virtual_time
async def test_no_text_stops_a_worker(name, way, caplog):
    error, text = HOSTILE[name]
    cluster = make(partitions=1, records=2)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def handle(delivery):
            if delivery.offset == 1:
                queue.stop()
            elif delivery.delivery_count > 1:
                return
            elif way == "raise":
                raise error
            elif way == "block":
                async with delivery:
                    raise error
            else:
                await getattr(delivery, way)(error=error, reason=error)

        await queue.process(handle)
    (settlement,) = sent(cluster)
    assert (settlement.error, settlement.reason) == (text if way in KINDS else type(error).__name__, text)
    assert cluster.states("jobs")[1] == "accepted"
    assert len(caplog.text.encode()) < 5 * QUEUE_TEXT_LENGTH_MAX
