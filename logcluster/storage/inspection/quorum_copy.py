"""Reads a quorum store through a temporary copy, because opening a RocksDB store writes to it."""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from logcluster.core.raft.messages import PersistedState
from logcluster.model.errors import StorageFailure
from logcluster.storage.kv_store import RocksKeyValueStore
from logcluster.storage.raft_store import RaftStore
from logcluster.storage.rocks_recovery import SYNCED_FILE

ATTEMPTS_MAX: Final = 3
"""A copy is inconsistent if a running node replaces one of the store's files meanwhile."""


def is_quorum_store(directory: str) -> bool:
    """Return whether a directory holds a key-value store, or the remains of one."""
    return any(os.path.exists(os.path.join(directory, name)) for name in ("CURRENT", SYNCED_FILE))


def read_quorum_store(directory: str) -> PersistedState:
    """Return what a voter would load from this directory.

    Raises:
        StorageFailure, CorruptLog: the store is damaged.
        OSError: it cannot be copied.
    """
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return _read_copy(directory)
        except StorageFailure, FileNotFoundError:
            continue
    return _read_copy(directory)


def _read_copy(directory: str) -> PersistedState:
    with tempfile.TemporaryDirectory(prefix="logcluster-quorum-") as copy:
        # The mark comes first, so that it promises no more than the other files hold.
        for name in sorted(os.listdir(directory), key=lambda name: name != SYNCED_FILE):
            if os.path.isfile(os.path.join(directory, name)):
                shutil.copyfile(os.path.join(directory, name), os.path.join(copy, name))
        try:
            with closing(RocksKeyValueStore(Path(copy))) as store:
                return RaftStore(store).load()
        except StorageFailure as error:
            raise StorageFailure(error.message.replace(copy, directory), hint=error.hint, path=directory) from error
