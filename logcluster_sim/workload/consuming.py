"""Consumers with manual assignment: they take some partitions, read in order, seek, and switch to other partitions.

A third of the assignments choose partitions with unread records (Jepsen's PollUnseen).
"""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Final, cast

from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord, Point
from logcluster.model.errors import LogClusterError
from logcluster_sim.recording.consuming import poll, positions_of, read_assigned
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import KeyState, Ledger
from logcluster_sim.workload.options import ConsumerOptions

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

UNREAD_SHARE: Final = 0.34
EARLIEST_SHARE: Final = 0.12
"""Also of the end, and of some offset; otherwise a consumer goes on where the furthest one was."""
BATCHES_SHARE: Final = 0.25
COLUMNS_SHARE: Final = 0.25
REASSIGN_DELAY_MS: Final = 30


async def next_records(found: AsyncIterator[RecordColumns]) -> list[ConsumerRecord]:
    """The next columns, as records."""
    return (await anext(found)).records()


class ConsumingActor(Actor):
    """One consuming client."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, options: ConsumerOptions) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options

    def begin(self) -> None:
        self._voice = self.voice()

    async def work(self, client: Client, process: Process) -> None:
        # One connection serves some assignments; then the client is made again.
        for _ in range(self.rng.randint(1, 6)):
            if self.is_stopping:
                return
            keys = self._choose_keys()
            if not keys:
                await process.clock.sleep_ms(REASSIGN_DELAY_MS)
                continue
            await self._read(client, keys)
            await self.rest(process, self.rng.randint(1, self._options.idle_ms_max))

    # -- one assignment -------------------------------------------------------------------------------------------

    def _choose_keys(self) -> list[KeyState]:
        keys = list(self.ledger.usable_keys())
        unread = [state for state in keys if state.has_unread]
        if unread and self.rng.random() < UNREAD_SHARE:
            keys = unread
        return self.rng.sample(keys, self.rng.randint(1, len(keys))) if keys else []

    def _choose_start(self, state: KeyState) -> Point:
        choice = self.rng.random()
        if choice < EARLIEST_SHARE:
            return "earliest"
        if choice < 2 * EARLIEST_SHARE:
            return "latest"
        if choice < 3 * EARLIEST_SHARE and not state.topic.options.is_trimmed:
            return self.rng.randint(0, state.committed_next_offset)
        return state.read_next_offset

    async def _read(self, client: Client, keys: list[KeyState]) -> None:
        options = self._options

        async def use(consumer: Consumer) -> None:
            try:
                await self._poll_some(consumer, self._voice)
            finally:
                self.look_at(consumer._scope)

        with suppress(LogClusterError):
            await read_assigned(
                self._voice,
                client,
                {state.key: self._choose_start(state) for state in keys},
                use,
                isolation="read_committed" if options.isolation == "read_committed" else "read_uncommitted",
                max_wait_ms=options.max_wait_ms,
                partition_size_bytes_max=options.partition_size_bytes_max,
                buffer_size_bytes=options.buffer_size_bytes,
            )

    async def _poll_some(self, consumer: Consumer, voice: Voice) -> None:
        options = self._options
        way = self.rng.random()
        if way >= BATCHES_SHARE + COLUMNS_SHARE:
            await self._poll_with(
                consumer,
                voice,
                lambda: consumer.read(
                    options.records_per_poll_max, timeout_ms=self.rng.randint(1, options.poll_ms_max)
                ),
            )
            return
        wait_ms = self.rng.randint(1, options.poll_ms_max)
        if way < COLUMNS_SHARE:
            columns = consumer.columns(max_records=options.records_per_poll_max, max_wait_ms=wait_ms)
            async with aclosing(cast("AsyncGenerator[RecordColumns]", columns)) as found:
                await self._poll_with(consumer, voice, lambda: next_records(found))
            return
        batches = consumer.batches(max_records=options.records_per_poll_max, max_wait_ms=wait_ms)
        async with aclosing(cast("AsyncGenerator[list[ConsumerRecord]]", batches)) as generator:
            await self._poll_with(consumer, voice, lambda: anext(generator))

    async def _poll_with(
        self, consumer: Consumer, voice: Voice, take: Callable[[], Awaitable[list[ConsumerRecord]]]
    ) -> None:
        for _ in range(self.rng.randint(1, self._options.polls_max)):
            if self.is_stopping:
                return
            if self.rng.random() < self._options.seek_probability:
                await self._seek(consumer, voice)
            await poll(voice, take(), isolation=self._options.isolation)

    async def _seek(self, consumer: Consumer, voice: Voice) -> None:
        """Move one partition to another place."""
        name = self.rng.choice(consumer.assignment)
        state = self.ledger.key_state(name.topic, name.partition)
        point = self._choose_start(state)
        with voice.attempt("seek", {state.key: point}) as seek:
            await consumer.seek(point, partition=(name.topic, name.partition))
        voice.ok(seek, {state.key: positions_of(consumer).get(state.key)})
