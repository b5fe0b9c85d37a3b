"""How a history names partitions and records, and how a reader verifies a record."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from logcluster.client.records import ConsumerRecord
from logcluster_sim.check.payload import corrupt_value, decode_or_mark, is_corrupt


class SentRecord(NamedTuple):
    """The fields of a sent record other than its value. Without a timestamp, the client chooses one."""

    key: bytes | None
    timestamp_ms: int | None
    headers: tuple[tuple[str, bytes], ...]


class OutgoingRecord(NamedTuple):
    """A record to send. `value` is its unique name in the history, which `payload` encodes."""

    value: str
    payload: bytes
    key: bytes | None = None
    timestamp_ms: int | None = None
    headers: tuple[tuple[str, bytes], ...] = ()


def key_of(topic: str, partition: int) -> str:
    """Return a partition's name in a history."""
    return f"{topic}-{partition}"


def names_of(keys: Iterable[str]) -> list[tuple[str, int]]:
    """Return the topic and the partition of each key."""
    return [(key.rpartition("-")[0], int(key.rpartition("-")[2])) for key in keys]


def verified_value(record: ConsumerRecord, find_sent: Callable[[str], SentRecord | None]) -> str:
    """Return a record's value, or a mark of corruption if any field differs from what was sent."""
    value = decode_or_mark(record.value)
    sent = None if is_corrupt(value) else find_sent(value)
    if sent is None:
        return value
    if record.key != sent.key:
        return corrupt_value(f"the key of {value} is {record.key!r}, but {sent.key!r} was sent")
    if sent.timestamp_ms is not None and record.timestamp_ms != sent.timestamp_ms:
        return corrupt_value(f"the timestamp of {value} is {record.timestamp_ms}, but {sent.timestamp_ms} was sent")
    if tuple(record.headers) != sent.headers:
        return corrupt_value(f"the headers of {value} are {record.headers!r}, but {sent.headers!r} were sent")
    return value
