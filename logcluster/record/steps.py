"""Inspects the records of a batch in steps of bounded cost, whatever a client has put into them.

The compiled reader processes a whole record at a time: it copies the value and creates an object for each header, and a
1 MiB record can declare half a million headers. Large batches are therefore first split into windows, using each
record's length prefix. A record longer than a window is inspected separately, without being copied.

Invariants: a window holds whole records and at most `WINDOW_SIZE_BYTES`, unless it is one long record; memory is
bounded by `DECOMPRESSED_BATCH_SIZE_BYTES_MAX`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, NoReturn, Protocol, cast

from aiokafka.errors import CorruptRecordException
from aiokafka.record.default_records import DefaultRecordBatch

from logcluster.model.errors import CorruptMessage, InvalidRecord, MessageTooLarge
from logcluster.model.limits import (
    DECOMPRESSED_BATCH_SIZE_BYTES_MAX,
    HEADERS_PER_BATCH_MAX,
    HEADERS_PER_RECORD_MAX,
    KIB,
)
from logcluster.model.steps import STEP_COST_MAX, Steps
from logcluster.record.compression import Buffer, Compression, Concatenated, compress, decompress
from logcluster.record.header import CODEC_MASK, HEADER_SIZE_BYTES, BatchHeader, seal
from logcluster.record.runs import next_run
from logcluster.record.timestamps import NO_TIMESTAMP, RecordTimes
from logcluster.record.varint import read_varint

WINDOW_SIZE_BYTES: Final = 32 * KIB
"""Room for 4,681 empty records, or 16,384 empty headers: two milliseconds."""
AT_ONCE_SIZE_BYTES_MAX: Final = 2 * WINDOW_SIZE_BYTES
"""Most batches are no larger, and are looked at without being cut."""
READER_ERRORS: Final = (CorruptRecordException, ValueError, OverflowError, MemoryError)
_GZIP_COST_PER_KIB: Final = 8
"""The other codecs cost one look at a record, or less."""
_COUNT_POSITION: Final = 57
_FILL: Final = 0.9
"""How much of a window is used when records are guessed to be of one size."""
_NO_TIMES: Final[RecordTimes] = (2**63 - 1, NO_TIMESTAMP)
_UNREAD: Final = "unconsumed bytes after all records consumed"
_RUN_RECORDS_MIN: Final = 64
"""Fewer records are read faster than they are compared."""
_RUN_RECORDS_MAX: Final = STEP_COST_MAX // 2


class DecodedRecord(Protocol):
    """One record as read; aiokafka's own object, read-only."""

    @property
    def offset(self) -> int: ...

    @property
    def timestamp(self) -> int:
        """In ms; -1 if the producer gave none (only foreign clients can)."""

    @property
    def key(self) -> bytes | None: ...

    @property
    def value(self) -> bytes | None: ...

    @property
    def headers(self) -> list[tuple[str, bytes | None]]: ...


class KeyWatch:
    """Detects records without a key while a batch is inspected. It is optional, because it has a small cost."""

    __slots__ = ("has_keyless",)

    def __init__(self) -> None:
        self.has_keyless = False

    def over(self, records: Iterable[DecodedRecord]) -> Iterator[DecodedRecord]:
        """The same records; what reading them raises comes through."""
        for record in records:
            if record.key is None:
                self.has_keyless = True
            yield record


class Window(NamedTuple):
    """A range of whole records in the uncompressed bytes of a batch."""

    start: int
    end: int
    record_count: int

    @property
    def is_long_record(self) -> bool:
        """Whether it is one record that should not be read like others."""
        return self.end - self.start > WINDOW_SIZE_BYTES


class LongRecord(NamedTuple):
    """The positions of a long record's fields."""

    timestamp_delta_ms: int
    offset_delta: int
    header_count: int
    has_key: bool


