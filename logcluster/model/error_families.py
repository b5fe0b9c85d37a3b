"""The base class of all errors, and the error families. Import them from `errors`, which describes the whole tree."""

from __future__ import annotations

from typing import ClassVar, Final

from logcluster.model.abbreviation import abbreviated

_MESSAGE_LENGTH_MAX: Final = 8_000
"""Messages quote input from callers, which can be megabytes long."""


class LogClusterError(Exception):
    """The base class of all errors that logcluster raises.

    Args:
        message: What went wrong. Defaults to the description of the class.
        hint: What to do next. Defaults to `default_hint`.
        **facts: Details for programs, such as `partition=3`.

    Attributes:
        message: What went wrong, for people. The wording may change between releases.
        hint: What to do next, or an empty string. Tracebacks show it below the message.
        facts: Details for programs, by name. Values received from a broker are strings.
    """

    code: ClassVar[int] = -1
    """The numeric error code. It equals Kafka's code where Kafka has the same error."""
    retriable: ClassVar[bool] = False
    """Whether the same request may succeed later."""
    definite: ClassVar[bool] = False
    """Whether the request is certain to have had no effect. If false, it may have been applied."""
    refresh_metadata: ClassVar[bool] = False
    """Whether a client must refresh its metadata before it retries."""
    default_hint: ClassVar[str] = ""
    """The hint of errors that are raised without a more specific one."""

    def __init__(self, message: str | None = None, *, hint: str | None = None, **facts: object) -> None:
        self.message = message if message is not None else (type(self).__doc__ or "").partition("\n\n")[0].strip()
        if isinstance(message, str):
            self.message = abbreviated(message, _MESSAGE_LENGTH_MAX)
        self.hint = self.default_hint if hint is None else hint
        self.facts: dict[str, object] = facts
        super().__init__(self.message)
        self._note_hint()

    def _note_hint(self) -> None:
        """Show the hint in tracebacks, below the message. `str(error)` remains the message alone."""
        if self.hint:
            self.add_note(f"next: {self.hint}")

    def __reduce__(self) -> tuple[object, ...]:
        return _rebuild, (type(self), self.message, self.hint, self.facts)


def _rebuild(error_type: type[LogClusterError], message: str, hint: str, facts: dict[str, object]) -> LogClusterError:
    return error_type(message, hint=hint, **facts)


class RequestError(LogClusterError):
    """The request is invalid or not permitted, or it names a resource that does not exist."""

    definite = True


class StaleEpochError(LogClusterError):
    """The request is based on outdated metadata, such as an old leader or epoch."""

    definite = True


class FencedError(LogClusterError):
    """A newer instance has replaced the caller, or the identity of the caller is not valid."""

    definite = True


class UnavailableError(LogClusterError):
    """The request cannot be served at the moment."""

    retriable = True


class OverloadedError(LogClusterError):
    """A limit or quota was reached, and the request was rejected before it had any effect."""

    retriable = True
    definite = True


class CorruptionError(LogClusterError):
    """Data is corrupt, in transit or on disk, or a disk has failed."""


class InternalError(LogClusterError):
    """An unexpected error occurred, probably a bug. The outcome of the request is unknown."""
