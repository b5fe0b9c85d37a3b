"""Writes records as JSON lines or CSV, partition by partition and in bounded memory."""

from __future__ import annotations

import base64
import csv
import io
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from typing import Final, NamedTuple

from logcluster.apps.console.formats import iso_time
from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.pacing import Turns
from logcluster.client.fetching.stored_batches import FetchedBatches, OffsetRange
from logcluster.client.fetching.topic_reader import TopicReader
from logcluster.client.records import ConsumerRecord
from logcluster.core.message.forms import message_json_line
from logcluster.core.message.reading import may_have_protocol
from logcluster.model.errors import LogClusterError, OffsetNotAvailable, OffsetOutOfRange
from logcluster.model.limits import KIB
from logcluster.model.printable import printable_json
from logcluster.record.json_lines import headers_json
from logcluster.runtime.clock import Clock

_FETCH_SIZE_BYTES: Final = 512 * KIB
_RECORDS_PER_STEP: Final = 200
_FORMULA_STARTS: Final = ("=", "+", "-", "@", "\uff1d", "\uff0b", "\uff0d", "\uff20")
_CSV_COLUMNS: Final = "topic,partition,offset,timestamp,key,key_encoding,value,value_encoding,headers"


class ExportFormat(NamedTuple):
    """A file format."""

    media_type: str
    head: bytes
    line: Callable[[ConsumerRecord], bytes]
    failure: bytes
    """The last line of a file that is incomplete, for programs that keep what they received."""


def csv_line(record: ConsumerRecord) -> bytes:
    """One row, in which no cell is a formula to a spreadsheet."""
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_NONNUMERIC).writerow(
        [
            _defused(record.topic),
            record.partition,
            record.offset,
            iso_time(record.timestamp_ms) or _defused(str(record.timestamp_ms)),
            *_cells(record.key),
            *_cells(record.value),
            printable_json(headers_json(record.headers)),
        ]
    )
    return text.getvalue().encode()


def _cells(data: bytes | None) -> tuple[str, str]:
    """A cell, and its encoding. The prefix `escaped-` means that an apostrophe was put before the cell."""
    if data is None:
        return "", "null"
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = "\0"
    encoding = "text"
    if "\0" in text:
        text, encoding = base64.b64encode(data).decode(), "base64"
    cell = _defused(text)
    return cell, encoding if cell == text else f"escaped-{encoding}"


def _defused(text: str) -> str:
    is_formula = text.startswith(("\t", "\r", "\n")) or text.lstrip().startswith(_FORMULA_STARTS)
    return f"'{text}" if is_formula else text


FORMATS: Final = {
    "jsonl": ExportFormat("application/x-ndjson", b"", message_json_line, b"ERROR: this download is incomplete\n"),
    "csv": ExportFormat(
        "text/csv; charset=utf-8",
        # Without the byte order mark, Excel assumes a legacy encoding.
        f"\ufeff{_CSV_COLUMNS}\r\n".encode(),
        csv_line,
        b"ERROR: this download is incomplete\r\n",
    ),
}


async def export(
    reader: TopicReader,
    ranges: Mapping[int, OffsetRange],
    wanted: RecordFilter,
    line: Callable[[ConsumerRecord], bytes],
    *,
    clock: Clock,
) -> AsyncGenerator[bytes]:
    """The lines of the matching records, a few at a time.

    Raises:
        LogClusterError: a partition cannot be read, or retention overtook the export in the middle of a partition.
    """
    turns = Turns(clock)
    for partition, offsets in ranges.items():
        position = offsets.start
        while position < offsets.end:
            answers = await reader.fetch({partition: position}, partition_size_bytes_max=_FETCH_SIZE_BYTES)
            fetched = answers.get(partition)
            if isinstance(fetched, OffsetOutOfRange) and position == offsets.start:
                # Retention went on while the earlier partitions were written.
                now = (await reader.ranges([partition]))[partition]
                if isinstance(now, OffsetRange) and now.start > position:
                    position = now.start
                    continue
            if isinstance(fetched, LogClusterError):
                raise fetched
            if fetched is None:
                continue
            if fetched.next_offset <= position:
                raise OffsetNotAvailable(f"the leader has no records at offset {position} yet")
            for records in _matching(fetched, wanted, position, offsets.end):
                if records:
                    yield await _lines(records, line, turns)
                if turns.is_over:
                    await turns.next()
            position = fetched.next_offset


async def _lines(records: Iterable[ConsumerRecord], line: Callable[[ConsumerRecord], bytes], turns: Turns) -> bytes:
    lines = []
    for record in records:
        lines.append(line(record))
        if may_have_protocol(record) and turns.is_over:  # properties can be slow to decode
            await turns.next()
    return b"".join(lines)


def _matching(fetched: FetchedBatches, wanted: RecordFilter, begin: int, end: int) -> Iterable[list[ConsumerRecord]]:
    """The matching records in short lists; at least one list per batch, so that the caller can yield."""
    for batch in fetched.batches():
        if batch.first_offset >= end:
            return
        columns, indexes = wanted.select(batch, begin, end)
        yield []
        for first in range(0, len(indexes), _RECORDS_PER_STEP):
            step = indexes[first : first + _RECORDS_PER_STEP]
            records = columns.part(step[0], step[-1] + 1).records()
            yield [records[index - step[0]] for index in step]
