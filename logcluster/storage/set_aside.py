"""Names the directories that are set aside in a log directory, and removes the deleted ones.

A directory is never removed under its own name. `LogManager` first renames it, for a committed deletion or move or as a
redundant copy, and the new name is the evidence for the removal. A startup needs no other, so it can free space before
it has metadata.

A topic's name may contain any mark. Names are therefore matched as a whole: that of a log in use ends in its topic ID.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from typing import Final

from logcluster.storage.checkpoints import PartitionMetadata, fitted_name
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.journal.layout import JOURNAL_DIRECTORY

DELETED_MARK: Final = ".deleted-"
QUARANTINED_MARK: Final = ".quarantined-"


def unused_name(filesystem: Filesystem, log_directory: str, name: str, mark: str) -> str:
    """The name under which the directory `name` can be set aside."""
    candidates = (fitted_name(f"{name}{mark}{number}") for number in count())
    return next(candidate for candidate in candidates if not filesystem.exists(join(log_directory, candidate)))


def marked_log(name: str, mark: str) -> PartitionMetadata | None:
    """The log that was set aside under this name with `mark`, or None. Its topic's name may be abbreviated."""
    return PartitionMetadata.from_directory_name(_unmarked(name, mark))


def deleted_copy_name(filesystem: Filesystem, log_directory: str, name: str) -> str:
    """The name under which the quarantined copy `name` can be deleted."""
    return unused_name(filesystem, log_directory, _unmarked(name, QUARANTINED_MARK), DELETED_MARK)


def is_deleted(name: str) -> bool:
    """Whether this entry of a log directory is a deleted log or a discarded journal."""
    return marked_log(name, DELETED_MARK) is not None or _unmarked(name, DELETED_MARK) == JOURNAL_DIRECTORY


def remove_deleted(filesystem: Filesystem, log_directory: str, names: Iterable[str]) -> int:
    """Remove the deleted directories among `names`, and return their number. Nothing else removes a log's directory.

    Raises:
        OSError: the disk failed.
    """
    deleted = list(filter(is_deleted, names))
    if deleted:
        filesystem.sync_dir(log_directory)  # or a power loss could bring a part of one back under its old name
    for name in deleted:
        filesystem.remove_tree(join(log_directory, name))
    return len(deleted)


def _unmarked(name: str, mark: str) -> str:
    """What precedes the mark and the number that end `name`; empty if it ends otherwise."""
    original, _, number = name.rpartition(mark)
    return original if number.isascii() and number.isdigit() else ""
