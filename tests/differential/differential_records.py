"""Cases for Produce, Fetch, ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from __future__ import annotations

from differential_batches import (
    CODECS_OF_ALL_VERSIONS,
    TRANSACTIONAL,
    batch,
    fetch,
    list_offsets,
    produce,
    some_records,
)
from differential_session import TIMEOUT_MS, Session

from logcluster.record.compression import Compression

HOUR_MS = 3_600_000


def _fill(session: Session, topic: str) -> list[int]:
    """Write a few valid batches; returns the timestamp of each offset."""
    times_ms: list[int] = []
    for _ in range(session.random.randint(3, 6)):
        records = some_records(session)
        produce(session, "valid batch", topic, batch(records, codec=session.random.choice(CODECS_OF_ALL_VERSIONS)))
        times_ms += [record[0] for record in records]
    return times_ms


def invalid_batches(session: Session) -> None:
    records = some_records(session, 3)
    valid, gzip = batch(records), Compression.GZIP
    batches = {
        # Null records are missing here: Kafka 4.4 never responds to them.
        "empty records": b"",
        "fewer bytes than a batch header": valid[:10],
        "truncated batch": valid[:-3],
        "wrong checksum": valid[:-1] + bytes([valid[-1] ^ 1]),
        "two batches": valid + valid,
        "bytes after the batch": valid + b"\0\0\0",
        "message format 1": batch(records, magic=1),
        "message format 3": batch(records, magic=3),
        "batch without records": batch([]),
        "record count too high": batch(records, count=4, last_offset_delta=3),
        "record count too low": batch(records, count=2, last_offset_delta=1),
        "wrong last offset delta": batch(records, last_offset_delta=7),
        "bytes after the last record": batch(records, trailer=b"\0"),
        "offset deltas out of order": batch(records, offsets=[0, 2, 1]),
        "offset deltas out of order, compressed": batch(records, offsets=[0, 2, 1], codec=gzip),
        "base offset other than 0": batch(records, base_offset=5),
        "wrong maximum timestamp": batch(records, max_timestamp_ms=-1),
        "unknown codec": batch(records, flags=6),
        "data that does not decompress": batch(records, flags=gzip),
        "control batch": batch(records, flags=0x20),
        "log append time flag": batch(records, flags=0x08),
        "transactional flag without a producer ID": batch(records, flags=TRANSACTIONAL),
        "header name that is not UTF-8": batch([(session.now_ms, b"k", b"v", [(b"\xff", b"")])]),
        "no timestamp": batch([(-1, b"k", b"v", [])]),
        "timestamp below -1": batch([(-5, b"k", b"v", [])]),
        "timestamp two hours ahead, by default": batch([(session.now_ms + 2 * HOUR_MS, b"k", b"v", [])]),
        "batch of 2 MiB, by default": batch([(session.now_ms, b"k", bytes(2**21), [])]),
    }
    topic = session.topic(len(batches))
    for partition, (situation, data) in enumerate(batches.items()):
        produce(session, situation, topic, data, partition)


def produce_requests(session: Session) -> None:
    topic, records = session.topic(8), some_records(session, 3)
    valid = batch(records)
    produce(session, "acks=1", topic, valid, acks=1)
    produce(session, "unknown acks", topic, valid, acks=session.random.choice((2, -2)))
    produce(session, "unknown partition", topic, valid, session.random.choice((8, -1)))
    produce(session, "unknown topic", session.new_name(), valid)
    produce(session, "internal topic", "__consumer_offsets", valid, until=12)
    zstd = batch(records, codec=Compression.ZSTD)
    produce(session, "zstd", topic, zstd, 1, since=7)
    produce(session, "zstd before version 7", topic, zstd, 2, until=6)
    fetch(session, "zstd", topic, part={"partition": 1}, since=10)
    fetch(session, "zstd before version 10", topic, part={"partition": 1}, until=9)
    for codec in (Compression.GZIP, Compression.SNAPPY, Compression.ZSTD):
        data = batch(records, codec=codec, streams=session.random.randint(2, 4))
        produce(session, f"concatenated {codec.config_name} streams", topic, data, 3, since=7)
    fetch(session, "concatenated streams", topic, part={"partition": 3}, since=10)
    produce(session, "concatenated lz4 frames", topic, batch(records, codec=Compression.LZ4, streams=2), 4)


def topic_rules(session: Session) -> None:
    limits = {"message_timestamp_after_max_ms": HOUR_MS, "message_timestamp_before_max_ms": HOUR_MS}
    topic = session.topic(cleanup_policy="compact", max_message_bytes=5_000, **limits)
    now_ms, codec = session.now_ms, session.random.choice(CODECS_OF_ALL_VERSIONS)
    for situation, invalid in {
        "records without a key for a compacted topic": [(now_ms, None, b"v", [])] * 2,
        "timestamps outside the limits": [(now_ms + 2 * HOUR_MS, b"k", b"", []), (now_ms - 2 * HOUR_MS, b"k", b"", [])],
        "both a missing key and a bad timestamp": [(now_ms, None, b"", []), (now_ms + 2 * HOUR_MS, b"k", b"", [])],
        "batch above max.message.bytes": [(now_ms, b"k", session.random.randbytes(6_000), [])],
    }.items():
        records = [*some_records(session), *invalid]
        session.random.shuffle(records)
        produce(session, situation, topic, batch(records, codec=codec))
    _delete_records(session, "compacted topic", topic, -1)
    stamped = session.topic(message_timestamp_type="LogAppendTime")
    produce(session, "topic with log append time", stamped, batch(some_records(session), codec=codec))
    fetch(session, "topic with log append time", stamped)
    recompressed = session.topic(compression_type="gzip")
    produce(session, "topic with compression.type", recompressed, batch(some_records(session)))
    fetch(session, "topic with compression.type", recompressed)


def idempotence(session: Session) -> None:
    topic = session.topic(3)
    init = {"transactional_id": None, "transaction_timeout_ms": -1}
    producer_id = session.compare("InitProducerId", "without a transactional ID", **init)["producer_id"]
    records = some_records(session, 2)

    def send(situation: str, epoch: int, sequence: int, partition: int = 0) -> None:
        produce(session, situation, topic, batch(records, producer=(producer_id, epoch, sequence)), partition)

    for sequence in range(0, 14, 2):
        send("next sequence", 0, sequence)
    send("retry of a recent batch", 0, session.random.choice((4, 8, 12)))
    send("retry of a batch before the last five", 0, 0)
    send("sequence that overlaps a batch", 0, 13)
    send("gap in the sequence", 0, 20)
    send("new epoch that does not start at 0", 1, 14)
    send("new epoch", 1, 0)
    send("old epoch", 0, 14)
    send("negative sequence", 1, -1)
    send("negative epoch", -1, 0, 2)
    send("unknown producer that does not start at 0", 0, 6, 1)
    fetch(session, "idempotent batches", topic)


def fetches(session: Session) -> None:
    topic, random = session.topic(2), session.random
    end = len(_fill(session, topic))
    fetch(session, "from the start", topic, isolation_level=random.randint(0, 1))
    for _ in range(3):
        fetch(session, "from any offset", topic, random.randrange(end), isolation_level=random.randint(0, 1))
    fetch(session, "at the end", topic, end, max_wait_ms=5, min_bytes=1)
    fetch(session, "at the end, read_committed", topic, end, isolation_level=1)
    fetch(session, "offset out of range", topic, random.choice((end + 1, -1, 2**62)))
    fetch(session, "offset out of range, read_committed", topic, end + 1, isolation_level=1)
    fetch(session, "unknown partition", topic, part={"partition": random.choice((2, -1))})
    fetch(session, "unknown topic", session.new_name())
    fetch(session, "partition limit of 1 byte", topic, part={"partition_max_bytes": 1})
    fetch(session, "partition limit of 0", topic, part={"partition_max_bytes": 0})
    fetch(session, "response limit of 1 byte", topic, max_bytes=1)
    fetch(session, "response limit of 0", topic, max_bytes=0)
    fetch(session, "negative wait", topic, max_wait_ms=-1, min_bytes=-1)
    fetch(session, "no topics", topic, topics=[])
    fetch(session, "unknown isolation level", topic, isolation_level=2)
    fetch(session, "current leader epoch", topic, part={"current_leader_epoch": 0}, since=9)
    fetch(session, "future leader epoch", topic, part={"current_leader_epoch": 3}, since=9)
    fetch(session, "last fetched epoch", topic, end, part={"last_fetched_epoch": 0}, since=12)
    fetch(session, "diverging log", topic, end + 5, part={"last_fetched_epoch": 0}, since=12)
    fetch(session, "full fetch with a session ID", topic, session_id=random.choice((-1, 77)), since=7)
    fetch(session, "request for a session", topic, session_epoch=0, since=7)
    fetch(session, "unknown session", topic, session_id=77, session_epoch=3, since=7)
    fetch(session, "session epoch without a session", topic, session_epoch=3, since=7)


def _delete_records(session: Session, situation: str, topic: str, offset: int, partition: int = 0) -> None:
    topics = [{"name": topic, "partitions": [{"partition_index": partition, "offset": offset}]}]
    session.compare("DeleteRecords", situation, topics=topics, timeout_ms=TIMEOUT_MS)


def positions(session: Session) -> None:
    topic, random = session.topic(2), session.random
    times_ms = _fill(session, topic)
    for name, timestamp, since in (("latest", -1, 1), ("earliest", -2, 1), ("newest timestamp", -3, 7)):
        list_offsets(session, name, topic, timestamp, since=since, isolation_level=random.randint(0, 1))
        list_offsets(session, f"{name} of an empty log", topic, timestamp, {"partition_index": 1}, since=since)
    for timestamp, since in ((-4, 8), (-5, 9), (-6, 11)):
        list_offsets(session, "tiered storage position", topic, timestamp, since=since)
    for timestamp in (0, max(times_ms) + 1, *(random.choice(times_ms) + step for step in (-1, 0, 1))):
        list_offsets(session, "by time", topic, timestamp)
    list_offsets(session, "position of a later version", topic, -3, until=6)
    list_offsets(session, "unknown position", topic, -77)
    list_offsets(session, "unknown partition", topic, -1, {"partition_index": 2})
    list_offsets(session, "unknown topic", session.new_name(), -1)
    list_offsets(session, "future leader epoch", topic, -1, {"current_leader_epoch": 3}, since=4)
    twice = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": -1}] * 2}]
    session.compare("ListOffsets", "partition named twice", replica_id=-1, topics=twice)
    for situation, partition, epoch, current in (
        ("current epoch", 0, 0, -1),
        ("empty log", 1, 0, 0),
        ("future epoch", 0, 4, -1),
        ("no epoch", 0, -1, -1),
        ("future current epoch", 0, 0, 4),
        ("unknown partition", 2, 0, -1),
    ):
        wanted = {"partition": partition, "leader_epoch": epoch, "current_leader_epoch": current}
        session.compare(
            "OffsetForLeaderEpoch", situation, replica_id=-1, topics=[{"topic": topic, "partitions": [wanted]}]
        )


def deleted_records(session: Session) -> None:
    topic = session.topic()
    end = len(_fill(session, topic))
    start = session.random.randrange(1, end)
    _delete_records(session, "beyond the end", topic, end + 1)
    _delete_records(session, "negative offset", topic, -2)
    _delete_records(session, "unknown partition", topic, 0, 1)
    _delete_records(session, "unknown topic", session.new_name(), 0)
    _delete_records(session, "within the log", topic, start)
    _delete_records(session, "below the start", topic, 0)
    fetch(session, "below the start", topic, start - 1)
    fetch(session, "at the start", topic, start)
    list_offsets(session, "earliest after a deletion", topic, -2)
    list_offsets(session, "by time after a deletion", topic, 0)
    _delete_records(session, "everything", topic, -1)
    list_offsets(session, "newest timestamp when all records are deleted", topic, -3, since=7)
    produce(session, "after a deletion", topic, batch(some_records(session)))


CASES = (invalid_batches, produce_requests, topic_rules, idempotence, fetches, positions, deleted_records)
