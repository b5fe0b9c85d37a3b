"""`library-process`: reads a topic alone, in a group and in an exactly-once chain, and works on a queue."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, ClassVar, Final

from chaos.foreign.driver import Call, LibraryError, record_of
from chaos.workloads.library.base import LibraryOptions, LibraryWorker, outgoing
from chaos.workloads.recording import monotonic_ns
from chaos.workloads.worker import Options
from logcluster.runtime.scope import TaskScope
from logcluster_sim.recording.consuming import polled
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice

HANDLERS: Final = 4
HANDLING_MS: Final = 100
LEASE_MS: Final = 5_000
KINDS: Final = {"ack": "accept", "transact": "accept", "retry": "release", "reject": "reject"}
WEIGHTS: Final = (80, 10, 8, 2)


class ProcessOptions(LibraryOptions, frozen=True, kw_only=True):
    """`group` and `chain` are groups of `topic`, and `queue` is a group of `jobs`. Transactions write to `target`."""

    group: str = "billing"
    chain: str = "invoicing"
    queue: str = "workers"
    jobs: str = "jobs"
    target: str = "invoices"

    def coordinated_groups(self) -> tuple[str, ...]:
        return self.group, self.chain


class LibraryProcessWorker(LibraryWorker):
    """Uses all ways of consuming at once, on one client."""

    options_type: ClassVar[type[Options]] = ProcessOptions

    @property
    def options(self) -> ProcessOptions:
        assert isinstance(self._common, ProcessOptions)
        return self._common

    async def use(self, client: Call) -> None:
        async with TaskScope("library", on_fault=self.crashed) as scope:
            for activity in (self._read, self._consume, self._process, self._work):
                scope.spawn(activity(client, self.voice()), name=activity.__name__)
            await self.wait_stopped()

    async def _poll(self, subscription: Call, voice: Voice, **meta: Any) -> dict[str, Any]:
        poll = voice.invoke("poll", {}, **meta)
        records = polled(voice, map(record_of, await subscription.ask("next", batch=True)))
        voice.ok(poll, records)
        await self.rest(self.pause_ms(HANDLING_MS))
        return records

    async def _read(self, client: Call, voice: Voice) -> None:
        """Without a group, the checker allows neither a gap nor a repetition."""
        topic, partitions = self.options.topic, self.options.partitions
        subscription = await client.open("subscribe", topic=topic, partitions=partitions)
        voice.mark("assign", {key_of(topic, partition): 0 for partition in partitions})
        while True:
            await self._poll(subscription, voice)

    async def _consume(self, client: Call, voice: Voice) -> None:
        subscription = await client.open("subscribe", topic=self.options.topic, group=self.options.group)
        while True:
            await self._poll(subscription, voice, group=self.options.group, member=self.life)

    async def _process(self, client: Call, voice: Voice) -> None:
        subscription = await client.open("subscribe", topic=self.options.topic, group=self.options.chain)
        voice.mark("subscribe", [self.options.topic])
        while True:
            records = await self._poll(subscription, voice)
            await self._transact(client, subscription, voice, ["process", records], chain=self.options.chain)

    async def _transact(self, client: Call, source: Call, voice: Voice, *steps: Any, **meta: Any) -> bool:
        target = self.options.target
        records = {partition: self.records.make() for partition in self.options.partitions}
        sends = [["send", [key_of(target, partition), None, record.value]] for partition, record in records.items()]
        outputs = [outgoing(record, topic=target, partition=partition) for partition, record in records.items()]
        operation = voice.invoke("txn", [*steps, *sends], **meta)
        if await client.ask("transact", inputs=[source.id], outputs=outputs):
            voice.ok(operation, operation.value)
            return True
        voice.refused(operation, "an input was lost")
        return False

    async def _work(self, client: Call, voice: Voice) -> None:
        options = self.options
        # A library asks for a job only when a handler is free, which bounds the time of the delivery from below.
        freed_ns = deque([monotonic_ns()] * HANDLERS)
        worker = await client.open(
            "work", topic=options.jobs, group=options.queue, concurrency=HANDLERS, lease_ms=LEASE_MS
        )

        async def handle(job: Call, asked_ns: int) -> None:
            record = record_of(fields := await job.result())
            # Leases survive a failover, so the checker's rules for one leader apply to the whole run.
            meta: dict[str, Any] = {"group": options.queue, "session": self.life, "leader_epoch": 0}
            meta["delivery_count"] = fields["delivery_count"]
            voice.mark("deliver", polled(voice, [record]), failure_count=0, asked_ns=asked_ns, **meta)
            await self.rest(self.pause_ms(HANDLING_MS))
            settling = self.voice()  # the checker expects the writes of one voice in order, but handlers overlap
            await self._settle(client, job, settling, meta)
            self.release(settling)
            freed_ns.append(monotonic_ns())
            await job.ask("finish")

        async with asyncio.TaskGroup() as handlers:
            while True:
                handlers.create_task(handle(await worker.open("take"), freed_ns.popleft()))

    async def _settle(self, client: Call, job: Call, voice: Voice, meta: dict[str, Any]) -> None:
        record = record_of(await job.result())
        (action,) = self.rng.choices(list(KINDS), WEIGHTS)
        offsets = {key_of(record.topic, record.partition): [record.offset]}
        operation = voice.invoke("settle", offsets, kind=KINDS[action], **meta)
        if action != "transact":
            try:
                await job.ask("settle", action=action, delay_ms=50, reason="by chance")
            except LibraryError as error:  # the lease may have ended during a fault
                voice.doubted(operation, str(error))
                return
        elif not await self._transact(client, job, voice):
            voice.refused(operation, "the lease was lost")
            return
        voice.ok(operation, offsets)
