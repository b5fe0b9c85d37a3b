"""Delays, retries and blocked keys in tiny pages, with failed and partial writes, against what workers were told."""

from __future__ import annotations

import random

import pytest
from sizes import sized

from logcluster.broker.queues.truncation import cut_to
from logcluster.core.coordinators.queues import parts
from logcluster.core.queues import pages, parking
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.length_limits import RecordSizes
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.queues import QueuePolicy, StoredQueue
from logcluster.wire.queue_records import history_from_message, history_to_message

WALL_MS = 1_000_000


@pytest.fixture(autouse=True)
def _tiny_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_LENGTH", 4)
    monkeypatch.setattr(parts, "PART_SIZE_BYTES_MAX", 400)
    for name in ("RESIDENT_COUNT_MAX", "RESIDENT_COUNT_MIN", "SOON_COUNT_MAX"):
        monkeypatch.setattr(parking, name, 1)
    for name in ("RECALLED_COUNT_MAX", "RECALLED_PER_KEY_MAX"):
        monkeypatch.setattr(parking, name, 2)


class Partition:
    def __init__(self, keys, delays, *, order="none", expiries=(), **policy):
        self.keys, self.order, self.expiries = keys, order, expiries
        self.delays = [(offset, WALL_MS + delay_ms, 0) for offset, delay_ms in enumerate(delays) if delay_ms]
        self.policy = QueuePolicy(failure_count_limit=10**6, lock_duration_ms=10**9, **policy)
        self.progress, self.records, self.now_ms, self.wall_ms = None, {}, 0, WALL_MS
        self.load()
        self.write()

    def load(self, end_offset=10**6):
        stored, _ = cut_to(StoredQueue(progress=self.progress, records=tuple(self.records.values())), end_offset)
        self.core = QueuePartitionState(
            stored,
            policy=self.policy,
            order=self.order,
            start_offset=0,
            end_offset=len(self.keys),
            random=lambda: 0,
            now_ms=self.now_ms,
        )
        self.core.open_session("s")

    def read(self, count=10**6):
        offsets = range(self.core.read_offset, min(self.core.read_offset + count, len(self.keys)))
        self.core.add(
            offsets,
            self.keys[offsets.start : offsets.stop],
            next_offset=offsets.stop,
            expiries=[item for item in self.expiries if item[0] in offsets],
            delays=[item for item in self.delays if item[0] in offsets],
            wall_ms=self.wall_ms,
        )

    def store(self, part):
        for offset in part.removed_offsets:
            self.records.pop(offset, None)
        self.records.update({one.offset: history_from_message(history_to_message(one)) for one in part.records})

    def write(self, meanwhile=lambda: None):
        while (change := self.core.take_change()) is not None:
            meanwhile()
            self.store(change)
            self.progress = change.progress
            self.core.on_written()
        self.core.check()

    def wait(self, time_ms):
        self.now_ms += time_ms
        self.wall_ms += time_ms
        self.core.expire(self.now_ms, self.wall_ms)

    def acquire(self, count=100):
        return self.core.acquire("s", count, self.now_ms, self.wall_ms).offsets

    def settle(self, offset, kind="accept", count=1, **how):
        assert not self.core.settle("s", Settlement([offset], count, kind, **how), self.now_ms, self.wall_ms)

    def drain(self):
        taken = []
        while offsets := self.acquire():
            taken += offsets
            for offset in offsets:
                self.settle(offset, count=self.core.describe_record(offset).delivery_count)
            self.write()
        return taken


@pytest.mark.parametrize("order", ["none", "key"])
@pytest.mark.parametrize("seed", sized(small=range(10), medium=range(10, 20), long=range(20, 60)))
def test_no_record_is_early_late_lost_or_out_of_order(seed, order):
    draw = random.Random(seed)
    keys = [draw.choice([None, 1, 1, 1, 2, 257, 1_000 + offset]) for offset in range(60)]
    due = {offset: draw.choice([0, 9_000, draw.randrange(30_000)]) for offset in range(60)}
    partition = Partition(keys, due.values(), order=order, redelivery=draw.choice(["plain", "backoff"]))
    counts, held, parked_count = dict.fromkeys(due, 1), [], 0

    def available():
        first = {keys[offset]: offset for offset in reversed(due) if order == "key" and keys[offset] is not None}
        return {one for one in due if due[one] <= partition.now_ms and first.get(keys[one], one) == one} - set(held)

    def acquire(count):
        offsets = partition.acquire(count)
        assert set(offsets) <= available()
        assert all(partition.core.describe_record(offset).delivery_count == counts[offset] for offset in offsets)
        held.extend(offsets)
        return offsets

    for _ in range(200):
        partition.wait(draw.choice([0, 0, 10, 900]))
        core, action = partition.core, draw.random()
        if action < 0.15:
            partition.read(draw.randint(1, 9))
        elif action < 0.3:
            acquire(draw.randint(1, 4))
        elif action < 0.55 and held:
            offset = held.pop(draw.randrange(len(held)))
            if delay_ms := draw.choice([0, 0, 500, 6_000]):
                partition.settle(offset, "release", counts[offset], delay_ms=delay_ms)
                due[offset], counts[offset] = partition.now_ms + delay_ms, counts[offset] + 1
            else:
                partition.settle(offset, "accept", counts[offset])
                del due[offset]
            partition.write(lambda: partition.core.parking.sweep(partition.wall_ms))
        elif action < 0.75:
            core.shrink()
            core.parking.sweep(partition.wall_ms)
        elif action < 0.78:
            if core.decide(offset := draw.randrange(60), "drop"):
                del due[offset]
                partition.write()
        elif action < 0.82:
            while acquire(100):
                pass
            assert not [offset for offset in available() if offset < core.read_offset]
        elif (change := core.take_change()) is not None:
            ahead, _ = parts.split_change(change)
            for part in ahead[: draw.randint(0, len(ahead))]:
                partition.store(part)
            if action < 0.9:
                partition.wait(draw.choice([0, 3_000]))
                core.on_not_written()
            else:
                partition.load()
                held.clear()
        partition.core.check()
        assert partition.core.describe().depth == len(due)
        parked_count += partition.core.parked.count
    partition.load()
    partition.read()
    partition.wait(0)
    assert partition.core.leases.delayed_count(partition.wall_ms) == sum(ms > partition.now_ms for ms in due.values())
    partition.wait(40_000)
    assert sorted(partition.drain()) == list(due)
    assert parked_count
    assert (partition.records, partition.core.parked.size_bytes) == ({}, 0)


