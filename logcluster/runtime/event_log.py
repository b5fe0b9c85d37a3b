"""Structured log events with stable names and fields, written through the standard library's logging.

    log = get_logger("replicas")
    log.info("partition_led", partition="orders-2", leader_epoch=3, start_offset=1200)

This module is below `observability` because task scopes and interceptors also log events, and they run in applications
too. There, an event is an ordinary record of the logger `logcluster.<area>` with the message
`partition_led partition=orders-2 …`. A node writes it as one JSON object (`runtime.logs`).

Never log per record, and never log payloads. An event's name must be a literal, and the event needs a description in
scripts/reference/events.toml. docs/reference/events.md is generated from both and explains the levels.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from logcluster.model.abbreviation import abbreviated

TEXT_LENGTH_MAX: Final = 2_000
"""The maximum length of a text in a field. Fields may quote client input."""

FEW: Final = 20
"""Above this many simultaneous events of a kind, each is logged at DEBUG, because a failover may cause thousands."""

_CALLER: Final = 3
"""The stack level of the code that logs an event, for handlers that show the file and line."""


class Event:
    """The message of a log record that is an event."""

    __slots__ = ("fields", "name")

    def __init__(self, name: str, fields: dict[str, object]) -> None:
        self.name = name
        self.fields = fields

    def __str__(self) -> str:
        return " ".join((self.name, *(f"{name}={value}" for name, value in self.fields.items())))


EventSink = Callable[[int, Event, BaseException | None], None]
"""Takes the level of an event, the event, and the error whose traceback belongs to it."""

event_sink: Final[ContextVar[EventSink | None]] = ContextVar("logcluster_event_sink", default=None)
"""Receives this context's events from INFO up, instead of `logging`: for brokers inside an application's process."""


class EventLogger:
    """Logs the events of one area."""

    __slots__ = ("_logger",)

    def __init__(self, area: str) -> None:
        self._logger = logging.getLogger(f"logcluster.{area}")

    def debug(self, event: str, /, **fields: object) -> None:
        """Log a detail for developers."""
        self._log(logging.DEBUG, event, fields)

    def info(self, event: str, /, **fields: object) -> None:
        """Log a state change."""
        self._log(logging.INFO, event, fields)

    def warning(self, event: str, /, **fields: object) -> None:
        """Log a condition that needs attention."""
        self._log(logging.WARNING, event, fields)

    def error(self, event: str, /, *, exc_info: BaseException | None = None, **fields: object) -> None:
        """Log a failure that an operator must investigate; `exc_info` adds a traceback."""
        self._log(logging.ERROR, event, fields, exc_info)

    def each(self, event: str, /, *, of: int, **fields: object) -> None:
        """Log one of `of` simultaneous events of a kind: at INFO if there are at most `FEW`, otherwise at DEBUG."""
        self._log(logging.INFO if of <= FEW else logging.DEBUG, event, fields)

    def tells_each(self, of: int) -> bool:
        """Whether `each` would log anything. Check this before building the fields of many events."""
        return self._logger.isEnabledFor(logging.INFO if of <= FEW else logging.DEBUG)

    def _log(self, level: int, event: str, fields: dict[str, object], error: BaseException | None = None) -> None:
        sink = event_sink.get()
        if sink is not None:
            if level >= logging.INFO:
                sink(level, Event(event, fields), error)
        elif self._logger.isEnabledFor(level):
            fields = {name: _shortened(value) for name, value in fields.items()}
            self._logger.log(level, Event(event, fields), exc_info=error, stacklevel=_CALLER)


def _shortened(value: object) -> object:
    if isinstance(value, str):
        return abbreviated(value, TEXT_LENGTH_MAX)
    if isinstance(value, dict):
        return {_shortened(key): _shortened(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_shortened(item) for item in value]
    if type(value) is tuple:
        return tuple(_shortened(item) for item in value)
    return value


def get_logger(area: str) -> EventLogger:
    """The logger of an area; cheap, and usable before anything is set up."""
    return EventLogger(area)
