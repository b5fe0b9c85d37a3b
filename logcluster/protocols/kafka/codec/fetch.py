"""Fetch requests and responses. Record batches are sent as they were read, without concatenating them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from struct import Struct
from typing import Final, NamedTuple

from logcluster.model.steps import Steps
from logcluster.protocols.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.partitions import (
    WITH_TOPIC_IDS,
    Endpoint,
    Leader,
    TopicNames,
    check_part_count,
    read_partitions,
    tagged,
    write_endpoints,
    write_leader,
    write_partitions,
)
from logcluster.protocols.kafka.codec.primitives import INT32, READ_ERRORS, Buffer, Reader, size
from logcluster.protocols.kafka.requests import Api, Request

FETCH: Final = Api(key=1, name="Fetch", version_min=4, version_max=18, flexible_from=12, throttled_from=1)
WITH_LOG_START: Final = 5
WITH_SESSIONS: Final = 7
WITH_LEADER_EPOCH: Final = 9
WITH_PREFERRED_REPLICA: Final = 11
WITH_LAST_EPOCH: Final = 12
WITHOUT_REPLICA: Final = 15
"""From here on only followers say who they are."""
WITH_ENDPOINTS: Final = 16
READ_COMMITTED: Final = 1
_REPLICA: Final = INT32
_HEAD: Final = Struct(">iiib")
"""Wait, least size, largest size, isolation."""
_SESSION: Final = Struct(">ii")
_ERROR_AND_SESSION: Final = Struct(">hi")
_OFFSET: Final = Struct(">q")
_PART: Final = Struct(">ihqq")
"""Partition, error, high watermark, last stable offset."""
_ABORTED: Final = Struct(">qq")
_NO_REPLICA: Final = INT32.pack(-1)
_DIVERGING: Final = Struct(">iq")
_DIVERGING_TAG: Final = 0
_LEADER_TAG: Final = 1
_NOT_THROTTLED: Final = bytes(4)


class PartitionPosition(NamedTuple):
    """The position from which a client reads one partition; -1 means unspecified. See `OfTopic`."""

    topic: str
    topic_id: bytes
    partition: int
    leader_epoch: int
    fetch_offset: int
    last_epoch: int
    size_bytes_max: int


class FetchRequest(NamedTuple):
    """A decoded Fetch request."""

    wait_ms_max: int
    size_bytes_min: int
    size_bytes_max: int
    is_committed_only: bool
    session_id: int
    session_epoch: int
    partitions: list[PartitionPosition]
    rack: str = ""


class PartitionRecords(NamedTuple):
    """The response for one partition. `aborted` is None if the client reads uncommitted records."""

    topic: str
    partition: int
    error_code: int
    high_watermark: int
    last_stable_offset: int
    log_start_offset: int
    aborted: Sequence[tuple[int, int]] | None
    records: bytes
    diverging_epoch: tuple[int, int] | None = None
    topic_id: bytes = b""
    leader: Leader | None = None
    preferred_read_replica: int | None = None


def read_fetch(request: Request, name_of: TopicNames) -> Steps[FetchRequest]:
    """Read a request, except for the fields that only sessions and replicas use.

    Raises:
        FrameError: it is none.
    """
    version = request.version
    try:
        reader = Reader(request.frame, request.start, is_flexible=request.is_flexible)
        if version < WITHOUT_REPLICA:
            reader.fields(_REPLICA)
        wait_ms_max, size_bytes_min, size_bytes_max, isolation = reader.fields(_HEAD)
        session_id, session_epoch = reader.fields(_SESSION) if version >= WITH_SESSIONS else (0, -1)
        partitions = yield from read_partitions(reader, version, name_of, partial(_read_position, version=version))
        rack = ""
        if version >= WITH_PREFERRED_REPLICA:
            yield from _skip_forgotten_topics(reader, version)
            rack = reader.text() or ""
    except READ_ERRORS as error:
        raise FrameError(f"malformed Fetch request: {error}") from error
    is_committed_only = isolation == READ_COMMITTED
    return FetchRequest(
        wait_ms_max, size_bytes_min, size_bytes_max, is_committed_only, session_id, session_epoch, partitions, rack
    )


def _skip_forgotten_topics(reader: Reader, version: int) -> Steps[None]:
    for count in range(1, reader.size() + 1):
        if version >= WITH_TOPIC_IDS:
            reader.uuid()
        else:
            reader.text()
        partition_count = reader.size()
        reader.position += INT32.size * partition_count
        reader.end_of_part()
        if not count % PARTS_PER_STEP:
            check_part_count(count)
            yield STEP_COST


def _read_position(reader: Reader, topic: str, topic_id: bytes, *, version: int) -> PartitionPosition:
    (partition,) = reader.fields(INT32)
    leader_epoch = reader.fields(INT32)[0] if version >= WITH_LEADER_EPOCH else -1
    (fetch_offset,) = reader.fields(_OFFSET)
    last_epoch = reader.fields(INT32)[0] if version >= WITH_LAST_EPOCH else -1
    if version >= WITH_LOG_START:
        reader.fields(_OFFSET)  # only followers have a log
    (size_bytes_max,) = reader.fields(INT32)
    return PartitionPosition(topic, topic_id, partition, leader_epoch, fetch_offset, last_epoch, size_bytes_max)


def write_fetched(
    parts: Iterable[PartitionRecords], version: int, *, endpoints: Sequence[Endpoint] = (), error_code: int = 0
) -> Steps[list[Buffer]]:
    """The body of an answer in pieces; partitions of a topic stand together. No session is ever opened.

    Args:
        endpoints: of the leaders that the answer names.
    """
    is_flexible = version >= FETCH.flexible_from
    write = partial(_write_part, version=version, is_flexible=is_flexible)
    pieces = yield from write_partitions(parts, version, write, is_flexible=is_flexible)
    head = _NOT_THROTTLED if version < WITH_SESSIONS else _NOT_THROTTLED + _ERROR_AND_SESSION.pack(error_code, 0)
    if is_flexible:
        pieces.append(write_endpoints(endpoints) if version >= WITH_ENDPOINTS else b"\x00")
    return [head, *pieces]


def _write_part(part: PartitionRecords, *, version: int, is_flexible: bool) -> tuple[Buffer, ...]:
    head = _head(part, version, is_flexible=is_flexible)
    return (head, part.records, _tags(part, version)) if is_flexible else (head, part.records)


def _head(part: PartitionRecords, version: int, *, is_flexible: bool) -> bytes:
    """Everything before the records."""
    head = _PART.pack(part.partition, part.error_code, part.high_watermark, part.last_stable_offset)
    if version >= WITH_LOG_START:
        head += _OFFSET.pack(part.log_start_offset)
    if part.aborted is None:
        head += size(-1, is_flexible=is_flexible)
    else:
        end_of_part = b"\x00" if is_flexible else b""
        head += size(len(part.aborted), is_flexible=is_flexible)
        head += b"".join(_ABORTED.pack(*transaction) + end_of_part for transaction in part.aborted)
    if version >= WITH_PREFERRED_REPLICA:
        head += _NO_REPLICA if part.preferred_read_replica is None else INT32.pack(part.preferred_read_replica)
    return head + size(len(part.records), is_flexible=is_flexible)


def _tags(part: PartitionRecords, version: int) -> bytes:
    """What stands behind the records: where the client's history parts from the leader's, and who leads instead."""
    if part.diverging_epoch is None and part.leader is None:
        return b"\x00"
    fields: list[tuple[int, bytes]] = []
    if part.diverging_epoch is not None:
        fields.append((_DIVERGING_TAG, _DIVERGING.pack(*part.diverging_epoch) + b"\x00"))
    if part.leader is not None and version >= WITH_ENDPOINTS:  # kafka-python fails on a leader without an address
        fields.append((_LEADER_TAG, write_leader(part.leader)))
    return tagged(fields)
