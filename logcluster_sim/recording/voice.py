"""Records a client's operations, each with exactly one outcome.

`fail` is recorded only if nothing can have been applied (guarantee P9). After `info`, the logical process is retired
and the client continues as a new one, as in Jepsen.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, Protocol

from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import LogClusterError, UnknownServerError
from logcluster_sim.check.history import EventType

READS: Final = frozenset(
    {"poll", "assign", "seek", "subscribe", "list_offsets", "fetch_offsets", "resume", "list_topics"}
)
"""Operations that change nothing, so their invocations may be lost when the client is killed."""


@dataclass(slots=True)
class Operation:
    """An invocation without an outcome. Its completion carries `meta`, and also `value` unless it is `ok`."""

    invoked: int
    process: str
    f: str
    value: Any
    meta: dict[str, Any]
    outcome_if_abandoned: EventType = "info"
    """`fail` while it cannot take effect without another step of its client."""


class History(Protocol):
    """The destination of one client's events."""

    def new_process(self) -> str:
        """Return the name of a new logical process."""

    def append(
        self, process: str, kind: EventType, f: str, value: Any, error: str | None = None, /, **meta: Any
    ) -> int:
        """Add an event, and return its index."""

    def flush(self) -> None:
        """Make the events so far survive a kill of the client."""

    def internal_error(self, operation: Operation, text: str) -> None:
        """Report an error that indicates a bug."""

    def received(self, record: ConsumerRecord) -> str:
        """Return the value of a record that was read, or a mark of corruption."""


class Voice:
    """A sequential source of events, such as one producer or consumer. Only an operation's first outcome counts."""

    def __init__(self, history: History) -> None:
        self.history = history
        self._process = history.new_process()
        self._open: dict[int, Operation] = {}

    @property
    def open_count(self) -> int:
        """The number of operations without an outcome."""
        return len(self._open)

    def invoke(self, f: str, value: Any, *, is_flushed: bool = True, **meta: Any) -> Operation:
        """Begin an operation. Call this before it can take effect.

        Args:
            is_flushed: if false, the caller must flush the history before it yields to the event loop.
        """
        invoked = self.history.append(self._process, "invoke", f, value, **meta)
        if is_flushed and f not in READS:
            self.history.flush()
        operation = self._open[invoked] = Operation(invoked, self._process, f, value, meta)
        return operation

    @contextmanager
    def attempt(self, f: str, value: Any, **meta: Any) -> Iterator[Operation]:
        """Begin an operation, and record a `LogClusterError` that leaves the block as its outcome."""
        operation = self.invoke(f, value, **meta)
        try:
            yield operation
        except LogClusterError as error:
            if f in READS:
                self.refused(operation, error)
            else:
                self.failed(operation, error)
            raise

    def mark(self, f: str, value: Any, **meta: Any) -> None:
        """Record something that takes no time."""
        self.history.append(self._process, "ok", f, value, **meta)

    def ok(self, operation: Operation, value: Any, **meta: Any) -> None:
        """Record that the operation was applied."""
        self._close(operation, "ok", value, None, **meta)

    def failed(self, operation: Operation, error: LogClusterError, *, is_doubtful: bool = False) -> None:
        """Record `fail` for a definite error, and otherwise `info`.

        Args:
            is_doubtful: the error may concern only one part or attempt of the operation.
        """
        self._close(operation, "fail" if error.definite and not is_doubtful else "info", operation.value, error)

    def refused(self, operation: Operation, error: LogClusterError | str | None = None) -> None:
        """Record `fail`: the operation has had no effect, whatever the error."""
        self._close(operation, "fail", operation.value, error)

    def doubted(self, operation: Operation, error: LogClusterError | str) -> None:
        """Record `info`: the outcome is unknown, whatever the error."""
        self._close(operation, "info", operation.value, error)

    def abandon(self, reason: str) -> int:
        """End all open operations, and return their number."""
        operations = list(self._open.values())
        for operation in operations:
            self._close(operation, operation.outcome_if_abandoned, operation.value, reason)
        return len(operations)

    def _close(
        self, operation: Operation, outcome: EventType, value: Any, error: LogClusterError | str | None, /, **meta: Any
    ) -> None:
        text = f"{type(error).__name__}: {error.message}" if isinstance(error, LogClusterError) else error
        if isinstance(error, UnknownServerError):
            self.history.internal_error(operation, str(text))
        if self._open.pop(operation.invoked, None) is None:
            return
        meta = {**operation.meta, **meta, "invoked": operation.invoked}
        self.history.append(operation.process, outcome, operation.f, value, text, **meta)
        if outcome == "info" and operation.process == self._process:
            self._process = self.history.new_process()
