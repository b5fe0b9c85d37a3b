"""Finds the parts of a data directory, and verifies the files that belong to no partition."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from logcluster.model.errors import CorruptLog
from logcluster.storage.checkpoints import CHECKPOINT_FILE, IDENTITY_FILE, PartitionMetadata
from logcluster.storage.filesystem import join
from logcluster.storage.inspection.files import Files, read_small_file
from logcluster.storage.inspection.log_check import Finding, FindingKind
from logcluster.storage.long_names import is_abbreviated, with_topic_name
from logcluster.storage.set_aside import QUARANTINED_MARK, marked_log

_PROCESS_DIRECTORY: Final = re.compile(r"broker-\d+")


def is_data_directory(files: Files, path: str) -> bool:
    """Return whether a node has ever started on this directory."""
    return files.exists(join(path, IDENTITY_FILE))


def broker_directories(files: Files, directory: str) -> list[str]:
    """Return a data directory, followed by those of the node's other `node.processes`."""
    inner = (join(directory, name) for name in files.list(directory) if _PROCESS_DIRECTORY.fullmatch(name))
    return [directory, *(path for path in inner if is_data_directory(files, path))]


def partition_directories(files: Files, directory: str) -> Iterator[tuple[str, PartitionMetadata]]:
    """Yield the path and identity of each partition in a data directory."""
    for name in files.list(directory):
        metadata = PartitionMetadata.from_directory_name(name)
        if metadata is not None:
            path = join(directory, name)
            yield path, with_topic_name(metadata, files.list(path)) if is_abbreviated(metadata) else metadata


def check_node_files(files: Files, directory: str) -> Iterator[Finding]:
    """Verify the identity and the checkpoint, and list the damaged logs that were replaced."""
    for name, kind in ((IDENTITY_FILE, FindingKind.NODE_FILE), (CHECKPOINT_FILE, FindingKind.DERIVED_FILE)):
        try:
            read_small_file(files, directory, name)
        except CorruptLog:
            yield Finding(kind, join(directory, name), "the checksum is invalid")
    for name in files.list(directory):
        if marked_log(name, QUARANTINED_MARK) is not None:
            yield Finding(FindingKind.QUARANTINED_COPY, join(directory, name), "a damaged log that was replaced")
