"""Builds one record batch, record by record or many values at once, with exact accounting of its size.

Single records are encoded by aiokafka's compiled builder, values without a key by `values`, and a batch may hold runs
of both. The compiled builder's own header and checksum are not used: they take longer than the rest.

Invariants: offsets run from 0 to n-1; `build` never yields more than `size_bytes` bytes (records that compression would
enlarge are sent as they are); a failed `append` changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from aiokafka.record.default_records import DefaultRecordBatchBuilder

from logcluster.model.errors import InvalidRecord, InvalidTimestamp, MessageTooLarge
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import (
    BATCH_SIZE_BYTES_MAX,
    DECOMPRESSED_BATCH_SIZE_BYTES_MAX,
    HEADERS_PER_RECORD_MAX,
    RECORDS_PER_BATCH_MAX,
)
from logcluster.record.compression import PORTABLE_CODEC, Buffer, Compression, compress, compress_whole
from logcluster.record.header import HEADER_SIZE_BYTES, MAGIC, TRANSACTIONAL_FLAG, seal_parts
from logcluster.record.values import Values, encode_values, record_overhead

Headers = Sequence[tuple[str, bytes | None]]
Record = tuple[int, bytes | None, bytes | None, Headers]
"""Timestamp in ms, key, value, headers."""

NO_TOPIC_LIMIT: Final = 2**31
_NO_HEADERS: Final[list[tuple[str, bytes | None]]] = []
_EMPTY_RECORD_SIZE_BYTES: Final = 7
_PLAIN: Final = Compression.NONE  # looking up an enum member is slow


class BatchBuilder:
    """Builds one batch.

    Args:
        compression: applied by `build`.
        topic_bytes_max: if the batch exceeds this after `compression`, stronger codecs are tried.
        size_bytes_max: the limit before compression, including the header. The first record may exceed it.
        is_copy: the records have been accepted before, perhaps compressed. A first record that exceeds the largest
            batch is then compressed, and refused only if that is not enough.
    """

    __slots__ = (
        "_append",
        "_base_timestamp_ms",
        "_compressed",
        "_is_copy",
        "_max_timestamp_ms",
        "_parts",
        "_parts_size_bytes",
        "_run",
        "_run_start",
        "_size_in_bytes",
        "compression",
        "record_count",
        "size_bytes_max",
        "topic_bytes_max",
    )

    def __init__(
        self,
        *,
        compression: Compression,
        size_bytes_max: int,
        is_copy: bool = False,
        topic_bytes_max: int = NO_TOPIC_LIMIT,
    ) -> None:
        self._is_copy = is_copy
        self._compressed = b""
        """The only record, if it fits only in this form."""
        self.compression = compression
        self.topic_bytes_max = topic_bytes_max
        self.size_bytes_max = size_bytes_max
        self.record_count = 0
        self._base_timestamp_ms = -1
        self._max_timestamp_ms = -1
        self._parts: list[Buffer] = []
        """Records before the present run of single ones."""
        self._parts_size_bytes = HEADER_SIZE_BYTES
        """Of these and the header."""
        self._begin_run()

    def _begin_run(self) -> None:
        """Have the compiled builder go on where the batch ends."""
        count = self.record_count
        start = HEADER_SIZE_BYTES + (_EMPTY_RECORD_SIZE_BYTES if count else 0)
        # It refuses a record that would make the batch as large as its bound.
        bound = self.size_bytes_max - self._parts_size_bytes + start + 1
        run = DefaultRecordBatchBuilder(MAGIC, _PLAIN, 0, -1, -1, -1, bound)
        if count:
            # Its timestamps count from the first record that it sees.
            run.append(0, self._base_timestamp_ms, None, None, _NO_HEADERS)
        self._run: bytearray | None = run.build()
        """Its own buffer, which grows with it."""
        self._run_start = start
        self._append = run.append
        self._size_in_bytes = run.size_in_bytes

    def _end_run(self) -> None:
        """Put the single records behind the others."""
        if self._run is not None and len(self._run) > self._run_start:
            self._parts.append(self._run[self._run_start :])
            self._parts_size_bytes += len(self._run) - self._run_start
        self._run = None

    @property
    def size_bytes(self) -> int:
        """Exact size of the batch before compression, header included."""
        if self._run is None:
            return self._parts_size_bytes
        return self._parts_size_bytes + len(self._run) - self._run_start

    def append(self, timestamp_ms: int, key: bytes | None, value: bytes | None, headers: Headers) -> bool:
        """Add a record; False when it does not fit any more and belongs in the next batch.

        Raises:
            MessageTooLarge: the record alone exceeds the largest batch that any topic accepts.
            InvalidRecord: types or headers are not what a record can hold.
            InvalidTimestamp: the timestamp is negative.
        """
        count = self.record_count
        if timestamp_ms < 0:
            raise InvalidTimestamp(f"timestamp {timestamp_ms} is negative", timestamp_ms=timestamp_ms)
        if not headers:
            headers = _NO_HEADERS
        elif len(headers) > HEADERS_PER_RECORD_MAX:
            raise InvalidRecord(
                f"a record has {len(headers)} headers; the maximum is {HEADERS_PER_RECORD_MAX}",
                header_count_max=HEADERS_PER_RECORD_MAX,
            )
        elif type(headers) is not list:
            headers = list(headers)
        if self._run is None:
            self._begin_run()
        try:
            if count == 0:
                self._check_first(timestamp_ms, key, value, headers)
            elif count >= RECORDS_PER_BATCH_MAX:
                return False
            if self._append(count, timestamp_ms, key, value, headers) is None:
                return False
        except (TypeError, ValueError, AttributeError, BufferError, OverflowError) as error:
            raise InvalidRecord(f"invalid record: {error}") from error
        if timestamp_ms > self._max_timestamp_ms:
            self._max_timestamp_ms = timestamp_ms
            if count == 0:
                self._base_timestamp_ms = timestamp_ms
        self.record_count = count + 1
        return True

    def fill(self, records: Sequence[Record]) -> None:
        """Put records into an empty batch at once. They must be valid, fit, and have their headers in lists."""
        timestamps, *columns = zip(*records, strict=True)
        if self.record_count or not all(map(self._append, range(len(records)), timestamps, *columns, strict=False)):
            raise InvariantViolation("the records must fit into an empty batch")
        self._base_timestamp_ms, self._max_timestamp_ms = timestamps[0], max(timestamps)
        self.record_count = len(records)

    def adopt(self, records: Buffer, count: int, *, base_timestamp_ms: int, max_timestamp_ms: int) -> None:
        """Put encoded records into an empty batch, without reading or copying them."""
        self._run, self._parts, self.record_count = None, [records], count
        self._parts_size_bytes = HEADER_SIZE_BYTES + len(records)
        self._base_timestamp_ms, self._max_timestamp_ms = base_timestamp_ms, max_timestamp_ms

    def _check_first(
        self, timestamp_ms: int, key: bytes | None, value: bytes | None, headers: list[tuple[str, bytes | None]]
    ) -> None:
        """The first record is allowed beyond `size_bytes_max`, so the hard bound is checked here."""
        size_bytes = HEADER_SIZE_BYTES + self._size_in_bytes(0, timestamp_ms, key, value, headers)
        if size_bytes > BATCH_SIZE_BYTES_MAX:
            if self._is_copy and size_bytes - HEADER_SIZE_BYTES <= DECOMPRESSED_BATCH_SIZE_BYTES_MAX:
                alone = DefaultRecordBatchBuilder(MAGIC, _PLAIN, 0, -1, -1, -1, size_bytes)
                alone.append(0, timestamp_ms, key, value, headers)
                compressed = compress_whole(memoryview(alone.build())[HEADER_SIZE_BYTES:])
                if HEADER_SIZE_BYTES + len(compressed) <= BATCH_SIZE_BYTES_MAX:
                    self._compressed = compressed
                    return
            raise MessageTooLarge(
                f"a record of {size_bytes} bytes exceeds the maximum batch size of {BATCH_SIZE_BYTES_MAX} bytes",
                size_bytes=size_bytes,
                size_bytes_max=BATCH_SIZE_BYTES_MAX,
            )

    def extend(self, timestamp_ms: int, values: Values, begin: int, end: int) -> int:
        """Add a range of values behind a first record, as many as surely fit; returns how many.

        A few more may fit one by one. When it returns 0, `append` knows why.
        """
        first = self.record_count
        delta_ms = timestamp_ms - self._base_timestamp_ms
        if not first or delta_ms < 0:
            return 0
        count = min(end - begin, RECORDS_PER_BATCH_MAX - first)
        overhead = record_overhead(values.size_bytes_max, last_offset=first + count, timestamp_delta_ms=delta_ms)
        count = values.fitting_end(begin, begin + count, overhead, self.size_bytes_max - self.size_bytes) - begin
        if not count:
            return 0
        self._end_run()
        parts = encode_values(values, begin, begin + count, first_offset=first, timestamp_delta_ms=delta_ms)
        self._parts += parts
        self._parts_size_bytes += sum(map(len, parts))
        self._max_timestamp_ms = max(self._max_timestamp_ms, timestamp_ms)
        self.record_count = first + count
        return count

    def build(
        self,
        *,
        producer_id: int = -1,
        producer_epoch: int = -1,
        base_sequence: int = -1,
        is_transactional: bool = False,
    ) -> bytes:
        """Return the batch with base offset 0 and no leader epoch; may be called again, also after more appends.

        Raises:
            InvariantViolation: there is no record.
        """
        return b"".join(
            self.build_parts(
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                base_sequence=base_sequence,
                is_transactional=is_transactional,
            )
        )

    def build_parts(
        self, *, producer_id: int, producer_epoch: int, base_sequence: int, is_transactional: bool
    ) -> Sequence[Buffer]:
        """As `build`, in parts, for a caller that copies them. Nothing can be appended while it holds them."""
        count = self.record_count
        if count == 0:
            raise InvariantViolation("a batch must contain at least one record")
        attributes = TRANSACTIONAL_FLAG if is_transactional else 0
        records: Sequence[Buffer] = (*self._parts, memoryview(self._run or b"")[self._run_start :])
        if self._compressed:
            records = (self._compressed,)
            attributes |= Compression.ZSTD
        elif self.compression is not _PLAIN or self.size_bytes > self.topic_bytes_max:
            codec, payload = self._compress(b"".join(records))
            records = (payload,)
            attributes |= codec
        base_ms, max_ms = self._base_timestamp_ms, self._max_timestamp_ms
        return seal_parts(
            (attributes, count - 1, base_ms, max_ms, producer_id, producer_epoch, base_sequence, count), records
        )

    def _compress(self, plain: bytes) -> tuple[Compression, bytes]:
        """Use the first codec that fits. zstd finds more distant repetitions than gzip, but fewer clients read it."""
        room_bytes = self.topic_bytes_max - HEADER_SIZE_BYTES
        codec, payload = self.compression, compress(self.compression, plain)
        if min(len(payload), len(plain)) > room_bytes:
            if codec is not PORTABLE_CODEC:
                codec, payload = PORTABLE_CODEC, compress(PORTABLE_CODEC, plain)
            if len(payload) > room_bytes and len(smaller := compress(Compression.ZSTD, plain)) <= room_bytes:
                return Compression.ZSTD, smaller
        return (codec, payload) if len(payload) < len(plain) else (Compression.NONE, plain)


def build_batch(
    records: Iterable[Record],
    *,
    compression: Compression = Compression.NONE,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    is_transactional: bool = False,
    is_copy: bool = False,
    topic_bytes_max: int = NO_TOPIC_LIMIT,
) -> bytes:
    """Build one batch of all `records`. See `BatchBuilder` for `is_copy` and `topic_bytes_max`.

    Raises:
        MessageTooLarge: they do not fit into the largest batch.
        InvalidRecord, InvalidTimestamp: as `BatchBuilder.append`.
    """
    builder = BatchBuilder(
        compression=compression, size_bytes_max=BATCH_SIZE_BYTES_MAX, is_copy=is_copy, topic_bytes_max=topic_bytes_max
    )
    for timestamp_ms, key, value, headers in records:
        if not builder.append(timestamp_ms, key, value, headers):
            raise MessageTooLarge("the records do not fit into one batch", record_count=builder.record_count)
    return builder.build(
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
        is_transactional=is_transactional,
    )
