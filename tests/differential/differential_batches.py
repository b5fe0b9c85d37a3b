"""Generated record batches, including those that no client library would build."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

from differential_session import TIMEOUT_MS, Session

from logcluster.record.checksum import crc32c
from logcluster.record.compression import Compression, compress

CODECS_OF_ALL_VERSIONS = (Compression.NONE, Compression.GZIP, Compression.SNAPPY, Compression.LZ4)
TRANSACTIONAL = 0x10
Record = tuple[int, bytes | None, bytes | None, Sequence[tuple[bytes, bytes | None]]]


def some_records(session: Session, count: int | None = None) -> list[Record]:
    """Records with keys, and distinct timestamps of the last minutes in any order."""
    random = session.random
    ages_ms = random.sample(range(1, 300_000), count or random.randint(1, 6))
    return [
        (
            session.now_ms - age_ms,
            random.randbytes(random.choice((0, 1, 9))),
            random.choice((None, b"", random.randbytes(random.randint(1, 300)))),
            random.choice(([], [], [(b"h", None), (b"h", b"1")], [(b"", b"")], [("é".encode(), b"\xff")])),
        )
        for age_ms in ages_ms
    ]


def _varint(number: int) -> bytes:
    rest, found = (number << 1) ^ (number >> 63), bytearray()
    while rest > 0x7F:
        found.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*found, rest])


def _sized(data: bytes | None) -> bytes:
    return _varint(-1) if data is None else _varint(len(data)) + data


def batch(
    records: Sequence[Record],
    *,
    codec: Compression = Compression.NONE,
    flags: int = 0,
    producer: tuple[int, int, int] = (-1, -1, -1),
    offsets: Sequence[int] | None = None,
    streams: int = 1,
    trailer: bytes = b"",
    base_offset: int = 0,
    magic: int = 2,
    **header: int,
) -> bytes:
    """A batch with a correct checksum; `header` overrides `count`, `last_offset_delta` and `max_timestamp_ms`."""
    base_ms = records[0][0] if records else -1
    plain = b""
    for offset, (time_ms, key, value, headers) in zip(offsets or range(len(records)), records, strict=True):
        record = b"\0" + _varint(time_ms - base_ms) + _varint(offset) + _sized(key) + _sized(value)
        plain += _sized(record + _varint(len(headers)) + b"".join(_sized(name) + _sized(one) for name, one in headers))
    plain += trailer
    cuts = [len(plain) * index // streams for index in range(streams + 1)]
    payload = b"".join(compress(codec, plain[cuts[index] : cuts[index + 1]]) for index in range(streams))
    checked = struct.pack(
        ">hiqqqhii",
        codec | flags,
        header.get("last_offset_delta", len(records) - 1),
        base_ms,
        header.get("max_timestamp_ms", max((record[0] for record in records), default=-1)),
        *producer,
        header.get("count", len(records)),
    )
    checked += payload
    return struct.pack(">qiibI", base_offset, len(checked) + 9, -1, magic, crc32c(checked)) + checked


def produce(session: Session, situation: str, topic: str, data: bytes | None, partition: int = 0, **fields: Any) -> Any:
    topics = [{**session.named(topic), "partition_data": [{"index": partition, "records": data}]}]
    fields = {"acks": -1, "since": 3, "transactional_id": None, **fields}
    return session.compare("Produce", situation, timeout_ms=TIMEOUT_MS, topic_data=topics, **fields)


def fetch(session: Session, situation: str, topic: str, offset: int = 0, part: Any = (), **fields: Any) -> Any:
    """`part` overrides fields of the partition."""
    wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 10**7, **dict(part)}
    topics = [{**session.named(topic, "topic"), "partitions": [wanted]}]
    return session.compare("Fetch", situation, **{"max_wait_ms": 0, "min_bytes": 0, "topics": topics, **fields})


def list_offsets(session: Session, situation: str, topic: str, timestamp: int, part: Any = (), **fields: Any) -> Any:
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp, **dict(part)}]}]
    return session.compare("ListOffsets", situation, replica_id=-1, timeout_ms=TIMEOUT_MS, topics=topics, **fields)
