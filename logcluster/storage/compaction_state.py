"""The compaction state of a log: the file `compaction.json` beside its segments.

A lost, damaged or outdated file only causes extra work and keeps tombstones longer. A file that claims too much would
remove tombstones early, so its offsets are lowered before the log is truncated. It also stores the leader epoch of its
last record, because a version without compaction may have truncated the log without updating this file.
"""

from __future__ import annotations

from typing import Any, Final

from logcluster.core.compaction.plan import NOTHING_PASSED, CompactionState, PassedOffset
from logcluster.model.errors import CorruptLog
from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.checkpoints import TEMPORARY_SUFFIX, encode_checked, read_checked, write_checked_files
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.log_history import LogHistory

COMPACTION_FILE: Final = "compaction.json"


class CompactionMemory:
    """The compaction state of one log, loaded on first use. Failures raise `OSError`."""

    __slots__ = ("_directory", "_filesystem", "_history", "_state")

    def __init__(self, filesystem: Filesystem, directory: str, history: LogHistory) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._history = history
        self._state: CompactionState | None = None

    @property
    def state(self) -> CompactionState:
        """What earlier passes have done."""
        if self._state is None:
            # Without gaps nothing was ever compacted, and most logs are of that kind.
            self._state = self._read() if self._history.has_gaps else CompactionState()
        return self._state

    def _read(self) -> CompactionState:
        try:
            content = read_checked(self._filesystem, self._directory, COMPACTION_FILE)
        except CorruptLog:
            content = None
        if content is None:
            return CompactionState()
        passed = tuple(PassedOffset(*entry) for entry in content["passed"])
        removed = PassedOffset(*content.get("removed", NOTHING_PASSED))
        state = CompactionState(content["clean_offset"], passed, content.get("is_filled", False), removed)
        if self._epoch_before(state.clean_offset) != content["leader_epoch"]:
            probe("storage.compaction.state_outdated")
            return CompactionState()
        return state

    def note_removal(self, tombstones_end: int) -> None:
        """A pass begins that removes the tombstones below this offset; durable with its end."""
        self._state = self.state.removing(tombstones_end)

    def prepare(self, state: CompactionState) -> None:
        """Write `state` beside the file; on any thread."""
        file = self._filesystem.open(self._temporary, create=True)
        try:
            file.truncate(0)
            file.write_at(0, encode_checked(self._content(state)))
            file.sync()
        finally:
            file.close()
        failpoint("storage.compaction.before_state")

    def adopt(self, state: CompactionState) -> None:
        """`state`, which was prepared, holds; durable with the next sync of the directory."""
        self._filesystem.rename(self._temporary, join(self._directory, COMPACTION_FILE))
        self._state = state

    def truncate(self, offset: int) -> None:
        """The log is about to be cut at `offset`."""
        state = self.state
        if state.clean_offset > offset:
            probe("storage.compaction.state_lowered")
            state = state.truncated(offset)
            write_checked_files(self._filesystem, self._directory, {COMPACTION_FILE: self._content(state)})
            self._state = state

    @property
    def _temporary(self) -> str:
        return join(self._directory, COMPACTION_FILE + TEMPORARY_SUFFIX)

    def _content(self, state: CompactionState) -> dict[str, Any]:
        return {
            "clean_offset": state.clean_offset,
            "leader_epoch": self._epoch_before(state.clean_offset),
            "passed": [list(entry) for entry in state.passed],
            "is_filled": state.is_filled,
            "removed": list(state.removed),
        }

    def _epoch_before(self, offset: int) -> int | None:
        return self._history.known_epochs.epoch_at(offset - 1)
