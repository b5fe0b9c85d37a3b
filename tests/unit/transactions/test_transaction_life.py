"""A transaction from its first participant to its end, and what keeps two of them apart."""

from __future__ import annotations

import pytest
from support.core.transaction_bench import NAME, Bench, parts

from logcluster.core.coordinators.transactions.requests import TransactionSettings
from logcluster.model.errors import (
    ConcurrentTransactions,
    InvalidProducerEpoch,
    InvalidRequest,
    InvalidTransactionState,
    TransactionAborted,
    TransactionalIdNotFound,
)
from logcluster.model.transactions import Outcome, TransactionIdentity


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_it_begins_with_its_first_participant_and_is_told_to_all(bench: Bench) -> None:
    first = bench.init()
    assert (first.producer_epoch, bench.state) == (0, "empty")
    bench.add(first, 1)
    bench.add(first, 0, 1, groups=["billing"])
    assert bench.entity.open is not None
    assert (bench.state, bench.entity.open.partitions, bench.entity.open.groups) == (
        "ongoing",
        parts(0, 1),
        ("billing",),
    )
    second = bench.end(first)
    assert (bench.state, second) == ("committing", first._replace(producer_epoch=1))
    bench.tell()
    assert bench.state == "empty"


def test_a_participant_that_is_added_twice_costs_nothing(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0, 1, groups=["billing"])
    count = len(bench.batches)
    bench.add(first, 1, groups=["billing"])
    assert len(bench.batches) == count


def test_nothing_that_joins_begins_no_transaction(bench: Bench) -> None:
    first = bench.init()
    bench.add(first)
    assert (bench.state, bench.entity.open) == ("empty", None)


@pytest.mark.parametrize("outcome", ["commit", "abort"])
def test_an_end_may_be_repeated_also_when_all_is_over(bench: Bench, outcome: Outcome) -> None:
    first = bench.init()
    bench.add(first, 0)
    second = bench.end(first, outcome)
    count = len(bench.batches)
    assert bench.end(first, outcome) == second
    bench.tell()
    assert bench.end(first, outcome) == second
    bench.load()
    assert bench.end(first, outcome) == second
    assert len(bench.batches) == count


@pytest.mark.parametrize(("outcome", "other"), [("commit", "abort"), ("abort", "commit")])
def test_the_other_outcome_is_refused(bench: Bench, outcome: Outcome, other: Outcome) -> None:
    first = bench.init()
    bench.add(first, 0)
    bench.end(first, outcome)
    with pytest.raises(InvalidTransactionState):
        bench.end(first, other)


def test_every_end_uses_the_epoch_up_so_that_what_comes_late_begins_nothing(bench: Bench) -> None:
    first = bench.init()
    second = bench.end(first)  # it had no participants
    assert second.producer_epoch == first.producer_epoch + 1
    with pytest.raises(InvalidProducerEpoch):
        bench.add(first, 0)
    bench.add(second, 0)
    bench.end(second)
    bench.tell()
    with pytest.raises(InvalidProducerEpoch):
        bench.add(second, 0)
    assert bench.state == "empty"


def test_a_late_end_does_not_end_the_next_transaction(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    second = bench.end(first)
    bench.tell()
    bench.add(second, 0)
    bench.end(first)  # a copy that was long on its way
    with pytest.raises(InvalidTransactionState):
        bench.end(first, "abort")
    assert bench.state == "ongoing"


def test_an_epoch_that_nobody_was_given_is_refused(bench: Bench) -> None:
    first = bench.init()
    with pytest.raises(InvalidProducerEpoch):
        bench.add(first._replace(producer_epoch=1), 0)
    with pytest.raises(InvalidProducerEpoch):
        bench.end(first._replace(producer_epoch=1))


def test_the_next_transaction_waits_until_everybody_knows_of_the_last_one(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    second = bench.end(first)
    with pytest.raises(ConcurrentTransactions):
        bench.add(second, 0)
    bench.load()
    with pytest.raises(ConcurrentTransactions):
        bench.add(second, 0)
    bench.tell()
    bench.add(second, 0)
    assert bench.state == "ongoing"


def test_a_late_word_about_the_last_transaction_does_not_free_the_next_one(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    second = bench.end(first)
    assert bench.entity.open is not None
    told = bench.entity.open.producer
    bench.tell()
    bench.add(second, 0)
    third = bench.end(second)
    bench.entity.on_notified(told, bench.now_ms)
    with pytest.raises(ConcurrentTransactions):
        bench.add(third, 0)


def test_a_busy_producer_needs_no_record_for_the_end_of_the_end(bench: Bench) -> None:
    transaction = bench.init()
    before = len(bench.batches)
    for _ in range(5):
        bench.add(transaction, 0)
        transaction = bench.end(transaction)
        bench.tell()
        bench.pass_time(1)
        bench.expire()
    assert len(bench.batches) - before == 10
    bench.pass_time(1_000)
    bench.expire()
    assert (len(bench.batches) - before, bench.entity.open) == (11, None)
    assert len(bench.store) == 1, "an id at rest costs a new leadership nothing"


def test_nobody_has_used_the_id(bench: Bench) -> None:
    unknown = TransactionIdentity(NAME, 1, 0)
    with pytest.raises(TransactionAborted, match="has expired"):
        bench.add(unknown, 0)
    with pytest.raises(TransactionalIdNotFound):
        bench.end(unknown)
    with pytest.raises(TransactionalIdNotFound):
        bench.abort()


def test_a_transaction_has_a_bounded_number_of_participants() -> None:
    bench = Bench(TransactionSettings(participants_max=3))
    first = bench.init()
    bench.add(first, 0, 1, groups=["billing"])
    with pytest.raises(InvalidRequest):
        bench.add(first, 2)
    bench.add(first, 1)
    bench.end(first)


def test_an_operator_aborts_what_is_open(bench: Bench) -> None:
    first = bench.init()
    with pytest.raises(InvalidTransactionState):
        bench.abort()
    bench.add(first, 0)
    with pytest.raises(InvalidTransactionState):
        bench.abort(first.producer_epoch + 1)
    assert bench.state == "ongoing"
    bench.abort(first.producer_epoch)
    assert bench.state == "aborting"
    with pytest.raises(TransactionAborted, match="operator"):
        bench.end(first)
    with pytest.raises(TransactionAborted, match="operator"):
        bench.add(first, 1)
    second = bench.end(first, "abort")
    bench.tell()
    bench.add(second, 0)
