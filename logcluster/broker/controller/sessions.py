"""The controller's side of broker sessions: recent committed entries, and each broker's position in them.

A feed is a cursor and holds no copy of unsent entries, so a slow broker costs only a snapshot once the tail has
moved past it. A snapshot is written once for all brokers and sent in parts, a few in each turn of the event loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from logcluster.broker.controller.snapshot_parts import SnapshotPart, WrittenSnapshot, parts_of
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LogClusterError
from logcluster.model.invariants import invariant
from logcluster.model.probes import probe
from logcluster.runtime.loop_budget import LoopBudget

TAIL_ENTRIES_MAX: Final = 20_000
TAIL_SIZE_BYTES_MAX: Final = 16 * 1024 * 1024
FULL_REPLAY_BYTES_MAX: Final = 256 * 1024
"""A broker without metadata receives a snapshot if the whole log is larger."""
MESSAGE_ENTRIES_MAX: Final = 500
MESSAGE_SIZE_BYTES_MAX: Final = 4 * 1024 * 1024
"""One message carries at most so much, or one entry."""
PART_COST: Final = 500
"""Of cutting a part off a snapshot and sending it, as `runtime.loop_budget` counts."""


@dataclass(frozen=True, slots=True)
class TailEntry:
    """A committed entry as it travels to brokers."""

    index: int
    term: int
    payload: bytes


class CommittedTail:
    """The newest committed entries, bounded in count and size.

    Indexes grow but may skip: the quorum's own entries need not be shown here.
    """

    def __init__(self) -> None:
        self._entries: deque[TailEntry] = deque()
        self._size_bytes = 0
        self._base_index = 0
        self._base_term = 0

    @property
    def last_index(self) -> int:
        """Index of the newest entry, or of the snapshot below the tail."""
        return self._entries[-1].index if self._entries else self._base_index

    @property
    def last_term(self) -> int:
        """Term of the newest entry, or of the snapshot below the tail."""
        return self._entries[-1].term if self._entries else self._base_term

    @property
    def size_bytes(self) -> int:
        """The total size of the entries."""
        return self._size_bytes

    def append(self, index: int, term: int, payload: bytes) -> None:
        """Add a newer committed entry; the oldest ones make room."""
        invariant(index > self.last_index, "committed entries come in order", index=index, last=self.last_index)
        self._entries.append(TailEntry(index, term, payload))
        self._size_bytes += len(payload)
        while len(self._entries) > TAIL_ENTRIES_MAX or self._size_bytes > TAIL_SIZE_BYTES_MAX:
            oldest = self._entries.popleft()
            self._base_index, self._base_term = oldest.index, oldest.term
            self._size_bytes -= len(oldest.payload)

    def restart(self, index: int, term: int) -> None:
        """Forget everything: a snapshot up to `index` took its place."""
        self._entries.clear()
        self._size_bytes = 0
        self._base_index, self._base_term = index, term

    def can_continue(self, index: int, term: int) -> bool:
        """Can a broker whose last applied entry is `index` of `term` go on with what is here?"""
        if (index, term) == (self._base_index, self._base_term):
            return True
        for entry in reversed(self._entries):
            if entry.index <= index:
                return entry.index == index and entry.term == term
        return False

    def after(self, index: int) -> list[TailEntry]:
        """The entries after `index`, as many as one message carries; costs as much as the broker is behind."""
        behind = 0
        for entry in reversed(self._entries):
            if entry.index <= index:
                break
            behind += 1
        found: list[TailEntry] = []
        size_bytes = 0
        for entry in islice(self._entries, len(self._entries) - behind, None):
            # ablation deletion-by-tombstone, removal-after-registration: found
            if found and (
                len(found) >= MESSAGE_ENTRIES_MAX or size_bytes + len(entry.payload) > MESSAGE_SIZE_BYTES_MAX
            ):
                break
            found.append(entry)
            size_bytes += len(entry.payload)
        return found


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionUpdate:
    """One message to a broker: its state, and either entries or a part of a snapshot."""

    entries: list[TailEntry]
    part: SnapshotPart | None = None
    is_fenced: bool
    may_shut_down: bool
    term: int
    commit_index: int
    sequence: int
    full_brokers: tuple[int, ...]
    exhausted_prefixes: tuple[str, ...] = ()
    reserved_prefixes: tuple[str, ...] = ()


class SessionFeed:
    """The position of one broker's session. Created by `ControllerDriver.open_session`."""

    def __init__(
        self,
        *,
        broker_id: int,
        broker_epoch: int,
        position: int,
        position_term: int,
        tail: CommittedTail,
        committed: Callable[[], MetadataImage],
        may_shut_down: Callable[[int], bool],
        sessions: BrokerSessions,
        snapshots: Callable[[], Awaitable[WrittenSnapshot]],
        turns: LoopBudget,
    ) -> None:
        self.broker_id = broker_id
        self.broker_epoch = broker_epoch
        self.wants_shutdown = False
        self._position = position
        self._position_term = position_term
        self._tail = tail
        self._committed = committed
        self._may_shut_down = may_shut_down
        self._sessions = sessions
        self._snapshots = snapshots
        self._turns = turns
        self._parts: Iterator[SnapshotPart] | None = None
        self._sequence = 0
        self._sequence_sent = -1
        self._state_sent: tuple[bool, bool] | None = None
        self._wake = asyncio.Event()
        self._error: LogClusterError | None = None

    def wake(self) -> None:
        """There may be something to send."""
        self._wake.set()

    def heard(self, sequence: int, *, wants_shutdown: bool) -> None:
        """Note a heartbeat, to be echoed."""
        self._sequence = sequence
        self.wants_shutdown = self.wants_shutdown or wants_shutdown
        self._wake.set()

    def close(self, error: LogClusterError) -> None:
        """End the session; the first reason counts."""
        if self._error is None:
            self._error = error
        self._wake.set()

    async def next_update(self) -> SessionUpdate:
        """Wait for something to send and return it.

        Raises:
            LogClusterError: the session is over; says why.
            Cancellation: atomic.
        """
        while True:
            if self._error is not None:
                raise self._error
            if self._parts is None and self._needs_snapshot():
                probe("controller.session.sent_snapshot")
                snapshot = await self._snapshots()
                self._parts = parts_of(snapshot)
                continue
            if self._parts is not None:
                if self._turns.is_full:
                    await self._turns.next()
                self._turns.spend(PART_COST)
            update = self._make_update()
            if update is not None:
                return update
            self._wake.clear()
            await self._wake.wait()

    def _needs_snapshot(self) -> bool:
        if self._position == 0 and self._tail.size_bytes > FULL_REPLAY_BYTES_MAX:
            return True
        is_behind = self._position != self._tail.last_index or self._position_term != self._tail.last_term
        return is_behind and not self._tail.can_continue(self._position, self._position_term)

    def _take_part(self) -> SnapshotPart | None:
        """The next part of the snapshot that is being sent."""
        part = None if self._parts is None else next(self._parts, None)
        if part is not None and not part.has_more:
            self._parts = None
            self._position, self._position_term = part.index, part.term
        return part

    def _make_update(self) -> SessionUpdate | None:
        image = self._committed()
        broker = image.brokers.get(self.broker_id)
        # Until its registration is committed here, a broker counts as fenced.
        is_fenced = broker is None or broker.broker_epoch != self.broker_epoch or broker.is_fenced
        may_shut_down = self.wants_shutdown and self._may_shut_down(self.broker_id)
        state = (is_fenced, may_shut_down)
        is_behind = self._position != self._tail.last_index or self._position_term != self._tail.last_term
        if not is_behind and state == self._state_sent and self._sequence == self._sequence_sent:
            return None
        part = self._take_part()
        entries = self._tail.after(self._position) if part is None and is_behind else []
        if entries:
            self._position, self._position_term = entries[-1].index, entries[-1].term
        self._state_sent, self._sequence_sent = state, self._sequence
        return SessionUpdate(
            entries=entries,
            part=part,
            is_fenced=is_fenced,
            may_shut_down=may_shut_down,
            term=self._tail.last_term,
            commit_index=image.offset,
            sequence=self._sequence,
            full_brokers=tuple(sorted(self._sessions.full)),
            exhausted_prefixes=self._sessions.storage.exhausted,
            reserved_prefixes=self._sessions.storage.reserved,
        )