class BatchRecords:
    """The uncompressed records of one batch, read window by window.

    Args:
        data: exactly one batch, whose checksum has been verified.
        size_bytes_max: the limit for the uncompressed records.
        origin: the position of `data` in its underlying object, if it is a view.

    Raises:
        MessageTooLarge: the records would exceed the limit; they were not decompressed.
        CorruptMessage: the records cannot be decompressed.
    """

    __slots__ = ("_buffer", "_data", "_origin", "_position", "header", "times")

    def __init__(
        self,
        data: bytes | memoryview,
        header: BatchHeader,
        *,
        size_bytes_max: int = DECOMPRESSED_BATCH_SIZE_BYTES_MAX,
        origin: int | None = None,
    ) -> None:
        self.header = header
        self.times: RecordTimes = _NO_TIMES
        """Of the records that have been checked."""
        self._data = data
        self._origin = origin
        codec = header.codec
        if codec is Compression.NONE:
            self._buffer: bytes | memoryview = data
            self._position = HEADER_SIZE_BYTES
        else:
            self._buffer = decompress(codec, memoryview(data)[HEADER_SIZE_BYTES:], size_bytes_max=size_bytes_max)
            self._position = 0

    @property
    def size_bytes(self) -> int:
        """Of the records that are still to be read."""
        return len(self._buffer) - self._position

    @property
    def is_concatenated(self) -> bool:
        """Whether the records were compressed as several streams."""
        return isinstance(self._buffer, Concatenated)

    def contains_any(self, markers: Iterable[bytes]) -> bool:
        """Whether the uncompressed bytes contain one of these."""
        buffer = bytes(self._buffer)  # `in` finds no substring of a memoryview
        return any(marker in buffer for marker in markers)

    def as_one_stream(self) -> bytes:
        """The compressed batch with its records compressed again, as a single stream."""
        return seal(self.header, compress(self.header.codec, self._buffer))

    def check_run(self, checked_count: int, keys: KeyWatch | None) -> int:
        """Check the next records together if they have the same layout. Returns their number, or 0."""
        count = min(self.header.record_count - checked_count, _RUN_RECORDS_MAX)
        source: Buffer = self._buffer
        origin = 0
        if source is self._data and isinstance(source, memoryview) and self._origin is not None:
            # Slices with a step are several times slower on a view than on its underlying object.
            source, origin = cast("Buffer", source.obj), self._origin
        found = next_run(source, origin + self._position, count, self.header) if count >= _RUN_RECORDS_MIN else None
        if found is None:
            return 0
        run, end = found[0], found[1] - origin
        if end > len(self._buffer):
            return 0
        times = run.time_range()
        if times is None or run.offsets[0] != self.header.base_offset + checked_count:
            return 0
        if keys is not None and not run.has_keys:
            keys.has_keyless = True
        self.times = min(self.times[0], times[0]), max(self.times[1], times[1])
        self._position = end
        return len(run.offsets)

    def guess_window(self, record_count: int) -> Window:
        """Take a window at the next record without looking for its end, as if all `record_count` had one size.

        Looking where each ends would cost as much as reading them. The window may end within a record.
        """
        size_bytes = len(self._buffer) - self._position
        if size_bytes <= WINDOW_SIZE_BYTES:
            return Window(self._position, len(self._buffer), record_count)
        count = int(record_count * WINDOW_SIZE_BYTES * _FILL / size_bytes)
        return Window(self._position, self._position + WINDOW_SIZE_BYTES, min(max(count, 1), record_count))

    def go_to(self, position: int) -> None:
        """Everything before `position` has been read."""
        self._position = position

    def next_window(self) -> Window | None:
        """Cut off the next records; None at the end.

        Raises:
            CorruptMessage: a record is longer than what is left.
        """
        buffer = self._buffer
        start = position = self._position
        end = len(buffer)
        if start == end:
            return None
        stop = min(start + WINDOW_SIZE_BYTES, end)
        count = 0
        try:
            while True:
                low = buffer[position]
                if low < 0x80:
                    after = position + 1 + (low >> 1)
                else:
                    high = buffer[position + 1]
                    if high < 0x80:
                        after = position + 2 + ((low & 0x7F) >> 1) + (high << 6)
                    else:
                        length, after = read_varint(buffer, position)
                        after += max(length, 0)
                if after >= stop:
                    break
                position = after
                count += 1
        except (IndexError, ValueError) as error:
            raise_corrupt(error)
        if after > end:
            raise_corrupt("a record is truncated")
        if after <= stop or not count:
            position = after
            count += 1
        self._position = position
        return Window(start, position, count)

    def read(self, window: Window) -> Iterable[DecodedRecord]:
        """Open the compiled reader on a window; iterating raises `READER_ERRORS`."""
        data, buffer = self._data, self._buffer
        start, end, count = window
        if buffer is not data or end - start + HEADER_SIZE_BYTES != len(data):
            data = plain_batch(data, self.header, count, memoryview(buffer)[start:end])
        return cast("Iterable[DecodedRecord]", DefaultRecordBatch(data))

    def look_at(self, window: Window) -> LongRecord:
        """Check a long record without copying it.

        Raises:
            CorruptMessage: it is not one whole record.
            InvalidRecord: it has too many headers; they were not looked at.
        """
        buffer, end = self._buffer, window.end
        try:
            _, position = read_varint(buffer, window.start)
            _, position = read_varint(buffer, position)  # attributes
            timestamp_delta_ms, position = read_varint(buffer, position)
            offset_delta, position = read_varint(buffer, position)
            key_length, position = read_varint(buffer, position)
            length, position = read_varint(buffer, position + max(key_length, 0))
            position += max(length, 0)
            header_count, position = read_varint(buffer, position)
            if header_count > HEADERS_PER_RECORD_MAX:
                raise InvalidRecord("a record has too many headers", header_count_max=HEADERS_PER_RECORD_MAX)
            for _ in range(header_count):
                length, position = read_varint(buffer, position)
                if length < 0 or position + length > end:
                    raise_corrupt("a header has no name")
                str(buffer[position : position + length], "utf-8")
                length, position = read_varint(buffer, position + length)
                position += max(length, 0)
        except (IndexError, ValueError) as error:
            raise_corrupt(error)
        if position != end or header_count < 0:
            raise_corrupt("a record's size does not match its length field")
        return LongRecord(timestamp_delta_ms, offset_delta, header_count, key_length >= 0)


