"""Counts the record work of brokers where it happens, because simulated time does not advance while code runs.

It does not rely on what is reported to `runtime.loop_budget`, because unreported work is what starves an event loop.
Within the block, the functions that handle each incoming or outgoing client record are wrapped: reading, decompressing,
packing and unpacking. Request parsing, batch headers, checksums, and coordinators' reads of their logs are not counted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from logcluster.broker.requests import produce
from logcluster.broker.requests.typed_records import HEADER_COST, RECORD_COST, NewRecord
from logcluster.protocols.grpc import typed_records
from logcluster.record import steps
from logcluster.record.compression import Buffer, Compression
from logcluster.record.steps import BatchRecords, DecodedRecord, Window, decompression_cost
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb

Spend = Callable[[int], None]
"""Called with the cost of a piece of work, in looks at a record: about half a microsecond each."""

LOOK_S: Final = 0.5e-6
HEADERS_PER_LOOK: Final = 6
"""So many headers are read in the time of one record."""
_TOLD_AT_ONCE: Final = 64
"""Records; a reader that is given up in between has read a few that are not counted."""


@contextmanager
def counted(spend: Spend) -> Iterator[None]:
    """Call `spend` for every piece of record work while the block runs, whatever does it."""
    with ExitStack() as stack:
        for owner, name, wrap in (
            (steps, "DefaultRecordBatch", _reading),
            (steps, "decompress", _decompressing),
            (BatchRecords, "next_window", _passing_over),
            (BatchRecords, "check_run", _comparing),
            (produce, "fill_in_steps", _packing),
            (typed_records, "_add", _unpacking),
        ):
            original = getattr(owner, name)
            stack.callback(setattr, owner, name, original)
            setattr(owner, name, wrap(original, spend))
        yield


def _reading(original: Callable[[bytes], Iterable[DecodedRecord]], spend: Spend) -> Any:
    def read(records: Iterable[DecodedRecord]) -> Iterator[DecodedRecord]:
        record_count = header_count = 0
        try:
            for record in records:
                record_count += 1
                header_count += len(record.headers)
                yield record
                if record_count == _TOLD_AT_ONCE:
                    spend(record_count + header_count // HEADERS_PER_LOOK)
                    record_count = header_count = 0
        except Exception:
            spend(record_count + header_count // HEADERS_PER_LOOK)
            raise
        spend(record_count + header_count // HEADERS_PER_LOOK)

    return lambda data: read(original(data))


def _decompressing(original: Callable[..., bytes], spend: Spend) -> Any:
    def decompress(codec: Compression, payload: Buffer, *, size_bytes_max: int) -> bytes:
        size_bytes = size_bytes_max  # what is too large may have been decompressed up to there
        try:
            result = original(codec, payload, size_bytes_max=size_bytes_max)
            size_bytes = len(result)
        finally:
            spend(decompression_cost(codec, size_bytes))
        return result

    return decompress


def _passing_over(original: Callable[[BatchRecords], Window | None], spend: Spend) -> Any:
    def next_window(records: BatchRecords) -> Window | None:
        window = original(records)
        spend(0 if window is None else window.record_count // 2)
        return window

    return next_window


def _comparing(original: Callable[..., int], spend: Spend) -> Any:
    def check_run(*arguments: Any) -> int:
        count = original(*arguments)
        spend(count)  # an upper bound, which short runs reach
        return count

    return check_run


def _packing(original: Callable[..., Iterator[int]], spend: Spend) -> Any:
    def packed(records: Iterable[NewRecord]) -> Iterator[NewRecord]:
        for record in records:
            spend(RECORD_COST + HEADER_COST * len(record.headers))
            yield record

    return lambda builder, records, **options: original(builder, packed(records), **options)


def _unpacking(original: Callable[[pb.PartitionFetch, DecodedRecord], None], spend: Spend) -> Any:
    def add(answer: pb.PartitionFetch, record: DecodedRecord) -> None:
        spend(RECORD_COST + HEADER_COST * len(record.headers))
        original(answer, record)

    return add
