"""Tells damage to a node's own files from other failures, and sets such files aside without deleting them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.model.errors import CorruptLog, LogClusterError, StorageFailure
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.set_aside import unused_name

DAMAGED_MARK: Final = ".damaged-"


def damage_error(path: str, problem: str) -> StorageFailure:
    """The error for stored data that is wrong, as opposed to a disk that is full or a process that lacks a resource."""
    return StorageFailure(
        f"{path}: stored data is damaged: {problem}",
        hint='check the kernel log for disk errors, and see "A file of the node is damaged" in docs/recovery.md',
        path=path,
        damaged=True,
    )


def is_damage(error: LogClusterError) -> bool:
    """Whether stored data is wrong, so that another attempt would fail too."""
    return isinstance(error, CorruptLog) or "damaged" in error.facts


def rename_damaged(filesystem: Filesystem, directory: str, names: Iterable[str]) -> list[str]:
    """Rename those of the files or directories that exist, durably and in order, and return their new names.

    Raises:
        OSError: the disk failed.
    """
    new_names = []
    for name in names:
        if filesystem.exists(join(directory, name)):
            new_names.append(unused_name(filesystem, directory, name, DAMAGED_MARK))
            filesystem.rename(join(directory, name), join(directory, new_names[-1]))
            filesystem.sync_dir(directory)
    return new_names
