"""What workers can say of a delivery, and what they are told when they ask again."""

import pytest
from support.core.queue_bench import Bench

from logcluster.core.queues.deliveries import Settlement


def test_an_accepted_record_never_comes_again():
    bench = Bench([None] * 5)
    bench.read()
    assert bench.acquire() == [0, 1, 2, 3, 4]
    assert bench.settle("accept", [0, 1, 3]) == []
    assert bench.stored.progress.start_offset == 2
    assert bench.finished == ((3, 3),)
    bench.load("s")
    bench.wait(1_000)
    bench.read()
    assert bench.acquire() == [2, 4]


def test_only_the_holder_of_this_delivery_settles_it():
    bench = Bench([None] * 2, sessions=("s", "t"))
    bench.read()
    bench.acquire()
    assert bench.settle("accept", [0], session="t") == [0]
    assert bench.settle("accept", [0], count=2) == [0]
    assert bench.settle("release", [0], session="t") == [0]
    assert bench.settle("reject", [0], session="t") == [0]
    assert bench.settle("renew", [0], session="t") == [0]
    assert bench.state(0) == "in_flight"


def test_accepting_what_nobody_has_counts():
    bench = Bench([None, None, 7, 7], lock_duration_ms=10)
    bench.read()
    assert bench.acquire(count=3) == [0, 1, 2]
    bench.wait(10)
    assert bench.settle("accept", [0], session="somebody") == []
    assert bench.settle("accept", [3], session="somebody") == []  # not even its turn
    assert bench.acquire() == [1, 2]
    bench.settle("accept", [1, 2], count=2)
    assert bench.stored.progress.start_offset == 4


def test_accepting_counts_before_the_record_is_read_and_not_beyond_the_log():
    bench = Bench([None] * 5)
    assert bench.settle("accept", [1, 4, 5, 10**15]) == [5, 10**15]
    assert bench.finished == ((1, 1), (4, 4))
    bench.read()
    assert bench.acquire() == [0, 2, 3]


def test_a_settlement_may_be_asked_again():
    bench = Bench([None] * 4)
    bench.read()
    bench.acquire()
    for kind, offset in [("accept", 0), ("reject", 1), ("release", 2)]:
        assert bench.settle(kind, [offset]) == []
        assert bench.settle(kind, [offset]) == []
    assert bench.settle("accept", [1]) == [1]
    assert bench.settle("reject", [0, 2]) == [0, 2]
    assert bench.settle("release", [0, 1]) == [0, 1]
    assert bench.settle("renew", [0, 1, 2]) == [0, 1, 2]
    bench.wait(1_000)
    assert bench.deliveries() == [(2, 2, 2, 1, "")]
    assert bench.settle("release", [2]) == [2]
    assert bench.settle("accept", [2]) == [2]


def test_a_dropped_record_is_not_accepted_later():
    bench = Bench([None] * 2, end_action="drop")
    bench.read()
    bench.acquire()
    bench.settle("reject", [0])
    assert bench.state(0) is None
    assert bench.settle("reject", [0]) == []
    assert bench.settle("accept", [0]) == [0]
    bench.load("s")
    assert bench.settle("accept", [0]) == [0]


def test_what_is_far_ahead_of_the_window_is_not_remembered():
    bench = Bench([None] * 2)
    bench.queue.end_offset = 10**8
    assert bench.settle("accept", [10**7]) == [10**7]


def test_an_endless_range_is_refused_at_once():
    bench = Bench([None] * 2)
    settlement = Settlement(range(2**62), 1, "accept")
    assert bench.queue.settle("s", settlement, 0, 0)[0][:2] == (0, 2**62 - 1)


def test_a_renewed_lock_begins_anew():
    bench = Bench([None] * 2, lock_duration_ms=100)
    bench.read()
    bench.acquire()
    bench.wait(60)
    assert bench.settle("renew", [0]) == []
    bench.wait(60)
    assert [bench.state(0), bench.state(1)] == ["in_flight", "available"]
    bench.wait(40)
    assert bench.state(0) == "available"


def test_returned_records_have_not_failed():
    bench = Bench([None])
    bench.read()
    bench.acquire()
    bench.settle("release", [0], is_returned=True)
    assert bench.deliveries() == [(0, 0, 2, 0, "")]
    assert bench.queue.describe_record(0).failure_count == 0


@pytest.mark.parametrize("kind", ["accept", "release", "reject"])
def test_an_answer_waits_for_the_write_that_has_it(kind):
    bench = Bench([None])
    bench.read()
    bench.acquire()
    queue = bench.queue
    assert queue.pending_change == queue.written_change
    bench.settle(kind, [0], writes=False)
    wanted = queue.pending_change
    assert queue.written_change < wanted
    queue.take_change()
    bench.settle(kind, [0], writes=False)
    assert queue.pending_change == wanted
    assert queue.take_change() is None
    queue.on_not_written()
    assert queue.written_change < wanted
    bench.write()
    assert queue.written_change >= wanted
    assert bench.stored.progress.start_offset == 1
