"""Deletes the expired messages of the inboxes that are not being emptied by a client."""

from __future__ import annotations

from typing import Final

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.core.mqtt import records
from logcluster.protocols.mqtt.core.inbox import Inbox
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.runtime.clock import Clock

INTERVAL_MS: Final = 1_000
PAGE_PAUSE_MS: Final = 5
REST_MS_PER_PAGE: Final = 100
"""Limits how often a large inbox is read again."""


class InboxExpiry:
    """Run `run` in a task."""

    def __init__(self, sessions: Sessions, writer: ShardWriter, clock: Clock) -> None:
        self._sessions, self._writer, self._clock = sessions, writer, clock

    async def run(self) -> None:
        while True:
            await self._clock.sleep_ms(INTERVAL_MS)
            await self._purge_due()

    async def _purge_due(self) -> None:
        """Give each user a turn, beginning with its largest inbox, and then more turns for one interval."""
        wall_ms, until_ms = expiry_ms(self._clock), self._clock.monotonic_ms() + INTERVAL_MS
        due = [inbox for inbox, due_ms in self._sessions.host.expiring.items() if due_ms <= wall_ms]
        by_user: dict[str, list[Inbox]] = {}
        for inbox in sorted(due, key=lambda inbox: inbox.size_bytes):
            # A purge delays deliveries, which drop expired messages anyway.
            if not inbox.readers or self._sessions.limits.fill(inbox.count, inbox.size_bytes) >= 1 / 2:
                by_user.setdefault(inbox.user, []).append(inbox)
        while by_user and self._clock.monotonic_ms() < until_ms:
            for inboxes in by_user.values():
                await self._purge(inboxes.pop())
            by_user = {user: inboxes for user, inboxes in by_user.items() if inboxes}

    async def _purge(self, inbox: Inbox) -> None:
        if not inbox.begin_purge():
            return
        start, end = (records.numbered_key(records.CHUNK, inbox.session_id + step) for step in (0, 1))
        page_count = 0
        while (chunks := await self._writer.chunks(start, end)) and inbox.may_purge:
            inbox.purge(chunks, expiry_ms(self._clock))
            start = records.chunk_key(inbox.session_id, chunks[-1].first + len(chunks[-1].entries))
            page_count += 1
            await self._clock.sleep_ms(PAGE_PAUSE_MS)
            await self._writer.room()
        inbox.end_purge(self._clock.now_ms() + REST_MS_PER_PAGE * page_count, is_complete=not chunks)
