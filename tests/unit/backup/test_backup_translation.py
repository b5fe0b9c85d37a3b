"""What becomes of exported offsets, queues and schedules in the restored cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.apps.backup.state.outcomes import Outcomes, Position, Sequenced
from logcluster.apps.backup.state.translation import RestoredPartition, Translation
from logcluster.core.coordinators.groups.records import (
    OffsetRecord,
    OffsetValue,
    PendingOffsetRecord,
    PendingOffsetValue,
)
from logcluster.core.coordinators.queues.records import HistoryRecord, StateRecord, StateValue
from logcluster.core.coordinators.schedules.records import Flight, FlightRecord, ScheduledRecord, timeline_name
from logcluster.model.finished_offsets import FinishedOffsets
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import DeadLetterBatch, QueueProgress, QueueRecordState
from logcluster.model.transactions import TransactionIdentity

OLD, NEW, OTHER = (TopicIdPartition(TopicId(byte * 16), 1) for byte in (b"a", b"b", b"c"))
OLD_QUEUE, NEW_QUEUE = f"{OLD}/g", f"{NEW}/g"
VALUE = OffsetValue(offset=7, leader_epoch=9, metadata="note", commit_time_ms=5, topic="old")


@pytest.fixture
def translation():
    """Producer 1 had committed its epoch 4, and producer 2's batch with sequence 3 has arrived."""
    outcomes = Outcomes({1: Position(4)}, cut_time_ms=0)
    return Translation(outcomes, {OLD: RestoredPartition("new", NEW, 10, {Sequenced(2, 3)})})


def progress_record(**fields):
    return StateRecord(OLD_QUEUE, StateValue(8, 8, True, 8, QueueProgress(**{"start_offset": 9, **fields})))


def history_record(offset, **fields):
    return HistoryRecord(OLD_QUEUE, offset, QueueRecordState(offset=offset, delivery_count=2, **fields))


@pytest.mark.parametrize(("offset", "expected"), [(7, 7), (11, 10), (-1, -1)])
def test_an_offset_is_clamped_and_loses_its_leader_epoch(translation, offset, expected):
    restored = translation.offset(OffsetRecord(group="g", partition=OLD, value=replace(VALUE, offset=offset)))
    value = replace(VALUE, offset=expected, leader_epoch=None, topic="new")
    assert restored == OffsetRecord(group="g", partition=NEW, value=value)


def test_state_of_other_topics_is_left_out(translation):
    assert translation.offset(OffsetRecord(group="g", partition=OTHER, value=VALUE)) is None
    assert translation.queue(progress_record()._replace(queue=f"{OTHER}/g")) is None
    assert translation.schedule(ScheduledRecord(timeline_name(OTHER), b"k", b"v")) is None


@pytest.mark.parametrize(("producer_id", "epoch", "is_committed"), [(1, 4, True), (1, 5, False), (2, 4, False)])
def test_pending_offsets_and_accepts_follow_their_transaction(translation, producer_id, epoch, is_committed):
    pending = PendingOffsetValue(producer_epoch=epoch, transactional_id="t", offset=VALUE)
    offset = translation.offset(PendingOffsetRecord(group="g", producer_id=producer_id, partition=OLD, value=pending))
    assert (offset is not None) == is_committed
    translation.queue(progress_record())
    history = translation.queue(history_record(3, transaction=TransactionIdentity("t", producer_id, epoch)))
    assert history == (None if is_committed else history_record(3, returned_count=1)._replace(queue=NEW_QUEUE))
    rejected = history_record(4, transaction=TransactionIdentity("t", producer_id, epoch), is_rejected_on_commit=True)
    outcome = {"end_reason": "rejected", "failure_count": 1} if is_committed else {"returned_count": 1}
    assert translation.queue(rejected) == history_record(4, **outcome)._replace(queue=NEW_QUEUE)


def test_a_queue_claims_nothing_beyond_the_restored_records(translation):
    finished = FinishedOffsets.of_flags(b"\x00\x01\x01\x01")
    state = translation.queue(
        progress_record(start_offset=8, finished=finished, rejected_offsets=(9, 10), session_count=2)
    )
    expected = QueueProgress(
        start_offset=8, finished=FinishedOffsets.of_flags(b"\x00\x01"), rejected_offsets=(9,), is_restored=True
    )
    assert (state.queue, state.value.progress) == (NEW_QUEUE, expected)
    assert translation.queue(history_record(10)) is None
    assert translation.queue(progress_record(start_offset=50)).value.progress == QueueProgress(
        start_offset=10, is_restored=True
    )


@pytest.mark.parametrize(("reserved_offset", "expected"), [(7, 7), (50, 10)])
def test_a_queue_remembers_which_records_may_have_been_delivered(translation, reserved_offset, expected):
    state = translation.queue(progress_record(start_offset=2, reserved_offset=reserved_offset))
    assert state.value.progress.reserved_offset == expected


def test_histories_without_progress_are_left_out(translation):
    assert translation.queue(history_record(3)) is None


@pytest.mark.parametrize(("sequence", "has_arrived"), [(3, True), (4, False)])
def test_a_batch_in_flight_is_finished_only_if_it_arrived(translation, sequence, has_arrived):
    batch = DeadLetterBatch(
        producer_id=2, producer_epoch=0, base_sequence=sequence, topic="", topic_id=OLD[0], partition=1, offsets=(3,)
    )
    assert translation.queue(progress_record(dead_letters=batch)).value.progress.dead_letters is None
    assert (translation.queue(history_record(3, end_reason="failed")) is None) == has_arrived
    assert translation.queue(history_record(4, end_reason="failed")) is not None

    timeline = timeline_name(OLD)
    assert translation.schedule(FlightRecord(timeline, Flight(2, sequence, 0, (b"sent",)))) is None
    assert (translation.schedule(ScheduledRecord(timeline, b"sent", b"v")) is None) == has_arrived
    assert translation.schedule(ScheduledRecord(timeline, b"k", b"v")) == (timeline_name(NEW), b"k", b"v")
