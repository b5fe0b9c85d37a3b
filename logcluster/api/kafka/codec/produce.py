"""Produce requests and responses. Record batches are copied out of the request without being parsed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from struct import Struct
from typing import Final, NamedTuple

from logcluster.api.kafka.codec.frames import FrameError
from logcluster.api.kafka.codec.partitions import (
    Endpoint,
    Leader,
    TopicNames,
    read_partitions,
    tagged,
    write_endpoints,
    write_leader,
    write_partitions,
)
from logcluster.api.kafka.codec.primitives import INT32, READ_ERRORS, Reader, size, text
from logcluster.api.kafka.requests import Api, Request
from logcluster.model.steps import Steps

PRODUCE: Final = Api(key=0, name="Produce", version_min=0, version_max=13, flexible_from=9, served_from=3)
"""Versions below 3 are advertised because old clients compress nothing otherwise."""
WITH_LOG_START: Final = 5
WITH_MESSAGES: Final = 8
WITH_LEADERS: Final = 10
_HEAD: Final = Struct(">hi")
"""Acks, and time for the replicas."""
_ACK: Final = Struct(">ihqq")
"""Partition, error, base offset, log append time."""
_OFFSET: Final = Struct(">q")
_NO_RECORD_ERRORS: Final = {False: bytes(4), True: b"\x01"}
_THROTTLE_MS: Final = Struct(">i")


class PartitionRecords(NamedTuple):
    """The records to append to one partition, or None. See `OfTopic`."""

    topic: str
    partition: int
    records: bytes | None
    topic_id: bytes = b""


class ProduceRequest(NamedTuple):
    """A decoded Produce request. As in Kafka, `acks` is -1 for all in-sync replicas."""

    transactional_id: str
    acks: int
    timeout_ms: int
    partitions: list[PartitionRecords]


class PartitionAck:
    """The result for one partition."""

    __slots__ = (
        "base_offset",
        "error_code",
        "leader",
        "log_append_time_ms",
        "log_start_offset",
        "message",
        "partition",
        "record_errors",
        "records",
        "topic",
        "topic_id",
    )

    def __init__(self, topic: str, partition: int, topic_id: bytes = b"", records: bytes | None = None) -> None:
        self.records = records
        self.record_errors: Sequence[tuple[int, str]] = ()
        """Index in the batch and reason, for each record that caused the error."""
        self.topic = topic
        self.topic_id = topic_id
        self.partition = partition
        self.error_code = 0
        self.base_offset = -1
        self.log_append_time_ms = -1
        self.log_start_offset = -1
        self.message: str | None = None
        self.leader: Leader | None = None


def read_produce(request: Request, name_of: TopicNames) -> Steps[ProduceRequest]:
    """Read a request.

    Raises:
        FrameError: it is none.
    """
    try:
        reader = Reader(request.frame, request.start, is_flexible=request.is_flexible)
        transactional_id = reader.text() or ""
        acks, timeout_ms = reader.fields(_HEAD)
        partitions = yield from read_partitions(reader, request.version, name_of, _read_records)
    except READ_ERRORS as error:
        raise FrameError(f"malformed Produce request: {error}") from error
    return ProduceRequest(transactional_id, acks, timeout_ms, partitions)


def _read_records(reader: Reader, topic: str, topic_id: bytes) -> PartitionRecords:
    (partition,) = reader.fields(INT32)
    return PartitionRecords(topic, partition, reader.records(), topic_id)


def write_produced(
    acks: Iterable[PartitionAck], version: int, endpoints: Sequence[Endpoint] = (), *, throttle_ms: int = 0
) -> Steps[bytes]:
    """The body of an answer; partitions of a topic stand together.

    Args:
        endpoints: of the leaders that the answer names.
        throttle_ms: for how long the client is slowed.
    """
    is_flexible = version >= PRODUCE.flexible_from
    write = partial(_write_ack, version=version, is_flexible=is_flexible)
    parts = yield from write_partitions(acks, version, write, is_flexible=is_flexible)
    parts.append(_THROTTLE_MS.pack(throttle_ms))
    if is_flexible:
        parts.append(write_endpoints(endpoints) if version >= WITH_LEADERS else b"\x00")
    return b"".join(parts)


def _write_ack(ack: PartitionAck, *, version: int, is_flexible: bool) -> tuple[bytes]:
    part = _ACK.pack(ack.partition, ack.error_code, ack.base_offset, ack.log_append_time_ms)
    if version >= WITH_LOG_START:
        part += _OFFSET.pack(ack.log_start_offset)
    if version >= WITH_MESSAGES:
        errors = _write_record_errors(ack, is_flexible) if ack.record_errors else _NO_RECORD_ERRORS[is_flexible]
        part += errors + text(ack.message, is_flexible=is_flexible)
    if not is_flexible:
        return (part,)
    if ack.leader is None or version < WITH_LEADERS:
        return (part + b"\x00",)
    return (part + tagged([(0, write_leader(ack.leader))]),)


def _write_record_errors(ack: PartitionAck, is_flexible: bool) -> bytes:
    tags = b"\x00" if is_flexible else b""
    return size(len(ack.record_errors), is_flexible=is_flexible) + b"".join(
        INT32.pack(index) + text(reason, is_flexible=is_flexible) + tags for index, reason in ack.record_errors
    )
