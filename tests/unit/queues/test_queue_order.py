"""With an order by key, a record is handed out when all earlier ones with its key are finished, and that is stored."""

import pytest
from support.core.queue_bench import Bench


def test_one_record_of_each_key_is_in_flight():
    bench = Bench([1, 1, 2, None, 1, None, 2])
    bench.read()
    assert bench.acquire() == [0, 2, 3, 5]
    assert bench.acquire() == []
    bench.settle("accept", [0, 3])
    assert bench.acquire() == [1]


def test_without_an_order_all_are_in_flight():
    bench = Bench([1, 1, 2, 1], order="none")
    bench.read()
    assert bench.acquire() == [0, 1, 2, 3]


def test_the_next_one_waits_until_it_is_stored():
    bench = Bench([1, 1])
    bench.read()
    bench.acquire()
    bench.settle("accept", [0], writes=False)
    assert bench.acquire() == []
    change = bench.queue.take_change()
    assert bench.acquire() == []
    bench.keep(change)
    bench.queue.on_written()
    assert bench.acquire() == [1]


@pytest.mark.parametrize(
    "policy", [{"retry_delays_ms": (500,)}, {"failure_count_limit": 1}], ids=["delayed", "archiving"]
)
def test_a_failed_record_holds_back_its_key_and_no_other(policy):
    bench = Bench([1, 1, 2, 2], **policy)
    bench.read()
    bench.acquire()
    bench.settle("release", [0])
    bench.settle("accept", [2])
    assert bench.acquire() == [3]
    bench.load("s")
    bench.wait(400)
    bench.read()
    assert bench.acquire() == [3]


def test_a_failed_record_comes_before_later_ones_with_its_key_at_the_next_leader():
    bench = Bench([1, 1, 1], retry_delays_ms=(5_000,))
    bench.read()
    bench.acquire()
    bench.settle("release", [0])
    bench.load("s")
    bench.wait(2_000)
    bench.read()
    assert bench.acquire() == []
    bench.wait(3_000)
    assert bench.acquire() == [0]


def test_what_is_accepted_before_its_turn_is_passed_over():
    bench = Bench([1, 1, 1, 1])
    bench.read()
    bench.acquire()
    bench.settle("accept", [1, 2], session="stranger")
    assert bench.acquire() == []
    bench.settle("accept", [0])
    assert bench.acquire() == [3]


def test_a_turn_that_comes_while_the_record_is_being_accepted_hands_out_nothing():
    bench = Bench([1, 1, 1])
    bench.read()
    bench.acquire()
    bench.settle("accept", [0], writes=False)
    change = bench.queue.take_change()
    bench.settle("accept", [1], session="stranger", writes=False)
    bench.keep(change)
    bench.queue.on_written()
    assert bench.acquire() == []
    bench.write()
    assert bench.acquire() == [2]