def decompression_cost(codec: Compression, size_bytes: int) -> int:
    """Of decompressing to that size, in looks at a record."""
    if codec is Compression.NONE:
        return 0
    return size_bytes // KIB * (_GZIP_COST_PER_KIB if codec is Compression.GZIP else 1)


def plain_batch(data: bytes | memoryview, header: BatchHeader, record_count: int, records: memoryview) -> bytes:
    """What the reader takes for a batch: the header of `data` before other records, which are not compressed."""
    attributes = (header.attributes & ~CODEC_MASK).to_bytes(2, "big", signed=True)
    return b"".join((data[:21], attributes, data[23:_COUNT_POSITION], record_count.to_bytes(4, "big"), records))


def check_at_once(
    data: bytes | memoryview, header: BatchHeader, keys: KeyWatch | None = None
) -> tuple[int, RecordTimes] | None:
    """Do the work of `check_in_steps` in one step; None, and nothing done, for a large or concatenated batch.

    Returns: what it has cost, in looks at a record, and the times of the records.

    Raises: as `BatchRecords` and `check_in_steps`.
    """
    if len(data) > AT_ONCE_SIZE_BYTES_MAX:
        return None
    cost = 0
    if header.attributes & CODEC_MASK:
        codec = header.codec
        payload = memoryview(data)[HEADER_SIZE_BYTES:]
        try:
            records = decompress(codec, payload, size_bytes_max=AT_ONCE_SIZE_BYTES_MAX)
        except MessageTooLarge:
            return None
        if isinstance(records, Concatenated):
            return None
        payload = memoryview(records)
        cost = decompression_cost(codec, len(payload))
        data = plain_batch(data, header, header.record_count, payload)
    reader: Iterable[DecodedRecord] = DefaultRecordBatch(data)
    _, header_count, times, error = _walk(keys.over(reader) if keys else reader, header.base_offset, _NO_TIMES)
    if error is not None:
        raise_corrupt(error)
    return cost + header.record_count + header_count, times


def check_in_steps(records: BatchRecords, keys: KeyWatch | None = None) -> Steps[None]:
    """Walk every record, and yield after each step what it cost; the last step is told as well.

    When it has ended, `records.times` are right.

    Raises:
        CorruptMessage: the records are not `record_count` whole ones and nothing more.
        InvalidRecord: the records' offsets do not run from 0 to n-1, or a record has too many headers.
        MessageTooLarge: the batch has too many headers.
    """
    cost = 0
    for part_cost in _check_parts(records, keys):
        cost += part_cost
        # ablation check-in-steps: False
        if cost >= STEP_COST_MAX:
            yield cost
            cost = 0
    yield cost


def _check_parts(records: BatchRecords, keys: KeyWatch | None) -> Iterator[int]:
    """Check runs while they are long, and then windows. Yields the cost of each."""
    header = records.header
    base_offset, last_count = header.base_offset, header.record_count
    count, found = 0, _RUN_RECORDS_MIN
    while found >= _RUN_RECORDS_MIN:
        found = records.check_run(count, keys)
        count += found
        yield found
    header_total = 0
    while count < last_count and records.size_bytes:
        window = records.guess_window(last_count - count)
        reader = records.read(window)
        found, header_count, times, error = _walk(
            keys.over(reader) if keys else reader, base_offset + count, records.times
        )
        if error is None:
            records.go_to(window.end)
        elif found == window.record_count and (unread := _unread_size_bytes(error)) is not None:
            records.go_to(window.end - unread)
        else:
            # It does not hold as many records as were guessed, or one that is damaged: now look where each ends.
            exact = records.next_window()
            assert exact is not None
            window = exact
            found, header_count, times = _check_exactly(records, window, base_offset + count, keys)
        header_total += header_count
        if header_total > HEADERS_PER_BATCH_MAX:  # consumers would refuse the batch
            raise MessageTooLarge(
                f"a batch has more than {HEADERS_PER_BATCH_MAX} headers", hint="lower the producer's batch size"
            )
        records.times = times
        count += found
        yield found + header_count + (window.end - window.start) // KIB
    if count != last_count or records.size_bytes:
        raise_corrupt(f"expected {last_count} records, found {count}, with {records.size_bytes} bytes remaining")


