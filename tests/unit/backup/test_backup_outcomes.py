"""Over random interleavings of producers, markers and cuts, a restore shows each transaction whole or not at all."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest

from logcluster.apps.backup.state.outcomes import Outcomes, PartitionRestore, PartitionSurvey, Position, Sequenced
from logcluster.core.replication.transactions import TransactionStates
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.control import ControlType, build_control_batch, read_marker
from logcluster.record.header import check_crc, iterate_headers, mark_transactional, stamp

PARTITIONS = 3
START_MS = 1_800_000_000_000


class Log:
    """A partition as its leader writes it."""

    def __init__(self):
        self.batches, self.states = [], TransactionStates()

    def write(self, producer_id, epoch, value, time_ms, *, is_transactional=True, sequence=0):
        batch = build_batch(
            [(time_ms, None, value, [])], producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence
        )
        if is_transactional:
            batch = mark_transactional(batch)
            self.states.on_batch(producer_id, epoch, len(self.batches))
        self.batches.append(stamp(batch, base_offset=len(self.batches), leader_epoch=0))

    def end(self, producer_id, epoch, number, commits, time_ms):
        offset, mine = len(self.batches), self.states.open.get(producer_id)
        others = (one.first_offset for other_id, one in self.states.open.items() if other_id != producer_id)
        stable_offset = min(others, default=offset + 1)
        self.batches.append(
            build_control_batch(
                ControlType(commits),
                producer_id=producer_id,
                producer_epoch=epoch + (number < 0),
                coordinator_epoch=3,
                timestamp_ms=time_ms,
                base_offset=offset,
                first_offset=-1 if mine is None else mine.first_offset,
                stable_offset=stable_offset,
                number=number,
            )
        )
        self.states.on_marker(producer_id, epoch + 1, offset, stable_offset)


@dataclass
class Transaction:
    producer_id: int
    position: Position
    size: int = 0
    commits: bool = False
    completed_ms: int | None = None
    partitions: set = field(default_factory=set)


class History:
    """Producers take random steps. Even ones keep their epoch, and every partition has its own clock."""

    def __init__(self, generator):
        self.logs = [Log() for _ in range(PARTITIONS)]
        self.transactions, self.committing = {}, {}
        self.now_ms = START_MS
        self._generator = generator
        self._skews = [generator.randrange(15) for _ in range(PARTITIONS)]
        producers = [self._produce(producer_id) for producer_id in range(4)]
        for _ in range(generator.randrange(20, 120)):
            self.now_ms += 1
            next(generator.choice(producers))

    def _produce(self, producer_id):
        generator, keeps_epoch = self._generator, producer_id % 2 == 0
        for index in range(1_000):
            position = Position(index // 4, index % 4) if keeps_epoch else Position(index)
            value = b"%d/%d" % (producer_id, index)
            transaction = self.transactions[value] = Transaction(producer_id, position)
            for _ in range(generator.randint(1, 4)):
                partition = generator.randrange(PARTITIONS)
                self.committing.pop(producer_id, None)
                self.logs[partition].write(producer_id, position.producer_epoch, value, self.now_ms)
                transaction.size += 1
                transaction.partitions.add(partition)
                yield
            transaction.commits = generator.random() < 0.75
            if transaction.commits:
                self.committing[producer_id] = position
            for partition in generator.sample(sorted(transaction.partitions), len(transaction.partitions)):
                yield
                number, time_ms = position.number if keeps_epoch else -1, self.now_ms + self._skews[partition]
                self.logs[partition].end(producer_id, position.producer_epoch, number, transaction.commits, time_ms)
            transaction.completed_ms = self.now_ms
            yield


def restore(logs, outcomes, generator):
    def chunks(log):
        size = generator.randint(1, 9)
        return [b"".join(log.batches[start : start + size]) for start in range(0, len(log.batches), size)]

    surveys = [PartitionSurvey(outcomes) for _ in logs]
    if outcomes.until_ms is not None:
        for survey, log in zip(surveys, logs, strict=True):
            for chunk in chunks(log):
                survey.feed(chunk)
        for survey in surveys:
            survey.close()
    restored = []
    for survey, log in zip(surveys, logs, strict=True):
        partition = PartitionRestore(outcomes, start_offset=0, end_offset=len(log.batches), survey=survey)
        restored.append(b"".join(map(partition.filter, chunks(log))) + partition.close())
    return restored


def committed_values(data):
    """What a consumer reads. As in a broker, an abort marker hides its producer's records from its first offset on."""
    states, records, aborted, next_offset = TransactionStates(), [], [], 0
    for position, header in iterate_headers(data):
        assert check_crc(data, position, header) and header.base_offset >= next_offset
        batch, next_offset = data[position : position + header.size_bytes], header.next_offset
        if (marker := read_marker(batch, header)) is None:
            states.on_batch(header.producer_id, header.producer_epoch, header.base_offset)
            records += [(header.producer_id, record) for record in decode_records(batch)]
            continue
        states.on_marker(marker.producer_id, marker.next_epoch, marker.offset, marker.stable_offset)
        if marker.control_type is ControlType.ABORT and marker.first_offset >= 0:
            aborted.append((marker.producer_id, range(marker.first_offset, marker.offset)))
    assert not states.open, "a transaction stays open"
    return [
        record.value
        for producer_id, record in records
        if not any(producer_id == hidden and record.offset in offsets for hidden, offsets in aborted)
    ]


