"""Record batches, as clients send them and as logs have them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from chaos.fuzz.target import Target
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import MIB
from logcluster.record.batch import decode_records, iterate_headers, read_header, validate_batch, validate_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.control import ControlType, build_control_batch, read_marker
from logcluster.record.header import HEADER_SIZE_BYTES, LENGTH_PREFIX_SIZE_BYTES, MAGIC, MAGIC_POSITION, crc32c
from logcluster.record.queue_records import cut_batch, join_records
from logcluster.record.steps import BatchRecords, check_at_once, check_in_steps
from logcluster.record.timestamps import RecordTimes

_CRC_POSITION: Final = 17
_CHECKED_FROM: Final = 21


def read_log(data: bytes) -> None:
    """Bytes as they are."""
    for read in (
        lambda log: list(iterate_headers(log)),
        decode_records,
        lambda one: validate_batch(one, size_bytes_max=MIB),
    ):
        try:
            read(data)
        except LogClusterError as error:
            assert error.definite


def sealed(data: bytes) -> bytes:
    """Return `data` with a valid length, format and checksum, so that the parser reads the rest."""
    batch = bytearray(data.ljust(HEADER_SIZE_BYTES, b"\0"))
    batch[8:LENGTH_PREFIX_SIZE_BYTES] = (len(batch) - LENGTH_PREFIX_SIZE_BYTES).to_bytes(4, "big")
    batch[MAGIC_POSITION] = MAGIC
    batch[_CRC_POSITION:_CHECKED_FROM] = crc32c(bytes(batch[_CHECKED_FROM:])).to_bytes(4, "big")
    return bytes(batch)


def _times_at_once(batch: bytes) -> RecordTimes | None:
    """None: refused."""
    try:
        checked = check_at_once(batch, read_header(batch))
    except LogClusterError as error:
        assert error.definite
        return None
    return _times_in_steps(batch) if checked is None else checked[1]


def _times_in_steps(batch: bytes) -> RecordTimes | None:
    """None: refused."""
    try:
        records = BatchRecords(batch, read_header(batch))
        for _ in check_in_steps(records):
            pass
    except LogClusterError as error:
        assert error.definite
        return None
    return records.times


def read_batch(data: bytes) -> None:
    """One batch whose checksum is right."""
    batch = sealed(data)
    try:
        header = validate_batch(batch, size_bytes_max=MIB)
    except LogClusterError as error:
        assert error.definite
    else:
        assert _times_at_once(batch) == _times_in_steps(batch), "both batch validation methods must agree"
        try:
            validate_records(batch, header)
            is_sound = True
        except LogClusterError:
            is_sound = False
        if is_sound:
            assert len(decode_records(batch)) == header.record_count, "an accepted batch must be readable"
            cut = cut_batch(batch, header)
            join_records(cut, range(header.base_offset, header.base_offset + header.record_count))
    try:
        read_marker(batch, read_header(batch))
        decode_records(batch)
        cut_batch(batch, read_header(batch))
    except LogClusterError as error:
        assert error.definite


def _seeds() -> Iterator[bytes]:
    records = [(1_000 + i, b"key%d" % i, b"some value " * 4, [("h", b"v"), ("n", None)]) for i in range(3)]
    for codec in Compression:
        yield build_batch(records, compression=codec)
    yield build_batch([(0, None, None, [])])
    yield build_batch(records, producer_id=7, producer_epoch=1, base_sequence=0, is_transactional=True)
    yield build_control_batch(
        ControlType.COMMIT, producer_id=7, producer_epoch=1, coordinator_epoch=3, base_offset=9, timestamp_ms=1_000
    )


TARGETS: Final = (
    Target("log", "log contents with arbitrary corruption", read_log, _seeds),
    Target("batch", "record batches with a valid checksum", read_batch, _seeds),
)
