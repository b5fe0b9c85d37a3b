"""The length of a queue is measured exactly, and the leader admits only what fits."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from logcluster.broker.queues.supervision.length_guard import LengthGuard, Measured
from logcluster.core.queues import length_limits
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.length_limits import EMPTY, Length, LengthLimits, RecordSizes
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import LogClusterError, QueueFull
from logcluster.model.queues import QueuePolicy, StoredQueue
from logcluster.protocols.kafka.errors import POLICY_VIOLATION, error_code
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.header import read_header


@pytest.mark.parametrize("seed", range(5))
def test_the_measured_length_is_that_of_the_ready_records(seed, monkeypatch):
    monkeypatch.setattr(length_limits, "FORGOTTEN_COUNT_MIN", 4)
    rng = random.Random(seed)
    core = QueuePartitionState(
        StoredQueue(), policy=QueuePolicy(), order="none", start_offset=0, end_offset=0, random=rng.random, now_ms=0
    )
    core.open_session("s")
    sizes, ready, held, unread = RecordSizes(0), {}, {}, []
    for _ in range(400):
        if core.take_change() is not None:
            core.on_written()
        step = rng.choice(["append", "read", "acquire", "settle", "settle", "settle", "end"])
        if step == "append":
            end_offset = sizes.end_offset + 4
            new = {offset: rng.randrange(9) for offset in range(sizes.end_offset, end_offset) if rng.random() < 0.7}
            sizes.add(list(new), list(new.values()), end_offset)
            ready |= new
            unread.append((list(new), end_offset))
        elif step == "read" and unread:
            offsets, end_offset = unread.pop(0)
            core.add(offsets, [None] * len(offsets), next_offset=end_offset)
        elif step == "acquire":
            for count, offsets in core.held_deliveries("s", core.acquire("s", 3, 0, 1).offsets).items():
                held |= {offset: (ready.pop(offset), count) for offset in offsets}
        elif step == "settle" and held:
            offset, kind = rng.choice(list(held)), rng.choice(["accept"] * 6 + ["release", "reject"])
            size, count = held.pop(offset)
            assert not core.settle("s", Settlement([offset], count, kind), 0, 1)
            if kind == "release":
                ready[offset] = size
        elif step == "end" and rng.random() < 0.2:
            for offset in core.waiting.end_oldest(1, "overflow"):
                del ready[offset]
        core.waiting.forget_finished(sizes)
        assert core.waiting.measure(sizes) == (Length(len(ready), sum(ready.values())), [])
    core.waiting.purge(sizes.end_offset)
    core.waiting.forget_finished(sizes)
    assert len(sizes) == core.describe().depth, "finished records are forgotten"


def test_the_excess_covers_both_limits():
    assert LengthLimits(3, None).excess_count(Length(5, 50), [10] * 5) == 2
    assert LengthLimits(3, 15).excess_count(Length(5, 50), [10] * 5) == 4
    assert LengthLimits(None, 50).excess_count(Length(5, 50), [10] * 5) == 0


class Leader:
    """A `LengthGuard` on a log that commits nothing by itself."""

    def __init__(self, count_max=None, size_bytes_max=None, *, end_offset=0):
        self.log = SimpleNamespace(log_end_offset=end_offset)
        replica = SimpleNamespace(
            log=self.log, last_stable_offset=end_offset, topic="t", index=0, topic_partition="t-0"
        )
        self.measured = Measured(EMPTY, 0, is_exact=not end_offset)
        self.loads = []
        self.guard = LengthGuard(
            replica,
            LengthLimits(count_max, size_bytes_max),
            measure=lambda: self.measured,
            load=lambda: self.loads.append(1),
        )

    def append(self, *batches):
        """Reserve space for each batch, and then write those that fit together."""
        outcomes, end_offset = [], self.log.log_end_offset
        for one in batches:
            try:
                self.guard.reserve(one)
            except LogClusterError as error:
                outcomes.append(type(error).__name__)
            else:
                outcomes.append("Appended")
                end_offset += one[1].record_count
        self.log.log_end_offset = end_offset
        return outcomes


def batch(*sizes, **options):
    data = build_batch([(1, b"key", bytes(size), []) for size in sizes], **options)
    return data, read_header(data)


def test_a_batch_is_admitted_whole_below_the_limit_and_counts_once():
    leader = Leader(3)
    assert leader.append(batch(1, 1), batch(1, 1), batch(1)) == ["Appended", "Appended", "QueueFull"]
    assert isinstance(leader.guard.blocker(), QueueFull)
    leader.measured = Measured(Length(0, 0), 2, is_exact=True)
    assert leader.append(batch(1), batch(1)) == ["Appended", "QueueFull"]


def test_a_single_record_must_fit_with_its_uncompressed_value():
    leader = Leader(None, 1_000)
    large = batch(1_001, compression=Compression.GZIP)
    assert leader.append(large, batch(1_000), batch(1), batch(0)) == ["QueueFull", "Appended", "QueueFull", "Appended"]


def test_an_unloaded_queue_admits_what_certainly_fits_and_has_the_rest_retried():
    leader = Leader(3, end_offset=2)
    assert leader.append(batch(1), batch(1)) == ["Appended", "LeaderNotAvailable"]
    assert leader.loads
    leader.measured = Measured(EMPTY, 2, is_exact=True)
    assert leader.append(batch(1), batch(1), batch(1)) == ["Appended", "Appended", "QueueFull"]


def test_an_unloaded_queue_of_unknown_size_refuses_for_good_only_what_can_never_fit():
    assert Leader(None, 10, end_offset=1).append(batch(1), batch(11)) == ["LeaderNotAvailable", "QueueFull"]


def test_kafka_producers_get_an_error_that_they_know():
    assert error_code(QueueFull()) == POLICY_VIOLATION
