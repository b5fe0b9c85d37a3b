"""What is written: one change at a time, and what a refused one had is in the next."""

from dataclasses import replace

from support.core.queue_batches import batch
from support.core.queue_bench import Bench

from logcluster.model.queues import QueueRecordState


def test_one_change_is_on_its_way():
    bench = Bench([None] * 2)
    bench.read()
    bench.acquire()
    bench.settle("accept", [0], writes=False)
    assert bench.queue.take_change().progress.start_offset == 1
    bench.settle("accept", [1], writes=False)
    assert bench.queue.take_change() is None
    bench.queue.on_written()
    assert bench.queue.take_change().progress.start_offset == 2
    bench.queue.on_written()
    assert bench.queue.take_change() is None


def test_a_refused_change_comes_again():
    bench = Bench([None] * 3)
    bench.read()
    bench.acquire()
    bench.settle("reject", [0, 1])
    bench.settle("release", [2], writes=False)
    bench.settle("accept", [2], session="t", writes=False)
    bench.queue.decide(1, "drop")
    refused = bench.queue.take_change()
    assert refused.removed_offsets == (1,)
    bench.queue.on_not_written()
    assert bench.queue.take_change() == refused
    bench.queue.on_written()
    bench.queue.letters.begin(batch((0,)))
    assert bench.queue.take_change().progress.dead_letters == batch((0,))
    bench.queue.on_not_written()
    assert bench.queue.take_change().progress.dead_letters == batch((0,))


def test_a_refused_history_comes_again():
    bench = Bench([None] * 2)
    bench.read()
    bench.acquire()
    bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
    assert [record.offset for record in bench.queue.take_change().records] == [0, 1]
    bench.settle("accept", [1], session="t", writes=False)
    bench.queue.on_not_written()
    change = bench.queue.take_change()
    assert [record.offset for record in change.records] == [0]
    assert change.removed_offsets == (1,)  # nobody need know that it never was there


def test_histories_of_a_write_that_came_to_no_end_do_no_harm():
    bench = Bench([None] * 3)
    kept = [QueueRecordState(offset=offset, delivery_count=1) for offset in (1, 10**12)]
    bench.stored = replace(bench.stored, records=tuple(kept))
    bench.load("s")
    assert [record.offset for record in bench.stored.records] == [1]
    bench.read()
    assert bench.deliveries() == [(0, 0, 1, 0, ""), (1, 1, 2, 0, ""), (2, 2, 1, 0, "")]


def test_only_the_last_endings_are_remembered():
    bench = Bench([None] * 1_000, end_action="drop", in_flight_count_max=1_000)
    bench.read()
    bench.acquire(count=1_000)
    bench.settle("reject", range(1_000))
    assert bench.stored.progress.rejected_offsets == tuple(range(800, 1_000))
