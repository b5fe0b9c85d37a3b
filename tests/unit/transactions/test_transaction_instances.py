"""One transactional id serves one producer at a time, whatever is repeated or comes late."""

from __future__ import annotations

import pytest
from support.core.transaction_bench import Bench

from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.model.errors import InvalidRequest, InvalidTransactionTimeout, ProducerFenced, TransactionAborted
from logcluster.model.limits import TRANSACTION_EPOCH_MAX
from logcluster.model.transactions import TransactionIdentity


@pytest.fixture
def bench() -> Bench:
    return Bench()


def key(transaction: TransactionIdentity) -> ProducerKey:
    return ProducerKey(transaction.producer_id, transaction.producer_epoch)


def test_another_instance_aborts_what_is_open_and_fences_the_one_before(bench: Bench) -> None:
    old = bench.init("a")
    bench.add(old, 0)
    result = bench.init_once("b")
    assert result.is_ending, "the answer waits until nothing of it is left"
    assert bench.state == "aborting"
    for refused in (lambda: bench.add(old, 1), lambda: bench.end(old), lambda: bench.end(old, "abort")):
        with pytest.raises(ProducerFenced):
            refused()
    with pytest.raises(ProducerFenced):
        bench.init("a", resumes=True)


def test_another_instance_fences_one_that_has_nothing_open(bench: Bench) -> None:
    old = bench.init("a")
    new = bench.init("b")
    assert new.producer_epoch > old.producer_epoch
    for refused in (lambda: bench.add(old, 1), lambda: bench.end(old)):
        with pytest.raises(ProducerFenced):
            refused()
    bench.add(new, 0)


def test_who_is_fenced_still_learns_that_its_transaction_was_committed(bench: Bench) -> None:
    old = bench.init("a")
    bench.add(old, 0)
    following = bench.end(old)  # the answer is lost
    bench.init("b")
    assert bench.end(old) == following
    with pytest.raises(ProducerFenced):
        bench.add(following, 0)


def test_an_instance_that_asks_twice_is_given_the_same(bench: Bench) -> None:
    first = bench.init("a")
    assert bench.init("a") == first
    bench.add(first, 0)
    assert bench.init("a") == first
    assert bench.state == "ongoing", "a request that came late aborts nothing"


def test_a_late_request_of_the_instance_before_takes_nothing_back(bench: Bench) -> None:
    bench.init("a")
    new = bench.init("b")
    bench.add(new, 0)
    with pytest.raises(ProducerFenced):
        bench.init("a")
    assert bench.state == "ongoing"


def test_an_instance_goes_on_after_an_error(bench: Bench) -> None:
    first = bench.init("a")
    bench.add(first, 0)
    second = bench.init("a", resumes=True, latest=key(first))
    assert (bench.state, second.producer_epoch) == ("aborting", first.producer_epoch + 1)
    assert bench.init("a", resumes=True, latest=key(first)) == second
    bench.tell()
    bench.add(second, 0)
    assert bench.init("a", resumes=True, latest=key(first)) == second
    assert bench.state == "ongoing", "a request that came late aborts nothing"


def test_an_instance_that_goes_on_leaves_an_epoch_behind_of_which_records_may_come_late(bench: Bench) -> None:
    first = bench.init("a")
    second = bench.init("a", resumes=True)
    assert second.producer_epoch == first.producer_epoch + 1


def test_after_a_timeout_the_same_instance_goes_on(bench: Bench) -> None:
    first = bench.init("a")
    bench.add(first, 0)
    bench.pass_time(1_000)
    bench.expire()
    with pytest.raises(TransactionAborted, match="timeout"):
        bench.end(first)
    second = bench.init("a", resumes=True, latest=key(first))
    assert second == bench.end(first, "abort")
    bench.tell()
    bench.add(second, 0)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"timeout_ms": -1}, InvalidTransactionTimeout),
        ({"timeout_ms": 10_001}, InvalidTransactionTimeout),
        ({"instance_id": ""}, InvalidRequest),
        ({"instance_id": "x" * 65}, InvalidRequest),
        ({"transactional_id": ""}, InvalidRequest),
        ({"transactional_id": "a\nb"}, InvalidRequest),
        ({"transactional_id": "ä" * 128}, InvalidRequest),
    ],
)
def test_what_an_instance_cannot_ask_for(bench: Bench, fields: dict[str, object], error: type[Exception]) -> None:
    from logcluster.core.coordinators.transactions.requests import InitTransactions

    request = InitTransactions("payments", 0, "a")._replace(**fields)
    with pytest.raises(error):
        bench.coordinator.check_init(request)


# -- epochs that are used up -----------------------------------------------------------------------------------------


def use_up(bench: Bench) -> TransactionIdentity:
    """An instance at the last transaction of its producer id."""
    first = bench.init("a")
    assert bench.entity.value is not None
    last = ProducerKey(first.producer_id, TRANSACTION_EPOCH_MAX)
    bench.entity.value = bench.entity.value._replace(producer=last)
    return TransactionIdentity(first.transactional_id, *last)


def test_the_last_epoch_is_followed_by_another_producer_id(bench: Bench) -> None:
    last = use_up(bench)
    bench.add(last, 0)
    following = bench.end(last, new_producer_id=99)
    assert key(following) == ProducerKey(99, 0)
    assert bench.end(last, new_producer_id=100) == following
    bench.tell()
    bench.add(following, 0)
    assert bench.state == "ongoing"


@pytest.mark.parametrize("instance", ["a", "b"])
def test_an_instance_is_given_another_producer_id_when_the_epochs_are_used_up(bench: Bench, instance: str) -> None:
    last = use_up(bench)
    bench.add(last, 0)
    following = bench.init(instance, resumes=instance == "a")
    assert following.producer_id != last.producer_id
    assert following.producer_epoch == 0
    bench.tell()
    bench.add(following, 0)


def test_after_the_last_epoch_was_aborted_by_time_the_producer_goes_on(bench: Bench) -> None:
    last = use_up(bench)
    bench.add(last, 0)
    bench.pass_time(1_000)
    bench.expire()
    beyond = last._replace(producer_epoch=TRANSACTION_EPOCH_MAX + 1)
    bench.tell()
    with pytest.raises(Exception, match="not the producer's current transaction"):
        bench.add(beyond, 0)
    following = bench.end(last, "abort", 99)
    assert key(following) == ProducerKey(99, 0)
    assert bench.end(last, "abort", 100) == following
    bench.add(following, 0)


def test_after_the_last_epoch_was_aborted_by_time_the_instance_may_begin_again(bench: Bench) -> None:
    last = use_up(bench)
    bench.add(last, 0)
    bench.pass_time(1_000)
    bench.expire()
    following = bench.init("a", resumes=True, latest=key(last))
    assert following.producer_epoch == 0
    bench.tell()
    bench.add(following, 0)
