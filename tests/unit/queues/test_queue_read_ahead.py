"""Keeping records one by one is for what helps somebody: it costs a stored record each."""

from __future__ import annotations

from support.core.queue_bench import Bench


def test_the_backlog_of_a_few_busy_keys_is_not_kept_one_by_one():
    """There is nothing behind it for the workers that wait."""
    bench = Bench([1, 2, 3, 4] * 2_500, in_flight_count_max=100)
    for _ in range(200):
        bench.read(min(len(bench.keys), bench.queue.read_offset + bench.queue.room()))
        offsets = bench.acquire()
        assert len(offsets) == 4
        bench.wait(900)
        bench.settle("accept", offsets)
        assert bench.stored.records == ()


def test_a_sleeping_key_with_a_long_backlog_is_passed_all_the_same():
    bench = Bench([1] * 3_000 + [None] * 99, in_flight_count_max=100, lock_duration_ms=10**9)
    bench.read(bench.queue.room())
    assert bench.acquire() == [0]
    found = []
    for _ in range(100):
        bench.wait(1_000)
        bench.read(min(len(bench.keys), bench.queue.read_offset + bench.queue.room()))
        found += bench.acquire()
    assert found == list(range(3_000, 3_099))


def test_records_that_are_with_workers_as_far_as_allowed_are_not_kept_one_by_one():
    bench = Bench([None] * 5_000, in_flight_count_max=1_000)
    bench.read()
    assert len(bench.acquire(count=1_000)) == 1_000
    for _ in range(20):
        bench.wait(500)
    assert bench.stored.records == ()
