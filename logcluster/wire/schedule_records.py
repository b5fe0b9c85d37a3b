"""Encodes the schedule coordinator's records. Pending records sort by time, after the keys that every leader loads.

"g" timeline 0x00 "A" "C"      counts
"g" timeline 0x00 "A" "D"      the definition of a recurring schedule
"g" timeline 0x00 "A" "F"      the batch in flight
"g" timeline 0x00 "A" "P"      the progress of a recurring schedule
"g" timeline 0x00 "E" key      the outcome of a record
"g" timeline 0x00 "S" key      a pending record
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from google.protobuf.message import DecodeError, Message

from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.schedules.conventions import Missed
from logcluster.core.coordinators.schedules.records import (
    KEY_SIZE_BYTES,
    Cargo,
    Counts,
    CountsRecord,
    Definition,
    DefinitionRecord,
    End,
    EndRecord,
    Flight,
    FlightRecord,
    Progress,
    ProgressRecord,
    ScheduledRecord,
    TimelineRecord,
    join_keys,
    split_keys,
)
from logcluster.model.errors import CorruptMessage
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.wire.gen.logcluster.internal.v1 import schedule_records_pb2 as pb
from logcluster.wire.gen.logcluster.v1 import schedules_pb2

_LOADED: Final = b"A"
_COUNTS: Final = _LOADED + b"C"
_FLIGHT: Final = _LOADED + b"F"
_DEFINITION: Final = _LOADED + b"D"
_PROGRESS: Final = _LOADED + b"P"
_END: Final = b"E"
_SCHEDULED: Final = b"S"
MISSED_NUMBERS: Final[Mapping[Missed, schedules_pb2.MissedOccurrences.ValueType]] = {
    "latest": schedules_pb2.MISSED_OCCURRENCES_LATEST,
    "all": schedules_pb2.MISSED_OCCURRENCES_ALL,
    "skip": schedules_pb2.MISSED_OCCURRENCES_SKIP,
}


class ScheduleRecordCodec(RecordCodec[TimelineRecord]):
    """Encodes and decodes the records of timelines."""

    def encode(self, record: TimelineRecord) -> tuple[bytes, bytes | None]:
        """Key and value; the value is None for a record that removes its key."""
        prefix = self.prefix(record.timeline)
        if isinstance(record, ScheduledRecord):  # by far the most frequent, and class patterns are slow
            return prefix + _SCHEDULED + record.key, record.content
        match record:
            case EndRecord(key=key, end=end):
                return prefix + _END + key, None if end is None else _end(end)
            case FlightRecord(flight=flight):
                return prefix + _FLIGHT, None if flight is None else _flight(flight)
            case CountsRecord(counts=counts):
                return prefix + _COUNTS, None if counts is None else _counts(counts)
            case DefinitionRecord(definition=definition):
                return prefix + _DEFINITION, None if definition is None else _definition(definition)
            case ProgressRecord(progress=progress):
                return prefix + _PROGRESS, None if progress is None else _progress(progress)

    def decode(self, key: bytes, value: bytes | None) -> TimelineRecord | None:
        """The record, or None for a kind that a newer version wrote.

        Raises:
            CorruptMessage: the bytes are no record of a timeline.
        """
        name, rest = self.split(key)
        kind, place = rest[:1], rest[1:]
        if kind in (_SCHEDULED, _END) and len(place) != KEY_SIZE_BYTES:
            raise CorruptMessage("the key of a scheduled record has the wrong length", size_bytes=len(key))
        if kind == _SCHEDULED:
            return ScheduledRecord(name, place, value)
        if kind == _END:
            return EndRecord(name, place, None if value is None else read_end(value))
        if rest == _FLIGHT:
            return FlightRecord(name, None if value is None else _read_flight(value))
        if rest == _COUNTS:
            message = None if value is None else _read(pb.ScheduleCounts, value)
            counts = None if message is None else Counts(message.pending, message.over, message.size_bytes)
            return CountsRecord(name, counts)
        if rest == _DEFINITION:
            return DefinitionRecord(name, None if value is None else _read_definition(value))
        if rest == _PROGRESS:
            return ProgressRecord(name, None if value is None else _read_progress(value))
        return None

    def loaded_prefix(self, entity: str) -> bytes:
        """Everything except the waiting and ended records."""
        return self.prefix(entity) + _LOADED

    def scheduled_prefix(self, entity: str) -> bytes:
        """Before the key of each record that waits."""
        return self.prefix(entity) + _SCHEDULED

    def end_prefix(self, entity: str) -> bytes:
        """Before the key of each record that is over."""
        return self.prefix(entity) + _END


def read_end(value: bytes) -> End:
    """How a record ended.

    Raises:
        CorruptMessage: the bytes do not say it.
    """
    message = _read(pb.ScheduleEnd, value)
    return End(message.cancelled, message.forget_at_ms)


def read_missed(number: int) -> Missed | None:
    """The rule with this number of `MissedOccurrences`, or None if there is none."""
    return next((name for name, known in MISSED_NUMBERS.items() if known == number), None) if number else "latest"


def _definition(definition: Definition) -> bytes:
    cron, timezone, topic_id, content, missed = definition
    return pb.ScheduleDefinition(
        cron=cron, timezone=timezone, topic_id=topic_id, content=content, missed=MISSED_NUMBERS[missed]
    ).SerializeToString()


def _read_definition(value: bytes) -> Definition:
    message = _read(pb.ScheduleDefinition, value)
    missed = read_missed(message.missed) or "latest"
    return Definition(message.cron, message.timezone, TopicId(message.topic_id), message.content, missed)


def _progress(progress: Progress) -> bytes:
    return pb.ScheduleProgress(**progress._asdict()).SerializeToString()


def _read_progress(value: bytes) -> Progress:
    message = _read(pb.ScheduleProgress, value)
    return Progress(
        version=message.version,
        created_version=message.created_version,
        next_ms=message.next_ms if message.HasField("next_ms") else None,
        passed_ms=message.passed_ms,
        owed=tuple(message.owed),
        last_fired_ms=message.last_fired_ms,
        fired_count=message.fired_count,
    )


def _end(end: End) -> bytes:
    return pb.ScheduleEnd(cancelled=end.is_cancelled, forget_at_ms=end.forget_at_ms).SerializeToString()


def _counts(counts: Counts) -> bytes:
    return pb.ScheduleCounts(pending=counts.pending, over=counts.over, size_bytes=counts.size_bytes).SerializeToString()


def _flight(flight: Flight) -> bytes:
    cargo = None
    if flight.cargo is not None:
        (topic_id, partition), content = flight.cargo
        cargo = pb.ScheduleCargo(topic_id=topic_id, partition=partition, content=content)
    return pb.ScheduleFlight(
        producer_id=flight.producer_id,
        base_sequence=flight.base_sequence,
        timestamp_ms=flight.timestamp_ms,
        keys=join_keys(flight.keys),
        cargo=cargo,
    ).SerializeToString()


def _read_flight(value: bytes) -> Flight:
    message = _read(pb.ScheduleFlight, value)
    cargo = None
    if message.HasField("cargo"):
        cargo = Cargo(TopicIdPartition(TopicId(message.cargo.topic_id), message.cargo.partition), message.cargo.content)
    return Flight(message.producer_id, message.base_sequence, message.timestamp_ms, split_keys(message.keys), cargo)


def _read[AnyMessage: Message](kind: type[AnyMessage], value: bytes) -> AnyMessage:
    message = kind()
    try:
        message.ParseFromString(value)
    except DecodeError as error:
        raise CorruptMessage(f"a {kind.__name__} cannot be read") from error
    return message
