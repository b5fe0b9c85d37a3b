"""The memory that queues and message IDs are charged for is close to what they take."""

import gc
import random
import tracemalloc
from contextlib import contextmanager

import pytest
from support.core.queue_bench import Bench

from logcluster.core.queues import message_ids
from logcluster.core.queues.memory import Pressure, pressure_on
from logcluster.core.queues.message_ids import MessageIds, digest_of
from logcluster.core.rights.pools import Pool

COUNT = 4_000


@contextmanager
def close_to(estimate):
    tracemalloc.start()
    try:
        yield
        assert 0.6 < estimate() / tracemalloc.get_traced_memory()[0] < 1.6
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("order", ["none", "key"])
@pytest.mark.parametrize("state", ["read", "leased", "delayed"])
def test_the_size_of_records(order, state):
    core = Bench([], order=order).queue
    with close_to(lambda: core.size_bytes):
        for first in range(0, COUNT, 10):
            offsets = range(first, first + 10)
            core.add(
                offsets,
                offsets if order == "key" else [None] * 10,
                next_offset=offsets.stop,
                expiries=[(offset, 10**12 + offset) for offset in offsets],
                delays=[(offset, 10**9 + offset, 0) for offset in offsets if state == "delayed"],
            )
            if state == "leased":
                core.lease(10, 1_000, 0, 0, 1)
            if core.take_change():
                core.on_written()


def test_finished_records_leave_no_memory_behind():
    bench = Bench(list(range(COUNT)), expiries=[(offset, 10**12) for offset in range(COUNT)])
    core = bench.queue
    tracemalloc.start()
    try:
        bench.read()
        core.leases.delete([lease[:2] for lease in core.lease(COUNT, 1_000, 0, 0, 1)], "never")
        bench.write()
        core.shrink()
        gc.collect()  # empties the interpreter's free lists
        assert tracemalloc.get_traced_memory()[0] < 10 * COUNT
    finally:
        tracemalloc.stop()


def test_pressure_falls_only_on_the_user_who_holds_much():
    pool, levels = Pool("pool", 1_000), []
    for size in (250, 100, 150, 200):
        pool.add("a", size)
        levels.append(pressure_on(pool, "a", pool.held_by("a")))
    assert (levels, pressure_on(pool, "b", 0)) == (list(Pressure), Pressure.NONE)


def test_one_full_queue_leaves_its_owners_other_queues_some_room():
    pool = Pool("pool", 1_000)
    pool.add("a", 650)
    assert [pressure_on(pool, "a", size) for size in (640, 10)] == [Pressure.EXHAUSTED, Pressure.SHORT]
    pool.add("a", 101)
    assert pressure_on(pool, "a", 111) is Pressure.EXHAUSTED


@pytest.mark.parametrize(("pressure", "length"), [(Pressure.FRUGAL, 1_000), (Pressure.SHORT, 100)])
def test_reasons_are_shortened_at_the_share(pressure, length):
    bench = Bench([None])
    bench.read()
    bench.queue.set_pressure(pressure)
    bench.settle("release", bench.acquire(), reason="x" * 2_000)
    assert [record.last_reason for record in bench.stored.records] == ["x" * length]


@pytest.mark.parametrize(("pressure", "count"), [(Pressure.SHORT, 300), (Pressure.EXHAUSTED, 100)])
def test_an_exhausted_queue_restores_few_claims_and_delivers_the_rest_again(pressure, count):
    bench = Bench([None] * 300, sessions=("s", "other"))
    bench.queue.set_pressure(pressure)
    for first in range(0, 300, 60):
        bench.queue.claim("s", first, first + 59, 1, bench.now_ms)
    bench.read()
    assert bench.queue.held_count("s") == count
    assert list(bench.acquire("other", 300)) == list(range(count, 300))


def test_less_is_read_ahead_under_pressure():
    bench = Bench([None] * 1_000, order="none")
    bench.read(256)
    assert bench.queue.room()
    bench.queue.set_pressure(Pressure.FRUGAL)
    assert not bench.queue.room()
    bench.acquire(count=1)
    assert bench.queue.room()


