"""What compaction takes from batches of every kind, against a plain rule and a plain decoder; and damaged batches."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings, strategies as st

from logcluster.core.compaction.key_map import KeyMap
from logcluster.core.compaction.selection import Selection, note_keys
from logcluster.model.errors import CorruptMessage, InvalidRecord, MessageTooLarge
from logcluster.record.batch import decode_records
from logcluster.record.compression import Compression
from logcluster.record.header import read_header, seal
from logcluster.record.keys import find_tombstones, read_keys
from logcluster.record.selection import select_records
from logcluster_sim.reference_batches import ReferenceBatch, ReferenceRecord, encode_batch, encode_record

KEYS = st.sampled_from([None, b"", b"\x00", b"a", b"b", b"c", b"long" * 20])
VALUES = st.sampled_from([None, None, b"", b"v", b"value" * 11, b"value" * 13])
HEADERS = st.lists(st.tuples(st.sampled_from(["", "name", "n\u00e4me" * 30]), VALUES), max_size=3)
RECORDS = st.tuples(st.integers(-(2**40), 2**40), KEYS, VALUES, HEADERS)
KINDS = st.sampled_from(["plain", "plain", "plain", "committed", "aborted", "control"])
BATCHES = st.tuples(KINDS, st.sampled_from(Compression), st.lists(RECORDS, min_size=1, max_size=8), st.integers(0, 2))
Drawn = tuple[str, Compression, list[tuple[int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]], int]
Read = tuple[int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]


def build(drawn: list[Drawn]) -> list[ReferenceBatch]:
    """Encode batches one after another, some with a gap before them or offsets that are missing at their end."""
    batches = []
    offset = 0
    for kind, codec, records, gap in drawn:
        offset += gap
        batch = ReferenceBatch(
            records=[
                ReferenceRecord(number * (gap + 1), 2**41 + delta_ms, key, value, headers)
                for number, (delta_ms, key, value, headers) in enumerate(records)
            ],
            compression=codec,
            base_offset=offset,
            is_transactional=kind != "plain",
            is_control=kind == "control",
            producer_id=-1 if kind == "plain" else 5,
            last_offset_delta=len(records) * (gap + 1),
        )
        batches.append(batch)
        offset += len(records) * (gap + 1) + 1
    return batches


def read_records(data: bytes) -> list[Read]:
    return [(r.offset, r.timestamp, r.key, r.value, r.headers) for r in decode_records(data)]


def expected_records(
    batches: list[ReferenceBatch],
    kinds: list[str],
    dirty_offset: int,
    end_offset: int,
    tombstones_end: int,
    start_offset: int,
) -> list[list[Read]]:
    """The rule, record by record."""
    plain = [
        [(batch.base_offset + r.offset, r.timestamp, r.key, r.value, r.headers) for r in batch.records]
        for batch in batches
    ]
    newest: dict[bytes | None, int] = {}
    is_seen = [dirty_offset <= batch.base_offset < end_offset for batch in batches]
    for kind, records, seen in zip(kinds, plain, is_seen, strict=True):
        if seen and kind in ("plain", "committed"):
            newest.update({key: offset for offset, _, key, _, _ in records})
    found = []
    for batch, records, kind, seen in zip(batches, plain, kinds, is_seen, strict=True):
        next_offset = batch.base_offset + (batch.last_offset_delta or 0) + 1
        had_grace = next_offset <= tombstones_end
        kept = []
        for record in records:
            offset, _, key, value, _ = record
            is_outdated = newest.get(key, -1) > offset or (value is None and had_grace)
            if not (seen and kind == "aborted") and next_offset > start_offset and (key is None or not is_outdated):
                kept.append(record)
        found.append(kept)
    return found


@given(
    drawn=st.lists(BATCHES, min_size=1, max_size=12),
    dirty=st.integers(0, 12),
    seen=st.integers(1, 12),
    grace=st.integers(0, 12),
    deleted=st.integers(0, 3),
)
@settings(deadline=None, max_examples=200)
def test_what_stays_of_a_log(
    drawn: list[Drawn],
    dirty: int,
    seen: int,
    grace: int,
    deleted: int,
) -> None:
    plain = build(drawn)
    batches = [encode_batch(batch) for batch in plain]
    headers = [read_header(data) for data in batches]
    starts = [*(header.base_offset for header in headers), headers[-1].next_offset]
    dirty = min(dirty, len(batches) - 1)
    dirty_offset, tombstones_end = starts[dirty], starts[min(grace, dirty)]
    start_offset = starts[min(deleted, len(batches))]
    end = min(dirty + seen, len(batches))  # the key map had no room for more
    newest = KeyMap(size_bytes_max=1 << 20, record_count_max=100)
    aborted = [kind == "aborted" for kind, *_ in drawn]
    for header, data, is_aborted in zip(headers[dirty:end], batches[dirty:end], aborted[dirty:end], strict=True):
        note_keys(header, data, newest, is_left_out=is_aborted)
    for _ in newest.settle(is_searchable=dirty > 0):
        pass
    selection = Selection(
        newest,
        dirty_offset=dirty_offset,
        tombstones_end=tombstones_end,
        start_offset=start_offset,
        needed_batches=(),
    )
    expected = expected_records(
        plain, [kind for kind, *_ in drawn], dirty_offset, starts[end], tombstones_end, start_offset
    )
    for header, data, records in zip(headers, batches, expected, strict=True):
        if header.is_control:
            continue
        after = select_records(data, header, selection.kept_records(header, data))
        assert read_records(after) == records
        assert read_header(after)[6:12] == header[6:12], "offsets, times and producer stay"


@given(drawn=BATCHES, seed=st.integers(0, 2**32))
@settings(deadline=None, max_examples=300)
def test_damage_behind_a_right_checksum_is_refused_or_read_as_a_consumer_reads_it(
    drawn: Drawn,
    seed: int,
) -> None:
    rng = random.Random(seed)
    data = encode_batch(build([drawn])[0])
    payload = bytearray(data[61:])
    for _ in range(rng.randint(1, 3)):
        match rng.randrange(3):
            case 0:
                payload[rng.randrange(min(len(payload), rng.choice([16, 1 << 20])))] ^= 1 << rng.randrange(8)
            case 1:
                payload += rng.randbytes(1)
            case 2 if len(payload) > 1:
                payload.pop()
    damaged = seal(read_header(data), payload)
    header = read_header(damaged)
    refusals = (CorruptMessage, InvalidRecord, MessageTooLarge)  # the damage may hit a zstd frame's declared size
    try:
        records = decode_records(damaged)
    except refusals:
        for read in (read_keys, find_tombstones):
            with pytest.raises(refusals):
                read(damaged, header)
        return
    assert read_keys(damaged, header) == [record.key for record in records]
    kept = [rng.random() < 0.5 for _ in records]
    found = decode_records(select_records(damaged, header, kept))
    assert [(record.offset, record.key, record.value, record.headers) for record in found] == [
        (record.offset, record.key, record.value, record.headers)
        for record, stays in zip(records, kept, strict=True)
        if stays
    ]


def test_records_of_negative_length_are_not_cut() -> None:
    records = [ReferenceRecord(number, 5) for number in range(3)]
    data = encode_batch(ReferenceBatch(records=records), payload=b"\x01\x01\x01")
    with pytest.raises(CorruptMessage):
        select_records(data, read_header(data), [1, 0, 1])


@pytest.mark.parametrize("codec", Compression)
@pytest.mark.parametrize("change", [-1, 1])
def test_a_batch_with_another_number_of_records_is_not_cut(codec: Compression, change: int) -> None:
    records = [ReferenceRecord(number, 5, b"key", b"value" * 40) for number in range(3)]
    data = encode_batch(
        ReferenceBatch(records=records, compression=codec, record_count=3 + change, last_offset_delta=5)
    )
    with pytest.raises(CorruptMessage):
        select_records(data, read_header(data), [1, 0, 1, 1][: 3 + change])


def test_lengths_of_any_size_are_understood() -> None:
    """Of one to three bytes, and longer than need be, as a foreign client may write them."""
    records = [ReferenceRecord(number, 5, b"key", b"v" * size) for number, size in enumerate([1, 54, 55, 8_180, 8_190])]
    payload = b"".join(encode_record(record, 5) for record in records)
    length, rest = payload[0], payload[1:]
    for first in (bytes([length]), bytes([length | 0x80, 0]), bytes([length | 0x80, 0x80, 0])):
        data = encode_batch(ReferenceBatch(records=records), payload=first + rest)
        whole = read_records(data)
        for number in range(5):
            kept = [place != number for place in range(5)]
            assert read_records(select_records(data, read_header(data), kept)) == [
                *whole[:number],
                *whole[number + 1 :],
            ]
