"""The data directory of a stopped node on the local filesystem: locking it, inspecting it and rebuilding its quorum."""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path

from logcluster.broker.rebuild.stored_metadata import install
from logcluster.broker.rebuild.survey import survey_node
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.raft.messages import PersistedState, VoterId
from logcluster.core.rebuild.reports import NodeReport
from logcluster.model.errors import InvalidRequest
from logcluster.storage.checkpoints import LOCK_FILE, QUORUM_DIRECTORY
from logcluster.storage.filesystem import join
from logcluster.storage.inspection.data_directory import broker_directories
from logcluster.storage.inspection.files import ReadOnlyFiles
from logcluster.storage.inspection.quorum_copy import is_quorum_store, read_quorum_store
from logcluster.storage.kv_store import RocksKeyValueStore
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.raft_store import RaftStore


@contextmanager
def locked(directory: str) -> Iterator[None]:
    """Keep the node from starting during the block. Nothing is written, so the directory may be read-only.

    Raises:
        InvalidRequest: the node is running.
    """
    with ExitStack() as stack:
        for path in broker_directories(ReadOnlyFiles(), directory):
            try:
                descriptor = os.open(join(path, LOCK_FILE), os.O_RDONLY | os.O_CLOEXEC)
                stack.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except FileNotFoundError:
                continue
            except BlockingIOError as error:
                raise InvalidRequest(
                    f"another process is using {path}",
                    hint="stop the node first; `logcluster debug dump-metadata DIR` also works while it runs",
                ) from error
        yield


def inspect_node(directory: str) -> tuple[NodeReport, MetadataImage]:
    """See `survey_node`."""
    store = join(directory, QUORUM_DIRECTORY)
    return survey_node(
        ReadOnlyFiles(), directory, lambda: read_quorum_store(store) if is_quorum_store(store) else PersistedState()
    )


def replace_quorum_store(directory: str, report: NodeReport, image: MetadataImage) -> str:
    """Copy the quorum store, then make `image` its only content. Returns the path of the copy.

    Raises:
        InvalidRequest: the store belongs to another user.
        StorageFailure, OSError: the disk failed; the store holds either the old or the new state.
    """
    path = join(directory, QUORUM_DIRECTORY)
    owner = os.stat(path).st_uid
    if owner != os.geteuid():
        raise InvalidRequest(
            f"{path} belongs to user {owner}, who could not use the files that user {os.geteuid()} writes",
            hint="run the command as the user that runs the node",
        )
    copy = _copy_durably(path)
    with closing(RocksKeyValueStore(Path(path))) as store:
        install(RaftStore(store), image, VoterId(report.node_id, bytes.fromhex(report.directory_id)))
    return copy


def _copy_durably(path: str) -> str:
    filesystem = PosixFilesystem()
    target = next(name for number in count(1) if not filesystem.exists(name := f"{path}.before-rebuild-{number}"))
    partial = f"{target}.partial"
    filesystem.remove_tree(partial)
    shutil.copytree(path, partial)
    for name in filesystem.list(partial):
        with closing(filesystem.open(join(partial, name))) as file:
            file.sync()
    filesystem.sync_dir(partial)
    filesystem.rename(partial, target)
    filesystem.sync_dir(os.path.dirname(path))
    return target