def shown_after_restore(history, generator, until_ms=None):
    outcomes = Outcomes(history.committing, cut_time_ms=history.now_ms + 20, until_ms=until_ms)
    restored = restore(history.logs, outcomes, generator)
    return Counter(value for data in restored for value in committed_values(data))


def test_exactly_the_committed_transactions_are_shown():
    for seed in range(200):
        generator = random.Random(seed)
        history = History(generator)
        expected = {value: item.size for value, item in history.transactions.items() if item.commits}
        assert shown_after_restore(history, generator) == expected, seed


def test_with_a_time_limit_transactions_are_whole_and_early_ones_are_shown():
    for seed in range(400):
        generator = random.Random(seed)
        history = History(generator)
        until_ms = generator.randrange(START_MS, history.now_ms + 15)
        shown = shown_after_restore(history, generator, until_ms)
        for value, transaction in history.transactions.items():
            assert shown[value] in ((0, transaction.size) if transaction.commits else (0,)), (seed, value)
            if transaction.commits and (transaction.completed_ms or until_ms) < until_ms - 15:
                assert shown[value], (seed, value)


def test_a_commit_whose_marker_was_compacted_away_stays_committed():
    log = Log()
    log.write(1, 0, b"old", START_MS)
    log.end(1, 0, -1, True, START_MS)
    log.write(2, 0, b"new", START_MS + 100)
    log.end(2, 0, -1, True, START_MS + 100)
    log.batches[1] = b""
    outcomes = Outcomes({}, cut_time_ms=START_MS + 200, until_ms=START_MS + 50)
    assert committed_values(restore([log], outcomes, random.Random(0))[0]) == [b"old"]


@pytest.mark.parametrize(("ahead_ms", "count"), [(60_000, 1), (10**13, 3)])
def test_only_a_plausible_timestamp_ends_a_partition(ahead_ms, count):
    log = Log()
    for time_ms in (START_MS, START_MS + ahead_ms, START_MS):
        log.write(-1, -1, b"", time_ms, is_transactional=False, sequence=-1)
    partition = PartitionRestore(
        Outcomes({}, cut_time_ms=START_MS + 9, until_ms=START_MS), start_offset=0, end_offset=3
    )
    assert partition.filter(b"".join(log.batches)) == b"".join(log.batches[:count])
    assert partition.end_offset == count


def test_batches_in_flight_are_recognized_and_nothing_is_copied_without_a_limit():
    log = Log()
    log.write(5, 0, b"letter", START_MS, is_transactional=False, sequence=7)
    sent = {Sequenced(5, 7), Sequenced(5, 8), Sequenced(6, 7)}
    partition = PartitionRestore(Outcomes({}, cut_time_ms=START_MS), start_offset=0, end_offset=1, in_flight=sent)
    assert partition.filter(log.batches[0]) is log.batches[0]
    assert partition.arrived == {Sequenced(5, 7)}
