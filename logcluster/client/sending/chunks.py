"""The fast path of `send_many`, which appends many records to open batches without calling `send_nowait` for each.

Each function appends and accounts for the records that certainly fit. It leaves the first special case to
`Producer.send_nowait`: a new batch, a full buffer, or an invalid record.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

from logcluster.client.futures import SentRecords
from logcluster.client.records import Headers
from logcluster.client.sending.accumulator import Accumulator
from logcluster.client.sending.arguments import ARGUMENT_ERRORS
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.routes import Route
from logcluster.record.values import Values

RECORD_OVERHEAD_BYTES: Final = 24
"""Counted for each record beside key and value: its frame in the batch."""
Chunk = list[bytes | tuple[bytes | None, bytes | None]]


def safe_to_collect(records: Iterable[Any]) -> Iterator[Any]:
    """Copy each record if the first has a mutable buffer, which a generator may refill before the chunk is appended."""
    remaining = iter(records)
    first = list(islice(remaining, 1))
    parts = first[0] if first and isinstance(first[0], tuple) else first
    is_mutable = any(isinstance(part, bytearray | memoryview) for part in parts)
    return map(_copy, chain(first, remaining)) if is_mutable else chain(first, remaining)


def _copy(record: object) -> object:
    if isinstance(record, tuple):
        return tuple(map(_copy, record))
    return bytes(record) if isinstance(record, bytearray | memoryview) else record


def extend(accumulator: Accumulator, batch: Batch, timestamp_ms: int, values: Values, begin: int) -> int:
    """Put the values from `begin` on into a batch, as many as it and the buffer surely take; returns how many."""
    room_bytes = accumulator.options.buffer_size_bytes - accumulator.buffered_size_bytes
    end = values.fitting_end(begin, len(values.sizes), RECORD_OVERHEAD_BYTES, room_bytes)
    count = batch.builder.extend(timestamp_ms, values, begin, end)
    size_bytes = values.size_bytes(begin, begin + count, RECORD_OVERHEAD_BYTES)
    batch.buffered_size_bytes += size_bytes
    accumulator.buffered_size_bytes += size_bytes
    return count


def append_each(
    accumulator: Accumulator,
    route: Route,
    chunk: Chunk,
    begin: int,
    partition: int | None,
    headers: Headers,
    timestamp_ms: int,
    sent: SentRecords,
) -> int:
    """Append records of the chunk from `begin` on, each to the open batch of its partition; returns where to go on."""
    queues, partition_count, key_hash = route.queues, route.partition_count, route.key_hash
    named_queue = route.sticky_queue if partition is None else queues[partition]
    if partition is not None:  # the chunk may have keys
        queues[partition].partition_count = 0
    elif named_queue is not None and named_queue.is_avoided:
        named_queue = None
    room_bytes = accumulator.options.buffer_size_bytes - accumulator.buffered_size_bytes
    used_bytes = 0
    position = begin
    try:
        for record in islice(chunk, begin, None):
            key, value = record if isinstance(record, tuple) else (None, record)
            queue = named_queue if key is None or partition is not None else queues[key_hash(key) % partition_count]
            batch = None if queue is None else queue.open_batch
            if batch is None:
                break
            size_bytes = RECORD_OVERHEAD_BYTES + (len(value) if value else 0) + (len(key) if key else 0)
            index = batch.builder.record_count
            if used_bytes + size_bytes > room_bytes or not batch.append(timestamp_ms, key, value, headers):
                break
            batch.buffered_size_bytes += size_bytes
            used_bytes += size_bytes
            sent.add(batch, index, 1, timestamp_ms)
            position += 1
    except ARGUMENT_ERRORS:
        pass  # `send_nowait` reports the invalid record
    finally:
        accumulator.buffered_size_bytes += used_bytes
    return position
