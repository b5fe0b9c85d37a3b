"""Text of the application's exceptions and reasons, made safe for requests, headers and logs. Nothing here raises."""

from __future__ import annotations

from contextlib import suppress

from logcluster.model.limits import QUEUE_TEXT_LENGTH_MAX


def safe_text(value: object) -> str:
    """`str(value)`, truncated to the length that brokers keep, with lone surrogates escaped so that it encodes."""
    try:
        text = str(value)[:QUEUE_TEXT_LENGTH_MAX]
    except Exception:  # noqa: BLE001 - the application's `__str__` may raise anything
        return "<str() failed>"
    return text.encode(errors="backslashreplace").decode()[:QUEUE_TEXT_LENGTH_MAX]


def describe_error(error: BaseException) -> str:
    """The class and text of an exception, as in the last line of a traceback."""
    name, text = type(error).__name__, safe_text(error)
    return safe_text(f"{name}: {text}" if text else name)


def add_note(error: BaseException, note: str) -> None:
    """Add a note to an exception if it accepts one; a frozen dataclass does not."""
    with suppress(AttributeError, TypeError):
        error.add_note(note)
