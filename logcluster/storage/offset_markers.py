"""Empty files with an offset in their name, which tell recovery what a log's segments must look like.

A checkpoint cannot do that, because it lags behind the segments. A marker is renamed before the change that it allows.

    start-OFFSET    The log has deleted its segments below the offset. Any others that are missing were lost.
    gaps-OFFSET     No batch that follows a gap ends above the offset. Nothing else exposes a raised base offset in the
                    last batch of a compacted log, because no checksum covers it. The marker also shows that the log
                    has gaps before the partition's metadata file does.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from logcluster.storage.batch_scan import OFFSET_MAX
from logcluster.storage.filesystem import Filesystem, join

START: Final = "start-"
GAPS: Final = "gaps-"


def keeps_markers(boot: Mapping[str, object]) -> bool:
    """Whether the run that wrote this boot file moved the markers. A lost file must not turn the checks off."""
    # ablation start-marker-without-boot-file: bool(boot.get("start_markers"))
    return not boot or bool(boot.get("start_markers"))


def marked_offset(names: Iterable[str], prefix: str, default: int = 0) -> int:
    """The offset of a marker among the files of a partition directory, or `default` if there is none."""
    suffixes = [name.removeprefix(prefix) for name in names if name.startswith(prefix)]
    return max([int(suffix) for suffix in suffixes if suffix.isdecimal()], default=default)


def gaps_limit(marked: int, *, has_markers: bool) -> int:
    """No batch after a gap may end above this offset. There is no limit without a maintained marker (-1)."""
    return marked if marked >= 0 and has_markers else OFFSET_MAX


def move_marker(filesystem: Filesystem, directory: str, prefix: str, old_offset: int, offset: int) -> None:
    """Replace the marker at `old_offset`, which need not exist."""
    if offset == old_offset:
        return
    old_path, path = join(directory, f"{prefix}{old_offset}"), join(directory, f"{prefix}{offset}")
    if filesystem.exists(old_path):
        filesystem.rename(old_path, path)
    else:
        filesystem.open(path, create=True).close()
