"""Produce requests and responses. Record batches are not parsed here, and large ones are not copied.

A request can hold a single record, so the fields are read by position instead of through a `Reader`.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple, cast

from logcluster.broker.requests.produce_call import NOT_APPENDED, IncomingBatch
from logcluster.model.steps import Steps
from logcluster.protocols.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.partitions import (
    WITH_TOPIC_IDS,
    Endpoint,
    Leader,
    TopicNames,
    check_part_count,
    tagged,
    write_endpoints,
    write_leader,
)
from logcluster.protocols.kafka.codec.primitives import (
    INT16,
    INT32,
    READ_ERRORS,
    TEXT_SIZE_BYTES_MAX,
    UUID_SIZE_BYTES,
    after_tags,
    long_text,
    read_unsigned,
    size,
    text,
)
from logcluster.protocols.kafka.requests import Api, Request
from logcluster.record.steps import AT_ONCE_SIZE_BYTES_MAX

PRODUCE: Final = Api(key=0, name="Produce", version_min=0, version_max=13, flexible_from=9, served_from=3)
"""Versions below 3 are advertised because old clients compress nothing otherwise."""
WITH_LOG_START: Final = 5
WITH_MESSAGES: Final = 8
WITH_LEADERS: Final = 10
_HEAD: Final = Struct(">hi")
"""Acks, and time for the replicas."""
_PARTITION: Final = Struct(">ii")
"""Partition, and size of the records."""
_FLEXIBLE_PARTITION: Final = Struct(">iBB")
"""Partition, and the next two bytes, which hold the size of records below 16 KiB."""
_ACK: Final = Struct(">ihqqq")
"""Partition, error, base offset, log append time, log start offset."""


class ProduceRequest:
    """A decoded Produce request. As in Kafka, `acks` is -1 for all in-sync replicas.

    Attributes:
        batches: in the order of the request. The `part` of each is its `Failure`, or None.
        topics: the same batches by the encoded name or ID of their topic, which the response repeats.
        has_unknown_topic: whether the `topic` of a batch may be empty, because no topic has its ID.
    """

    __slots__ = ("acks", "batches", "has_unknown_topic", "timeout_ms", "topics", "transactional_id")

    def __init__(self, transactional_id: str, acks: int, timeout_ms: int) -> None:
        self.transactional_id = transactional_id
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.batches: list[IncomingBatch] = []
        self.topics: dict[bytes, list[IncomingBatch]] = {}
        self.has_unknown_topic = False


class Failure(NamedTuple):
    """The error of one partition."""

    error_code: int
    message: str | None
    leader: Leader | None = None
    record_errors: Sequence[tuple[int, str]] = ()
    """Index in the batch and reason, for each record that caused the error."""


def read_produce(request: Request, name_of: TopicNames) -> Steps[ProduceRequest]:
    """Read a request.

    Raises:
        FrameError: it is malformed.
    """
    frame, is_flexible = memoryview(request.frame), request.version >= PRODUCE.flexible_from
    try:
        transactional_id, position = _read_text(frame, request.start, is_flexible)
        acks, timeout_ms = _HEAD.unpack_from(frame, position)
        asked = ProduceRequest(transactional_id or "", acks, timeout_ms)
        topic_count, position = _read_length(frame, position + _HEAD.size, is_flexible)
        part_count, step_end = 0, PARTS_PER_STEP
        for _ in range(topic_count):
            start = position
            if request.version >= WITH_TOPIC_IDS:
                position += UUID_SIZE_BYTES
                key = topic_id = frame[start:position].tobytes()
                topic = name_of(topic_id) or ""
            else:
                name, position = _read_text(frame, position, is_flexible)
                if name is None:
                    raise ValueError("a required name is null")
                key, topic, topic_id = frame[start:position].tobytes(), name, b""
            if not topic:
                asked.has_unknown_topic = True
            left, position = _read_length(frame, position, is_flexible)
            part_count += 1
            while left > 0 or part_count == step_end:
                if part_count == step_end:
                    check_part_count(part_count)
                    step_end += PARTS_PER_STEP
                    yield STEP_COST
                    continue
                count = min(left, step_end - part_count)
                batches, position = _read_batches(frame, position, is_flexible, count, topic, topic_id)
                asked.batches += batches
                asked.topics.setdefault(key, []).extend(batches)
                left -= count
                part_count += count
            if is_flexible:
                position = after_tags(frame, position) if frame[position] else position + 1
    except READ_ERRORS as error:
        raise FrameError(f"malformed Produce request: {error}") from error
    return asked


def _read_length(frame: memoryview, position: int, is_flexible: bool, layout: Struct = INT32) -> tuple[int, int]:
    """Return a length, which is negative for null, and the position after it."""
    if not is_flexible:
        return layout.unpack_from(frame, position)[0], position + layout.size
    if (length := frame[position]) < 0x80:
        return length - 1, position + 1
    length, position = read_unsigned(frame, position)
    return length - 1, position


def _read_text(frame: memoryview, position: int, is_flexible: bool) -> tuple[str | None, int]:
    """If the text is truncated, reading the field after it fails."""
    length, start = _read_length(frame, position, is_flexible, INT16)
    if length > TEXT_SIZE_BYTES_MAX:
        raise long_text(length)
    return (None, start) if length < 0 else (str(frame[start : start + length], "utf-8"), start + length)


def _read_batches(
    frame: memoryview, position: int, is_flexible: bool, count: int, topic: str, topic_id: bytes
) -> tuple[list[IncomingBatch], int]:
    """Read partitions of one topic. Null records are read as empty."""
    batches = []
    for _ in range(count):
        if is_flexible:
            partition, low, high = _FLEXIBLE_PARTITION.unpack_from(frame, position)
            if low >= 0x80 > high:
                length, start = (high << 7) + low - 0x80 - 1, position + _FLEXIBLE_PARTITION.size
            else:
                length, start = _read_length(frame, position + INT32.size, is_flexible)
        else:
            partition, length = _PARTITION.unpack_from(frame, position)
            start = position + _PARTITION.size
        position = start + length if length > 0 else start
        if length <= AT_ONCE_SIZE_BYTES_MAX:
            batches.append(IncomingBatch(topic, partition, topic_id, frame[start:position].tobytes()))
        else:
            batches.append(IncomingBatch(topic, partition, topic_id, frame[start:position]))
            if len(frame) == len(cast("bytes", frame.obj)):
                batches[-1].origin = start
        if is_flexible:
            position = after_tags(frame, position) if frame[position] else position + 1
    if position > len(frame):
        raise IndexError("a field is truncated")
    return batches, position


def write_produced(
    topics: dict[bytes, list[IncomingBatch]], version: int, endpoints: Sequence[Endpoint] = (), throttle_ms: int = 0
) -> Steps[bytes]:
    """Write the body of a response.

    Args:
        topics: see `ProduceRequest`.
        endpoints: of the leaders that the response names.
        throttle_ms: for how long the client is slowed.
    """
    is_flexible, ack_size_bytes, no_details, no_tags = _LAYOUTS[version]
    parts = [size(len(topics), is_flexible=is_flexible)]
    count = 0
    for key, batches in topics.items():
        parts.append(key + size(len(batches), is_flexible=is_flexible))
        for batch in batches:
            if batch.part is None:
                parts.append(_ACK.pack(batch.partition, 0, *batch.position)[:ack_size_bytes] + no_details)
            else:
                parts.append(_ACK.pack(batch.partition, batch.part.error_code, *NOT_APPENDED)[:ack_size_bytes])
                parts.append(_write_details(batch.part, version))
            count += 1
            if not count % PARTS_PER_STEP:
                yield STEP_COST
        parts.append(no_tags)
    parts += INT32.pack(throttle_ms), write_endpoints(endpoints) if endpoints and version >= WITH_LEADERS else no_tags
    return b"".join(parts)


def _write_details(failure: Failure, version: int) -> bytes:
    """The fields of a partition that follow its offsets."""
    if version < WITH_MESSAGES:
        return b""
    is_flexible = version >= PRODUCE.flexible_from
    no_tags = b"\x00" if is_flexible else b""
    parts = [size(len(failure.record_errors), is_flexible=is_flexible)]
    for index, reason in failure.record_errors:
        parts += INT32.pack(index), text(reason, is_flexible=is_flexible), no_tags
    parts.append(text(failure.message, is_flexible=is_flexible))
    leader = failure.leader
    parts.append(no_tags if leader is None or version < WITH_LEADERS else tagged([(0, write_leader(leader))]))
    return b"".join(parts)


def _layout(version: int) -> tuple[bool, int, bytes, bytes]:
    """Whether a version is flexible, how much of `_ACK` it has, the details of a success, and its empty tags."""
    is_flexible = version >= PRODUCE.flexible_from
    ack_size_bytes = _ACK.size if version >= WITH_LOG_START else _ACK.size - 8
    return is_flexible, ack_size_bytes, _write_details(Failure(0, None), version), b"\x00" if is_flexible else b""


_LAYOUTS: Final = [_layout(version) for version in range(PRODUCE.version_max + 1)]
