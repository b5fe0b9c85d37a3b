"""New clients that run after the faults: one proves that every partition accepts writes, and one reads everything.

The reader assigns every partition and polls from the beginning until it has passed both the high watermark and the
highest offset that any client saw committed. Every ten virtual seconds a new reader starts over, which rules out a
stuck client (Jepsen's final polls). Topics that require fewer than two synced copies may lose acknowledged records, and
are read only up to their high watermark.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope
from logcluster_sim.check.payload import encode
from logcluster_sim.invariants.view import hosted_partitions
from logcluster_sim.recording.consuming import drain
from logcluster_sim.recording.producing import send
from logcluster_sim.recording.records import OutgoingRecord, SentRecord
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import KeyState, Ledger, TopicState

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

POLL_MS: Final = 200
PROBE_DELIVERY_TIMEOUT_MS: Final = 2_000
STRICT_MIN_ISR: Final = 2


def _promised_keys(ledger: Ledger) -> list[KeyState]:
    return [state for topic in ledger.promised_topics() for state in topic.keys]


class DrainingActor(Actor):
    """Reads every partition once from its beginning, and then sets `is_complete`."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str) -> None:
        super().__init__(world, ledger, rng, name)
        self.is_complete = False
        self.missing: dict[str, str] = {}
        """Partitions that are not read to their end, with how far they are."""

    def begin(self) -> None:
        self._voice = self.voice()
        self.missing = {state.key: "not checked yet" for state in _promised_keys(self.ledger)}

    async def work(self, client: Client, process: Process) -> None:
        targets: dict[str, int] = {}
        topics = self.ledger.promised_topics()
        unknown: dict[str, str] = {}
        for topic in topics:
            try:
                targets |= await self._targets_of(client, topic)
            except LogClusterError as error:
                unknown |= {state.key: f"{type(error).__name__}: {error.message}" for state in topic.keys}
        if targets:
            await drain(self._voice, client, targets, self._note_missing)
        self.missing = unknown
        if unknown:
            await process.clock.sleep_ms(POLL_MS)
            return  # and look again, with another connection
        for topic in topics:
            if topic.options.is_trimmed:
                await self._note_retention(client, topic)
        self.is_complete = self.is_stopping = True

    async def _targets_of(self, client: Client, topic: TopicState) -> dict[str, int]:
        """Up to where each partition must be readable."""
        ends = await client.admin.list_offsets(topic.name, "latest")
        topic.grow(len(ends))
        is_strict = topic.options.is_durable and topic.options.min_isr >= STRICT_MIN_ISR
        return {
            state.key: max(end, state.committed_next_offset) if is_strict else end
            for state, end in zip(topic.keys, ends, strict=False)
        }

    def _note_missing(self, missing: dict[str, str]) -> bool:
        self.missing = missing
        return True  # the driver replaces a reader that is stuck

    async def _note_retention(self, client: Client, topic: TopicState) -> None:
        """What retention deleted nobody has asked for; tell the checker where the logs begin.

        Every replica deletes for itself, and the leader that was read from may be none any more: the latest beginning
        that any replica has counts.
        """
        starts = await client.admin.list_offsets(topic.name, "earliest")
        value = {
            state.key: max(start, self._latest_start(state)) for state, start in zip(topic.keys, starts, strict=False)
        }
        self._voice.ok(self._voice.invoke("delete_records", value, retention=True), value)

    def _latest_start(self, state: KeyState) -> int:
        return max(
            (
                partition.replica.start_offset
                for machine in self.world.nodes.values()
                if machine.node is not None
                for partition in hosted_partitions(machine.node).values()
                if (partition.topic, partition.index) == (state.topic.name, state.partition)
            ),
            default=0,
        )


class ProbingActor(Actor):
    """Writes one record to every partition with `acks=all`, and then sets `is_complete`."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str) -> None:
        super().__init__(world, ledger, rng, name)
        self.is_complete = False
        self.missing: dict[str, str] = {state.key: "not tried" for state in _promised_keys(ledger)}
        self._sent_count = 0

    async def work(self, client: Client, process: Process) -> None:
        states = [state for state in self.ledger.usable_keys() if state.key in self.missing]
        # A topic may have been deleted since; nobody writes to it any more.
        self.missing = {state.key: self.missing[state.key] for state in states}
        async with (
            client.producer(delivery_timeout_ms=PROBE_DELIVERY_TIMEOUT_MS) as producer,
            TaskScope(self.name, on_fault=self.note_fault) as scope,
        ):
            for state in states:
                scope.spawn(self._write(producer, process, state, self.voice()), name=state.key)
            while self.missing:
                await process.clock.sleep_ms(20)
        self.is_complete = self.is_stopping = True

    async def _write(self, producer: Producer, process: Process, state: KeyState, voice: Voice) -> None:
        while not state.topic.is_deleted:
            self._sent_count += 1
            value = f"{self.name}-{self._sent_count}"
            self.ledger.sent[value] = SentRecord(None, None, ())
            try:
                ack = await send(
                    voice, producer, OutgoingRecord(value, encode(value)), state.topic.name, state.partition
                )
            except LogClusterError as error:
                self.missing[state.key] = f"{type(error).__name__}: {error.message}"
                await process.clock.sleep_ms(50)
                continue
            self.ledger.note_acked(ack.topic, ack.partition, ack.offset)
            break
        self.missing.pop(state.key, None)
