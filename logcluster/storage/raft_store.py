"""The quorum's durable state in a `KeyValueStore`: term and vote, entries and snapshot. Each save is one synced batch.

Keys under the store's prefix: `d` the voter's directory ID; `h` term and vote; `b` base (index, term); `s` snapshot;
`e` + index (8 bytes, big endian) an entry: term, kind, payload. Several `Persist` effects become one batch (group
commit), so truncating a tail and writing its replacement are atomic. Loading verifies that entries are consecutive from
the base, that terms do not decrease, and that nothing is newer than the stored term.

RocksDB holds the GIL while it writes, so the payload of a large snapshot is written in advance, in parts: `p` + index +
number. `n` holds the index and the number of parts, and is written with `s`. Parts that no `n` refers to belong to an
incomplete snapshot.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from logcluster.core.raft.effects import Persist
from logcluster.core.raft.messages import Entry, EntryKind, HardState, PersistedState, Snapshot, VoterId
from logcluster.core.raft.quorum import decode_voters, encode_voters
from logcluster.model.errors import CorruptLog
from logcluster.model.limits import MIB
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.kv_store import Batch, KeyValueStore

_INDEX: Final = struct.Struct(">Q")
_ENTRY: Final = struct.Struct(">QB")
_BASE: Final = struct.Struct(">QQ")
_TERM: Final = struct.Struct(">Q")
_VOTE: Final = struct.Struct(">Qq16s")
_SNAPSHOT: Final = struct.Struct(">QQI")
_INDEX_MAX: Final = 2**64 - 1
_PARTS: Final = struct.Struct(">QI")
LARGE_SNAPSHOT_SIZE_BYTES: Final = 8 * MIB
PART_SIZE_BYTES: Final = 2 * MIB


class RaftStore:
    """The durable state of one voter.

    Args:
        store: holds the state; other owners may use other prefixes.
        prefix: the prefix of every key.
    """

    def __init__(self, store: KeyValueStore, *, prefix: bytes = b"raft/") -> None:
        self._store = store
        self._directory_id_key = prefix + b"d"
        self._hard_state_key = prefix + b"h"
        self._base_key = prefix + b"b"
        self._snapshot_key = prefix + b"s"
        self._entry_prefix = prefix + b"e"
        self._parts_key = prefix + b"n"
        self._part_prefix = prefix + b"p"

    def load(self) -> PersistedState:
        """Read everything; an empty store gives the state of a node that never ran.

        Raises:
            CorruptLog: what is stored contradicts itself.
            StorageFailure: it cannot be read.
        """
        try:
            hard_state = self._load_hard_state()
            snapshot = self._load_snapshot()
            raw_base = self._store.get(self._base_key)
            base_index, base_term = _BASE.unpack(raw_base) if raw_base is not None else (0, 0)
            entries = self._load_entries(base_index=base_index, base_term=base_term)
        except (struct.error, ValueError) as error:
            raise CorruptLog("the quorum's stored state cannot be read", cause=error) from error
        last_term = entries[-1].term if entries else base_term
        last_index = base_index + len(entries)
        if last_term > hard_state.term:
            raise CorruptLog(
                "the stored term is older than the last term in the log", term=hard_state.term, last_term=last_term
            )
        if base_index > 0 and (snapshot is None or not base_index <= snapshot.index <= last_index):
            raise CorruptLog("no snapshot covers the start of the log", base_index=base_index)
        return PersistedState(
            directory_id=self._store.get(self._directory_id_key),
            hard_state=hard_state,
            snapshot=snapshot,
            base_index=base_index,
            base_term=base_term,
            entries=entries,
        )

    def save_directory_id(self, directory_id: bytes) -> None:
        """Record, durably, which voter this store is.

        Raises:
            StorageFailure: the outcome is unknown.
        """
        batch = Batch()
        batch.put(self._directory_id_key, directory_id)
        self._store.write(batch, sync=True)

    def save(self, writes: Sequence[Persist]) -> None:
        """Carry out `Persist` effects, in order, as one synced batch.

        Raises:
            StorageFailure: the outcome is unknown; the node must stop.
        """
        batch = Batch()
        for write in writes:
            if write.snapshot is not None:
                self._write_parts(write.snapshot)
            self._add(batch, write)
        failpoint("raft.store.before_write")
        # ablation quorum-store-sync: with sync=False
        self._store.write(batch, sync=True)
        failpoint("raft.store.after_write")

    def _add(self, batch: Batch, write: Persist) -> None:
        if write.truncate_from is not None:
            batch.delete_range(self._entry_key(write.truncate_from), self._entry_key(_INDEX_MAX))
        if write.base is not None:
            batch.delete_range(self._entry_key(0), self._entry_key(write.base[0] + 1))
            batch.put(self._base_key, _BASE.pack(*write.base))
        if write.snapshot is not None:
            self._add_snapshot(batch, write.snapshot)
        if write.hard_state is not None:
            batch.put(self._hard_state_key, _encode_hard_state(write.hard_state))
        for entry in write.entries:
            batch.put(self._entry_key(entry.index), _ENTRY.pack(entry.term, entry.kind) + entry.payload)

    def _write_parts(self, snapshot: Snapshot) -> None:
        """Write a large payload; each part is synced, because recovery accepts a hole only in the last write."""
        if len(snapshot.payload) < LARGE_SNAPSHOT_SIZE_BYTES:
            return
        for number in range(_part_count(snapshot)):
            batch = Batch()
            start = number * PART_SIZE_BYTES
            batch.put(self._part_key(snapshot.index, number), snapshot.payload[start : start + PART_SIZE_BYTES])
            self._store.write(batch, sync=True)

    def _add_snapshot(self, batch: Batch, snapshot: Snapshot) -> None:
        if len(snapshot.payload) < LARGE_SNAPSHOT_SIZE_BYTES:
            batch.put(self._snapshot_key, _encode_snapshot(snapshot))
            batch.delete(self._parts_key)
            batch.delete_range(self._part_key(0, 0), self._part_key(_INDEX_MAX, 0))
            return
        batch.put(self._snapshot_key, _encode_snapshot(replace(snapshot, payload=b"")))
        batch.put(self._parts_key, _PARTS.pack(snapshot.index, _part_count(snapshot)))
        batch.delete_range(self._part_key(0, 0), self._part_key(snapshot.index, 0))
        batch.delete_range(self._part_key(snapshot.index + 1, 0), self._part_key(_INDEX_MAX, 0))

    def _part_key(self, index: int, number: int) -> bytes:
        return self._part_prefix + _PARTS.pack(index, number)

    def _load_parts(self, index: int) -> bytes:
        """The payload that was written in parts; empty if it was not."""
        raw = self._store.get(self._parts_key)
        if raw is None:
            return b""
        parts_index, count = _PARTS.unpack(raw)
        parts = [self._store.get(self._part_key(index, number)) for number in range(count)]
        if parts_index != index or None in parts:
            raise CorruptLog("a part of the stored snapshot is missing", index=index)
        return b"".join(part for part in parts if part is not None)

    def _entry_key(self, index: int) -> bytes:
        return self._entry_prefix + _INDEX.pack(index)

    def _load_hard_state(self) -> HardState:
        raw = self._store.get(self._hard_state_key)
        if raw is None:
            return HardState()
        if len(raw) == _TERM.size:
            return HardState(term=_TERM.unpack(raw)[0])
        term, node_id, directory_id = _VOTE.unpack(raw)
        return HardState(term=term, voted_for=VoterId(node_id, directory_id))

    def _load_snapshot(self) -> Snapshot | None:
        raw = self._store.get(self._snapshot_key)
        if raw is None:
            return None
        index, term, voters_size = _SNAPSHOT.unpack_from(raw)
        voters_end = _SNAPSHOT.size + voters_size
        voters = decode_voters(raw[_SNAPSHOT.size : voters_end])
        return Snapshot(index=index, term=term, voters=voters, payload=raw[voters_end:] or self._load_parts(index))

    def _load_entries(self, *, base_index: int, base_term: int) -> tuple[Entry, ...]:
        entries: list[Entry] = []
        last_index, last_term = base_index, base_term
        prefix_size = len(self._entry_prefix)
        for key, value in self._store.scan(self._entry_key(0), self._entry_key(_INDEX_MAX)):
            index = _INDEX.unpack_from(key, prefix_size)[0]
            term, kind = _ENTRY.unpack_from(value)
            if index != last_index + 1 or term < last_term:
                raise CorruptLog("the quorum's log has a gap or a decreasing term", index=index, after=last_index)
            entries.append(Entry(index=index, term=term, kind=EntryKind(kind), payload=value[_ENTRY.size :]))
            last_index, last_term = index, term
        return tuple(entries)


def _part_count(snapshot: Snapshot) -> int:
    return -(-len(snapshot.payload) // PART_SIZE_BYTES)


def _encode_hard_state(hard_state: HardState) -> bytes:
    voted_for = hard_state.voted_for
    if voted_for is None:
        return _TERM.pack(hard_state.term)
    return _VOTE.pack(hard_state.term, voted_for.node_id, voted_for.directory_id)


def _encode_snapshot(snapshot: Snapshot) -> bytes:
    voters = encode_voters(snapshot.voters)
    return _SNAPSHOT.pack(snapshot.index, snapshot.term, len(voters)) + voters + snapshot.payload
