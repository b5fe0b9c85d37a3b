"""Streams of the native client, with its default settings."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from logcluster.model.errors import InvalidRecordState
from logcluster_sim.lasting.stream import Stream
from logcluster_sim.simulated_node import SimulatedNode

OVERLAP_S: Final = 0.6
SENDS_MAX: Final = 5


class _ProducedStream(Stream):
    """Sends more messages while one is slow, so that requests of several ages are in flight at a failover."""

    async def write(self, broker: SimulatedNode) -> None:
        async with self.world.connect(self.process) as client, client.producer() as producer:
            while True:
                pending = {}
                for _ in range(SENDS_MAX):
                    message = await self.next_message()
                    pending[message] = producer.send_nowait(self.name, message)
                    with suppress(TimeoutError):
                        async with asyncio.timeout(OVERLAP_S):
                            await producer.flush()
                        break
                    if self.is_stopping:
                        break
                for outcome in pending.values():
                    await outcome
                for message in pending:
                    self.acknowledged(message)


class GroupStream(_ProducedStream):
    """A producer, and the only member of a group, which commits every batch.

    Attributes:
        membership: the member's ID and epoch at its last commit. They change only if it has to join again.
    """

    kind = "native"
    steps = (*Stream.steps, "commit")
    membership = ("", 0)

    async def read(self, broker: SimulatedNode) -> None:
        async with (
            self.world.connect(self.process) as client,
            client.consumer(self.name, group=self.owner, start="earliest") as consumer,
        ):
            async for records in consumer.batches():
                for record in records:
                    self.delivered(record.value or b"")
                await consumer.commit()
                self.note("commit")
                self.membership = (consumer.member_id, consumer.member_epoch)


class QueueStream(_ProducedStream):
    """A producer, and a worker that waits until each of its acknowledgements is confirmed."""

    kind = "queue"
    steps = (*Stream.steps, "settlement")

    async def read(self, broker: SimulatedNode) -> None:
        async with self.world.connect(self.process) as client, client.queue(self.name, group=self.owner) as queue:
            async for delivery in queue:
                self.delivered(delivery.value or b"")
                with suppress(InvalidRecordState):  # the lease ended with its leader
                    await delivery.ack()
                    self.note("settlement")


class TransactionStream(Stream):
    """A transaction for each message, and a consumer of committed records."""

    kind = "transaction"

    async def write(self, broker: SimulatedNode) -> None:
        async with self.world.connect(self.process) as client, client.producer(transactional_id=self.owner) as producer:
            while True:
                message = await self.next_message()
                async with producer.transaction() as transaction:
                    await transaction.send(self.name, message)
                self.acknowledged(message)

    async def read(self, broker: SimulatedNode) -> None:
        async with (
            self.world.connect(self.process) as client,
            client.consumer(self.name, start="earliest", isolation="read_committed") as consumer,
        ):
            async for record in consumer:
                self.delivered(record.value or b"")
