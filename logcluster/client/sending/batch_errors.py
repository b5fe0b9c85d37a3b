"""Explains the error of a batch that a broker refused because of one invalid record. Pure."""

from __future__ import annotations

from logcluster.client.sending.batch import Batch, error_of
from logcluster.model.errors import InvalidRecord, InvalidTimestamp, LogClusterError
from logcluster.record.batch import decode_records


def explain_refusal(batch: Batch, error: LogClusterError) -> LogClusterError:
    """The error for all records of a batch; names the first invalid one if the broker's error identifies it."""
    count = batch.record_count
    if count == 1 or not isinstance(error, InvalidRecord | InvalidTimestamp):
        return error
    message = f"the whole batch of {count} records was rejected, including its valid records"
    for index, record in enumerate(decode_records(batch.builder.build(), check_crc=False)):
        if _is_invalid(record.key, record.timestamp, error):
            size_bytes = len(record.value or b"")
            culprit = f"record {index + 1} (timestamp {record.timestamp}, value of {size_bytes} bytes)"
            return error_of(type(error), f"{message}, because of {culprit}: {error.message}", error, batch_index=index)
    return error_of(type(error), f"{error.message} ({message})", error)


def _is_invalid(key: bytes | None, timestamp_ms: int, error: LogClusterError) -> bool:
    if error.facts.get("requires_key"):
        return key is None
    try:
        earliest_ms, latest_ms = (int(str(error.facts[name])) for name in ("timestamp_min_ms", "timestamp_max_ms"))
    except KeyError, ValueError:
        return False
    return 0 <= timestamp_ms < earliest_ms or timestamp_ms > latest_ms
