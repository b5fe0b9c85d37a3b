"""Refills the inboxes of the sessions that have a backlog in the log, and ends those whose records are gone.

Retention does not wait for a backlog, because one absent client would then fill the disks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from logcluster.model.errors import LogClusterError
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.cursors import Block
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.sessions.dispatching import Dispatching
from logcluster.protocols.mqtt.sessions.following import LogAccess

CHECK_INTERVAL_MS: Final = 1_000
REFILL_BELOW: Final = 1 / 2
SESSIONS_PER_TURN: Final = 250


class BacklogReader:
    """Run `refill` and `watch` in tasks.

    Args:
        end: begins to end a session that has missed messages. It is called again if the session remains.
    """

    def __init__(
        self, access: LogAccess, dispatching: Dispatching, sessions: Sessions, end: Callable[[Session], Awaitable[None]]
    ) -> None:
        self._access, self._dispatching, self._sessions, self._end = access, dispatching, sessions, end
        self._cursors, self._clock = dispatching.following.cursors, access.environment.clock
        self._due: dict[Session, bool] = {}
        """The sessions that take turns, and whether the next read is likely to reach the shard's cursors."""
        self._has_due = asyncio.Event()

    def discard(self) -> None:
        self._due.clear()

    def wake(self, session: Session, *, is_close: bool = False) -> None:
        """Refill a session's inbox soon, if it has a backlog and room."""
        if session.backlog is not None and self._sessions.fill(session) <= REFILL_BELOW:
            self._due[session] = is_close or self._due.get(session, False)
            self._has_due.set()

    async def refill(self) -> None:
        while True:
            await self._has_due.wait()
            while self._due:
                session = next(iter(self._due))
                await self._refill(session, is_close=self._due.pop(session))
                await self._clock.sleep_ms(0)
            self._has_due.clear()

    async def _refill(self, session: Session, *, is_close: bool) -> None:
        ends = dict(self._cursors.offsets)
        blocks = [] if is_close else await self._read(session)
        async with self._dispatching.between_blocks:
            if is_close:  # the cursors must stand still, or a session could follow a busy topic for ever
                blocks = await self._read(session)
            for block in blocks:
                await self._dispatching.refill(session, block)
        if blocks:
            probe("mqtt.session.refilled")
            self.wake(session, is_close=all(block.end >= ends.get(block.key, 0) for block in blocks))

    async def _read(self, session: Session) -> list[Block]:
        return [] if session.backlog is None else await self._access.feed.read_once(dict(session.backlog.offsets))

    async def watch(self) -> None:
        while True:
            await self._clock.sleep_ms(CHECK_INTERVAL_MS)
            backlogs = self._sessions.backlogs.sessions
            keys = dict.fromkeys(key for backlog in backlogs.values() for key in backlog.offsets)
            starts = await self._access.reads.starts(keys)
            for count, session in enumerate(list(backlogs), 1):
                offsets = {} if session.backlog is None else session.backlog.offsets
                if any(key not in self._cursors.offsets or offsets[key] < starts.get(key, 0) for key in offsets):
                    with suppress(LogClusterError):
                        await self._end(session)
                else:
                    self.wake(session)
                if count % SESSIONS_PER_TURN == 0:
                    await self._clock.sleep_ms(0)
