"""Random lives of a partition: readers of committed records get what the whole log says, however it came about.

The second kind of life is led twice, with and without compaction.
"""

from __future__ import annotations

import random

import pytest
from support.broker.transaction_broker import Broker

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.record.batch import decode_records
from logcluster.record.control import ControlType

STEPS = 60


class Life:
    """What clients and a coordinator know, and what they do next."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.broker = Broker(segment_bytes=self.rng.choice([300, 900, 1 << 20]))
        self.newest_id = 4
        self.epochs = dict.fromkeys(range(1, 5), 0)
        self.open: dict[int, int] = {}
        """By producer: the next sequence of its transaction."""
        self.written = 0

    async def step(self) -> None:
        draw = self.rng.random()
        producer_id = self.rng.choice(list(self.epochs))
        if draw < 0.1:
            await self.broker.produce(self.value())
        elif draw < 0.55:
            sequence = self.open.get(producer_id, 0)
            values = [self.value() for _ in range(self.rng.randrange(1, 4))]
            await self.broker.send(*values, producer=(producer_id, self.epochs[producer_id], sequence))
            self.open[producer_id] = sequence + len(values)
        elif draw < 0.85:
            await self.end(producer_id)
        elif draw < 0.92:
            self.broker.restart()
            self.broker.lead()
        elif draw < 0.96:
            self.cut()
        else:
            log = self.broker.partition.log
            log.flush()
            log.apply_retention(0, high_watermark=log.log_end_offset, retention_ms=None, retention_bytes=2_000)

    def value(self) -> bytes:
        self.written += 1
        return b"%d" % self.written

    async def end(self, producer_id: int) -> None:
        outcome = self.rng.choice(["commit", "abort"])
        epoch = self.epochs[producer_id]
        for _ in range(self.rng.choice([1, 1, 2])):
            assert not (await self.broker.end(outcome, producer=(producer_id, epoch))).code  # type: ignore[arg-type]
        self.epochs[producer_id] = epoch + 1
        self.open.pop(producer_id, None)

    def cut(self) -> None:
        """An unclean election takes the end of the log; producers and coordinator begin with new ids."""
        log = self.broker.partition.log
        following = self.broker.follow()
        following.truncate_to(self.rng.randint(max(log.log_start_offset, log.log_end_offset - 6), log.log_end_offset))
        self.broker.lead()
        left = self.broker.partition.producers.transactions.open
        self.newest_id += 4
        self.epochs = dict.fromkeys(range(self.newest_id - 3, self.newest_id + 1), 0)
        self.epochs |= {producer_id: transaction.producer_epoch for producer_id, transaction in left.items()}
        entries = {producer_id: self.broker.partition.producers.get(producer_id) for producer_id in left}
        self.open = {
            producer_id: entry.batches[-1].last_sequence + 1 for producer_id, entry in entries.items() if entry
        }

    def expected(self) -> tuple[int, list[bytes]]:
        """The last stable offset and the records below it, from all batches and markers there are."""
        log = self.broker.partition.log
        batches = list(log.transactions.batches_from(log.log_start_offset))
        ends = [marker for _, marker in batches if marker is not None]
        stable_offset, values = log.log_end_offset, []
        opened = self.broker.partition.producers.transactions.open.values()
        if any(transaction.first_offset < log.log_start_offset for transaction in opened):
            stable_offset = log.log_start_offset  # retention has taken the beginning; the rest still waits for its end
        for header, _ in batches:
            if header.is_control:
                continue
            mine = [end for end in ends if end.producer_id == header.producer_id and end.offset > header.base_offset]
            if header.is_transactional and not mine:
                stable_offset = min(stable_offset, max(header.base_offset, log.log_start_offset))
            if not header.is_transactional or (mine and mine[0].control_type is ControlType.COMMIT):
                data = log.read(header.last_offset, size_bytes_max=1, end_offset=log.log_end_offset).data
                values += [(record.offset, record.value or b"") for record in decode_records(data)]
        return stable_offset, [value for offset, value in values if log.log_start_offset <= offset < stable_offset]


@pytest.mark.parametrize("seed", range(20))
async def test_a_reader_gets_all_that_is_committed_and_nothing_else(seed: int) -> None:
    life = Life(seed)
    for _ in range(STEPS):
        await life.step()
        stable_offset, values = life.expected()
        partition = life.broker.partition
        partition.check()
        assert partition.replica.last_stable_offset == stable_offset
        start = partition.log.log_start_offset
        size_bytes_max = life.rng.choice([1, 200, 1 << 20])
        assert await life.broker.read(start, size_bytes_max=size_bytes_max) == values


class Twins:
    """Two partitions with the same records; one is compacted now and then."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.compacted, self.whole = (Broker(segment_bytes=900, cleanup_policy="compact") for _ in range(2))
        self.epochs = dict.fromkeys(range(1, 9), 0)
        self.sequences = dict.fromkeys(self.epochs, 0)
        self.written = 0

    async def step(self) -> None:
        draw = self.rng.random()
        producer_id = self.rng.choice(list(self.epochs))
        if 0.65 <= draw < 0.85:  # so that not much stays open for long
            opened = self.whole.partition.producers.transactions.open
            producer_id = next(iter(opened), producer_id)
        epoch, sequence = self.epochs[producer_id], self.sequences[producer_id]
        key, outcome = b"%d" % self.rng.randrange(4), self.rng.choice(["commit", "abort"])
        self.written += 1
        value = b"%s=%d" % (key, self.written)
        for broker in (self.compacted, self.whole):
            if draw < 0.15:
                await broker.produce(value, key=key)
            elif draw < 0.65:
                await broker.send(value, key=key, producer=(producer_id, epoch, sequence))
            elif draw < 0.9:
                await broker.end(outcome, producer=(producer_id, epoch))  # type: ignore[arg-type]
        if 0.15 <= draw < 0.65:
            self.sequences[producer_id] += 1
        elif 0.65 <= draw < 0.9:
            self.epochs[producer_id], self.sequences[producer_id] = epoch + 1, 0
        elif draw >= 0.9:
            if draw >= 0.95:  # then nobody asks for their last markers to be kept
                self.compacted.partition.producers.expire(10**9, expiration_ms=0)
            self.compact()

    def compact(self) -> None:
        partition = self.compacted.partition
        log = partition.log
        log.flush()
        compaction = log.compaction.begin(
            CompactionPolicy(min_cleanable_dirty_ratio=0.0, delete_retention_ms=0),
            log.config,
            start_offset=0,
            below_offset=min(partition.replica.last_stable_offset, log.recovery_point),
            now_ms=self.compacted.clock.now_ms,
            needed_batches=partition.producers.remembered_offsets(),
            key_map_bytes_max=self.rng.choice([100, 200, 1 << 20]),  # a pass may end within a segment
        )
        if compaction is not None:
            assert compaction.run().is_complete
        if self.rng.random() < 0.5:
            self.compacted.restart()
            for offset in self.compacted.partition.log.producer_snapshot_offsets():
                self.compacted.disk.remove(f"{log.directory}/{offset:020d}.snapshot")
            self.compacted.restart()
            self.compacted.lead()

    def copy(self) -> Broker:
        """Another replica copies the log from a leader that has compacted nothing, and goes on with one that has."""
        joiner = Broker(segment_bytes=900, cleanup_policy="compact")
        joiner.leader_epoch = self.compacted.leader_epoch
        following = joiner.follow()
        logs = [self.whole.partition.log, self.compacted.partition.log]
        left = self.rng.randrange(logs[0].log_end_offset)
        while (offset := joiner.partition.log.log_end_offset) < logs[0].log_end_offset:
            log = logs[offset >= left]
            following.append(log.read(offset, size_bytes_max=1, end_offset=log.log_end_offset).data)
        joiner.lead()
        return joiner


def newest_of(values: list[bytes]) -> dict[bytes, bytes]:
    return {value.split(b"=")[0]: value for value in values}


@pytest.mark.parametrize("seed", range(20))
async def test_compaction_changes_no_value_that_counts(seed: int) -> None:
    twins = Twins(seed)
    for _ in range(120):
        await twins.step()
        compacted, whole = twins.compacted, twins.whole
        assert (
            whole.partition.producers.transactions.open.items()
            <= compacted.partition.producers.transactions.open.items()
        )
        assert compacted.partition.replica.last_stable_offset == whole.partition.replica.last_stable_offset
        left, everything = await compacted.read(), await whole.read()
        assert newest_of(left) == newest_of(everything)
        assert set(left) <= set(everything)
    assert len(left) < len(everything)
    for _ in range(10):
        joiner = twins.copy()
        assert joiner.partition.replica.last_stable_offset == whole.partition.replica.last_stable_offset
        assert newest_of(await joiner.read()) == newest_of(everything)
