"""Follows the committed records of the registry's topic."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from logcluster.apps.schema_registry.account import TOPIC
from logcluster.apps.schema_registry.replay import LOSS_ADVICE, Replay, check_continues, unusable
from logcluster.apps.schema_registry.state import State
from logcluster.model.backoff import Backoff
from logcluster.model.errors import LogClusterError, OffsetNotAvailable, UnknownTopicId, UnknownTopicOrPartition

if TYPE_CHECKING:
    from logcluster.apps.schema_registry.account import Account
    from logcluster.client.client import Client
    from logcluster.client.fetching.stored_batches import FetchedBatches
    from logcluster.client.fetching.topic_reader import TopicReader
    from logcluster.runtime.clock import Clock

CONFIG_CHECK_MS: Final = 5_000
POLL_MS_MAX: Final = 100
MISSING_MS_MAX: Final = 2_000
"""For how long a broker may not have heard of a new topic."""


class TopicLog:
    """The newest consistent state that this instance has read.

    Its methods raise `LogClusterError` if the cluster fails, and `StoreUnusable` if the topic cannot be used.
    """

    def __init__(self, account: Account, clock: Clock) -> None:
        self.state = State()
        self.exists = False
        self._account = account
        self._clock = clock
        self._lock = asyncio.Lock()
        self._replay: Replay | None = None
        self._published: Replay | None = None
        self._position_min = 0
        self._committed: deque[int] = deque(maxlen=10_000)
        self._config_due_ms = 0
        self._missing_since_ms: int | None = None
        self._started_count = 0
        self._finished_count = 0
        self._failure: LogClusterError | None = None

    async def catch_up(self) -> State:
        """Read every transaction whose marker was committed before this call. Concurrent calls share one read."""
        arrived = self._started_count
        async with self._lock:
            if self._finished_count <= arrived:
                self._started_count += 1
                try:
                    await self._read()
                    self._failure = None
                except LogClusterError as error:
                    self._failure = error
                self._finished_count = self._started_count
            if self._failure is not None:
                raise self._failure.with_traceback(None)
            return self.state

    async def read_to(self, offset: int) -> State:
        """Wait until every transaction that starts before the offset has ended, and has been read."""
        backoff = Backoff(1, POLL_MS_MAX)
        while True:
            state = await self.catch_up()
            if self._replay is not None and self._replay is self._published and self._replay.position >= offset:
                return state
            await self._clock.sleep_ms(backoff.next_ms())

    def is_committed(self, offset: int) -> bool:
        """Whether a committed batch that was read recently starts at the offset."""
        return offset in self._committed

    async def _read(self) -> None:
        client = await self._account.client()
        reader = client.reader(TOPIC)
        try:
            offsets = (await reader.ranges([0]))[0]
        except UnknownTopicOrPartition:
            self._note_missing()
            return
        self.exists, self._missing_since_ms = True, None
        if self._published is not None and self._published.topic_id != reader.topic_id:
            self._position_min = self._config_due_ms = 0
        await self._check_settings(client, reader)
        if isinstance(offsets, LogClusterError):
            raise offsets
        if offsets.end < self._position_min:
            self._replay = None  # if records were lost, others will take their offsets
            raise OffsetNotAvailable(
                f"{TOPIC} ends at offset {offsets.end}, but was read up to {self._position_min}; if it has lost "
                f"records, {LOSS_ADVICE}"
            )
        replay = self._replay
        if replay is None or replay.topic_id != reader.topic_id or not replay.survives(offsets.start):
            replay = self._replay = Replay(reader.topic_id, offsets.start)
        await self._fetch(reader, replay, offsets.end)
        state = replay.state()
        if replay is not self._published:
            check_continues(self.state, state)
        self.state, self._published, self._position_min = state, replay, replay.position

    def _note_missing(self) -> None:
        self.exists, self._config_due_ms = False, 0
        if not self.state.has_origin:
            return
        if self._missing_since_ms is None:
            self._missing_since_ms = self._clock.monotonic_ms()
        if self._clock.monotonic_ms() - self._missing_since_ms < MISSING_MS_MAX:
            raise OffsetNotAvailable(f"a broker does not know the topic {TOPIC}")
        raise unusable(f"it was deleted; {LOSS_ADVICE}")

    async def _check_settings(self, client: Client, reader: TopicReader) -> None:
        if reader.partition_count != 1:
            raise unusable(f"it has {reader.partition_count} partitions instead of 1")
        if self._clock.monotonic_ms() < self._config_due_ms:
            return
        policy = (await client.admin.describe_config(TOPIC))["cleanup.policy"].value
        if policy != "compact":
            raise unusable(
                f"its cleanup.policy is {policy}, which deletes schemas; if the topic is meant for the registry, run "
                f"`logcluster topic alter {TOPIC} -c cleanup.policy=compact`"
            )
        self._config_due_ms = self._clock.monotonic_ms() + CONFIG_CHECK_MS

    async def _fetch(self, reader: TopicReader, replay: Replay, end: int) -> None:
        """Read up to the last stable offset, as a leader whose high watermark has reached `end` reports it."""
        stable_offset = end
        while replay.position < stable_offset:
            fetched = (await reader.fetch({0: replay.position})).get(0)
            if fetched is None:
                continue  # throttled; the reader waits before the next fetch
            if isinstance(fetched, UnknownTopicId) or (not isinstance(fetched, Exception) and fetched.range.end < end):
                raise OffsetNotAvailable(f"the leader of {TOPIC} has changed")
            if isinstance(fetched, LogClusterError):
                raise fetched
            self._take(fetched, replay)
            stable_offset = fetched.stable_offset

    def _take(self, fetched: FetchedBatches, replay: Replay) -> None:
        for batch in fetched.batches():
            if batch.state == "pending":
                return
            if batch.state == "committed":
                columns = batch.columns()
                for offset, key, value in zip(columns.offsets, columns.keys, columns.values, strict=True):
                    if offset >= replay.position:
                        replay.add(offset, key, value)
                self._committed.append(batch.first_offset)
            replay.position = max(replay.position, batch.next_offset)
        replay.position = max(replay.position, fetched.next_offset)
