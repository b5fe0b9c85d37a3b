"""Replaces the client's advice about the Python API with advice about the command line."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from logcluster.model import error_reasons as reasons
from logcluster.model.errors import LogClusterError, OffsetOutOfRange

_HINTS: Final[dict[object, str]] = {
    reasons.POSITION_OUT_OF_RANGE: (
        "`logcluster topic describe TOPIC` shows the first and last offsets of each partition"
    ),
    reasons.UNREADABLE_BATCH: (
        "to skip the batch, read its partition from a later offset with `logcluster consume -p N --from OFFSET`"
    ),
    reasons.PROCESSING_TIMED_OUT: "make the program that reads the output read faster",
    reasons.RECORD_EXCEEDS_BUFFER: "send smaller records",
    reasons.PARTITION_OUT_OF_RANGE: (
        "choose an existing partition, or omit --partition and --keep-partitions; if it was just added, try again"
    ),
    reasons.SCHEDULED_TOO_FAR_AHEAD: "use a --delay or --deliver-at that is at most one year from now",
    reasons.INVALID_SCHEDULE_ID: "list the schedule ids with `logcluster schedule ls`",
}


def command_hint(error: LogClusterError) -> str:
    """Return a hint that the user of a command can follow."""
    if isinstance(error, ExceptionGroup) and isinstance(cause := error.exceptions[0], LogClusterError):
        return command_hint(cause)  # `RecordsLost`
    if error.hint == OffsetOutOfRange.default_hint:
        return _HINTS[reasons.POSITION_OUT_OF_RANGE]
    return _HINTS.get(error.facts.get("reason"), error.hint)


@contextmanager
def client_warnings_for_commands() -> Iterator[None]:
    """While the block runs, omit the client's warnings that only repeat the error with which the command exits."""

    def is_shown(record: logging.LogRecord) -> bool:
        return not getattr(record, "precedes_error", False)

    logger = logging.getLogger("logcluster.client")
    logger.addFilter(is_shown)
    try:
        yield
    finally:
        logger.removeFilter(is_shown)
