"""Completes a merge of adjacent segments that a crash interrupted.

The new segment takes the name of the first old one, so batches exist twice until the others are deleted. A note written
in advance records the merge. If the new segment is in place, the others are deleted; otherwise the note is ignored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.model.errors import CorruptLog
from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.checkpoints import read_checked, write_checked
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.log_config import LogConfig
from logcluster.storage.segment import Segment

MERGE_FILE: Final = "merge.json"


def write_merge_note(filesystem: Filesystem, directory: str, old: Sequence[Segment], new: Segment) -> None:
    """Note durably that `new` holds what `old` does."""
    content = {
        "base_offsets": [segment.base_offset for segment in old],
        "next_offset": new.next_offset,
        "size_bytes": new.size_bytes,
    }
    write_checked(filesystem, directory, MERGE_FILE, content)


def remove_merge_note(filesystem: Filesystem, directory: str) -> None:
    """The others are gone, or the new segment is not needed after all."""
    if filesystem.exists(join(directory, MERGE_FILE)):
        filesystem.remove(join(directory, MERGE_FILE))


def finish_merge(filesystem: Filesystem, directory: str) -> None:
    """Before a log is opened: remove segments whose batches another one holds, durably.

    Raises:
        CorruptLog: the new segment is damaged; nothing was removed.
    """
    try:
        note = read_checked(filesystem, directory, MERGE_FILE)
    except CorruptLog:
        return  # then offsets will be found twice, and the log is not used
    if note is None:
        return
    first, *others = (
        Segment(filesystem, directory, base_offset, has_gaps=True) for base_offset in note["base_offsets"]
    )
    if _ends_at(first, size_bytes=note["size_bytes"], next_offset=note["next_offset"]):
        probe("storage.recovery.merge_finished")
        filesystem.sync_dir(directory)
        for segment in others:
            failpoint("storage.recovery.before_remove_merged")
            for path in segment.mark_deleted():
                filesystem.remove(path)
        filesystem.sync_dir(directory)
    remove_merge_note(filesystem, directory)


def _ends_at(segment: Segment, *, size_bytes: int, next_offset: int) -> bool:
    try:
        file = segment.open_for_read()
    except FileNotFoundError:
        return False
    try:
        if file.size() != size_bytes:
            return False
    finally:
        file.close()
    segment.next_offset = next_offset  # a scan refuses batches beyond it
    return segment.recount(size_bytes, LogConfig()).next_offset == next_offset
