"""Configures a node's log output: one line per event or message, as JSON or as console text.

Components log events through `runtime.event_log.get_logger`; libraries (asyncio, grpc) log plain text. Both have the
same format: time, level, node, area, event, then the event's fields. docs/reference/events.md lists the events.
"""

from __future__ import annotations

import logging
import sys
from typing import TYPE_CHECKING, Any

from logcluster.model.printable import printable
from logcluster.runtime.event_log import Event, get_logger

if TYPE_CHECKING:
    from types import ModuleType

__all__ = ["LEVELS", "configure", "get_logger", "set_level"]

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


def set_level(level: str) -> None:
    """Change the lowest level that this process logs. Audit events that it has logged so far are never turned off."""
    audit = logging.getLogger("logcluster.audit")
    audit.setLevel(min(audit.getEffectiveLevel(), LEVELS[level]))
    _set_level(level)


def _set_level(level: str) -> None:
    logging.getLogger().setLevel(max(LEVELS[level], logging.WARNING))
    logging.getLogger("logcluster").setLevel(LEVELS[level])


def configure(*, level: str, format_name: str, node_id: int) -> None:
    """Set up logging of this process to standard error, once, at the start of a node.

    Args:
        level: debug, info, warning or error.
        format_name: "json" (one object a line) or "console".
        node_id: stands on every line.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(formatter(format_name=format_name, node_id=node_id))
    logging.getLogger().handlers[:] = [handler]
    _set_level(level)


def formatter(*, format_name: str, node_id: int) -> logging.Formatter:
    """What makes a line of a log record; arguments as of `configure`."""
    structlog: Any = _structlog()
    renderer: Any = (
        structlog.processors.JSONRenderer()
        if format_name == "json"
        else structlog.dev.ConsoleRenderer(
            colors=sys.stderr.isatty(), exception_formatter=structlog.dev.plain_traceback
        )
    )

    def lay_out(_logger: Any, _method: str, line: Any) -> Any:
        record: logging.LogRecord = line["_record"]
        told = record.msg
        facts = told.fields if isinstance(told, Event) else {}
        return {
            "timestamp": line.pop("timestamp"),
            "level": line.pop("level"),
            "node": node_id,
            "area": record.name.removeprefix("logcluster."),
            **line,
            "event": told.name if isinstance(told, Event) else line["event"],
            **facts,
        }

    processors: list[Any] = [structlog.stdlib.ProcessorFormatter.remove_processors_meta]
    if format_name == "json":
        # The console renderer makes its own; without the values of variables, which may be anybody's data.
        processors.append(structlog.processors.format_exc_info)
    else:
        processors.append(_escape_controls)
    made: logging.Formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=[
            structlog.stdlib.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            lay_out,
        ],
        processors=[*processors, renderer],
    )
    return made


def _escape_controls(_logger: Any, _method: str, line: dict[str, Any]) -> dict[str, Any]:
    """The console renderer prints strings without spaces as they are, terminal escapes included."""
    return {name: printable(value) if isinstance(value, str) else value for name, value in line.items()}


def _structlog() -> ModuleType:
    """structlog alone: it would load rich, with 3 MB, for tracebacks in colour, which no node prints."""
    rich = sys.modules.get("rich")
    sys.modules["rich"] = None  # type: ignore[assignment]  # Python's way to say that there is none
    try:
        import structlog
    finally:
        del sys.modules["rich"]
        if rich is not None:
            sys.modules["rich"] = rich
    return structlog
