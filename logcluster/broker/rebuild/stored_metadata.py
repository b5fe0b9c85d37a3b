"""Reads the metadata in a voter's store without a quorum, and replaces it with a rebuilt history."""

from __future__ import annotations

from logcluster.core.metadata.image import EMPTY, MetadataDraft, MetadataImage
from logcluster.core.raft.effects import Persist
from logcluster.core.raft.messages import EntryKind, HardState, PersistedState, Snapshot, Voter, VoterId
from logcluster.core.raft.quorum import decode_voters
from logcluster.model.errors import CorruptLog
from logcluster.model.invariants import InvariantViolation
from logcluster.storage.raft_store import RaftStore
from logcluster.wire.records import decode_batch, decode_snapshot, encode_snapshot


def last_position(state: PersistedState) -> tuple[int, int]:
    """Return the term and index of the last entry."""
    return (state.entries[-1].term, state.entries[-1].index) if state.entries else (state.base_term, state.base_index)


def stored_image(state: PersistedState) -> MetadataImage:
    """Apply the whole log. A voter does not store which entries are committed, so the last ones may not be.

    Raises:
        CorruptLog, UnsupportedVersion: an entry cannot be read.
    """
    snapshot, image = state.snapshot, EMPTY
    try:
        if snapshot is not None and snapshot.index:
            image = decode_snapshot(snapshot.payload, offset=snapshot.index, term=snapshot.term)
        draft = MetadataDraft(image)
        for entry in state.entries:
            if entry.kind is EntryKind.DATA and entry.index > image.offset:
                for record in decode_batch(entry.payload):
                    draft.apply(record)
    except InvariantViolation as error:
        raise CorruptLog(f"the metadata log contradicts itself: {error}") from error
    term, index = last_position(state)
    return draft.build(offset=index, term=term)[0]


def stored_voters(state: PersistedState) -> tuple[Voter, ...]:
    """Return the newest voter set."""
    for entry in reversed(state.entries):
        if entry.kind is EntryKind.VOTERS:
            return decode_voters(entry.payload)
    return () if state.snapshot is None else state.snapshot.voters


def install(store: RaftStore, image: MetadataImage, own_id: VoterId) -> None:
    """Replace the whole log with a snapshot whose only voter is this disk, in one synced write.

    Raises:
        StorageFailure: the store holds either the old or the new state.
    """
    listed = [voter for voter in stored_voters(store.load()) if voter.node_id == own_id.node_id]
    voter = listed[0]._replace(directory_id=own_id.directory_id) if listed else Voter(*own_id)
    write = Persist(
        write_id=1,
        hard_state=HardState(term=image.term),
        truncate_from=1,
        base=(image.offset, image.term),
        snapshot=Snapshot(index=image.offset, term=image.term, voters=(voter,), payload=encode_snapshot(image)),
        entries=(),
    )
    store.save([write])
