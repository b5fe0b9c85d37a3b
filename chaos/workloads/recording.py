"""Writes the history of a client process to a file.

The format is docs/development/checking.md, the same that the simulator's clients write. Times are nanoseconds of
CLOCK_MONOTONIC, which all processes of a machine share. Nothing is kept in memory but what is open, so that a client
may run for hours. A line is handed to the kernel before an operation that may be left in doubt can take effect, and
otherwise after `FLUSH_INTERVAL_MS` at most: then `kill -9` costs a reader's last results and turns outcomes into
doubts, no more.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from chaos.workloads.records import companions_of
from logcluster.client.records import ConsumerRecord
from logcluster_sim.check.history import Event, EventType, encode_event
from logcluster_sim.recording.records import verified_value
from logcluster_sim.recording.voice import Operation

FLUSH_INTERVAL_MS: Final = 50


def monotonic_ns() -> int:
    """Nanoseconds of the clock that all processes of this machine share."""
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC)


class HistoryWriter:
    """Appends events to a new file.

    Args:
        path: must not exist yet: two lives of a client have a file each.
        client: the name in the history.

    Raises:
        OSError: the file cannot be made (`FileExistsError`: it is there).
    """

    def __init__(self, path: Path, client: str, clock_ns: Callable[[], int] = monotonic_ns) -> None:
        self.client = client
        self.path = path
        self._clock_ns = clock_ns
        self._file = path.open("x", encoding="utf-8", buffering=1 << 20)
        self._count = 0
        self._process_count = 0

    def new_process(self) -> str:
        """A fresh logical process; needed by each voice, and after every `info`."""
        self._process_count += 1
        return f"{self.client}/{self._process_count - 1}"

    def append(
        self, process: str, kind: EventType, f: str, value: Any, error: str | None = None, /, **meta: Any
    ) -> int:
        """Write one event; returns its index."""
        event = Event(self._count, self._clock_ns(), process, self.client, kind, f, value, error, meta)
        self._count += 1
        self._file.write(encode_event(event) + "\n")
        return event.index

    def note(self, f: str, value: Any, error: str | None = None) -> None:
        """Write what is no operation: the client's start and end, what it met; at once."""
        self.append(self.new_process(), "info" if error else "ok", f, value, error)
        self.flush()

    def internal_error(self, operation: Operation, text: str) -> None:
        """Record an error that indicates a bug as an event of its own."""
        self.note("internal_error", {"f": operation.f, "value": operation.value}, text)

    def received(self, record: ConsumerRecord) -> str:
        """Return the value of a record that was read, or a mark of corruption."""
        return verified_value(record, companions_of)

    def flush(self) -> None:
        """Hand everything to the kernel, where it survives this process."""
        if not self._file.closed:
            self._file.flush()

    def close(self) -> None:
        """Write no more; nothing may begin afterwards."""
        self._file.close()
