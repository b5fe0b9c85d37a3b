"""Decides which record timestamps a topic accepts.

A timestamp is in milliseconds since the Unix epoch, and comes from a clock other than the broker's. Producers sometimes
send seconds, microseconds or nanoseconds, or have wrong clocks. No age is therefore counted from a timestamp.
"""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import InvalidTimestamp
from logcluster.record.header import HEADER_SIZE_BYTES, BatchHeader, NewBatch, read_header, seal

NO_TIMESTAMP: Final = -1
"""What records and batches without a timestamp carry; below every real one."""
_SECONDS_BELOW: Final = 100
"""A time in seconds is a thousandth of now; what is less than a hundredth (early 1970) is taken for one."""
_MICROSECONDS_ABOVE: Final = 100
_NANOSECONDS_ABOVE: Final = 100_000


RecordTimes = tuple[int, int]
"""The smallest and the largest timestamp in a batch."""


def times_in_header(header: BatchHeader) -> RecordTimes:
    """What a batch says of its records, when nobody has looked at them."""
    return header.base_timestamp_ms, header.max_timestamp_ms


def check_times(times: RecordTimes, now_ms: int, before_max_ms: int, after_max_ms: int) -> None:
    """Check the timestamps of a batch against a topic's limits (KIP-937); a record without one passes.

    Args:
        now_ms: the broker's wall clock.
        before_max_ms: how far a timestamp may lie behind it.
        after_max_ms: how far it may lie ahead.

    Raises:
        InvalidTimestamp: names the time, the limit and the likely cause.
    """
    oldest_ms, newest_ms = times
    if newest_ms - now_ms > after_max_ms:
        raise _refusal(newest_ms, now_ms, "ahead of", "message.timestamp.after.max.ms", after_max_ms)
    if 0 <= oldest_ms < now_ms - before_max_ms:
        raise _refusal(oldest_ms, now_ms, "behind", "message.timestamp.before.max.ms", before_max_ms)


def _refusal(timestamp_ms: int, now_ms: int, direction: str, setting: str, limit_ms: int) -> InvalidTimestamp:
    unit = _wrong_unit(timestamp_ms, now_ms)
    return InvalidTimestamp(
        f"a record's timestamp {timestamp_ms}{f', which looks like {unit},' if unit else ''} is "
        f"{abs(timestamp_ms - now_ms)} ms {direction} the broker's clock, but {setting} is {limit_ms}",
        hint="send timestamps in milliseconds since the Unix epoch" if unit else None,
        timestamp_ms=timestamp_ms,
        limit_ms=limit_ms,
    )


def _wrong_unit(timestamp_ms: int, now_ms: int) -> str:
    """What a producer has probably sent instead of milliseconds; empty when its clock may just be wrong."""
    if timestamp_ms > now_ms * _NANOSECONDS_ABOVE:
        return "nanoseconds"
    if timestamp_ms > now_ms * _MICROSECONDS_ABOVE:
        return "microseconds"
    return "seconds" if timestamp_ms < now_ms // _SECONDS_BELOW else ""


def correct_newest(batch: bytes | memoryview, header: BatchHeader, times: RecordTimes) -> NewBatch:
    """The batch with the largest timestamp that its records really have, and a new checksum, if its header is wrong.

    Look-ups by time go by the header alone. It is corrected, not refused, as Kafka does: widespread
    clients leave the field empty. Call it only with a batch whose checksum was right.
    """
    newest_ms = times[1]
    if header.max_timestamp_ms == newest_ms:
        return batch, header
    corrected = seal(header._replace(max_timestamp_ms=newest_ms), memoryview(batch)[HEADER_SIZE_BYTES:])
    return corrected, read_header(corrected)