def _check_exactly(
    records: BatchRecords, window: Window, expected_offset: int, keys: KeyWatch | None
) -> tuple[int, int, RecordTimes]:
    if window.is_long_record:
        header = records.header
        long = records.look_at(window)
        _check(header.base_offset + long.offset_delta, expected_offset, long.header_count)
        if keys is not None and not long.has_key:
            keys.has_keyless = True
        time_ms = header.base_timestamp_ms + long.timestamp_delta_ms
        oldest_ms, newest_ms = records.times
        return 1, long.header_count, (min(oldest_ms, time_ms), max(newest_ms, time_ms))
    reader = records.read(window)
    found, header_count, times, error = _walk(keys.over(reader) if keys else reader, expected_offset, records.times)
    if error is not None:
        raise_corrupt(error)
    return found, header_count, times


def _walk(
    reader: Iterable[DecodedRecord], expected_offset: int, times: RecordTimes
) -> tuple[int, int, RecordTimes, Exception | None]:
    """Check records one by one; returns how many, their headers, their times with those before, and what ended it."""
    first_offset = expected_offset
    oldest_ms, newest_ms = times
    last_ms: int | None = None
    header_count_sum = 0
    ended_by: Exception | None = None
    try:
        for record in reader:
            if record.offset != expected_offset:
                _check(record.offset, expected_offset, 0)
            if record.headers:
                header_count = len(record.headers)
                _check(expected_offset, expected_offset, header_count)
                header_count_sum += header_count
            timestamp_ms = record.timestamp
            if timestamp_ms != last_ms:  # seldom at full speed: most share their millisecond with the one before
                last_ms = timestamp_ms
                if timestamp_ms > newest_ms:  # noqa: PLR1730 - calling max and min would double the cost of a record
                    newest_ms = timestamp_ms
                if timestamp_ms < oldest_ms:  # noqa: PLR1730 - the same
                    oldest_ms = timestamp_ms
            expected_offset += 1
    except READER_ERRORS as error:
        # With its traceback it would hold this frame, which holds it: the records would stay until a full collection.
        ended_by = error.with_traceback(None)
    return expected_offset - first_offset, header_count_sum, (oldest_ms, newest_ms), ended_by


def _unread_size_bytes(error: Exception) -> int | None:
    """How much the reader left when it had all records that it was to read; it says so nowhere but in this error."""
    number, _, text = str(error.args[0] if error.args else "").partition(" ")
    return int(number) if text == _UNREAD and number.isdecimal() else None


def _check(offset: int, expected_offset: int, header_count: int) -> None:
    if offset != expected_offset:
        raise InvalidRecord(
            "the offsets in a batch must be consecutive and start at 0", expected_offset=expected_offset
        )
    if header_count > HEADERS_PER_RECORD_MAX:
        raise InvalidRecord("a record has too many headers", header_count_max=HEADERS_PER_RECORD_MAX)


def raise_corrupt(reason: object) -> NoReturn:
    """Raise CorruptMessage for records that are not what the header says."""
    raise CorruptMessage(f"the records of the batch are damaged: {reason}") from (
        reason if isinstance(reason, Exception) else None
    )


def last_header_value(records: bytes, start: int, name: bytes) -> bytes | None:
    """The value of a record's last header with this name. The record is whole, and its length is at `start`."""
    _, position = read_varint(records, start)
    position += 1  # attributes
    _, position = read_varint(records, position)  # timestamp
    _, position = read_varint(records, position)  # offset
    for _ in range(2):  # key, value
        length, position = read_varint(records, position)
        position += max(length, 0)
    count, position = read_varint(records, position)
    value = None
    for _ in range(count):
        length, position = read_varint(records, position)
        is_wanted = records[position : position + length] == name
        length, position = read_varint(records, position + length)
        if is_wanted:
            value = None if length < 0 else records[position : position + length]
        position += max(length, 0)
    return value
