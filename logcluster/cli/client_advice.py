"""Replaces the client's advice about the Python API with advice about the command line.

Commands report the errors and warnings of the Python client. Those name arguments and methods, which the user of a
command cannot use.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from logcluster.model.errors import OffsetOutOfRange

_OFFSET_HINT: Final = "`logcluster topic describe TOPIC` shows the first and last offsets of each partition"
_HINTS: Final = {
    "`on_out_of_range": _OFFSET_HINT,
    OffsetOutOfRange.default_hint: _OFFSET_HINT,
    "`seek": "to skip the batch, read its partition from a later offset with `logcluster consume -p N --from OFFSET`",
    "`deliver_at_ms`": "use a --delay or --deliver-at that is at most one year from now",
    "`buffer_size_bytes`": "send smaller records",
    "`processing_timeout_ms`": "make the program that reads the output read faster",
    "`schedule_id`": "list the schedule ids with `logcluster schedule ls`",
}
"""A hint that contains the key is replaced entirely."""
_TERMS: Final = {
    "`delivery_timeout_ms`": "--timeout",
    "omit `partition`": "omit --partition and --keep-partitions",
    "ttl_ms must be at least 1,": "--ttl must be at least 1ms,",
}
_REPORTED_AS_ERRORS: Final = ("is suspended until", f"retrying: {OffsetOutOfRange.__name__}")
"""Parts of warnings that only repeat the error with which the command exits."""


def command_message(message: str) -> str:
    """Return a message with options in place of Python arguments."""
    for term, option in _TERMS.items():
        message = message.replace(term, option)
    return message


def command_hint(hint: str) -> str:
    """Return a hint that the user of a command can follow."""
    return next((advice for part, advice in _HINTS.items() if part in hint), command_message(hint))


@contextmanager
def client_warnings_for_commands() -> Iterator[None]:
    """Omit or reword the warnings that the client logs while the block runs."""
    logger = logging.getLogger("logcluster.client")
    logger.addFilter(_reword)
    try:
        yield
    finally:
        logger.removeFilter(_reword)


def _reword(record: logging.LogRecord) -> bool:
    text = record.getMessage()
    record.msg, record.args = command_message(text), ()
    return not any(part in text for part in _REPORTED_AS_ERRORS)
