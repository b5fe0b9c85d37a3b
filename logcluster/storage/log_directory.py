"""Locks a log directory and verifies which cluster and node it belongs to."""

from __future__ import annotations

from collections.abc import Callable

from logcluster.model.errors import CorruptLog, InconsistentClusterId, StorageFailure
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.checkpoints import (
    IDENTITY_FILE,
    IDENTITY_FILES,
    LOCK_FILE,
    LogDirectoryIdentity,
    read_checked,
    write_checked,
)
from logcluster.storage.damaged_files import damage_error, rename_damaged
from logcluster.storage.filesystem import DirectoryLock, Filesystem, join

log = get_logger("node")


def has_identity(filesystem: Filesystem, directory: str) -> bool:
    """Whether a node has ever started on this directory."""
    return any(filesystem.exists(join(directory, name)) for name in IDENTITY_FILES)


def make_log_directory(filesystem: Filesystem, directory: str) -> None:
    """Create the directory and those above it, durably; one that has an identity is left as it is.

    Raises:
        OSError: it cannot be created.
    """
    if has_identity(filesystem, directory):
        return
    filesystem.make_dir(directory)
    parent = directory.rstrip("/")
    while parent not in {"", "."}:
        parent = parent.rpartition("/")[0]
        try:
            filesystem.sync_dir(parent or ("/" if directory.startswith("/") else "."))
        except PermissionError:
            return  # nothing above could have been created by this process


def lock_directory(filesystem: Filesystem, directory: str) -> DirectoryLock:
    """Take the directory for this process.

    Raises:
        StorageFailure: another process has it.
    """
    try:
        return filesystem.lock(join(directory, LOCK_FILE))
    except BlockingIOError as error:
        raise StorageFailure(
            f"another process is using {directory}",
            hint="stop that process, or give this node its own `data.dir`",
            path=directory,
        ) from error


def identify_directory(
    filesystem: Filesystem, directory: str, cluster_id: str, node_id: int, new_directory_id: Callable[[], bytes]
) -> LogDirectoryIdentity:
    """Read whose directory it is, or write that at the first start. Either of the two files restores the other.

    Raises:
        InconsistentClusterId, StorageFailure, OSError: see `read_directory_identity`.
    """
    identity = read_directory_identity(filesystem, directory, cluster_id, node_id)
    if identity is None:
        identity = LogDirectoryIdentity(cluster_id, node_id, new_directory_id())
        failpoint("storage.log_directory.before_identity")
    for name in IDENTITY_FILES:
        if _read(filesystem, directory, name) != identity:
            if kept := rename_damaged(filesystem, directory, [name]):
                log.warning("damaged_files_set_aside", error=f"{join(directory, name)} is damaged", names=kept)
            write_checked(filesystem, directory, name, identity.to_content())
    return identity


def _read(filesystem: Filesystem, directory: str, name: str) -> LogDirectoryIdentity | None:
    """The identity in one file, or None if that is missing or damaged."""
    try:
        content = read_checked(filesystem, directory, name)
    except CorruptLog:
        return None
    return None if content is None else LogDirectoryIdentity.from_content(content)


def read_directory_identity(
    filesystem: Filesystem, directory: str, cluster_id: str, node_id: int
) -> LogDirectoryIdentity | None:
    """Return the identity of this node's directory, or None before the first start.

    Raises:
        InconsistentClusterId: the directory belongs to another cluster or node.
        StorageFailure: no intact copy of the identity is left.
        OSError: the disk failed.
    """
    identity = next((found for name in IDENTITY_FILES if (found := _read(filesystem, directory, name))), None)
    if identity is None:
        if has_identity(filesystem, directory):
            raise damage_error(join(directory, IDENTITY_FILE), "it has no intact copy")
        return None
    if identity.cluster_id != cluster_id:
        raise InconsistentClusterId(
            f"{directory} belongs to cluster {identity.cluster_id}, but this node is configured for cluster "
            f"{cluster_id}",
            path=directory,
            found=identity.cluster_id,
            expected=cluster_id,
        )
    if identity.node_id != node_id:
        raise InconsistentClusterId(
            f"{directory} belongs to node {identity.node_id}, but this is node {node_id}",
            hint="give each node its own `data.dir`, or set the `node.id` that the directory was created with",
            path=directory,
            found=identity.node_id,
            expected=node_id,
        )
    return identity
