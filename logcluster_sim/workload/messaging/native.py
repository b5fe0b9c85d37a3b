"""The Python clients of the messaging workload."""

from __future__ import annotations

from typing import Final

from logcluster.client.client import Client
from logcluster_sim.process import Process
from logcluster_sim.workload.messaging.actor import BookActor
from logcluster_sim.workload.messaging.book import EVENTS, LATE_READERS, READERS, RESULTS, Place

POLL_MS: Final = 200


class PythonMemberActor(BookActor):
    """Shares a group with the subscribers."""

    group = READERS

    async def work(self, client: Client, process: Process) -> None:
        async with client.consumer(EVENTS, group=READERS, start="earliest", auto_commit_interval_ms=300) as consumer:
            while not self.is_stopping and not self.happens(0.05):
                records = await consumer.read(20, timeout_ms=POLL_MS)
                await self.handle()
                self.note_acknowledged(Place(record.partition, record.offset) for record in records)
            consumer.stop()
            await consumer.read(1)  # acknowledges the last records
        await self.rest(process, self.pause_ms(500))


class LateMemberActor(BookActor):
    """Starts at the end, often pauses, and commits only what it has received. It must skip nothing after its start."""

    group = LATE_READERS

    async def work(self, client: Client, process: Process) -> None:
        await self.rest(process, self.pause_ms(1_000))
        async with client.consumer(EVENTS, group=self.group, start="latest", auto_commit_interval_ms=None) as consumer:
            while not self.is_stopping and not self.happens(0.2):
                records = await consumer.read(20, timeout_ms=POLL_MS)
                self.note_acknowledged(Place(record.partition, record.offset) for record in records)
                if records and self.happens(0.5):
                    await consumer.commit()
                started = [name.partition for name in consumer.assignment]
                if set(started) - self.book.late_starts.keys():
                    await self._note_starts(client, started)

    async def _note_starts(self, client: Client, started: list[int]) -> None:
        book = self.book
        for partition in range(max(book.partitions_requested, book.partition_counts[0]), book.partition_counts[-1]):
            book.late_starts[partition] = 0  # it is added after the group began
        for partition, end in enumerate(await client.admin.list_offsets(EVENTS, "latest")):
            if partition in started:
                book.late_starts.setdefault(partition, end)


class GrowingActor(BookActor):
    """Adds partitions while the others write and read."""

    async def work(self, client: Client, process: Process) -> None:
        for count in self.book.partition_counts[1:]:
            await self.rest(process, 0 if self.book.is_calm else self.rng.randrange(3_000))
            if len((await client.admin.describe_topic(EVENTS)).partitions) < count:
                self.book.partitions_requested = count
                await client.admin.create_partitions(EVENTS, count)
        self.is_stopping = True


class CommitWatchingActor(BookActor):
    """Samples the committed offsets of the readers."""

    async def work(self, client: Client, process: Process) -> None:
        while not self.is_stopping:
            await self.rest(process, self.rng.randint(1, POLL_MS))
            closed = dict(self.book.closed)
            offsets = {name[1]: one.offset for name, one in (await client.admin.groups.offsets(READERS)).items()}
            for partition, offset in offsets.items():
                self.book.committed.setdefault(Place(partition, offset), self.world.loop.time())
            if any(offsets.get(partition, 0) < offset for partition, offset in closed.items()):
                self.report("messaging-commit-lost", f"the offsets are {offsets}, after a close at {closed}")


class AuditingActor(BookActor):
    """Copies both topics into the book, after the faults."""

    async def work(self, client: Client, process: Process) -> None:
        self.book.results.clear()
        async with client.consumer(EVENTS, RESULTS, start="earliest", isolation="read_committed") as consumer:
            while not self.is_stopping:
                for record in await consumer.read(500, timeout_ms=POLL_MS):
                    value = self.ledger.received(record)
                    if record.topic == EVENTS:
                        self.book.log[Place(record.partition, record.offset)] = value
                    else:
                        self.book.results[value.split()[0]] += 1
