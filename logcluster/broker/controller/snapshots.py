"""Writes metadata snapshots over many turns, for the quorum's log and for brokers that have no metadata.

A large snapshot takes seconds to write. Brokers therefore receive the latest existing snapshot while the entries
after it are still available, and brokers that start together share one.
"""

from __future__ import annotations

import asyncio
from typing import Final

from logcluster.broker.controller.committed import CommittedMetadata, encode
from logcluster.broker.controller.snapshot_parts import WrittenSnapshot
from logcluster.model.steps import group_steps, run_all
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns

REPLAY_BYTES_MIN: Final = 256 * 1024
REPLAY_BYTES_MAX: Final = 20 * 1024 * 1024
REPLAY_RATIO: Final = 4
"""A snapshot is due when the entries after the last one are this many times its size, within the two bounds above.
The time of a restart then depends on the size of the metadata, and not on the number of past failovers."""


class Snapshots:
    """Decides when a snapshot is due, writes it, and keeps the latest one for brokers.

    Attributes:
        interval_entries: the maximum number of log entries between snapshots.
    """

    def __init__(self, metadata: CommittedMetadata, turns: LoopBudget, *, work_max: int, interval_entries: int) -> None:
        self.interval_entries = interval_entries
        self._metadata = metadata
        self._turns = turns
        self._work_max = work_max
        self._newest: WrittenSnapshot | None = None
        self._lock = asyncio.Lock()
        self._entries_since = 0
        self._size_bytes_since = 0
        self._is_writing = False

    def note_entry(self, size_bytes: int) -> None:
        """An entry more lies above the newest snapshot of the log."""
        self._entries_since += 1
        self._size_bytes_since += size_bytes

    @property
    def is_due(self) -> bool:
        """Is it time for another snapshot of the log?"""
        snapshot_bytes = 0 if self._newest is None else len(self._newest.payload)
        limit_bytes = min(max(REPLAY_RATIO * snapshot_bytes, REPLAY_BYTES_MIN), REPLAY_BYTES_MAX)
        is_long = self._entries_since >= self.interval_entries or self._size_bytes_since >= limit_bytes
        return is_long and not self._is_writing

    def loaded(self, snapshot: WrittenSnapshot) -> None:
        """Take note of one that the log begins with."""
        self._entries_since = self._size_bytes_since = 0
        self._newest = snapshot

    def write_now(self) -> WrittenSnapshot:
        """Write what is committed for the log, in this turn."""
        self._entries_since = self._size_bytes_since = 0
        image = self._metadata.image
        self._newest = WrittenSnapshot(image.offset, image.term, run_all(encode(image)))
        return self._newest

    async def write(self) -> WrittenSnapshot:
        """Write what is committed for the log, in many turns."""
        self._is_writing = True
        async with self._lock:
            self._entries_since = self._size_bytes_since = 0
            snapshot = await self._write()
        self._is_writing = False
        return snapshot

    async def for_brokers(self) -> WrittenSnapshot:
        """One on which the entries at hand follow."""
        async with self._lock:
            newest = self._newest
            if newest is None or not self._metadata.tail.can_continue(newest.index, newest.term):
                newest = await self._write()
            return newest

    async def _write(self) -> WrittenSnapshot:
        image = self._metadata.image
        payload = await run_in_turns(group_steps(encode(image), work_max=self._work_max), self._turns)
        self._newest = WrittenSnapshot(image.offset, image.term, payload)
        return self._newest
