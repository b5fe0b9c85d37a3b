"""Recurring schedules: one fires every second and is replaced often, and others are created and deleted.

Each occurrence of the first must be in the topic exactly once, unless a clock jumped so far that it was missed. A
schedule whose deletion was acknowledged must not exist at the end, although late duplicates of its creation arrive.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.client.schedules.recurring import RecurringSchedule
from logcluster.core.coordinators.schedules.conventions import OCCURRENCE_HEADER
from logcluster.model.errors import ScheduleNotFound, TopicAlreadyExists
from logcluster.model.limits import MISSED_AFTER_MS, MISSED_OCCURRENCES_MAX
from logcluster_sim.findings import Finding
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

TOPIC: Final = "recurring"
STEADY: Final = "steady"
PERIOD_MS: Final = 1_000
PAUSE_MS: Final = 250
POLL_MS: Final = 200
SKIPPED_AFTER_MS: Final = MISSED_AFTER_MS + MISSED_OCCURRENCES_MAX * PERIOD_MS


@dataclass(slots=True)
class Recurrences:
    """What the clients of one run were told, and what the cluster had at the end."""

    announced_ms: set[int] = field(default_factory=set)
    """Occurrences that a response named as the next one."""
    deleted: set[str] = field(default_factory=set)
    final: dict[str, RecurringSchedule] | None = None
    """None until the steady schedule has caught up and its topic has been read."""
    written_ms: list[int] = field(default_factory=list)
    is_started: bool = False
    """The topic exists, so there may be a schedule, even if no request was answered."""

    def wrong(self) -> Iterator[tuple[str, str]]:
        """The name and the detail of each finding."""
        if not self.announced_ms:
            return
        if self.final is None or STEADY not in self.final:
            yield "schedule-lost", "the recurring schedule has disappeared or stopped firing"
            return
        for name in sorted(self.deleted & set(self.final)):
            yield "schedule-unwanted", f"schedule {name} exists although it was deleted"
        for time_ms, count in Counter(self.written_ms).items():
            if count > 1:
                yield "schedule-twice", f"occurrence {time_ms} was written {count} times"
        steady = self.final[STEADY]
        last_ms = steady.last_fired_ms or 0
        fired = sorted({time_ms for time_ms in self.written_ms if time_ms <= last_ms})
        if len(fired) != steady.fired_count:
            yield "schedule-lost", f"{steady.fired_count} occurrences were fired, but the topic has {len(fired)}"
        for missing_ms in _gaps([min(self.announced_ms) - PERIOD_MS, *fired]):
            if last_ms - missing_ms < SKIPPED_AFTER_MS - PERIOD_MS:
                yield "schedule-lost", f"occurrence {missing_ms} was not written"


def _gaps(times_ms: Sequence[int]) -> Iterator[int]:
    """The last missing occurrence of each gap."""
    return (later - PERIOD_MS for earlier, later in pairwise(times_ms) if later - earlier > PERIOD_MS)


class RecurringActor(Actor):
    """Replaces the steady schedule, and creates and deletes others."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, recurrences: Recurrences) -> None:
        super().__init__(world, ledger, rng, name)
        self._recurrences = recurrences
        self._count = 0

    async def work(self, client: Client, process: Process) -> None:
        brokers, schedules = min(3, len(self.world.nodes)), client.admin.schedules
        config = {"min.insync.replicas": str(min(2, brokers))}
        with suppress(TopicAlreadyExists):
            await client.admin.create_topic(TOPIC, partitions=2, replication_factor=brokers, config=config)
        self._recurrences.is_started = True
        while not self.is_stopping:
            self._count += 1
            name = f"{self.name}-{self._count}"
            if self.rng.random() < 0.6:
                # Another key may mean another partition.
                steady = await schedules.create(
                    STEADY, cron="* * * * * *", topic=TOPIC, key=name, missed="all", replace=True
                )
                self._recurrences.announced_ms.add(steady.next_times_ms[0])
            else:
                await schedules.create(name, cron="0 0 29 2 *", topic=TOPIC)
                await schedules.delete(name)
                self._recurrences.deleted.add(name)
            self.ledger.count("recurring", "ok")
            await self.rest(process, self.pause_ms(PAUSE_MS))


class RecurringReadingActor(Actor):
    """Waits until the steady schedule has caught up with the present, deletes it, and reads its topic."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, recurrences: Recurrences) -> None:
        super().__init__(world, ledger, rng, name)
        self._recurrences = recurrences
        self._final: dict[str, RecurringSchedule] | None = None

    async def work(self, client: Client, process: Process) -> None:
        began_ms = process.clock.now_ms()
        while self._final is None:
            listed = {schedule.name: schedule for schedule in await client.admin.schedules.list_recurring()}
            if STEADY not in listed or _has_caught_up(listed[STEADY], began_ms):
                self._final = listed
            await process.clock.sleep_ms(POLL_MS)
        # The checks that follow compare replicas at rest.
        with suppress(ScheduleNotFound):
            await client.admin.schedules.delete(STEADY)
        await process.clock.sleep_ms(PERIOD_MS)
        async with client.consumer(TOPIC, start="earliest", until="end") as consumer:
            written = [int(dict(record.headers)[OCCURRENCE_HEADER] or 0) async for record in consumer]
        self._recurrences.final, self._recurrences.written_ms = self._final, written
        self.is_stopping = True


def _has_caught_up(steady: RecurringSchedule, time_ms: int) -> bool:
    """After a clock was ahead, the schedule rightly waits."""
    return (steady.last_fired_ms or 0) >= time_ms or steady.next_times_ms[0] > time_ms + 10 * PERIOD_MS


def judge_recurrences(recurrences: Recurrences, *, now_ms: int) -> list[Finding]:
    """What was wrong in the end."""
    return [Finding(name, detail, now_ms, "history") for name, detail in recurrences.wrong()]
