"""Reads a log's files outside the event loop: ranges of batches, and offsets by timestamp.

A reader takes the tuple of segments once, opens each file itself, and verifies every batch that it returns. Damage is
reported; it is never returned, and never treated as the end of the data. The reader verifies the checksum first, then
the fields outside it: a batch must continue the previous one, and its leader epoch must match the log's history. A
segment may be truncated or deleted during a read. The bytes then appear invalid; the log detects this case and retries.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.core.replication.append_times import AppendTimes
from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.errors import CorruptMessage, UnsupportedVersion
from logcluster.record.batch import HEADER_SIZE_BYTES, BatchHeader, check_crc, decode_records, read_header
from logcluster.record.control import ControlRecord
from logcluster.record.steps import DecodedRecord
from logcluster.record.timestamp_search import TimestampOffset, TimestampSearch
from logcluster.record.timestamps import NO_TIMESTAMP
from logcluster.storage.batch_scan import LogRead, misplacement, pass_sound, wrong_epoch
from logcluster.storage.filesystem import File
from logcluster.storage.fillers import is_filler, without_fillers
from logcluster.storage.log_retention import stored_ms
from logcluster.storage.segment import Segment
from logcluster.storage.segment_set import segment_for

_READ_AHEAD_BYTES = 8 * 1024
"""What is read beyond the wanted size, to get over the batches before the wanted one."""
_WHOLE_SIZE_BYTES_MIN = 64 * 1024
"""Who wants less gets as many batches as fit, though they are copied."""


def read_segments(
    segments: Sequence[Segment],
    start_offset: int,
    *,
    size_bytes_max: int,
    end_offset: int,
    epochs: LeaderEpochHistory,
) -> LogRead:
    """Whole, verified batches of one segment, from the one that holds `start_offset` on.

    Raises:
        CorruptLog: a batch is damaged, or is not the one that belongs there.
        OSError: the file cannot be read, or is gone.
    """
    for segment in segments[segment_for(segments, start_offset) :]:
        if segment.next_offset <= start_offset or segment.size_bytes == 0:
            continue
        file = segment.open_for_read()
        try:
            read = _read_segment(
                segment, file, start_offset, size_bytes_max=size_bytes_max, end_offset=end_offset, epochs=epochs
            )
        finally:
            file.close()
        if read is not None:
            return read
        if not segment.has_gaps:
            raise segment.damaged(segment.size_bytes, f"offset {start_offset} is missing")
    return LogRead(b"", start_offset, False)


def _read_segment(
    segment: Segment,
    file: File,
    start_offset: int,
    *,
    size_bytes_max: int,
    end_offset: int,
    epochs: LeaderEpochHistory,
) -> LogRead | None:
    """What is wanted of one segment; None when that lies behind it.

    Batches before the wanted one are only passed over: they must continue one another, from the indexed offset on.
    """
    end_position = segment.size_bytes
    segment_end = segment.next_offset  # after the size, because an append raises it first
    index = segment.index
    position = index.floor(start_offset)
    indexed_offset = index.offset_at(position)
    expected = segment.base_offset if indexed_offset is None else indexed_offset
    allow_gaps = segment.has_gaps and indexed_offset is None
    chunk = memoryview(file.read_at(position, _first_size_bytes(segment, position, size_bytes_max)))
    cursor = 0
    begin: int | None = None
    fillers: list[int] = []
    while position + cursor < end_position and expected < end_offset:
        header = _header_at(chunk, cursor)
        if begin is not None and not _fits(header, chunk, cursor, cursor - begin, size_bytes_max):
            break
        if header is None or cursor + header.size_bytes > len(chunk):
            position += cursor
            cursor = 0
            header, chunk = _read_batch(segment, file, position, end_position, size_bytes_max)
        is_wanted = header.next_offset > start_offset
        problem = misplacement(
            header,
            expected,
            file,
            chunk[cursor:],
            position=position + cursor,
            end_position=end_position,
            allow_gaps=allow_gaps,
            segment_end=segment_end,
        )
        if is_wanted:
            problem = _damage(chunk, cursor, header) or problem or wrong_epoch(header, epochs)
        # ablation passed-batch-checksum: False
        elif segment.has_gaps:  # damage to its size or its last offset would look like a gap behind it
            problem = _damage(chunk, cursor, header) or problem
        if problem is not None:
            raise segment.damaged(position + cursor, problem)
        if header.next_offset > end_offset:
            break
        is_hidden = not header.record_count and is_filler(header)
        if begin is None and is_wanted and not is_hidden:
            begin = cursor
        elif begin is not None and is_hidden:
            fillers.append(cursor)
        expected = header.next_offset
        allow_gaps = segment.has_gaps
        cursor += header.size_bytes
        if begin is not None:
            cursor, expected = pass_sound(
                chunk,
                cursor,
                expected,
                end_position=min(len(chunk), begin + size_bytes_max),
                end_offset=min(end_offset, segment_end),
                epochs=epochs,
                fillers=fillers,
            )
    if begin is not None:
        return _cut(chunk, begin, cursor, expected, fillers)
    return LogRead(b"", start_offset, False) if position + cursor < end_position else None


def _damage(chunk: memoryview, cursor: int, header: BatchHeader) -> str | None:
    # ablation replica-checksum: None
    return None if check_crc(chunk, cursor, header) else "a batch has an invalid checksum"


def _first_size_bytes(segment: Segment, position: int, size_bytes_max: int) -> int:
    """How much to read from `position` on, in whole batches if the index knows where they end: then nothing is cut."""
    rest = segment.size_bytes - position
    if size_bytes_max >= _WHOLE_SIZE_BYTES_MIN:
        if rest <= size_bytes_max:
            return rest
        known = segment.index.last_position_up_to(position + size_bytes_max) - position
        if known >= size_bytes_max // 2:
            return known
    return min(size_bytes_max + _READ_AHEAD_BYTES, rest)


def _cut(chunk: memoryview, begin: int, end: int, next_offset: int, fillers: list[int]) -> LogRead:
    """The batches from `begin` to `end`, except the fillers at these positions. A read ends with its last batch."""
    while fillers and fillers[-1] + HEADER_SIZE_BYTES == end:
        end = fillers.pop()
        next_offset = read_header(chunk, end).base_offset
    if fillers:
        return LogRead(without_fillers(chunk, begin, end, fillers), next_offset, False)
    whole = chunk.obj
    data = whole if begin == 0 and end == len(chunk) and isinstance(whole, bytes) else bytes(chunk[begin:end])
    return LogRead(data, next_offset, False)


def _header_at(chunk: memoryview, cursor: int) -> BatchHeader | None:
    try:
        return read_header(chunk, cursor)
    except CorruptMessage, UnsupportedVersion:
        return None  # cut short, or damaged: read again on its own


def _fits(header: BatchHeader | None, chunk: memoryview, cursor: int, taken_bytes: int, size_bytes_max: int) -> bool:
    """Whether a batch can be added to those taken already: it is all in memory, and they do not become too large."""
    if header is None:
        return False
    return header.size_bytes <= min(len(chunk) - cursor, size_bytes_max - taken_bytes)


def _read_batch(
    segment: Segment, file: File, position: int, end_position: int, size_bytes_max: int
) -> tuple[BatchHeader, memoryview]:
    """Read on from a batch that is not in memory as a whole."""
    try:
        header = read_header(file.read_at(position, min(HEADER_SIZE_BYTES, end_position - position)))
    except (CorruptMessage, UnsupportedVersion) as error:
        raise segment.damaged(position, error.message) from error
    wanted = max(header.size_bytes, size_bytes_max)
    chunk = memoryview(file.read_at(position, min(wanted, end_position - position)))
    if header.size_bytes > len(chunk):
        raise segment.damaged(position, "a batch is truncated")
    return header, chunk


def iterate_batches(
    segments: Sequence[Segment], start_offset: int, *, epochs: LeaderEpochHistory
) -> Iterator[tuple[BatchHeader, ControlRecord | None]]:
    """Headers of all batches from the one that holds `start_offset` on, verified, and what is in it if it is a marker.

    Raises:
        CorruptLog: a batch is damaged, or is not the one that belongs there.
        OSError: a file cannot be read.
    """
    for segment in segments[segment_for(segments, start_offset) :]:
        if segment.next_offset <= start_offset or segment.size_bytes == 0:
            continue
        index = segment.index
        file = segment.open_for_read()
        try:
            scan = segment.scan(file, index.floor(start_offset), index=index, epochs=epochs)
            for position, header in scan:
                if header.next_offset > start_offset and not is_filler(header):
                    yield header, scan.marker(position, header)
            if scan.problem is not None:
                raise segment.damaged(scan.position, scan.problem)
        finally:
            file.close()


def find_aborted(segments: Sequence[Segment], start_offset: int, end_offset: int) -> list[AbortedTransaction]:
    """Aborted transactions with anything between the two offsets, all of which have ended.

    Their markers may be in later segments; what has to be looked at ends where nothing older than `end_offset` was open
    any more.

    Raises:
        CorruptLog, OSError: as `iterate_batches`, where an index has to be made again.
    """
    found: list[AbortedTransaction] = []
    for segment in segments[segment_for(segments, start_offset) :]:
        if segment.has_transactions:
            aborted = segment.index.aborted
            found.extend(aborted.overlapping(start_offset, end_offset))
            if aborted.stable_offset >= end_offset:
                break
    return found


def find_timestamp(
    segments: Sequence[Segment],
    timestamp_ms: int,
    *,
    start_offset: int,
    end_offset: int,
    epochs: LeaderEpochHistory,
    times: AppendTimes | None = None,
    now_ms: int | None = None,
) -> TimestampOffset | None:
    """The first record from `start_offset` on, below `end_offset`, that is not older than `timestamp_ms`.

    See `TimestampSearch` for `now_ms`. With `times`, a timestamp far ahead does not make an older segment match.

    Raises:
        CorruptLog, OSError: as `iterate_batches`.
    """
    search = TimestampSearch(timestamp_ms, range(start_offset, end_offset), now_ms=now_ms)
    believed_ms = search.believed_ms
    for segment in segments:
        if segment.next_offset <= start_offset or segment.max_timestamp_ms < timestamp_ms:
            continue
        if segment.base_offset >= end_offset:
            break
        is_ahead = segment.max_timestamp_ms > believed_ms
        if is_ahead and times is not None and stored_ms(segment, times, believed_ms) < timestamp_ms:
            continue
        _search_segment(segment, search, timestamp_ms, start_offset, epochs)
        if search.found is not None:
            return search.found
    return None


def _search_segment(
    segment: Segment, search: TimestampSearch, timestamp_ms: int, start_offset: int, epochs: LeaderEpochHistory
) -> None:
    index = segment.index
    file = segment.open_for_read()
    try:
        position = max(index.floor_for_timestamp(timestamp_ms), index.floor(max(0, start_offset)))
        scan = segment.scan(file, position, index=index, epochs=epochs)
        for batch_position, header in scan:
            if not is_filler(header) and search.visit(header, partial(_records, segment, file, batch_position, header)):
                return
        if scan.problem is not None:
            raise segment.damaged(scan.position, scan.problem)
    finally:
        file.close()


def find_newest(
    segments: Sequence[Segment], *, start_offset: int, end_offset: int, epochs: LeaderEpochHistory
) -> TimestampOffset | None:
    """The first record with the newest timestamp of all; None when no record has one."""
    newest = max((segment.max_timestamp_ms for segment in segments), default=NO_TIMESTAMP)
    if newest <= NO_TIMESTAMP:
        return None
    found = find_timestamp(segments, newest, start_offset=start_offset, end_offset=end_offset, epochs=epochs)
    if found is None and (newest := _newest_within(segments, range(start_offset, end_offset), epochs)) > NO_TIMESTAMP:
        return find_timestamp(segments, newest, start_offset=start_offset, end_offset=end_offset, epochs=epochs)
    return found


def _newest_within(segments: Sequence[Segment], offsets: range, epochs: LeaderEpochHistory) -> int:
    """The newest timestamp in the range. A batch that lies partly outside it is read record by record."""
    newest = NO_TIMESTAMP
    for segment in segments[segment_for(segments, offsets.start) :]:
        if segment.next_offset <= offsets.start or segment.max_timestamp_ms <= newest:
            continue
        index = segment.index
        file = segment.open_for_read()
        try:
            scan = segment.scan(file, index.floor(max(0, offsets.start)), index=index, epochs=epochs)
            for position, header in scan:
                if header.base_offset >= offsets.stop:
                    return newest
                if header.next_offset <= offsets.start or header.max_timestamp_ms <= newest or not header.record_count:
                    continue
                is_whole = header.record_count == header.last_offset_delta + 1  # compaction keeps the header's time
                if is_whole and offsets.start <= header.base_offset and header.next_offset <= offsets.stop:
                    newest = header.max_timestamp_ms
                else:
                    records = _records(segment, file, position, header)
                    newest = max([newest, *(record.timestamp for record in records if record.offset in offsets)])
            if scan.problem is not None:
                raise segment.damaged(scan.position, scan.problem)
        finally:
            file.close()
    return newest


def _records(segment: Segment, file: File, position: int, header: BatchHeader) -> Sequence[DecodedRecord]:
    try:
        return decode_records(file.read_at(position, header.size_bytes))
    except CorruptMessage as error:
        raise segment.damaged(position, error.message) from error
