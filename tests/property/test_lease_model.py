"""Random leases, deletions, failed writes and leader changes against a simple model of what clients were told."""

from __future__ import annotations

import itertools
import random
from dataclasses import replace

import pytest

from logcluster.broker.queues.truncation import cut_to
from logcluster.core.queues import lease_runs
from logcluster.core.queues.attempts import attempt_of
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.queues import QueuePolicy, StoredQueue
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.queue_records import (
    history_from_message,
    history_to_message,
    progress_from_message,
    progress_to_message,
)

RECORD_COUNT = 60
WALL_MS = 1_000_000
TRANSACTION = TransactionIdentity("t", 1, 0)


class Partition:
    """A queue partition whose state passes through the stored encoding."""

    def __init__(self, keys, *, order="none", delays=(), **policy):
        self.keys, self.order, self.delays = keys, order, delays
        self.policy = QueuePolicy(failure_count_limit=10**6, **policy)
        self.progress, self.records, self.now_ms = None, {}, 0
        self.attempts = itertools.count(0, -1)
        self.load()
        self.write()

    @property
    def times(self):
        return self.now_ms, WALL_MS + self.now_ms

    @property
    def stored(self):
        return StoredQueue(progress=self.progress, records=tuple(self.records.values()))

    def load(self, stored=None, clock_offset_ms=0):
        count = len(self.keys)
        self.core = QueuePartitionState(
            stored or self.stored,
            policy=self.policy,
            order=self.order,
            start_offset=0,
            end_offset=count,
            random=lambda: 0,
            now_ms=self.now_ms,
            wall_ms=self.times[1] + clock_offset_ms,
        )
        self.core.add(range(count), self.keys, next_offset=count, delays=self.delays, wall_ms=self.times[1])

    def write(self):
        while (change := self.core.take_change()) is not None:
            self.progress = progress_from_message(progress_to_message(change.progress))
            self.records.update({one.offset: history_from_message(history_to_message(one)) for one in change.records})
            for offset in change.removed_offsets:
                del self.records[offset]
            self.core.on_written()

    def lease(self, count, duration_ms):
        return self.core.lease(count, duration_ms, next(self.attempts), *self.times)


@pytest.mark.parametrize("redelivery", ["plain", "backoff"])
@pytest.mark.parametrize("order", ["none", "key"])
@pytest.mark.parametrize("seed", range(10))
def test_stored_leases_hide_records_and_keep_their_order(monkeypatch, seed, order, redelivery):
    monkeypatch.setattr(lease_runs, "RUNS_MAX", 3)
    draw = random.Random(seed)
    keys = [draw.choice([None, 1, 1, 2, 3]) for _ in range(RECORD_COUNT)]
    hidden = {offset: draw.randrange(3_000) if draw.random() < 0.2 else 0 for offset in range(RECORD_COUNT)}
    delays = [(offset, WALL_MS + until_ms, 0) for offset, until_ms in hidden.items() if until_ms]
    partition = Partition(keys, order=order, delays=delays, redelivery=redelivery)
    counts, receipts = dict.fromkeys(hidden, 0), []

    def receive(count, duration_ms):
        now_ms = partition.now_ms
        leases = partition.lease(count, duration_ms)
        offsets = [lease.offset for lease in leases]
        for offset, delivery_count, _ in leases:
            assert hidden[offset] <= now_ms
            assert delivery_count == counts[offset] + 1
            for other in hidden if order == "key" and keys[offset] is not None else ():
                if keys[other] == keys[offset] and other not in offsets:
                    assert other > offset
                    assert not counts[other] or hidden[other] <= now_ms
        for offset, delivery_count, _ in leases:
            hidden[offset], counts[offset] = now_ms + duration_ms, delivery_count
            receipts.append((offset, delivery_count))
        return offsets

    for _ in range(150):
        partition.now_ms += draw.choice([0, 10, 200])
        core, action = partition.core, draw.random()
        core.expire(*partition.times)
        offset, count = draw.choice(receipts[-15:]) if receipts else (None, 0)
        is_current = offset in hidden and counts[offset] == count and hidden[offset] > partition.now_ms
        if action < 0.4 or offset is None:
            receive(draw.randint(1, 6), draw.choice([0, 300, 2_000]))
        elif action < 0.6:
            assert (core.leases.delete([(offset, count)], "never") == ["done"]) == is_current
            if is_current:
                del hidden[offset]
        elif action < 0.8:
            duration_ms = draw.choice([0, 500])
            assert (core.leases.change(offset, count, duration_ms, *partition.times) == "done") == is_current
            if is_current:
                hidden[offset] = partition.now_ms + duration_ms
        elif action < 0.9:
            core.leases.give_back(partition.lease(3, 9_000))
        else:
            partition.lease(5, 9_000)  # the leader fails before it has stored this
            partition.load()
        if draw.random() < 0.2 and partition.core.take_change() is not None:
            partition.core.on_not_written()
        partition.write()
        partition.core.check()
    partition.now_ms += 10_000
    partition.core.expire(*partition.times)
    partition.write()
    while offsets := receive(10, 1_000):
        partition.core.leases.delete([(offset, counts[offset]) for offset in offsets], "never")
        partition.write()
        for offset in offsets:
            del hidden[offset]
    assert not hidden
    assert (partition.records, partition.progress.leases) == ({}, b"")
    assert not partition.core.leases._attempts


