"""The progress of the scrub, which is kept in `scrub.json` so that a pass continues after a restart."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Final

from logcluster.model.errors import CorruptLog
from logcluster.storage.checkpoints import read_checked, write_checked
from logcluster.storage.filesystem import Filesystem

PROGRESS_FILE: Final = "scrub.json"


@dataclass(slots=True, kw_only=True)
class ScrubProgress:
    """A pass verifies the logs in the order of their directory names.

    Attributes:
        started_ms, completed_ms: the wall-clock times at which a pass last started and completed; 0 if none has.
        directory, offset: where the current pass continues; `directory` is None between passes.
        damaged: the offset of the damage in each log that is waiting for a repair, by directory name.
    """

    started_ms: int = 0
    completed_ms: int = 0
    directory: str | None = None
    offset: int = 0
    damaged: dict[str, int] = field(default_factory=dict)

    @classmethod
    def read(cls, filesystem: Filesystem, log_directory: str) -> ScrubProgress:
        """Read the file. If it is missing or damaged, the scrub starts over."""
        try:
            return cls(**read_checked(filesystem, log_directory, PROGRESS_FILE) or {})
        except OSError, CorruptLog, TypeError:
            return cls()

    def write(self, filesystem: Filesystem, log_directory: str) -> None:
        """Replace the file. A failure only makes a restarted broker repeat some work."""
        with suppress(OSError):
            write_checked(filesystem, log_directory, PROGRESS_FILE, asdict(self))
