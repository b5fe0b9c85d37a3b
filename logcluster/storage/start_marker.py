"""Records how far a log has deleted its own segments, so that recovery can tell lost segments from deleted ones.

The checkpoint cannot show that, because it lags behind deletions. The marker is a file with the offset in its
name. It is renamed before the segments are, and so needs no sync of its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from logcluster.storage.filesystem import Filesystem, join

PREFIX: Final = "start-"


def keeps_start_markers(boot: Mapping[str, object]) -> bool:
    """Whether the run that wrote this boot file moved the markers. A lost file must not turn the check off."""
    return not boot or bool(boot.get("start_markers"))


def marked_offset(names: Iterable[str]) -> int:
    """The offset of the marker among the files of a partition directory; 0 if there is none."""
    suffixes = [name.removeprefix(PREFIX) for name in names if name.startswith(PREFIX)]
    return max([int(suffix) for suffix in suffixes if suffix.isdecimal()], default=0)


def move_marker(filesystem: Filesystem, directory: str, old_offset: int, offset: int) -> None:
    """Replace the marker at `old_offset`, which need not exist."""
    if offset == old_offset:
        return
    old_path, path = join(directory, f"{PREFIX}{old_offset}"), join(directory, f"{PREFIX}{offset}")
    if filesystem.exists(old_path):
        filesystem.rename(old_path, path)
    else:
        filesystem.open(path, create=True).close()