def test_an_exhausted_queue_reads_on_until_it_has_parked_a_little_more():
    core = Bench([], order="none").queue
    has_room = []
    for pressure, pages in [(Pressure.SHORT, 100), *[(Pressure.EXHAUSTED, 20)] * 2, (Pressure.SHORT, 1)]:
        core.set_pressure(pressure)
        offsets = range(core.read_offset, core.read_offset + 512 * pages, 512)
        core.add(offsets, [None] * pages, next_offset=offsets.stop, delays=[(offset, 10**9, 0) for offset in offsets])
        has_room.append(core.room() > 0)
    assert has_room == [True, True, False, True]


def test_priorities_are_scanned_less_far_under_pressure():
    core = Bench([], order="none", priority_max=3).queue
    assert core.priorities.scan_end(10**9) > 1_000_000
    core.set_pressure(Pressure.FRUGAL)
    assert core.priorities.scan_end(10**9) == 4_000


def test_an_overdrawn_pool_exhausts_all_but_small_users():
    pool = Pool("pool", 1_000)
    for user, size in {"a": 510, "b": 510, "c": 510, "small": 10}.items():
        pool.add(user, size)
    assert [pressure_on(pool, user, 10) for user in ("a", "small")] == [Pressure.EXHAUSTED, Pressure.NONE]


def test_gaps_locks_claims_and_priorities_are_charged():
    core = Bench([None] * 2_000, order="none", priority_max=3).queue
    for step in (
        lambda: core.priorities.scan([(0, 1, 0), (1_500, 1, 0)], 2_000),
        lambda: core.add([0], [None], next_offset=1),
        lambda: core.acquire("s", 1, 0, 0),
        lambda: core.claim("s", 1_900, 1_900, 1, 0),
        lambda: core.add((), (), next_offset=10),
    ):
        before = core.size_bytes
        step()
        assert core.size_bytes > before


def test_at_the_share_records_are_parked_early_and_recalled_slowly():
    bench = Bench([], order="none")
    core, offsets = bench.queue, range(0, 6_400, 32)
    core.set_pressure(Pressure.SHORT)
    delays = [(offset, bench.wall_ms + 5_000, 0) for offset in offsets]
    core.add(offsets, [None] * 200, next_offset=offsets.stop, delays=delays, wall_ms=bench.wall_ms)
    assert core.parked.count == 190
    assert core.size_bytes > core.parked.size_bytes
    bench.wait(5_000)
    assert 100 <= core.ready_count < 120


def test_at_the_share_few_records_are_taken_ahead():
    bench = Bench([None] * 300, order="none", priority_max=3)
    bench.queue.priorities.scan([(offset, 1, 0) for offset in range(300)], 300)
    bench.acquire(count=100)
    assert bench.queue.ready_count == 200
    bench.queue.set_pressure(Pressure.SHORT)
    assert not bench.queue.ready_count


def test_the_size_of_message_ids():
    ids = MessageIds()
    with close_to(lambda: ids.size_of("a")):
        for offset in range(10_000):
            ids.add(digest_of(b"%d" % offset), offset, 10**12, "a")


def test_message_ids_behave_like_a_list(monkeypatch):
    monkeypatch.setattr(message_ids, "_BUCKET_COUNT", 4)
    draw, ids, model = random.Random(1), MessageIds(), []
    for step in range(1_000):
        digest = digest_of(b"%d" % draw.randrange(40))
        assert ids.find(digest) == {entry[0]: entry[1:3] for entry in model}.get(digest)
        model.append((digest, 2**40 + step, step, draw.choice("ab")))
        ids.add(*model[-1])
        ids.forget_older(age_ms := draw.randrange(100), 0, step + 1)
        model = [entry for entry in model if entry[2] > step - age_ms]
        assert len(ids) == len(model)
        assert {user for user, size in ids.sizes().items() if size} == {entry[3] for entry in model}
