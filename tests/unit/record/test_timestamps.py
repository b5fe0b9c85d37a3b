"""Which timestamps are believed, which a topic accepts, and what the refusal says."""

from __future__ import annotations

import pytest

from logcluster.model.errors import InvalidTimestamp
from logcluster.record.batch import decode_records, read_header, validate_batch, validate_records
from logcluster.record.compression import Compression
from logcluster.record.timestamps import check_times, correct_newest
from logcluster_sim.reference_batches import ReferenceBatch, ReferenceRecord, encode_batch

NOW_MS = 1_790_000_000_000
HOUR_MS = 3_600_000
NO_LIMIT = 2**63 - 1


def check(oldest_ms: int, newest_ms: int, *, before_max_ms: int = NO_LIMIT, after_max_ms: int = NO_LIMIT) -> None:
    check_times((oldest_ms, newest_ms), NOW_MS, before_max_ms, after_max_ms)


def test_limits_are_inclusive_and_every_time_passes_without_them() -> None:
    check(0, 2**63 - 1)
    check(NOW_MS - HOUR_MS, NOW_MS + HOUR_MS, before_max_ms=HOUR_MS, after_max_ms=HOUR_MS)
    with pytest.raises(InvalidTimestamp, match="ahead of"):
        check(NOW_MS, NOW_MS + HOUR_MS + 1, after_max_ms=HOUR_MS)
    with pytest.raises(InvalidTimestamp, match="behind"):
        check(NOW_MS - HOUR_MS - 1, NOW_MS, before_max_ms=HOUR_MS)


def test_records_without_a_time_pass() -> None:
    check(-1, -1, before_max_ms=0, after_max_ms=0)


@pytest.mark.parametrize(
    ("timestamp_ms", "cause"),
    [
        (NOW_MS // 1000, "seconds"),
        (NOW_MS * 1000, "microseconds"),
        (NOW_MS * 10**6, "nanoseconds"),
        (NOW_MS + 2 * HOUR_MS, "clock of the producer"),
        (NOW_MS - 2 * HOUR_MS, "clock of the producer"),
    ],
)
def test_refusal_names_time_limit_and_likely_cause(timestamp_ms: int, cause: str) -> None:
    with pytest.raises(InvalidTimestamp) as caught:
        check(timestamp_ms, timestamp_ms, before_max_ms=HOUR_MS, after_max_ms=HOUR_MS)
    error = caught.value
    assert (error.code, error.definite, error.retriable) == (32, True, False)
    assert str(timestamp_ms) in error.message
    direction = "after" if timestamp_ms > NOW_MS else "before"
    assert f"message.timestamp.{direction}.max.ms is {HOUR_MS}" in error.message
    assert f" {cause}" in f"{error.message} {error.hint}"


@pytest.mark.parametrize("compression", [Compression.NONE, Compression.ZSTD])
@pytest.mark.parametrize("claimed_ms", [-1, NOW_MS, NOW_MS + 5, 2**62])
def test_header_gets_the_largest_timestamp_of_the_records(compression: Compression, claimed_ms: int) -> None:
    records = [ReferenceRecord(index, NOW_MS + time, None, b"v" * 50) for index, time in enumerate((2, 9, 4))]
    producer = {"producer_id": 7, "producer_epoch": 1, "base_sequence": 4}
    sent = encode_batch(
        ReferenceBatch(records=records, compression=compression, max_timestamp_ms=claimed_ms, **producer)
    )
    times = validate_records(sent, validate_batch(sent, size_bytes_max=10_000))
    assert times == (NOW_MS + 2, NOW_MS + 9)
    corrected, header = correct_newest(sent, read_header(sent), times)
    assert header == validate_batch(corrected, size_bytes_max=10_000)
    assert header == read_header(sent)._replace(max_timestamp_ms=NOW_MS + 9, crc=header.crc)
    assert [record.timestamp for record in decode_records(corrected)] == [record.timestamp for record in records]


def test_right_header_leaves_the_bytes_alone() -> None:
    sent = encode_batch(ReferenceBatch(records=[ReferenceRecord(0, NOW_MS, None, b"v")]))
    assert correct_newest(sent, read_header(sent), (NOW_MS, NOW_MS))[0] is sent