class Workers:
    """Random calls of workers, and what their results must be."""

    def __init__(self, draw, **options):
        self.draw, self.keys = draw, [draw.choice([None, 1, 2, 3]) for _ in range(RECORD_COUNT)]
        self.partition = Partition(self.keys, retry_backoff_ms=0, **options)
        self.counts = dict.fromkeys(range(RECORD_COUNT), 0)
        self.deadlines, self.accepted, self.receipts = {}, set(), []

    def is_held(self, offset):
        return offset in self.accepted or self.deadlines.get(offset, 0) > self.partition.now_ms

    def choose(self):
        offset, count = self.draw.choice(self.receipts[-8:])
        return offset, count, self.counts.get(offset) == count and self.is_held(offset)

    def receive(self, core, times):
        leases = core.lease(3, 1_000, attempt_of(str(self.draw.random()), is_worker=True), *times, call_id=b"c")
        for offset, count, _ in leases:
            assert (self.is_held(offset), count) == (False, self.counts[offset] + 1)
            if self.partition.order == "key" and (key := self.keys[offset]):
                assert offset == min(other for other in self.counts if self.keys[other] == key)
            self.counts[offset], self.deadlines[offset] = count, times[0] + 1_000
            self.receipts.append((offset, count))
        return [lease[:2] for lease in leases]

    def settle(self, core, times):
        (offset, count, is_current), kind = self.choose(), self.draw.choice(["accept", "release", "renew"])
        outcome = core.lease_settlements.apply(Settlement((offset,), count, kind), *times)
        if is_current:
            assert (outcome == "done") == (kind == "renew" or offset not in self.accepted)
            if outcome == "done":
                self.deadlines[offset] = times[0] + 1_000 if kind == "renew" else 0
        if (kind, outcome) == ("accept", "done"):
            assert not self.is_held(offset)
            del self.counts[offset]

    def accept(self, core, _times):
        offset, count, is_current = self.choose()
        assert core.transactions.accept_leases([(offset, count)], TRANSACTION) == is_current
        if is_current:
            self.accepted.add(offset)

    def interfere(self, core, times):
        for offset in self.accepted:
            count = self.counts[offset]
            core.leases.drop([offset])
            core.leases.give_back([(offset, count, 0)])
            assert core.leases.release(offset, count) == "expired"
            assert core.settle("session", Settlement((offset,), count - 1, "accept"), *times)
            assert core.describe_record(offset)[:2] == ("in_flight", count)

    def end(self, core, times):
        core.end_transaction(TRANSACTION, outcome := self.draw.choice(["commit", "abort"]), *times)
        for offset in self.accepted if outcome == "commit" else ():
            del self.counts[offset]
        self.accepted.clear()

    def fail_over(self, _core, _times):
        self.partition.load()

    def step(self, action, pause_ms):
        partition = self.partition
        partition.now_ms += pause_ms
        partition.core.expire(*partition.times)
        partition.write()
        assert partition.core.describe().in_flight_count == sum(map(self.is_held, self.counts))
        result = action(partition.core, partition.times)
        partition.write()
        partition.core.check()
        return result


