"""Finds the records that caused a batch to be rejected, so that a producer can resend the others (KIP-467)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB, MIB
from logcluster.record.header import read_header
from logcluster.record.steps import READER_ERRORS, BatchRecords, DecodedRecord, decompression_cost
from logcluster.runtime.loop_budget import LoopBudget

RECORD_ERRORS_MAX: Final = 1_000
SEARCH_COST_MAX: Final = 12_000
"""Records and headers that are examined per batch. The search runs on the event loop in one step."""
DECOMPRESSED_SIZE_BYTES_MAX: Final = 1 * MIB

Rule = Callable[[bool, int], str | None]
"""`rule(has_key, timestamp_ms)` returns why a record is invalid, or None."""


def record_errors(batch: bytes | memoryview, error: LogClusterError, turns: LoopBudget) -> list[tuple[int, str]]:
    """Return index and reason of each invalid record, within the limits above.

    The list is empty if the error concerns the batch as a whole.
    """
    rule = _rule(error)
    if rule is None:
        return []
    found: list[tuple[int, str]] = []
    header = read_header(batch)
    cost = index = 0
    try:
        records = BatchRecords(batch, header, size_bytes_max=DECOMPRESSED_SIZE_BYTES_MAX)
        turns.spend(decompression_cost(header.codec, records.size_bytes))
        while cost < SEARCH_COST_MAX and len(found) < RECORD_ERRORS_MAX and (window := records.next_window()):
            if window.is_long_record:
                long = records.look_at(window)
                facts = [(long.has_key, header.base_timestamp_ms + long.timestamp_delta_ms, long.header_count)]
            else:
                facts = list(map(_facts, records.read(window)))
            cost += (window.end - window.start) // KIB
            for has_key, timestamp_ms, header_count in facts:
                if (reason := rule(has_key, timestamp_ms)) is not None:
                    found.append((index, reason))
                index += 1
                cost += 1 + header_count
    except (LogClusterError, *READER_ERRORS):
        cost = SEARCH_COST_MAX  # too large, or damaged on a broker that does not check records
    turns.spend(cost)
    return found[:RECORD_ERRORS_MAX]


def _facts(record: DecodedRecord) -> tuple[bool, int, int]:
    return record.key is not None, record.timestamp, len(record.headers)


def _rule(error: LogClusterError) -> Rule | None:
    if error.facts.get("requires_key"):
        return lambda has_key, _: None if has_key else "a compacted topic cannot accept a record without a key"
    earliest_ms, latest_ms = error.facts.get("timestamp_min_ms"), error.facts.get("timestamp_max_ms")
    if isinstance(earliest_ms, int) and isinstance(latest_ms, int):
        return lambda _, timestamp_ms: (
            f"timestamp {timestamp_ms} is outside the accepted range, {earliest_ms} to {latest_ms}"
            if 0 <= timestamp_ms < earliest_ms or timestamp_ms > latest_ms
            else None
        )
    return None
