"""An empty file in a partition directory, which records that recovery truncated a torn write (ADR 58).

The truncation destroys the only other evidence that the log may lack committed records.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

from logcluster.storage.filesystem import Filesystem, join

TORN_FILE: Final = "torn"


def mark_torn(filesystem: Filesystem, directory: str) -> None:
    """Create the mark durably."""
    with closing(filesystem.open(join(directory, TORN_FILE), create=True)) as file:
        file.sync()
    filesystem.sync_dir(directory)


def is_marked_torn(filesystem: Filesystem, directory: str) -> bool:
    """Whether the directory has the mark."""
    return filesystem.exists(join(directory, TORN_FILE))


def unmark_torn(filesystem: Filesystem, directory: str) -> None:
    """Remove the mark, without a sync: if it reappears, it can only delay an election."""
    if is_marked_torn(filesystem, directory):
        filesystem.remove(join(directory, TORN_FILE))
