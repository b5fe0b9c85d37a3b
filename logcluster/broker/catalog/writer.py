"""Runs the catalog's decisions in order, and commits their records one batch at a time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.feed import Feed
from logcluster.broker.coordinators.journaled import Committer
from logcluster.core.catalog.records import Entry, Record
from logcluster.core.catalog.rules import CatalogRules
from logcluster.model.errors import LogClusterError, Overloaded
from logcluster.model.limits import COORDINATOR_QUEUE_LENGTH_MAX
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.wakeups import Signal
from logcluster.wire.catalog_records import encode_entry

DECISIONS_PER_BATCH_MAX: Final = 250

Outcome = TypeVar("Outcome")


class _Decision(NamedTuple):
    decide: Callable[[CatalogRules], Any]
    future: asyncio.Future[Any]


class Writer:
    """The only user of the rules of one leadership. Run `run` in a task.

    Attributes:
        committed: notified after each batch.
    """

    def __init__(self, environment: CatalogEnvironment, committer: Committer, rules: CatalogRules, feed: Feed) -> None:
        self.state = rules.state
        self.committed = Signal()
        self._clock = environment.clock
        self._committer, self._rules, self._feed = committer, rules, feed
        self._waiting: deque[_Decision] = deque()
        self._has_work = Signal()

    def check_room(self) -> None:
        """Raises `Overloaded` if too many decisions wait."""
        if len(self._waiting) >= COORDINATOR_QUEUE_LENGTH_MAX:
            raise Overloaded(f"the catalog has reached its limit of {COORDINATOR_QUEUE_LENGTH_MAX} pending changes")

    def submit(self, decide: Callable[[CatalogRules], Outcome]) -> asyncio.Future[Outcome]:
        """Queue a decision. Its result or error arrives when everything that it saw or changed is committed."""
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Decision(decide, future))
        self._has_work.notify()
        return future

    async def run(self) -> None:
        rules = self._rules
        decided: list[tuple[asyncio.Future[Any], Any]] = []
        while True:
            await self._has_work.until(lambda: self._waiting or rules.has_orphans)
            rules.sweep()
            for _ in range(DECISIONS_PER_BATCH_MAX):
                if not self._waiting or rules.is_batch_full:
                    break
                decide, future = self._waiting.popleft()
                if not future.done():
                    try:
                        decided.append((future, decide(rules)))
                    except LogClusterError as error:
                        decided.append((future, error))
                    rules.sweep()
            await self._commit()
            if not rules.has_orphans:
                for future, outcome in decided:
                    _resolve(future, outcome)
                decided.clear()
            self.committed.notify()

    async def _commit(self) -> None:
        batch = self._rules.take_batch()
        if not batch:
            await self._clock.sleep_ms(0)
        while batch:
            await self._commit_batch(batch)
            batch = self._rules.take_batch()

    async def _commit_batch(self, batch: list[tuple[bytes, Entry | None]]) -> None:
        records = tuple(
            Record(key, None if entry is None else encode_entry(entry, self.state.creators.get(key, "")))
            for key, entry in batch
        )
        await self._committer.commit(records)
        has_new_topics = any(isinstance(entry, NamedQueue) and entry.topic_id for _, entry in batch)
        self._feed.publish(records, has_new_topics=has_new_topics)


def _resolve(future: asyncio.Future[Any], outcome: object) -> None:
    if future.done():
        return
    if isinstance(outcome, LogClusterError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