def parked(key=None, **options):
    """Ten records with a delay of ten seconds, all in stored pages."""
    partition = Partition([key] * 10, [10_000] * 10, **options)
    partition.read()
    partition.wait(0)
    partition.core.parking.sweep(WALL_MS)
    partition.write()
    assert partition.core.parked.count >= 9
    return partition


@pytest.mark.parametrize("order", ["none", "key"])
@pytest.mark.parametrize("how", ["purge", "delete", "compact", "retention", "overflow", "ttl"])
def test_parked_records_end_like_others(how, order):
    partition = parked(7, order=order, expired_action="drop", end_action="drop")
    core = partition.core
    {
        "purge": lambda: core.waiting.purge(10),
        "delete": lambda: core.forget_deleted(6),
        "compact": lambda: core.forget_compacted(range(6)),
        "retention": lambda: core.expire_below(6, 100),
        "overflow": lambda: core.waiting.end_oldest(6, "overflow"),
        "ttl": lambda: core.set_expiries([(offset, WALL_MS + 1) for offset in range(6)]),
    }[how]()
    partition.wait(1)
    partition.write()
    partition.load()
    partition.wait(10_000)
    assert partition.drain() == ([] if how == "purge" else [6, 7, 8, 9])
    assert not partition.records


def test_parked_records_are_described_and_measured():
    core, sizes = parked(7, order="key").core, RecordSizes(0)
    assert (core.describe().oldest_offset, core.describe().delayed_count) == (0, 10)
    assert (core.describe_record(5).not_before_ms, core.is_finished(5)) == (WALL_MS + 10_000, False)
    sizes.add(range(1, 10), [3] * 9, 10)
    assert core.waiting.measure(sizes) == ((10, 27), [0])
    core.waiting.forget_finished(sizes, {0: 5})
    assert core.waiting.measure(sizes) == ((10, 32), [])


def test_new_records_do_not_inherit_the_delays_of_truncated_ones():
    partition = parked()
    partition.delays = []
    partition.load(end_offset=6)
    partition.read()
    assert partition.drain() == [6, 7, 8, 9]
    assert partition.core.describe().depth == 6


@pytest.mark.parametrize("is_new_leader", [False, True])
def test_a_clock_that_is_set_back_does_not_lengthen_delays(is_new_leader):
    partition = parked()
    partition.wall_ms -= 500_000
    if is_new_leader:
        partition.load()
    partition.wait(0)
    partition.wait(9_999)
    assert partition.drain() == []
    partition.wait(1)
    assert len(partition.drain()) == 10


def test_key_order_survives_a_time_without_it():
    partition = Partition([7] * 6, [10_000, 10_000, 0, 0, 0, 0], order="key")
    partition.read()
    partition.core.parking.sweep(WALL_MS)
    for partition.order in ("none", "key"):  # an operator's request loads a queue that has no workers unordered
        partition.write()
        partition.load()
        partition.wait(0)
    assert partition.drain() == []
    partition.wait(10_000)
    assert partition.drain() == list(range(6))


def test_a_worker_can_settle_a_record_whose_recall_was_not_stored():
    partition = parked()
    partition.load()
    partition.settle(5)
    assert partition.core.is_finished(5)


@pytest.mark.parametrize("has_failed_write", [False, True])
def test_a_record_that_is_recalled_before_its_parking_is_stored_is_not_removed(has_failed_write, monkeypatch):
    partition = Partition([None] * 3, [10_000] * 3)
    core = partition.core
    with monkeypatch.context() as patch:  # so that the records are first stored one by one
        patch.setattr(parking, "RESIDENT_COUNT_MAX", 3)
        partition.read()
        partition.write()
    assert core.parking.sweep(WALL_MS)
    if has_failed_write:
        core.take_change()
    partition.wait(10_000)
    if has_failed_write:
        core.on_not_written()
    change = core.take_change()
    assert [one.offset for one in change.records if one.offset not in change.removed_offsets] == [0, 1, 2]
