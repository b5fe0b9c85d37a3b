"""Transactional programs whose results show a torn cut. The tests of backups run them too."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster_sim.process import Process
from logcluster_sim.standby import book as names
from logcluster_sim.workload.kafka.transactions import TransactionalProducer


async def bill(client: Client, producer: Producer) -> None:
    """Copy orders exactly once, as a member of a group, until cancelled."""
    async with client.consumer(names.ORDERS, group=names.BILLING, start="earliest") as orders:
        async for records in orders.batches():
            async with producer.transaction(orders) as transaction:
                for record in records:
                    transaction.send_nowait(names.BILLED, record.value, partition=record.partition)


async def ship(client: Client, producer: Producer) -> None:
    """Copy bills exactly once, as a worker of a queue, until cancelled."""
    async with client.queue(names.BILLED, group=names.SHIPPING) as queue:
        async for deliveries in queue.batches():
            async with producer.transaction() as transaction:
                for delivery in deliveries:
                    transaction.send_nowait(names.SHIPPED, delivery.value)
                await transaction.ack(deliveries)


async def write_kafka_pair(
    producer: TransactionalProducer,
    process: Process,
    value: bytes,
    partitions: Sequence[int],
    pause: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Write a value to each partition in turn, and leave the transaction open."""
    await producer.add((names.PAIRS, partition) for partition in partitions)
    for partition in partitions:
        producer.send_nowait(names.PAIRS, partition, value, timestamp_ms=process.clock.now_ms())
        await producer.flush()
        if pause is not None:
            await pause()
