"""How far a queue reads ahead, and that stuck records hold up nobody."""

from unittest.mock import patch

import pytest
from support.core.queue_bench import Bench

from logcluster.core.queues import read_ahead
from logcluster.model.queues import QueuePolicy


@pytest.fixture(autouse=True)
def small_limits():
    with patch.object(read_ahead, "OPEN_COUNT_MIN", 10), patch.object(read_ahead, "KEPT_COUNT_MAX", 18):
        yield


def read(bench):
    """As much as the queue wants."""
    while (room := bench.queue.room()) and bench.queue.read_offset < len(bench.keys):
        bench.read(min(bench.queue.read_offset + room, len(bench.keys)))


def test_no_more_are_in_flight_than_the_policy_says():
    bench = Bench([None] * 20, in_flight_count_max=5)
    read(bench)
    assert bench.queue.ready_count == 5
    assert bench.acquire(count=4) == [0, 1, 2, 3]
    assert bench.acquire() == [4]
    assert bench.acquire() == []
    bench.settle("accept", [2])
    assert bench.acquire() == [5]


def test_a_slow_record_does_not_stop_the_window():
    bench = Bench([None] * 500, in_flight_count_max=10, lock_duration_ms=10**9)
    read(bench)
    assert bench.acquire(count=1) == [0]
    seen = []
    for _ in range(300):
        read(bench)
        offsets = bench.acquire()
        seen += offsets
        bench.settle("accept", offsets)
        bench.wait(100)
    assert seen == list(range(1, 500))
    assert [record.offset for record in bench.stored.records] == [0]
    assert bench.stored.progress.start_offset == 500
    assert bench.settle("accept", [0]) == []
    assert bench.stored.records == ()


def test_a_sleeping_key_does_not_stop_the_others_until_too_much_waits_for_it():
    bench = Bench([1, 1, 2, 3] * 100, in_flight_count_max=10, lock_duration_ms=10**9)
    read(bench)
    assert bench.acquire(count=1) == [0]
    seen = []
    for _ in range(200):
        read(bench)
        offsets = bench.acquire()
        seen += offsets
        bench.settle("accept", offsets)
        bench.wait(100)
    description = bench.queue.describe()
    assert description.is_full
    assert description.set_aside_count == 18
    assert len(seen) >= 18
    assert bench.queue.room() == 0
    bench.settle("accept", [0])
    assert bench.acquire() == [1]
    assert not bench.queue.describe().is_full


def test_quick_records_are_not_kept_one_by_one():
    bench = Bench([1] * 200, in_flight_count_max=10)
    for _ in range(200):
        read(bench)
        offsets = bench.acquire()
        bench.wait(100)
        bench.settle("accept", offsets)
        assert bench.stored.records == ()
    assert bench.queue.describe().depth == 0


def test_what_nobody_has_asked_for_is_not_slow():
    bench = Bench([None] * 30, in_flight_count_max=10)
    read(bench)
    bench.wait(1_000)
    bench.wait(1_000)
    assert bench.stored.records == ()
    bench.acquire(count=1)
    bench.wait(100)  # nor is what has just been handed out
    assert bench.stored.records == ()


def test_who_waits_for_a_write_is_not_slow():
    bench = Bench([1] * 30, in_flight_count_max=10)
    read(bench)
    bench.acquire()
    bench.settle("accept", [0], writes=False)
    read(bench)
    for _ in range(2):
        bench.queue.expire(bench.now_ms, bench.wall_ms)
    assert bench.queue.describe().set_aside_count == 0


def test_a_gap_that_no_window_can_hold_is_stepped_over():
    bench = Bench([None] * 3)
    bench.queue.end_offset = 10**12 + 1
    bench.read()
    bench.acquire(count=1)
    bench.queue.add([5 * 10**11], [None], next_offset=10**12)
    bench.write()
    assert bench.queue.read_offset == 10**12
    assert bench.acquire() == [1, 2, 5 * 10**11]
    bench.load("s")
    bench.wait(1_000)
    assert bench.acquire() == [0, 1, 2, 5 * 10**11]


def test_gaps_are_finished():
    bench = Bench([None] * 10)
    bench.queue.add([2, 5], [None, None], next_offset=10)
    assert bench.acquire() == [2, 5]
    bench.settle("accept", [5])
    assert bench.stored.progress.start_offset == 2
    assert bench.finished == ((3, 9),)
    assert bench.queue.describe().depth == 1


def test_a_batch_that_begins_before_the_start_offset_is_taken_from_there():
    bench = Bench([None] * 10)
    bench.read(5)
    bench.settle("accept", bench.acquire())
    bench.load("s")
    bench.wait(1_000)
    bench.queue.add(range(10), [None] * 10, next_offset=10)
    assert bench.acquire() == [5, 6, 7, 8, 9]


def test_a_queue_hands_nothing_out_before_its_beginning_is_stored():
    """Or the next leader could begin somewhere else."""
    bench = Bench([None], writes=False)
    bench.read()
    assert bench.acquire() == []
    bench.write()
    assert bench.stored.progress.start_offset == 0
    assert bench.acquire() == [0]


def test_a_paused_queue_hands_nothing_out():
    bench = Bench([None] * 2)
    bench.read()
    bench.queue.policy = QueuePolicy(is_paused=True)
    assert bench.acquire() == []
    assert bench.queue.ready_count == 0
    bench.queue.policy = QueuePolicy()
    assert bench.acquire() == [0, 1]
