"""Transactions without asyncio, with traces, and with the offsets of consumers."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import pytest
from support.client.trace_reading import Spans, read_all, user_tracer
from support.client.transactions import OwnError, make, transactional

import logcluster
from logcluster import sync
from logcluster.client.records import PartitionKey
from logcluster.model import errors
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.tracing import context_of


def test_blocking_transactions() -> None:
    cluster = make()
    client: Any = sync.Blocking(cluster.client())
    with client, client.producer(transactional_id="t1") as producer:
        with producer.transaction() as txn:
            assert isinstance(txn, sync.BlockingTransaction)
            assert txn.send("t", b"a").offset == 0
            txn.send_nowait("t", b"b")
            txn.send_many("t", [b"c"])
        assert txn.outcome == "commit"
        with pytest.raises(KeyboardInterrupt), producer.transaction() as txn:
            txn.send("t", b"no")
            raise KeyboardInterrupt
        assert txn.outcome == "abort"
        with pytest.raises(errors.InvalidTransactionState):
            producer.send("t", b"no")
        with producer.transaction() as txn:
            txn.send("t", b"d")
            txn.commit()
    assert cluster.committed("t") == [[b"a", b"b", b"c", b"d"]]


async def test_records_of_a_transaction_carry_their_span(spans: Spans) -> None:
    cluster = make()
    async with cluster.client(traces=True) as client:
        with user_tracer().start_as_current_span("order") as order:
            async with transactional(client) as producer, producer.transaction() as txn:
                await txn.send("t", b"a")
                await txn.send_nowait("t", b"b")
                await txn.send_many("t", [b"c"])
        records = await read_all(client)
    assert [record.value for record in records] == [b"a", b"b", b"c"]
    assert all(context_of(record) for record in records)
    sent = [span for span in spans() if span.name == "send t"]
    assert len(sent) == 3
    assert {span.context.trace_id for span in sent if span.context} == {order.get_span_context().trace_id}


class FakeOffsets:
    """The offsets of a consumer, as far as a transaction is concerned."""

    def __init__(self) -> None:
        self.heard: list[Any] = []
        self.is_empty = self.are_explicit = False
        self.refusal: BaseException | None = None

    def follow_new_transaction(self) -> None:
        pass

    def bind(self) -> None:
        self.heard.append("bind")

    def not_begun(self) -> None:
        self.heard.append("not begun")

    async def commit(
        self, transaction: TransactionIdentity, offsets: Mapping[PartitionKey, int] | None, *, metadata: str = ""
    ) -> bool:
        self.heard.append((transaction.producer_epoch, offsets, metadata))
        if self.refusal is not None:
            raise self.refusal
        return not self.is_empty

    async def ended(self, outcome: Outcome) -> None:
        self.heard.append(outcome)


def with_offsets(client: logcluster.Client) -> tuple[Any, FakeOffsets]:
    consumer: Any = client.consumer("t", group="g")
    consumer.transactional_offsets = FakeOffsets()
    return consumer, consumer.transactional_offsets


async def test_offsets_are_committed_with_the_transaction_and_the_consumer_hears_its_end() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        consumer, offsets = with_offsets(client)
        async with producer.transaction() as txn:
            await txn.commit_offsets(consumer, {0: 7}, metadata="m")
            assert offsets.heard == [(0, {0: 7}, "m")]
        assert offsets.heard[1:] == ["commit"]
        with pytest.raises(OwnError):
            async with producer.transaction() as txn:
                await txn.commit_offsets(consumer)
                raise OwnError
    assert offsets.heard[2:] == [(1, None, ""), "abort"]
    assert [outcome for outcome, _ in cluster.ids["t1"].ended.values()] == [1, 2]


async def test_a_bound_consumer_is_committed_at_the_end_and_hears_of_every_abort() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        consumer, offsets = with_offsets(client)
        async with producer.transaction(consumer) as txn:
            await txn.send("t", b"a")
            assert offsets.heard == ["bind"]
        assert offsets.heard[1:] == [(0, None, ""), "commit"]
        offsets.heard.clear()
        with pytest.raises(OwnError):
            async with producer.transaction(consumer):
                raise OwnError
        assert offsets.heard == ["bind", "abort"]


async def test_a_consumer_hears_of_a_transaction_that_could_not_begin() -> None:
    """Its record in hand comes again, and is not passed over by a loop that swallows the error."""
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        consumer, offsets = with_offsets(client)
        async with producer.transaction() as txn:
            with pytest.raises(errors.InvalidTransactionState):
                await producer.transaction(consumer).__aenter__()
            assert offsets.heard == ["not begun"]
            await txn.send("t", b"a")
        async with transactional(client):
            with pytest.raises(errors.ProducerFenced):
                async with producer.transaction(consumer) as txn:
                    await txn.send("t", b"no")
            offsets.heard.clear()
            with pytest.raises(errors.ProducerFenced):
                producer.transaction(consumer)
    assert offsets.heard == ["not begun"]


async def test_a_consumer_that_has_read_nothing_costs_no_call() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        consumer, offsets = with_offsets(client)
        offsets.is_empty = True
        async with producer.transaction(consumer):
            pass
        assert cluster.count("EndTransaction") == 0
        async with producer.transaction(consumer) as txn:
            await txn.send("t", b"a")
    assert offsets.heard == ["bind", (0, None, ""), "commit"] * 2
    assert cluster.committed("t") == [[b"a"]]


async def test_refused_offsets_abort() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        consumer, offsets = with_offsets(client)
        for refusal in (errors.StaleMemberEpoch("moved on"), errors.PartitionNotAssigned("moved on")):
            offsets.refusal = refusal
            with pytest.raises(errors.TransactionAborted, match="moved on"):
                async with producer.transaction(consumer) as txn:
                    await txn.send("t", b"no")
            assert txn.outcome == "abort"
            assert offsets.heard[-1] == "abort"
    assert cluster.committed("t") == [[]]


async def test_records_are_not_committed_without_offsets_that_were_refused() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        consumer, offsets = with_offsets(client)
        refusals = (
            (errors.StaleMemberEpoch("moved on"), errors.TransactionAborted, errors.TransactionAborted),
            (errors.InvalidRequest("what?"), errors.InvalidRequest, errors.InvalidRequest),
            (asyncio.CancelledError(), asyncio.CancelledError, errors.TransactionAborted),
        )
        for refusal, raised, raised_at_the_end in refusals:
            offsets.refusal = refusal
            with pytest.raises(raised_at_the_end):
                async with producer.transaction() as txn:
                    await txn.send("t", b"no")
                    with pytest.raises(raised):
                        await txn.commit_offsets(consumer)
    assert cluster.committed("t") == [[]]


async def test_consumers_that_cannot_take_part() -> None:
    cluster, elsewhere = make(), make()
    async with cluster.client() as client, transactional(client) as producer:
        plain: Any = client.consumer("t")
        async with elsewhere.client() as other:
            closed, _ = with_offsets(other)
            other._open().cache.cluster_id = "another"
            foreign, _ = with_offsets(other)
            for consumer, words in ((plain, "group"), (foreign, "another cluster")):
                with pytest.raises(errors.InvalidRequest, match=words):
                    async with producer.transaction(consumer):
                        pass
        async with producer.transaction() as txn:
            with pytest.raises(errors.InvalidRequest, match="closed"):
                await txn.commit_offsets(closed)
            await txn.send("t", b"a")
    assert cluster.committed("t") == [[b"a"]]
