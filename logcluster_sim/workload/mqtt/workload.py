"""Runs the MQTT devices, lets them finish after the faults, and judges the run against the log."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError
from logcluster_sim.check.mqtt_book import Book
from logcluster_sim.check.mqtt_rules import PENDING, Judge
from logcluster_sim.faults.kinds import FaultGroup
from logcluster_sim.faults.plan import Plan
from logcluster_sim.workload.actor import CLIENT_OPTIONS
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.mqtt import leftovers
from logcluster_sim.workload.mqtt.device import Device, Shared
from logcluster_sim.workload.mqtt.habits import LOG_TOPICS, draw_fleet
from logcluster_sim.workload.mqtt.limits import draw_limits
from logcluster_sim.workload.mqtt.packets import NUMBER_PROPERTY
from logcluster_sim.world import World

POLL_MS: Final = 100
WARM_UP_MS: Final = 5_000
JUDGE_INTERVAL_MS: Final = 1_000
TIMEOUT_MS: Final = 45_000
"""Longer than the 30 seconds for which the relay retries."""


class MqttWorkload:
    """The devices of one run. All methods are called in the driver's process; findings go to the ledger.

    Attributes:
        limits: the internal limits that the run must lower.
        derived: describes what was drawn from the seed.
    """

    def __init__(self, world: World, ledger: Ledger, plan: Plan) -> None:
        self._world = world
        self._ledger = ledger
        self._book = Book(self._find)
        self._shared = Shared(world, ledger, self._book)
        fleet = draw_fleet(world.stream("workload/mqtt"))
        if plan.affects(FaultGroup.CLOCK):
            # A session that was disconnected by a clock in the future expires in the future.
            fleet = {name: one if one.is_persistent else replace(one, expiry_s=0) for name, one in fleet.items()}
        self.limits = draw_limits(world.stream("workload/mqtt-limits"))
        self.derived = (f"MQTT limits {self.limits}", *(f"{name} {habits}" for name, habits in fleet.items()))
        self._devices = [Device(self._shared, name, habits) for name, habits in fleet.items()]
        self._tasks: list[asyncio.Task[None]] = []
        self._has_findings = False

    def _find(self, name: str, detail: str) -> None:
        self._has_findings = True
        self._world.timeline.note("finding", name=name, detail=detail)
        self._ledger.find(name, detail, "liveness" if name == "mqtt-stuck" else "history")

    def clients(self) -> list[str]:
        """Return the names of the devices on the network."""
        return [device.process.name for device in self._devices]

    async def start(self) -> None:
        """Start the devices, and give them time to create the topics before the faults.

        A first subscription ends the wait early. It is owed only after `calm`, because until then every connection of a
        subscriber may be shorter than its request.
        """
        self._tasks = [device.process.spawn(device.run(), name="device") for device in self._devices]
        subscribers = [device for device in self._devices if device.habits.filters]
        end_ms = self._world.now_ms + WARM_UP_MS
        await self._world.wait(
            lambda: self._world.now_ms >= end_ms or any(device.is_ready for device in subscribers),
            timeout_ms=TIMEOUT_MS,
            what="the devices have started",
        )

    def calm(self) -> None:
        """The faults are over. Devices keep their connections from now on, so a reconnect cannot hide a stall."""
        self._shared.phase = "calm"

    async def finish(self) -> None:
        """Judge the run when everything has arrived, and again when every session has ended."""
        await self._expect("mqtt-stuck", self._unfinished)
        stored = await self._judge()
        await self._expect("mqtt-not-taken-over", self._open_connections)
        await self._expect("mqtt-leak", lambda: leftovers.queued(self._world))
        if self._has_findings:
            return
        self._shared.phase = "leaving"
        await self._expect("mqtt-stuck", lambda: [task.get_name() for task in self._tasks if not task.done()])
        await self._expect("mqtt-leak", lambda: leftovers.remaining(self._world))
        await self._judge(owed=stored)

    def _unfinished(self) -> list[str]:
        return [f"{device.name} {what}" for device in self._devices if (what := device.unfinished) is not None]

    def _open_connections(self) -> list[str]:
        devices = [device for device in self._devices if not all(link.is_over for link in device.abandoned)]
        return [f"an earlier connection of {device.name} is still open" for device in devices]

    async def _expect(self, name: str, problems: Callable[[], list[str]]) -> None:
        deadline_ms = self._world.now_ms + TIMEOUT_MS
        while problems() and self._world.now_ms < deadline_ms and not self._has_findings:
            for task in self._tasks:
                if task.done():
                    task.result()
            await self._world.sleep_ms(POLL_MS)
        for detail in problems() if self._world.now_ms >= deadline_ms else ():
            self._book.report(name, detail)

    async def _judge(self, *, owed: frozenset[int] | None = None) -> frozenset[int]:
        """Report the violations, and return the numbers of the stored messages. See `Judge` for `owed`."""
        log: list[int] = []
        process, pause_ms = self._world.process("client-mqtt-reader"), JUDGE_INTERVAL_MS
        deadline_ms = self._world.now_ms + TIMEOUT_MS

        async def read() -> list[int]:
            async with self._world.connect(process, options=CLIENT_OPTIONS) as client:
                return [number for topic in LOG_TOPICS for number in await read_topic(client, topic)]

        while True:
            await self._world.sleep_ms(pause_ms)
            pause_ms *= 2
            tick = self._book.tick()
            try:
                log = await process.spawn(read(), name="read")
                found = list(Judge(self._book, log, owed=owed).violations())
            except LogClusterError as error:
                found = [("mqtt-stuck", f"the log cannot be read: {error!r}")]
            # A delivery during the read may be of a record that the read has missed.
            is_current = all(one.tick < tick for session in self._book.sessions for one in session.deliveries[-1:])
            final = [one for one in found if is_current and one[0] not in {*PENDING, "mqtt-stuck"}]
            if final or not found or self._has_findings or self._world.now_ms >= deadline_ms:
                break
        for name, detail in found if self._world.now_ms >= deadline_ms else final:
            self._book.report(name, detail)
        return frozenset(log)


async def read_topic(client: Client, topic: str) -> list[int]:
    """Return the number of the message in each record."""
    ends = await client.admin.list_offsets(topic, "latest")
    partitions = [(topic, index) for index in range(len(ends))]
    numbers: list[int] = []
    async with client.consumer(topic, partitions=partitions, start="earliest", max_wait_ms=POLL_MS) as consumer:
        while any((consumer.position(one) or 0) < end for one, end in zip(partitions, ends, strict=True)):
            for record in await consumer.read(1_000, timeout_ms=POLL_MS):
                numbers.append(int(record.value or dict(record.headers)[NUMBER_PROPERTY] or b""))
    return numbers