@pytest.mark.fails_without("accept-is-stored")
@pytest.mark.parametrize("redelivery", ["plain", "backoff"])
@pytest.mark.parametrize("order", ["none", "key"])
@pytest.mark.parametrize("seed", range(4))
def test_workers_and_transactions_finish_every_record_once(seed, order, redelivery):
    model = Workers(draw := random.Random(seed), order=order, redelivery=redelivery)
    actions = [model.receive, model.settle, model.accept] * 2 + [model.end, model.fail_over, model.interfere]
    for action in (model.receive, *draw.choices(actions, k=200), model.end):
        model.step(action, draw.choice([0, 10, 300]))
    core = model.partition.core
    while deliveries := model.step(model.receive, 1_000):
        core.leases.delete(deliveries, "never")
        for offset, _ in deliveries:
            del model.counts[offset]
    assert not (model.counts or model.partition.records or core.leases._attempts or core.leases._calls)


@pytest.mark.parametrize(("is_worker", "sizes"), [(True, [3, 3, 1]), (False, [3, 3, 3])])
def test_records_whose_workers_were_lost_twice_are_leased_alone(is_worker, sizes):
    partition = Partition([None] * 3, retry_backoff_ms=0)
    for number, size in enumerate(sizes):
        assert len(partition.core.lease(3, 0, attempt_of(str(number), is_worker=is_worker), *partition.times)) == size
        partition.write()
        partition.load()
        partition.core.expire(*partition.times)
        partition.write()


@pytest.mark.parametrize("is_worker", [True, False])
@pytest.mark.parametrize("is_reloaded", [True, False])
def test_a_late_duplicate_of_a_receive_does_not_shorten_an_extended_lease(is_worker, is_reloaded):
    partition, attempt = Partition([None], retry_backoff_ms=0), attempt_of("a", is_worker=is_worker)
    leases = partition.core.lease(1, 1_000, attempt, *partition.times)
    assert partition.core.leases.change(0, 1, 5_000, *partition.times) == "done"
    partition.write()
    assert partition.core.lease(1, 1_000, attempt, *partition.times) == leases
    assert partition.core.pending_change > partition.core.written_change
    partition.write()
    if is_reloaded:
        partition.load()
    partition.now_ms += 4_999
    partition.core.expire(*partition.times)
    assert partition.core.leases.is_current(0, 1)


def test_a_late_duplicate_of_a_receive_does_not_shorten_a_lease_in_a_transaction():
    partition, attempt = Partition([None], retry_backoff_ms=0), attempt_of("a", is_worker=True)
    partition.core.lease(1, 1_000, attempt, *partition.times)
    assert partition.core.leases.change(0, 1, 5_000, *partition.times) == "done"
    assert partition.core.transactions.accept_leases([(0, 1)], TRANSACTION)
    partition.core.lease(1, 1_000, attempt, *partition.times)
    partition.core.end_transaction(TRANSACTION, "abort", *partition.times)
    partition.write()
    partition.now_ms += 4_999
    partition.core.expire(*partition.times)
    assert partition.core.leases.is_current(0, 1)


def test_a_short_lease_writes_no_tracked_record():
    partition = Partition([None] * 10)
    partition.lease(10, 1_000)
    partition.write()
    assert not partition.records
    assert len(partition.progress.leases) < 100


def test_a_leader_whose_clock_is_behind_hides_a_record_no_longer_than_its_duration():
    partition = Partition([None], redelivery="plain")
    partition.lease(1, 1_000)
    partition.write()
    partition.load(clock_offset_ms=-500_000)
    partition.now_ms = 1_000
    assert partition.lease(1, 0)


def test_leases_count_towards_the_in_flight_limit():
    partition = Partition([None] * 5, in_flight_count_max=3)
    assert len(partition.lease(5, 1_000)) == 3
    assert not partition.core.has_in_flight_room


def test_a_truncation_removes_the_leases_and_receipts_of_lost_records():
    partition = Partition([None] * 4)
    partition.lease(4, 1_000)
    partition.write()
    stored, _ = cut_to(replace(partition.stored, progress=replace(partition.progress, lease_key=b"secret")), 2)
    assert not stored.progress.lease_key
    partition.load(stored)
    assert [lease[:2] for lease in partition.lease(4, 1_000)] == [(2, 1), (3, 1)]
