"""Opens a voter's store, and decides which voter it is.

The voter's directory ID is kept in the store, with the votes that were cast under it. A store that is lost, removed or
set aside therefore takes its ID along, and its successor is a new voter. The broker keeps the ID of the log directory,
and with it the controller's trust in its partition logs.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import NamedTuple

from logcluster.core.raft.messages import PersistedState
from logcluster.model.errors import StorageFailure
from logcluster.node.environment import Environment
from logcluster.storage.checkpoints import HISTORY_FILE, QUORUM_DIRECTORY, PartitionMetadata
from logcluster.storage.damaged_files import DAMAGED_MARK
from logcluster.storage.filesystem import join
from logcluster.storage.kv_store import KeyValueStore
from logcluster.storage.raft_store import RaftStore


class VoterStore(NamedTuple):
    """An open store. For the other fields, see `RaftConfig`."""

    store: KeyValueStore
    directory_id: bytes
    has_history: bool


def open_voter_store(environment: Environment, *, log_directory_id: bytes, is_first_start: bool) -> VoterStore:
    """Open the store and read all of it. The caller closes it.

    Raises:
        StorageFailure, CorruptLog: it is damaged, cannot be used, or was the only copy of the metadata and is gone.
    """
    config = environment.config
    path = join(config.data.dir, QUORUM_DIRECTORY)
    has_history = any(
        name == HISTORY_FILE
        or name.startswith(QUORUM_DIRECTORY + DAMAGED_MARK)
        or PartitionMetadata.from_directory_name(name) is not None
        for name in environment.filesystem.list(config.data.dir)
    )
    with ExitStack() as on_error:
        store = environment.open_store(path)
        on_error.callback(store.close)
        raft_store = RaftStore(store)
        state = raft_store.load()
        is_empty = state == PersistedState(directory_id=state.directory_id)
        if is_empty and has_history and list(config.voter_endpoints()) == [config.node.id]:
            raise StorageFailure(
                f"{path} is empty, but {config.data.dir} has the data of a cluster whose only voter was this node",
                hint='restore that directory, or see "All voters have lost their disks" in docs/recovery.md',
                path=path,
            )
        directory_id = state.directory_id
        if directory_id is None:
            is_successor = is_empty and not is_first_start
            directory_id = environment.entropy.random_id() if is_successor else log_directory_id
            raft_store.save_directory_id(directory_id)
        on_error.pop_all()
    return VoterStore(store, directory_id, has_history)
