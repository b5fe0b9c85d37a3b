"""Open and ended transactions of one log, the last stable offset, and what is kept of them in snapshots."""

from __future__ import annotations

import pytest

from logcluster.core.replication.aborted_transactions import AbortedTransactions
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.core.replication.transactions import Enrolments, TransactionStates
from logcluster.model.errors import CorruptLog
from logcluster.record.control import ControlRecord, ControlType


def test_the_last_stable_offset_waits_for_the_marker_to_be_committed() -> None:
    states = TransactionStates()
    states.on_batch(1, 0, 10)
    states.on_batch(2, 0, 12)
    assert states.last_stable_offset(20) == 10
    states.on_marker(1, 1, 20)
    assert states.last_stable_offset(20) == 10
    assert states.last_stable_offset(21) == 12
    states.on_marker(2, 1, 21)
    assert (states.last_stable_offset(21), states.last_stable_offset(22)) == (12, 22)
    assert not states.ended


def test_a_transaction_that_began_later_and_ended_earlier_adds_nothing() -> None:
    states = TransactionStates()
    for producer_id, offset in ((1, 10), (2, 12), (3, 14)):
        states.on_batch(producer_id, 0, offset)
    for producer_id, offset in ((2, 20), (3, 21), (1, 22)):
        states.on_marker(producer_id, 1, offset)
    assert states.last_stable_offset(21) == 10
    assert states.last_stable_offset(23) == 23


def test_a_marker_ends_no_transaction_of_its_own_epoch() -> None:
    states = TransactionStates()
    states.on_batch(1, 5, 10)
    states.on_marker(1, 5, 11)
    assert 1 in states.open
    states.on_marker(1, 6, 12)
    assert not states.open


def test_a_marker_ends_what_it_says_is_over() -> None:
    """Compaction has removed the marker of producer 2."""
    states = TransactionStates()
    for producer_id, offset in ((1, 10), (2, 12), (3, 14)):
        states.on_batch(producer_id, 0, offset)
    assert states.on_marker(4, 1, 20, 10) == []
    assert states.on_marker(1, 1, 21, 14) == [1, 2]
    assert list(states.open) == [3]
    assert (states.last_stable_offset(21), states.last_stable_offset(22)) == (10, 14)


def transactional(states: ProducerStates, producer_id: int, epoch: int, offset: int, sequence: int = 0) -> None:
    states.record(producer_id, epoch, sequence, base_offset=offset, last_offset=offset, timestamp_ms=1, now_ms=offset)
    states.record_transactional(producer_id, offset)


def marked(states: ProducerStates, producer_id: int, epoch: int, offset: int, coordinator_epoch: int = 4) -> None:
    states.record(producer_id, epoch, -1, base_offset=offset, last_offset=offset, timestamp_ms=1, now_ms=offset)
    marker = ControlRecord(ControlType.ABORT, producer_id, epoch, coordinator_epoch, offset, 1)
    states.record_transactional(producer_id, offset, marker)


def test_an_open_transaction_pins_its_producer() -> None:
    states = ProducerStates(producers_max=2)
    transactional(states, 1, 0, 0)
    for producer_id in range(2, 6):
        states.record(producer_id, 0, 0, base_offset=producer_id, last_offset=producer_id, timestamp_ms=1, now_ms=1)
    states.expire(10_000, expiration_ms=1)
    states.check()
    entry = states.get(1)
    assert entry is not None and entry.is_pinned
    marked(states, 1, 1, 9)
    assert not entry.is_pinned and entry.producer_epoch == 1
    states.expire(10_000, expiration_ms=1)
    assert states.get(1) is None


def test_a_snapshot_keeps_transactions() -> None:
    states = ProducerStates()
    transactional(states, 1, 3, 10)
    transactional(states, 2, 0, 11)
    marked(states, 2, 1, 12, coordinator_epoch=8)
    transactional(states, 3, 0, 13)
    transactional(states, 1, 3, 14, sequence=1)  # now behind the others in the order of use
    loaded = ProducerStates()
    assert loaded.load_snapshot(states.encode_snapshot(15), now_ms=0) == 15
    loaded.check()
    assert list(loaded.transactions.open.items()) == list(states.transactions.open.items())
    assert loaded.transactions.last_stable_offset(12) == states.transactions.last_stable_offset(12) == 10
    entry = loaded.get(2)
    assert entry is not None and (entry.coordinator_epoch, entry.producer_epoch) == (8, 1)
    assert loaded.newest_offset() >= 12


def test_a_marker_counts_for_the_newest_offset() -> None:
    states = ProducerStates()
    transactional(states, 1, 0, 10)
    marked(states, 1, 1, 12)
    assert states.newest_offset() == 12


def test_snapshots_without_transactions_stay_as_older_programs_know_them() -> None:
    states = ProducerStates()
    states.record(1, 0, 0, base_offset=0, last_offset=0, timestamp_ms=1, now_ms=1)
    assert states.encode_snapshot(1)[4:6] == b"\x00\x01"
    transactional(states, 2, 0, 1)
    later = bytearray(states.encode_snapshot(2))
    assert later[4:6] == b"\x00\x02"
    later[5] = 4
    with pytest.raises(CorruptLog):
        ProducerStates().load_snapshot(bytes(later), now_ms=0)


def test_a_marker_takes_back_what_was_asked_before_it() -> None:
    enrolments = Enrolments()
    late = enrolments.ask(1, 0)
    enrolments.forget(1, below_epoch=1)
    late.grant(0)
    assert not enrolments.is_granted(1, 0)
    enrolments.ask(1, 1).grant(0)
    enrolments.withdraw(1, late)
    assert enrolments.is_granted(1, 1) and not enrolments.is_granted(1, 0)


def test_aborted_transactions_that_overlap_a_range() -> None:
    aborted = AbortedTransactions()
    for kind, producer_id, first, offset, stable in (
        (ControlType.ABORT, 1, 5, 20, 8),
        (ControlType.COMMIT, 2, 8, 21, 22),
        (ControlType.ABORT, 3, -1, 22, 23),
        (ControlType.ABORT, 1, 30, 40, 41),
    ):
        aborted.note(ControlRecord(kind, producer_id, 1, 0, offset, 0, first, stable))
    assert len(aborted) == 2 and aborted.stable_offset == 41
    assert aborted.overlapping(0, 5) == []
    assert aborted.overlapping(0, 6) == aborted.overlapping(20, 30) == [(1, 5)]
    assert aborted.overlapping(21, 31) == [(1, 30)]
    assert aborted.overlapping(0, 50) == [(1, 5), (1, 30)]
