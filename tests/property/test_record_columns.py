"""Batches decoded by columns: whatever the bytes are, the same comes out as record by record."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from hypothesis import example, given, settings, strategies as st

from logcluster.model.errors import LogClusterError
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.batch import decode_records, read_header
from logcluster.record.builder import Record, build_batch
from logcluster.record.columns import decode_columns
from logcluster.record.compression import Compression
from logcluster.record.header import seal
from logcluster.record.runs import RUN_RECORDS_MIN
from logcluster.record.selection import select_records
from logcluster.record.steps import BatchRecords, KeyWatch, check_in_steps
from logcluster_sim.reference_batches import ReferenceBatch, ReferenceRecord, encode_batch

BASE_MS = 1_700_000_000_000
RUNS_MAX = 4
Row = tuple[int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]

sizes = st.none() | st.sampled_from([0, 1, 5, 60, 63, 64, 100, 8_000])
codecs = st.sampled_from(list(Compression))


@st.composite
def alike(draw: st.DrawFn) -> list[Record]:
    """Records of one layout, or nearly: their times drift, and may take more bytes from somewhere on."""
    count = draw(st.integers(1, 5) | st.integers(RUN_RECORDS_MIN, 200))
    key_size, value_size = draw(sizes), draw(sizes)
    count = min(count, BATCH_SIZE_BYTES_MAX // RUNS_MAX // ((key_size or 0) + (value_size or 0) + 100))  # one batch
    start_ms, step_ms = draw(st.integers(-70, 20_000_000)), draw(st.sampled_from([0, 0, 1, 7, -1]))
    per_step = draw(st.integers(1, 40))
    headers = draw(st.sampled_from([[], [], [], [("name", b"value")]]))
    return [
        (
            BASE_MS + start_ms + index // per_step * step_ms,
            None if key_size is None else bytes((index % 251,)) * key_size,
            None if value_size is None else bytes((index % 241,)) * value_size,
            headers,
        )
        for index in range(count)
    ]


lists = st.lists(alike(), min_size=1, max_size=RUNS_MAX).map(lambda runs: [record for run in runs for record in run])


def by_columns(data: bytes, position: int = 0) -> list[Row]:
    rows: list[Row] = []
    for columns in decode_columns(data, position, read_header(data, position)):
        part = list(
            zip(columns.offsets, columns.timestamps(), columns.keys(), columns.values(), columns.headers(), strict=True)
        )
        assert columns.has_headers == any(row[4] for row in part)
        rows += part
    return rows


def one_by_one(data: bytes) -> list[Row]:
    return [(r.offset, r.timestamp, r.key, r.value, r.headers) for r in decode_records(data)]


@given(records=lists, codec=codecs, before=st.integers(0, 100))
def test_columns_say_what_the_records_say(records: list[Record], codec: Compression, before: int) -> None:
    data = build_batch(records, compression=codec)
    expected = [(index, *record) for index, record in enumerate(records)]
    assert one_by_one(data) == expected
    assert by_columns(bytes(before) + data + bytes(before), before) == expected


@given(records=lists, codec=codecs, data=st.data())
def test_a_compacted_batch_is_read_alike(records: list[Record], codec: Compression, data: st.DataObject) -> None:
    batch = build_batch(records, compression=codec)
    every = data.draw(st.integers(2, 60))
    kept = [index % every != 1 for index in range(len(records))]
    left = select_records(batch, read_header(batch), kept)
    assert by_columns(left) == one_by_one(left)


@given(records=lists, damage=st.lists(st.tuples(st.integers(0, 2**31), st.integers(0, 255)), min_size=1, max_size=3))
@example(records=[(BASE_MS, None, b"x" * 60, [])] * 40, damage=[(60, 1)])
@settings(max_examples=300)
def test_wrong_bytes_under_a_right_checksum_are_read_alike(
    records: list[Record], damage: list[tuple[int, int]]
) -> None:
    """Also refused alike, and then for certain."""
    batch = build_batch(records)
    payload = bytearray(batch[61:])
    for place, byte in damage:
        payload[place % len(payload)] = byte
    wrong = seal(read_header(batch), payload)
    try:
        expected = one_by_one(wrong)
    except LogClusterError as error:
        with pytest.raises(type(error)) as refusal:
            by_columns(wrong)
        assert refusal.value.definite
    else:
        assert by_columns(wrong) == expected


def validated_singly(batch):
    with patch("logcluster.record.steps.next_run", return_value=None):
        return validated(batch)


def validated(batch):
    records, keys = BatchRecords(batch, read_header(batch)), KeyWatch()
    try:
        list(check_in_steps(records, keys))
    except LogClusterError:
        return None
    return records.times, keys.has_keyless


@given(records=lists, damage=st.lists(st.tuples(st.integers(0, 2**31), st.integers(0, 255)), max_size=2))
@example(records=[(BASE_MS + index % 50, None, b"x", []) for index in range(200)], damage=[])
@settings(max_examples=300)
def test_a_broker_validates_runs_as_it_validates_single_records(records, damage):
    batch = build_batch(records)
    payload = bytearray(batch[61:])
    for place, byte in damage:
        payload[place % len(payload)] = byte
    batch = seal(read_header(batch), payload)
    assert validated(batch) == validated_singly(batch)


def test_a_run_that_repeats_offsets_is_refused():
    batch = build_batch([(BASE_MS, None, b"x", [])] * 64)
    header = read_header(batch)
    assert BatchRecords(batch, header).check_run(0, None) == 64
    assert validated(seal(header._replace(record_count=128, last_offset_delta=127), batch[61:] * 2)) is None


def test_timestamps_that_overflow_are_left_to_the_reader():
    batch = build_batch([(BASE_MS + index, None, b"x", []) for index in range(64)])
    batch = seal(read_header(batch)._replace(base_timestamp_ms=2**63 - 5), batch[61:])
    assert validated(batch) == validated_singly(batch)


@given(cut=st.integers(1, 3_000), count=st.integers(-2, 2))
def test_records_that_are_cut_or_miscounted_are_refused(cut: int, count: int) -> None:
    batch = build_batch([(BASE_MS, None, b"x" * 20, [])] * 100)
    header = read_header(batch)
    for wrong in (
        seal(header, batch[61 : max(61, len(batch) - cut)]),
        seal(header._replace(record_count=100 + (count or 1), last_offset_delta=200), batch[61:]),
    ):
        with pytest.raises(LogClusterError) as refusal:
            by_columns(wrong)
        assert refusal.value.definite


@pytest.mark.parametrize("place", [17, 21, 60, 61, 70, -1])
def test_a_flipped_bit_is_noticed(place: int) -> None:
    batch = bytearray(build_batch([(BASE_MS, None, b"x" * 20, [])] * 100))
    batch[place] ^= 1
    with pytest.raises(LogClusterError):
        by_columns(bytes(batch))


def test_offsets_of_every_length_are_read() -> None:
    """They take one byte, two and three; runs end where they grow."""
    data = build_batch([(BASE_MS + index // 9_000, None, b"", []) for index in range(70_000)])
    assert by_columns(data) == one_by_one(data)


def test_append_time_replaces_the_records_own() -> None:
    records = [ReferenceRecord(index, BASE_MS + index, None, b"value") for index in range(50)]
    data = encode_batch(ReferenceBatch(records=records, is_append_time=True, max_timestamp_ms=BASE_MS + 9_999))
    rows = by_columns(data)
    assert rows == one_by_one(data)
    assert {row[1] for row in rows} == {BASE_MS + 9_999}


def test_a_batch_that_compaction_has_emptied_has_no_records() -> None:
    batch = build_batch([(BASE_MS, b"key", None, [])])
    assert by_columns(select_records(batch, read_header(batch), [False])) == []


def test_each_record_has_headers_of_its_own() -> None:
    """Programs that forward a record add to them."""
    for count in (2, 2 * RUN_RECORDS_MIN):
        first, second, *_ = by_columns(build_batch([(BASE_MS, None, b"value", [])] * count))
        first[4].append(("hop", b"1"))
        assert (first[4], second[4]) == ([("hop", b"1")], [])
