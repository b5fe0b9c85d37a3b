"""Producers that keep their epoch over many transactions, as older clients of Kafka do."""

from __future__ import annotations

import pytest
from support.core.transaction_bench import Bench

from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.model.errors import (
    ConcurrentTransactions,
    InvalidRequest,
    InvalidTransactionState,
    ProducerFenced,
    TransactionAborted,
)
from logcluster.model.ids import TopicId
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity


@pytest.fixture
def bench() -> Bench:
    return Bench()


def epoch(transaction: TransactionIdentity) -> TransactionIdentity:
    """What such a producer knows of its transactions."""
    return transaction._replace(number=0)


def test_transactions_of_one_epoch_are_told_apart_by_number(bench: Bench) -> None:
    producer = bench.init()
    for number in range(3):
        assert bench.add(producer, 0, groups=["g"]) == number
        assert bench.verify(producer, 0) == bench.verify(producer, groups=["g"]) == number
        following = bench.end(producer, keeps_epoch=True)
        assert epoch(following) == producer and following.number == number + 1
        assert bench.entity.open is not None and bench.entity.open.keeps_epoch
        assert bench.entity.open.producer.number == number
        bench.load()  # whoever leads next tells the participants the same
        assert bench.entity.is_ending and bench.entity.open.producer.number == number
        bench.tell()


def test_only_what_was_announced_for_the_open_transaction_is_part_of_it(bench: Bench) -> None:
    producer = bench.init()
    with pytest.raises(InvalidTransactionState):
        bench.verify(producer, 0)
    bench.add(producer, 0)
    for late in ({"indexes": (0, 1)}, {"groups": ("g",)}):
        with pytest.raises(InvalidTransactionState):
            bench.verify(producer, *late.get("indexes", ()), groups=late.get("groups", ()))  # type: ignore[arg-type]
    bench.end(producer, keeps_epoch=True)
    with pytest.raises(InvalidTransactionState):
        bench.verify(producer, 0)
    bench.tell()
    bench.add(producer, 1)
    with pytest.raises(InvalidTransactionState):
        bench.verify(producer, 0)


def test_the_next_one_waits_until_everybody_knows_of_the_last(bench: Bench) -> None:
    producer = bench.init()
    bench.add(producer, 0)
    bench.end(producer, keeps_epoch=True)
    with pytest.raises(ConcurrentTransactions):
        bench.add(producer, 1)
    bench.load()
    with pytest.raises(ConcurrentTransactions):
        bench.add(producer, 1)
    last = bench.entity.open
    bench.tell()
    bench.add(producer, 1)
    assert last is not None
    bench.entity.on_notified(last.producer, bench.now_ms)
    assert bench.entity.is_ongoing, "a late word about the last one"


@pytest.mark.parametrize(("outcome", "other"), [("commit", "abort"), ("abort", "commit")])
def test_an_end_may_be_repeated_until_the_next_one_begins(bench: Bench, outcome: Outcome, other: Outcome) -> None:
    producer = bench.init()
    bench.add(producer, 0)
    bench.end(producer, outcome, keeps_epoch=True)
    for _ in range(2):
        count = len(bench.batches)
        assert epoch(bench.end(producer, outcome, keeps_epoch=True)) == producer
        with pytest.raises(InvalidTransactionState):
            bench.end(producer, other, keeps_epoch=True)
        assert len(bench.batches) == count
        if not bench.entity.is_notified:
            bench.tell()
    bench.add(producer, 1)
    bench.end(producer, other, keeps_epoch=True)


def test_a_transaction_without_participants_ends_without_a_record(bench: Bench) -> None:
    producer = bench.init()
    count = len(bench.batches)
    assert bench.end(producer, "abort", keeps_epoch=True) == producer
    assert bench.end(producer, "commit", keeps_epoch=True) == producer
    assert len(bench.batches) == count


def test_a_transaction_that_took_too_long_is_over_and_so_is_its_epoch(bench: Bench) -> None:
    """Otherwise the rest of it would be taken for another one, and committed alone."""
    producer = bench.init()
    bench.add(producer, 0)
    bench.end(producer, keeps_epoch=True)
    bench.tell()
    bench.add(producer, 0)
    bench.pass_time(1_000)
    bench.expire()
    assert bench.entity.open is not None and not bench.entity.open.keeps_epoch
    for ask in (bench.add, bench.verify):
        with pytest.raises(TransactionAborted):
            ask(producer, 1)
    with pytest.raises(TransactionAborted):
        bench.end(producer, "commit", keeps_epoch=True)
    aborted = bench.end(producer, "abort", keeps_epoch=True)
    assert aborted.producer_epoch == producer.producer_epoch + 1, "the producer cannot go on with its epoch"


def test_a_producer_without_a_name_goes_on_after_an_error_by_its_epoch(bench: Bench) -> None:
    producer = bench.init()
    bench.add(producer, 0)
    bench.end(producer, keeps_epoch=True)
    bench.tell()
    bench.add(producer, 0)
    known = ProducerKey(producer.producer_id, producer.producer_epoch)
    again = bench.init("", resumes=True, latest=known)
    assert again[1:] == (known.producer_id, known.producer_epoch + 1, 0)
    assert bench.state == "aborting"
    assert bench.init("", resumes=True, latest=known) == again, "the answer was lost"
    other = bench.init("other")
    for latest in (known, ProducerKey(*again[1:])):
        with pytest.raises(ProducerFenced):
            bench.init("", resumes=True, latest=latest)
    assert bench.entity.value is not None and bench.entity.value.producer == other[1:]
    with pytest.raises(InvalidRequest):
        bench.init("")


def test_an_epoch_may_be_used_up_by_the_next_end(bench: Bench) -> None:
    """A client that is updated while it runs."""
    producer = bench.init()
    bench.add(producer, 0)
    bench.end(producer, keeps_epoch=True)
    bench.tell()
    bench.add(producer, 0)
    following = bench.end(producer)
    assert following[1:] == (producer.producer_id, producer.producer_epoch + 1, 0)
    assert bench.end(producer) == following, "asked again"
    bench.tell()
    assert bench.add(following, 0) == 0


def test_queues_take_part_only_with_an_epoch_of_their_own(bench: Bench) -> None:
    """Their records are held back under the producer epoch alone."""
    queue = QueuePartitionKey("workers", TopicId(b"t" * 16), 0)
    producer = bench.init()
    bench.add(producer, 0)
    bench.end(producer, keeps_epoch=True)
    bench.tell()
    with pytest.raises(InvalidTransactionState):
        bench.add(producer, queues=[queue])
    assert not bench.entity.is_ongoing
