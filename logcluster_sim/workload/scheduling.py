"""Scheduled records: one client schedules and cancels them, and another reads those that were delivered.

They use their own topic, which is not in the history, so this module checks them. Each record must be delivered once,
not before its due time by the coordinator's clock, and never if it was cancelled. A record whose request got no
response may or may not be delivered, but never twice.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.client.records import ConsumerRecord, ScheduleAck
from logcluster.model.errors import LogClusterError, TopicAlreadyExists, UnavailableError
from logcluster.runtime.scope import TaskScope
from logcluster_sim.findings import Finding
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

SCHEDULED_TOPIC: Final = "scheduled"
PARTITIONS: Final = 2
PAUSE_MS: Final = 40
DELAYS_MS: Final = (0, 50, 300, 1_000, 3_000, 6_000)
CANCEL_PROBABILITY: Final = 0.4
DELIVERY_TIMEOUT_MS: Final = 4_000
POLL_MS: Final = 200
AFTERWARDS_MS: Final = 2_000
"""So long the reader stays when everything has come: something might come again."""

ANOMALIES: Final = frozenset({"schedule-lost", "schedule-unwanted", "schedule-twice", "schedule-early"})
"""What may be found here."""

Fate = Literal["unknown", "kept", "refused", "cancelled", "perhaps cancelled"]


@dataclass(slots=True)
class Schedules:
    """The scheduled records of one run and their deliveries."""

    fates: dict[str, Fate] = field(default_factory=dict)
    due_ms: dict[str, int] = field(default_factory=dict)
    """As the acknowledgement says."""
    came: dict[str, list[int]] = field(default_factory=dict)
    """Timestamps of each."""

    def missing(self) -> list[str]:
        """What was acknowledged, and has not come."""
        return [value for value, fate in self.fates.items() if fate == "kept" and value not in self.came]

    def wrong(self) -> Iterator[tuple[str, str]]:
        """What came and should not have, or not so: the name of the finding, and the record."""
        for value, times in self.came.items():
            fate = self.fates.get(value)
            if fate is None or fate in ("refused", "cancelled"):
                yield "schedule-unwanted", f"{value} was delivered although it was {fate}"
            if len(times) > 1:
                yield "schedule-twice", f"{value} was delivered {len(times)} times"
            if times[0] < self.due_ms.get(value, 0):
                yield "schedule-early", f"{value} was delivered at {times[0]} but was due at {self.due_ms[value]}"


def _is_final(error: LogClusterError) -> bool:
    """Whether an echo of the request is rejected too. It may succeed once a full disk has room again."""
    return error.definite and not error.retriable and not isinstance(error, UnavailableError)


class SchedulingActor(Actor):
    """Schedules records some seconds ahead, and cancels many of them."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, schedules: Schedules) -> None:
        super().__init__(world, ledger, rng, name)
        self._schedules = schedules
        self._count = 0

    async def work(self, client: Client, process: Process) -> None:
        brokers = min(3, len(self.world.nodes))
        config = {"min.insync.replicas": str(min(2, brokers))}
        with suppress(TopicAlreadyExists):
            await client.admin.create_topic(
                SCHEDULED_TOPIC, partitions=PARTITIONS, replication_factor=brokers, config=config
            )
        async with (
            client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer,
            TaskScope(self.name, on_fault=self.note_fault) as scope,
        ):
            while not self.is_stopping:
                self._count += 1
                value = f"{self.name}-{self._count}"
                scope.spawn(self._schedule(producer, process, value), name=value)
                await self.rest(process, self.pause_ms(PAUSE_MS))
            while scope.task_count:
                await process.clock.sleep_ms(20)

    async def _schedule(self, producer: Producer, process: Process, value: str) -> None:
        """Schedule one record, and perhaps cancel it."""
        fates = self._schedules.fates
        fates[value] = "unknown"
        delay_ms = self.rng.choice(DELAYS_MS)
        is_cancelled = self.rng.random() < CANCEL_PROBABILITY
        pause_ms = self.rng.randrange(0, delay_ms + 100)
        try:
            ack = await producer.send(SCHEDULED_TOPIC, value.encode(), value.encode(), delay_ms=delay_ms)
        except LogClusterError as error:
            self.ledger.count("schedule", type(error).__name__)
            fates[value] = "refused" if _is_final(error) else "unknown"
            return
        assert isinstance(ack, ScheduleAck)
        self.ledger.count("schedule", "ok")
        self._schedules.due_ms[value] = ack.timestamp_ms
        fates[value] = "kept"
        if not is_cancelled:
            return
        await self.rest(process, pause_ms)
        fates[value] = "perhaps cancelled"
        try:
            await producer.cancel(ack.schedule_id)
        except LogClusterError as error:
            self.ledger.count("cancel", type(error).__name__)
            if _is_final(error):
                fates[value] = "kept"
            return
        self.ledger.count("cancel", "ok")
        fates[value] = "cancelled"


class ScheduleReadingActor(Actor):
    """Reads delivered records until none is missing and some further time has passed."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, schedules: Schedules) -> None:
        super().__init__(world, ledger, rng, name)
        self._schedules = schedules

    async def work(self, client: Client, process: Process) -> None:
        self._schedules.came.clear()
        left_ms = AFTERWARDS_MS
        async with client.consumer(SCHEDULED_TOPIC, start="earliest", max_wait_ms=POLL_MS) as consumer:
            while left_ms > 0:
                records = await consumer.read(500, timeout_ms=POLL_MS)
                self._note(records)
                left_ms = AFTERWARDS_MS if records or self._schedules.missing() else left_ms - POLL_MS
        self.is_stopping = True

    def _note(self, records: list[ConsumerRecord]) -> None:
        for record in records:
            value = (record.value or b"").decode()
            self._schedules.came.setdefault(value, []).append(record.timestamp_ms)


def judge(schedules: Schedules, *, now_ms: int) -> list[Finding]:
    """What was wrong in the end."""
    lost = [Finding("schedule-lost", f"{value} was not delivered", now_ms, "history") for value in schedules.missing()]
    return lost + [Finding(name, detail, now_ms, "history") for name, detail in schedules.wrong()]
