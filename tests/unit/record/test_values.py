"""Many values at once become the same bytes as one by one, wherever in a batch they stand."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from logcluster.model.errors import InvalidRecord
from logcluster.model.limits import MIB
from logcluster.record import builder as builder_module
from logcluster.record.batch import decode_records, validate_batch, validate_records
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.record.values import Values, encode_values, record_overhead
from logcluster_sim.reference_batches import ReferenceRecord, encode_record

OFFSETS = (0, 1, 60, 63, 64, 100, 8_100, 8_191, 8_192, 16_383, 16_384, 999_990)
DELTAS_MS = (0, 1, 63, 64, 8_191, 8_192, 10**10)
SIZES = (0, 1, 50, 63, 64, 300, 8_191, 8_192)


def extended(builder: BatchBuilder, timestamp_ms: int, values: list[bytes]) -> int:
    return builder.extend(timestamp_ms, Values(values), 0, len(values))


@pytest.mark.parametrize("is_uniform", [True, False])
@pytest.mark.parametrize("size", SIZES)
def test_values_are_encoded_as_the_reference_encodes_them(size: int, is_uniform: bool) -> None:
    generator = random.Random(size)
    for first in OFFSETS:
        count = generator.choice((1, 2, 3, 10, 150))
        delta_ms = generator.choice(DELTAS_MS)
        values = [generator.randbytes(size if is_uniform else generator.randrange(size + 1)) for _ in range(count)]
        expected = b"".join(
            encode_record(ReferenceRecord(first + index, delta_ms, None, value), 0)
            for index, value in enumerate(values)
        )
        assert (
            b"".join(encode_values(Values(values), 0, len(values), first_offset=first, timestamp_delta_ms=delta_ms))
            == expected
        )
        overhead = record_overhead(max(map(len, values)), last_offset=first + count - 1, timestamp_delta_ms=delta_ms)
        assert len(expected) <= sum(map(len, values)) + count * overhead <= len(expected) + 6 * count


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.ZSTD])
def test_runs_of_values_and_single_records_share_a_batch(codec: Compression) -> None:
    builder = BatchBuilder(compression=codec, size_bytes_max=MIB)
    expected: list[tuple[int, bytes | None, bytes | None]] = []

    def add(timestamp_ms: int, key: bytes | None, value: bytes | None) -> None:
        assert builder.append(timestamp_ms, key, value, [])
        expected.append((timestamp_ms, key, value))

    def extend(timestamp_ms: int, values: list[bytes]) -> None:
        assert extended(builder, timestamp_ms, values) == len(values)
        expected.extend((timestamp_ms, None, value) for value in values)

    assert extended(builder, 1_000, [b"first"]) == 0, "the first record may be too large, which `append` knows"
    add(1_000, b"key", b"value")
    extend(1_002, [b"same"] * 100)
    extend(1_070, [b"%d" % number for number in range(9_000)])
    add(1_001, b"key", None)
    add(990, None, b"before the first")
    extend(1_000, [b""])
    assert builder.size_bytes == len(builder.build()) or codec is not Compression.NONE
    add(1_003, b"last", b"")

    data = builder.build(producer_id=5, producer_epoch=1, base_sequence=7)
    header = validate_batch(data, size_bytes_max=MIB)
    validate_records(data, header)
    assert (header.base_timestamp_ms, header.max_timestamp_ms, header.record_count) == (1_000, 1_070, len(expected))
    decoded = decode_records(data)
    assert [(record.timestamp, record.key, record.value) for record in decoded] == expected
    assert [record.offset for record in decoded] == list(range(len(expected)))
    assert extended(builder, 999, [b"early"]) == 0, "one by one, timestamps may go back"


@pytest.mark.parametrize("sizes", [(100, 100), (20, 180)])
def test_as_many_values_are_taken_as_fit(sizes: tuple[int, int]) -> None:
    generator = random.Random(1)
    values = [bytes(generator.randint(*sizes)) for _ in range(2_000)]
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=100_000)
    assert builder.append(5, None, values[0], [])
    count = 1
    while (added := extended(builder, 5, values[count:])) or builder.append(5, None, values[count], []):
        count += added or 1
    assert builder.record_count == count < 2_000
    assert 100_000 - 200 < builder.size_bytes <= 100_000
    assert builder.size_bytes == len(builder.build())


@pytest.mark.parametrize("sizes", [(0, 0, 0, 0), (5, 5, 5, 5), (5, 0, 9, 2)])
def test_a_range_ends_with_the_last_value_that_fits(sizes: tuple[int, ...]) -> None:
    values = Values([bytes(size) for size in sizes])
    for begin in range(5):
        for room_bytes in range(-1, 40):
            ends = [end for end in range(begin, 5) if sum(size + 3 for size in sizes[begin:end]) <= room_bytes]
            assert values.fitting_end(begin, 4, 3, room_bytes) == max(ends, default=begin)


def test_the_record_count_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(builder_module, "RECORDS_PER_BATCH_MAX", 10)
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=MIB)
    assert builder.append(5, None, b"", [])
    assert extended(builder, 5, [b""] * 20) == 9
    assert extended(builder, 5, [b""]) == 0
    assert not builder.append(5, None, b"", [])


def test_a_refused_record_behind_values_changes_nothing() -> None:
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=400)
    assert builder.append(5, None, b"1", [])
    assert extended(builder, 5, [b"2", b"3"]) == 2
    before = builder.build()
    with pytest.raises(InvalidRecord):
        builder.append(6, None, "text", [])  # type: ignore[arg-type]
    assert not builder.append(7, None, bytes(400), [])
    assert builder.build() == before


def test_a_large_batch_is_sealed_without_a_copy() -> None:
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=MIB)
    assert builder.append(5, None, b"first", [])
    assert extended(builder, 5, [b"%1000d" % number for number in range(300)]) == 300
    assert builder.append(5, b"key", bytes(200_000), [])
    tracemalloc.start()
    try:
        parts = builder.build_parts(producer_id=1, producer_epoch=0, base_sequence=0, is_transactional=False)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 50_000
    assert len(decode_records(b"".join(parts), check_crc=True)) == 302
    del parts
    assert builder.append(5, None, bytes(200_000), [])
