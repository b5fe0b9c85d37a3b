"""Records that are accepted in a transaction: nobody gets them before it is known how that ends."""

import pytest
from support.core.queue_bench import Bench

from logcluster.model.transactions import TransactionIdentity

FIRST, SECOND = TransactionIdentity("a", 7, 0), TransactionIdentity("a", 7, 1)


def opened(keys=(None, None, None), **settings):
    bench = Bench(list(keys), sessions=("s", "t"), **settings)
    bench.read()
    return bench


def test_a_commit_finishes_them():
    bench = opened()
    bench.acquire()
    assert bench.accept_in(FIRST, [0, 2]) == []
    assert FIRST in bench.queue.transactions
    assert bench.state(0) == "in_flight"
    assert bench.queue.describe().in_flight_count == 3
    bench.end(FIRST, "commit")
    assert bench.state(0) is None
    assert FIRST not in bench.queue.transactions
    assert bench.stored.records == ()
    assert bench.finished == ((2, 2),)


def test_an_abort_returns_them_which_is_no_failure():
    bench = opened(lock_duration_ms=100)
    bench.acquire()
    bench.accept_in(FIRST, [0, 2])
    bench.settle("accept", [1])
    bench.end(FIRST, "abort", writes=False)
    assert bench.acquire() == []  # a successor would still believe them accepted
    bench.write()
    assert bench.deliveries("t") == [(0, 2, 2, 0, "")]
    assert [record.returned_count for record in bench.stored.records] == [1, 1]


def test_nobody_gets_them_meanwhile_whatever_happens():
    bench = opened(lock_duration_ms=100)
    bench.acquire()
    bench.accept_in(FIRST, [0, 1, 2])
    bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
    bench.wait(10_000)
    assert bench.acquire("t") == []
    assert not bench.queue.decide(0, "retry")
    assert bench.settle("renew", [0]) == [0]
    bench.load("s", "t")
    bench.wait(1_000)
    bench.read()
    assert bench.acquire("t") == []
    bench.queue.claim("s", 0, 2, 1, bench.now_ms)
    bench.queue.check()
    assert FIRST in bench.queue.transactions
    bench.end(FIRST, "abort")
    assert bench.deliveries("t") == [(0, 2, 2, 0, "")]


def test_an_end_may_come_twice_and_only_ends_its_own():
    bench = opened()
    bench.acquire()
    bench.accept_in(FIRST, [0])
    bench.end(FIRST, "commit")
    bench.accept_in(SECOND, [1])
    bench.end(FIRST, "commit")
    bench.end(FIRST, "abort")
    assert SECOND in bench.queue.transactions
    bench.end(SECOND, "abort")
    assert bench.acquire("t") == [1]


def test_an_end_is_written_also_where_nothing_was_accepted():
    bench = opened()
    version = bench.stored.version
    bench.end(FIRST, "commit")
    assert bench.stored.version == version + 1  # which a leader that was deposed cannot do


def test_one_transaction_has_a_record_and_may_say_so_again():
    bench = opened()
    bench.acquire()
    assert bench.accept_in(FIRST, [0]) == []
    assert bench.accept_in(FIRST, [0]) == []
    assert bench.accept_in(SECOND, [0]) == ["the record was accepted in another transaction"]


def test_what_is_done_or_in_other_hands_is_refused():
    bench = opened(lock_duration_ms=100)
    assert bench.acquire() == [0, 1, 2]
    bench.settle("accept", [0])
    bench.settle("reject", [1])
    bench.wait(100)
    assert bench.acquire("t") == [2]
    assert bench.accept_in(FIRST, [0, 1, 2]) == [
        "the record is already finished",
        "the record already ended with a different outcome",
        "the record has been delivered again",
    ]
    assert bench.accept_in(FIRST, [3]) == ["the record does not exist"]


def test_what_nobody_has_can_be_accepted_by_who_had_it():
    bench = opened(lock_duration_ms=100)
    bench.acquire()
    bench.wait(100)
    assert bench.accept_in(FIRST, [0]) == []
    assert bench.acquire("t") == [1, 2]
    bench.end(FIRST, "abort")
    assert bench.deliveries("t") == [(0, 0, 2, 1, "the lock ran out")]


def test_a_key_waits_for_the_end_of_the_transaction():
    bench = opened((5, 5, 6))
    assert bench.acquire() == [0, 2]
    bench.accept_in(FIRST, [0])
    assert bench.acquire("t") == []
    bench.end(FIRST, "commit")
    assert bench.acquire("t") == [1]


def test_a_worker_that_goes_on_to_accept_leaves_it_to_the_transaction():
    bench = opened()
    bench.acquire()
    bench.accept_in(FIRST, [0])
    assert bench.settle("accept", [0]) == []
    assert bench.settle("accept", [0], count=2) == [0]
    bench.end(FIRST, "abort")
    assert bench.acquire("t") == [0]


def test_what_a_worker_says_of_a_failure_counts_after_an_abort():
    bench = opened(retry_delays_ms=(500,))
    bench.acquire()
    bench.accept_in(FIRST, [0, 1])
    assert bench.settle("release", [0, 1], reason="broken") == []
    bench.end(FIRST, "abort")
    assert bench.acquire("t") == []
    bench.wait(500)
    assert bench.deliveries("t") == [(0, 1, 2, 1, "broken")]


def test_what_a_worker_says_of_a_failure_does_not_count_after_a_commit():
    bench = opened()
    bench.acquire()
    bench.accept_in(FIRST, [0])
    bench.settle("reject", [0])
    bench.end(FIRST, "commit")
    assert bench.state(0) is None


@pytest.mark.parametrize("returned_by", ["transaction", "worker"])
def test_what_outlives_its_time_in_somebodys_hands_ends_when_it_comes_back(returned_by):
    bench = opened(expiries=[(0, 1_000_050)])
    bench.acquire()
    if returned_by == "transaction":
        bench.accept_in(FIRST, [0])
    bench.wait(100)
    if returned_by == "transaction":
        bench.end(FIRST, "abort")
    else:
        bench.settle("release", [0], is_returned=True)
    assert bench.state(0) == "archiving"
