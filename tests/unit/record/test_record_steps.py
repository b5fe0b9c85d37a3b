"""Large batches are looked at in steps whose cost is bounded, and nothing gets past that a single look would refuse."""

from __future__ import annotations

import itertools
import tracemalloc

import pytest

from logcluster.model.errors import CorruptMessage, InvalidRecord
from logcluster.model.limits import HEADERS_PER_RECORD_MAX, MIB
from logcluster.model.steps import STEP_COST_MAX
from logcluster.record.batch import read_header, validate_batch, validate_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression, compress
from logcluster.record.header import seal
from logcluster.record.steps import (
    WINDOW_SIZE_BYTES,
    BatchRecords,
    KeyWatch,
    check_at_once,
    check_in_steps,
)
from logcluster_sim.reference_batches import ReferenceRecord, encode_record, encode_varint

STEP_COST_LIMIT = STEP_COST_MAX + WINDOW_SIZE_BYTES // 2
"""The last window of a step may hold nothing but headers of two bytes."""


def sealed(payload: bytes, count: int, codec: Compression = Compression.ZSTD) -> bytes:
    """A batch with a right header and checksum around any records."""
    base = read_header(build_batch([(1_000, None, None, [])]))
    header = base._replace(attributes=int(codec), last_offset_delta=count - 1, record_count=count)
    return seal(header, compress(codec, payload))


def record(offset: int, value: bytes | None = None, headers: int = 0) -> bytes:
    return encode_record(ReferenceRecord(offset, 1_000, None, value, [("a", None)] * headers), 1_000)


def steps(data: bytes) -> list[int]:
    return list(check_in_steps(BatchRecords(data, validate_batch(data, size_bytes_max=8 * MIB))))


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.ZSTD])
def test_every_step_of_an_expensive_batch_is_short(codec: Compression) -> None:
    for payload, count in (
        (b"".join(record(offset) for offset in range(60_000)), 60_000),
        (b"".join(record(offset, headers=999) for offset in range(100)), 100),
        (b"".join(record(offset, headers=12) for offset in range(5_000)), 5_000),
        (b"".join(record(offset, bytes(30_000 + offset)) for offset in range(270)), 270),
    ):
        costs = steps(sealed(payload, count, codec))
        assert len(costs) > 1
        assert max(costs) <= STEP_COST_LIMIT
        assert sum(costs) >= count


def test_an_ordinary_batch_of_the_producer_takes_one_step() -> None:
    small = build_batch([(1_000, None, bytes(1_000), [("a", b"b")])] * 60)
    assert check_at_once(small, read_header(small)) == (120, (1_000, 1_000))
    # 512 KiB are the producer's default.
    assert len(steps(build_batch([(1_000, None, bytes(100), [])] * 4_700))) == 1


@pytest.mark.parametrize("value_size", [1, 2_000])
def test_times_are_those_of_the_oldest_and_the_newest_record_wherever_they_are(value_size: int) -> None:
    def times_of(*times: int) -> tuple[int, int]:
        # Ten of each; the longer values make several windows.
        stamped = enumerate(time for time in times for _ in range(10))
        records = [encode_record(ReferenceRecord(at, time, None, bytes(value_size), []), 1_000) for at, time in stamped]
        data = sealed(b"".join(records), len(records))
        return validate_records(data, read_header(data))

    for times in itertools.permutations((-1, 1_005, 1_005, 1_007, 1_009)):
        assert times_of(*times) == (-1, 1_009)
    assert times_of(1_005, 1_002, 1_003) == (1_002, 1_005)
    assert times_of(-1) == (-1, -1)


@pytest.mark.parametrize("first", [1, WINDOW_SIZE_BYTES - 40, WINDOW_SIZE_BYTES, WINDOW_SIZE_BYTES + 40])
@pytest.mark.parametrize("second", [1, WINDOW_SIZE_BYTES - 20, WINDOW_SIZE_BYTES * 2])
def test_windows_hold_whole_records(first: int, second: int) -> None:
    for codec in (Compression.NONE, Compression.LZ4):
        data = build_batch([(1_000, None, bytes(size), []) for size in (first, second, 1, first)], compression=codec)
        records = BatchRecords(data, read_header(data))
        windows = []
        while (window := records.next_window()) is not None:
            windows.append(window)
            assert window.is_long_record or window.end - window.start <= WINDOW_SIZE_BYTES
            offsets = [found.offset for found in records.read(window)]
            assert len(offsets) == window.record_count
        assert sum(window.record_count for window in windows) == 4
        assert all(before.end == after.start for before, after in itertools.pairwise(windows))
        validate_records(data, read_header(data))


