"""The cost of one record does not grow with the number of records that wait. Costs are counted in executed lines."""

import random
import sys
import tracemalloc

import pytest
from support.core.queue_bench import Bench

from logcluster.core.queues.offset_set import OffsetSet
from logcluster.model.ids import TopicId
from logcluster.model.queues import DeadLetterBatch

STEP = 50


def lines_of(work):
    count = 0

    def trace(frame, event, argument):
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def ended(count, kind, **policy):
    bench = Bench([None] * count, order="none", **policy)
    bench.read()
    bench.settle(kind, bench.acquire(count=count))
    return bench


def dead_letter_batch(count):
    queue = ended(count, "reject").queue

    def work():
        offsets = tuple(state.offset for state in queue.letters.waiting(STEP))
        place = {"topic": "dlq", "topic_id": TopicId(b"d" * 16), "partition": 0}
        queue.letters.begin(DeadLetterBatch(producer_id=1, producer_epoch=0, base_sequence=0, offsets=offsets, **place))
        queue.letters.finish()

    return work


def retries_of_one_batch(count):
    queue = ended(count, "release").queue
    return lambda: queue.unfinished(0, STEP)


def claims_of_one_batch(count):
    bench = Bench([None] * count, order="none")
    bench.queue.claim("s", 0, count - 1, 1, bench.now_ms)
    return lambda: bench.queue.add(range(STEP), [None] * STEP, next_offset=STEP)


@pytest.mark.parametrize("prepare", [dead_letter_batch, retries_of_one_batch, claims_of_one_batch])
def test_a_step_costs_the_same_with_ten_times_as_many_records(prepare):
    assert lines_of(prepare(5_000)) <= 1.2 * lines_of(prepare(500))


@pytest.mark.parametrize("is_accepted", [True, False])
def test_finished_records_leave_nothing_in_memory(is_accepted):
    bench = Bench([], order="none")
    queue = bench.queue

    def pass_through(first):
        offsets = range(first, first + 1_000)
        expiries = [(offset, bench.wall_ms + 10**9) for offset in offsets] if is_accepted else ()
        queue.add(offsets, [None] * len(offsets), next_offset=offsets.stop, expiries=expiries)
        if is_accepted:
            bench.settle("accept", bench.acquire(count=1_000))
            queue.next_deadline_ms(bench.now_ms, bench.wall_ms)  # as the broker does after each change
        else:
            assert all(queue.decide(offset, "drop") for offset in offsets)
            bench.write()

    def size_after(firsts):
        for first in firsts:
            pass_through(first)
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = size_after(range(0, 6_000, 1_000))
        assert size_after(range(6_000, 24_000, 1_000)) - before < 500_000
    finally:
        tracemalloc.stop()


def test_an_offset_set_agrees_with_a_sorted_set():
    generator = random.Random(1)
    offsets, model = OffsetSet(), set()
    for _ in range(3_000):
        offset = generator.randrange(generator.choice((20, 2_000)))
        is_added = generator.random() < 0.4
        for each in (offsets, model):
            (each.add if is_added else each.discard)(offset)
        low, high = sorted(generator.sample(range(2_100), 2))
        expected = sorted(offset for offset in model if low <= offset < high)
        assert offsets.first(40, from_offset=low, below_offset=high) == expected[:40]
        assert (len(offsets), offsets.smallest(), offset in offsets) == (
            len(model),
            min(model, default=None),
            offset in model,
        )
