"""Encodes the schedule coordinator's records. Pending records sort by time, after the keys that every leader loads.

"g" timeline 0x00 "A" "C"      counts
"g" timeline 0x00 "A" "F"      the batch in flight
"g" timeline 0x00 "E" key      the outcome of a record
"g" timeline 0x00 "S" key      a pending record
"""

from __future__ import annotations

from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.schedules.records import (
    KEY_SIZE_BYTES,
    Counts,
    CountsRecord,
    End,
    EndRecord,
    Flight,
    FlightRecord,
    ScheduledRecord,
    TimelineRecord,
    join_keys,
    split_keys,
)
from logcluster.model.errors import CorruptMessage
from logcluster.wire.gen.logcluster.internal.v1 import schedule_records_pb2 as pb

_LOADED: Final = b"A"
_COUNTS: Final = _LOADED + b"C"
_FLIGHT: Final = _LOADED + b"F"
_END: Final = b"E"
_SCHEDULED: Final = b"S"

AnyMessage = TypeVar("AnyMessage", bound=Message)


class ScheduleRecordCodec(RecordCodec[TimelineRecord]):
    """Encodes and decodes the records of timelines."""

    def encode(self, record: TimelineRecord) -> tuple[bytes, bytes | None]:
        """Key and value; the value is None for a record that removes its key."""
        prefix = self.prefix(record.timeline)
        match record:
            case ScheduledRecord(key=key, content=content):
                return prefix + _SCHEDULED + key, content
            case EndRecord(key=key, end=end):
                return prefix + _END + key, None if end is None else _end(end)
            case FlightRecord(flight=flight):
                return prefix + _FLIGHT, None if flight is None else _flight(flight)
            case CountsRecord(counts=counts):
                return prefix + _COUNTS, None if counts is None else _counts(counts)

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
        return None

    def loaded_prefix(self, entity: str) -> bytes:
        """Counts, and the batch on its way."""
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


def _end(end: End) -> bytes:
    return pb.ScheduleEnd(cancelled=end.is_cancelled, forget_at_ms=end.forget_at_ms).SerializeToString()


def _counts(counts: Counts) -> bytes:
    return pb.ScheduleCounts(pending=counts.pending, over=counts.over, size_bytes=counts.size_bytes).SerializeToString()


def _flight(flight: Flight) -> bytes:
    return pb.ScheduleFlight(
        producer_id=flight.producer_id,
        base_sequence=flight.base_sequence,
        timestamp_ms=flight.timestamp_ms,
        keys=join_keys(flight.keys),
    ).SerializeToString()


def _read_flight(value: bytes) -> Flight:
    message = _read(pb.ScheduleFlight, value)
    return Flight(message.producer_id, message.base_sequence, message.timestamp_ms, split_keys(message.keys))


def _read(kind: type[AnyMessage], value: bytes) -> AnyMessage:
    message = kind()
    try:
        message.ParseFromString(value)
    except DecodeError as error:
        raise CorruptMessage(f"a {kind.__name__} cannot be read") from error
    return message