def test_a_long_record_is_checked_without_a_copy() -> None:
    data = sealed(record(0, bytes(32 * MIB)), 1)
    records = BatchRecords(data, read_header(data))
    tracemalloc.start()
    try:
        assert list(check_in_steps(records))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < MIB


def test_times_are_those_of_all_records() -> None:
    long = bytes(2 * WINDOW_SIZE_BYTES)
    for values in ([None] * 3, [None, long, None], [b"x" * 30_000] * 3, [long, b"y", long]):
        times = [5_000, 9_000, 4_000]
        for codec in (Compression.NONE, Compression.ZSTD):
            records = [(time, None, value, []) for time, value in zip(times, values, strict=True)]
            data = build_batch(records, compression=codec)
            assert validate_records(data, read_header(data)) == (4_000, 9_000)


def test_a_long_record_is_held_to_the_rules_of_all() -> None:
    long = bytes(2 * WINDOW_SIZE_BYTES)
    good = [record(0), record(1, long), record(2)]
    validate_records(batch := sealed(b"".join(good), 3), read_header(batch))
    body = b"\x00\x00" + encode_varint(1) + b"\x01" + encode_varint(len(long)) + long
    for wrong, error in (
        (record(2, long), InvalidRecord),
        (record(1, long, headers=HEADERS_PER_RECORD_MAX + 1), InvalidRecord),
        (encode_varint(len(body) + 1) + body + b"\x01", CorruptMessage),  # a header count of -1
        (encode_varint(len(body) + 2) + body + b"\x00\x00", CorruptMessage),  # a byte after the last header
        (encode_varint(len(body) + 3) + body + b"\x02\x01\x01", CorruptMessage),  # a header without a name
        (encode_varint(len(body) + 5) + body + b"\x02\x04\xff\xfe\x01", CorruptMessage),  # a name that is no text
        (encode_varint(len(body)) + body, CorruptMessage),  # no header count
    ):
        data = sealed(good[0] + wrong + good[2], 3)
        with pytest.raises(error):
            validate_records(data, read_header(data))


def test_a_number_without_end_is_given_up_at_once() -> None:
    # As a number of Python it would grow, and take minutes.
    data = sealed(b"\xff" * (8 * MIB), 1)
    with pytest.raises(CorruptMessage, match="varint is too long"):
        validate_records(data, read_header(data))


@pytest.mark.parametrize("is_long", [False, True], ids=["short records", "long records"])
@pytest.mark.parametrize("missing", [None, 0, 3_999])
def test_records_without_a_key_are_noticed_step_by_step(missing: int | None, is_long: bool) -> None:
    value = b"v" * (100_000 if is_long else 50)
    count = 4 if is_long else 4_000
    place = None if missing is None else min(missing, count - 1)
    data = build_batch([(1, None if number == place else b"k", value, []) for number in range(count)])
    keys = KeyWatch()
    costs = list(check_in_steps(BatchRecords(data, validate_batch(data, size_bytes_max=8 * MIB)), keys))
    assert keys.has_keyless is (missing is not None)
    assert max(costs) <= 2 * STEP_COST_MAX


@pytest.mark.parametrize("codec", Compression)
@pytest.mark.parametrize(
    ("count", "size_bytes", "headers"), [(200, 9, []), (200, 400, [("h", b"")]), (1, 70_000, [("h", b"")])]
)
def test_a_view_of_a_request_is_read_like_a_copy(codec, count, size_bytes, headers) -> None:
    data = build_batch(
        [(1_000 + index // 9, b"marker", bytes(size_bytes), headers) for index in range(count)], compression=codec
    )
    view = memoryview(bytearray(b"head" + data + b"tail"))[4:-4]
    copied, viewed = BatchRecords(data, read_header(data)), BatchRecords(view, read_header(data), origin=4)
    assert (list(check_in_steps(viewed)), viewed.times) == (list(check_in_steps(copied)), copied.times)
    assert viewed.contains_any([b"marker"])


def test_a_run_takes_no_records_from_behind_its_batch() -> None:
    data = build_batch([(1_000, None, b"value", [])] * 64)
    assert BatchRecords(memoryview(data), read_header(data), origin=0).check_run(0, None) == 64
    assert BatchRecords(memoryview(data)[:-1], read_header(data), origin=0).check_run(0, None) == 0
