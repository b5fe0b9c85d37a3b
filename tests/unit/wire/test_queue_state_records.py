"""The state of queues as bytes, and back."""

from __future__ import annotations

from dataclasses import MISSING, fields
from typing import Any

import pytest

from logcluster.core.coordinators.queues.queue_state import name_of
from logcluster.core.coordinators.queues.records import HistoryRecord, QueueRecord, StateRecord, StateValue
from logcluster.model.errors import CorruptMessage
from logcluster.model.finished_offsets import FinishedOffsets, TakenAhead
from logcluster.model.ids import TopicId
from logcluster.model.queues import DeadLetterBatch, LeaseTerm, QueuePartitionKey, QueueProgress, QueueRecordState
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.queue_records import QueueRecordCodec

CODEC = QueueRecordCodec()
TOPIC_ID = TopicId(bytes(range(16)))
NAME = name_of(QueuePartitionKey("workers/ä", TOPIC_ID, 3))
LETTERS = DeadLetterBatch(
    producer_id=7, producer_epoch=2, base_sequence=5, topic="dlq.workers", topic_id=TOPIC_ID, partition=1,
    offsets=(2**40, 3),
)  # fmt: skip
PROGRESS = QueueProgress(
    start_offset=2**40,
    finished=FinishedOffsets.of_ranges(2**40, [(2**40 + 2, 2**40 + 2), (2**40 + 4, 2**40 + 90)]),
    rejected_offsets=(9, 2**40 + 2),
    session_count=4,
    dead_letters=LETTERS,
    first_partition_count=6,
    started_ms=1_700_000_000_000,
    taken_ahead=TakenAhead(2**40 + 91, ((9, 2**40 + 200),), (2**40 + 150,), 12),
    reserved_offset=2**40 + 300,
    had_consumer=True,
    leases=b"runs",
    message_ttl_ms=60_000,
    is_ordered=True,
    is_restored=True,
    author='["ann","",0]',
    lease_key=b"secret",
)
HISTORY = QueueRecordState(
    offset=2**40,
    delivery_count=5,
    failure_count=3,
    lost_count=1,
    traceback="Traceback (most recent call last):",
    returned_count=2,
    refused_delivery=4,
    not_before_ms=1_790_000_000_000,
    delay_ms=50,
    key_hash=2**64 - 1,
    last_reason="ValueError: ü",
    first_delivered_ms=1_780_000_000_000,
    end_reason="failed",
    expires_at_ms=1_800_000_000_000,
    transaction=TransactionIdentity("payments", 8, 1),
    priority=9,
    lease=LeaseTerm(1_700_000_000_000, 1_700_043_200_000, 43_200_000, -(2**63)),
    owed_to=("audit", "überlauf"),
    is_partly_routed=True,
    is_rejected_on_commit=True,
    page=b"rows",
)
RECORDS: list[QueueRecord] = [
    StateRecord(NAME, StateValue(12, 3, True, 1_790_000_000_000, PROGRESS)),
    StateRecord(NAME, StateValue(1, 0, False, 5, None)),
    StateRecord(NAME, StateValue(2, 0, True, 5, QueueProgress(start_offset=0))),
    StateRecord(NAME, None),
    HistoryRecord(NAME, 2**40, HISTORY),
    HistoryRecord(NAME, 0, QueueRecordState(offset=0, key_hash=0)),
    HistoryRecord(NAME, 0, QueueRecordState(offset=0)),
    HistoryRecord(NAME, 2**62, None),
]


@pytest.mark.parametrize("record", RECORDS)
def test_a_record_comes_back_as_it_was(record: QueueRecord) -> None:
    key, value = CODEC.encode(record)
    assert CODEC.decode(key, value) == record
    assert CODEC.entity_of(key) == NAME
    assert (value is None) == (record.value is None)


@pytest.mark.parametrize("value", [PROGRESS, HISTORY, LETTERS])
def test_the_examples_say_something_in_every_field(value: Any) -> None:
    """So a field that the bytes do not have is found when it is added."""
    for field in fields(value):
        assert getattr(value, field.name) != (0 if field.default is MISSING else field.default), field.name


def test_the_keys_of_a_queue_are_its_own_and_ascend_with_the_offset() -> None:
    offsets = [0, 1, 255, 256, 2**40, 2**62]
    keys = [CODEC.encode(HistoryRecord(NAME, offset, None))[0] for offset in offsets]
    assert [CODEC.state_key(NAME), *keys] == sorted([*keys, CODEC.state_key(NAME)])
    assert CODEC.encode(StateRecord(NAME, None))[0] == CODEC.state_key(NAME)
    assert all(key.startswith(CODEC.prefix(NAME)) and not key.startswith(CODEC.live_marks(NAME)) for key in keys)


def test_what_a_later_version_adds_is_left_out_and_damage_is_named() -> None:
    prefix = CODEC.prefix(NAME)
    assert CODEC.decode(prefix + b"Z", b"anything") is None
    assert CODEC.decode(prefix + b"R\x00", b"") is None
    for key, value in ((prefix, b""), (prefix + b"P", b"\xff"), (prefix + b"R" + bytes(8), b"\xff")):
        with pytest.raises(CorruptMessage):
            CODEC.decode(key, value)
    odd = bytes.fromhex("2a03120107")  # progress with finished offsets in another form
    with pytest.raises(CorruptMessage, match="an unknown format"):
        CODEC.decode(prefix + b"P", odd)
