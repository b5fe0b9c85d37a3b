"""Counts the recurring schedules and delayed records that `topic delete` removes with a topic."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.client import Client

TIMEOUT_MS: Final = 3_000


class Scheduled(NamedTuple):
    """The counts, which are None if they could not be obtained."""

    recurring_count: int | None
    delayed_count: int | None

    @property
    def clause(self) -> str:
        """The words that follow the topic's name, or nothing if there is nothing to lose."""
        if self.recurring_count is None or self.delayed_count is None:
            return ", with any recurring schedules and delayed records (they could not be counted)"
        counts = {"recurring schedule": self.recurring_count, "delayed record": self.delayed_count}
        parts = [count_text(count, noun) for noun, count in counts.items() if count]
        return f", with {' and '.join(parts)}" if parts else ""


async def count_scheduled(client: Client, topic: str, *, command_timeout_ms: int) -> Scheduled:
    """Count within a part of the command's time, so that an unavailable coordinator does not prevent the deletion."""
    with suppress(LogClusterError, TimeoutError):
        async with asyncio.timeout(min(TIMEOUT_MS, command_timeout_ms / 3) / 1000):
            try:
                delayed = await client.admin.schedules.upcoming(topic, limit=0)
            except UnknownTopicOrPartition:
                return Scheduled(0, 0)
            return Scheduled(len(await client.admin.schedules.list_recurring(topic)), delayed.count)
    return Scheduled(None, None)
