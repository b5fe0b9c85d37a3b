"""A transaction that continues another: it may begin in the same partitions without its coordinator's hearing of it."""

from __future__ import annotations

import pytest
from support.core.transaction_bench import Bench, parts

from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.model.errors import ConcurrentTransactions, InvalidProducerEpoch, ProducerFenced
from logcluster.model.limits import TRANSACTION_EPOCH_MAX, TRANSACTION_PAUSE_MS_MAX
from logcluster.model.transactions import TransactionIdentity


@pytest.fixture
def bench() -> Bench:
    return Bench()


def continued(bench: Bench, *indexes: int) -> TransactionIdentity:
    """The transaction that continues one in these partitions, everybody being told of that one."""
    first = bench.init()
    bench.add(first, *indexes)
    second = bench.end(first, continues=True)
    bench.tell()
    return second


def ending(bench: Bench) -> tuple[str, ProducerKey, object]:
    """The transaction that participants are told of."""
    assert bench.entity.open is not None and bench.entity.is_ending
    return bench.entity.open.state, bench.entity.open.producer, bench.entity.open.partitions


def test_it_is_ended_where_the_one_before_was(bench: Bench) -> None:
    second = continued(bench, 0, 1)
    count = len(bench.batches)
    assert bench.state == "empty"
    bench.pass_time(100)
    third = bench.end(second, continues=True)
    assert ending(bench) == ("committing", ProducerKey(*second[1:]), parts(0, 1))
    listing = bench.coordinator.listing(bench.entity, bench.now_ms, bench.wall_ms).response
    assert listing is not None and listing.open_ms == 100, "it cannot be older than that"
    bench.tell()
    bench.end(third, "abort")
    assert ending(bench) == ("aborting", ProducerKey(*third[1:]), parts(0, 1))
    assert len(bench.batches) == count + 2, "one batch for each"


def test_it_may_have_other_participants_besides(bench: Bench) -> None:
    second = continued(bench, 1)
    bench.add(second, 0, groups=["billing"])
    assert bench.state == "ongoing"
    third = bench.end(second, continues=True)
    assert ending(bench) == ("committing", ProducerKey(*second[1:]), parts(0, 1))
    bench.tell()
    bench.end(third)
    assert bench.entity.open is not None and bench.entity.open.producer == second[1:], "groups are asked for each time"


def test_it_is_not_ended_before_everybody_knows_of_the_one_before(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    second = bench.end(first, continues=True)
    for _ in range(2):
        with pytest.raises(ConcurrentTransactions):
            bench.end(second)
        with pytest.raises(ConcurrentTransactions):
            bench.init("b")
        bench.load()  # the next coordinator tells them again
    bench.tell()
    bench.end(second)
    assert ending(bench)[1] == second[1:]


@pytest.mark.parametrize("is_loaded", [False, True])
def test_it_is_aborted_when_nobody_ends_it_after_its_whole_time(bench: Bench, is_loaded: bool) -> None:
    second = continued(bench, 0)
    if is_loaded:
        bench.load()
        bench.tell()
    # Its producer may begin it as late as this, and has the timeout of 1,000 ms then.
    bench.pass_time(TRANSACTION_PAUSE_MS_MAX + 999)
    bench.expire()
    assert bench.state == "empty"
    bench.pass_time(1)
    bench.expire()
    assert ending(bench) == ("aborting", ProducerKey(*second[1:]), parts(0))
    with pytest.raises(InvalidProducerEpoch):
        bench.end(second)
    bench.tell()
    bench.pass_time(1_000)
    bench.expire()
    assert len(bench.store) == 1, "an id at rest costs a new leadership nothing"
    resumed = bench.init(resumes=True, latest=ProducerKey(*second[1:]))
    assert resumed.producer_epoch == second.producer_epoch + 1


def test_another_instance_aborts_what_may_have_begun(bench: Bench) -> None:
    second = continued(bench, 0)
    result = bench.init_once("b")
    assert result.is_ending, "the answer waits until nothing of it is left"
    assert ending(bench) == ("aborting", ProducerKey(*second[1:]), parts(0))
    with pytest.raises(ProducerFenced):
        bench.end(second)
    assert bench.entity.value is not None and bench.entity.value.last is not None
    assert bench.entity.value.last.outcome == "commit", "nobody knows whether there was one after it"


def test_new_producer_ids_continue_nothing(bench: Bench) -> None:
    first = bench.init()
    assert bench.entity.value is not None
    last = ProducerKey(first.producer_id, TRANSACTION_EPOCH_MAX)
    bench.entity.value = bench.entity.value._replace(producer=last)
    transaction = first._replace(producer_epoch=TRANSACTION_EPOCH_MAX)
    bench.add(transaction, 0)
    assert bench.end(transaction, new_producer_id=99, continues=True).producer_id == 99
    assert bench.entity.open is not None and not bench.entity.open.continues
