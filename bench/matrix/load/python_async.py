"""The load generator for the asynchronous Python client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import logcluster
from bench.matrix.load.steps import Access, Meter, Step, given_access, serve
from logcluster import Client

BUFFERED_BYTES_MAX = 32 << 20
"""Half of the producer's buffer, because `send_nowait` does not wait for space."""
TURN_RECORDS = 1_000


def client_options(access: Access) -> dict[str, Any]:
    if not access.ca_file:
        return {}
    return {"tls": logcluster.Tls(ca_file=access.ca_file), "user": access.user, "password": access.password}


async def write(client: Client, step: Step, meter: Meter) -> None:
    async with client.producer() as producer:
        for number, (key, value) in enumerate(meter.records()):
            producer.send_nowait(step.name, value, key, delay_ms=step.delay_ms or None)
            if number % TURN_RECORDS == 0:
                await (producer.flush() if producer.buffered_size_bytes > BUFFERED_BYTES_MAX else asyncio.sleep(0))


async def write_many(client: Client, step: Step, meter: Meter) -> None:
    async with client.producer() as producer:
        await producer.send_many(step.name, meter.records())


async def call(client: Client, step: Step, meter: Meter) -> None:
    async with client.producer() as producer:
        for key, value in meter.records():
            await producer.send(step.name, value, key)


async def transact(client: Client, step: Step, meter: Meter) -> None:
    records = step.records()

    async def caller(number: int) -> None:
        async with client.producer(transactional_id=f"{step.name}-{number}") as producer:
            for key, value in records:
                async with producer.transaction() as transaction:
                    transaction.send_nowait(step.name, value, key)
                if not meter.add():
                    return

    await asyncio.gather(*map(caller, range(step.callers)))


async def read(client: Client, step: Step, meter: Meter) -> None:
    group = {"group": step.group} if step.group else {}
    async with client.consumer(step.name, start="earliest", **group) as consumer:
        async for record in consumer:
            if not meter.add_read(record.partition, record.offset):
                return


async def work(client: Client, step: Step, meter: Meter) -> None:
    async def handle(_job: object) -> None:
        if not meter.add():
            queue.stop()

    async with client.queue(step.name, group=step.group) as queue:
        await queue.process(handle)


def main() -> None:
    def blocking(action: Callable[..., Coroutine[Any, Any, None]]) -> Callable[[Step, Meter], None]:
        async def connected(step: Step, meter: Meter) -> None:
            async with logcluster.connect(access.addresses, **client_options(access)) as client:
                await action(client, step, meter)

        return lambda step, meter: asyncio.run(connected(step, meter))

    access = given_access()
    serve({action.__name__: blocking(action) for action in (write, write_many, call, transact, read, work)})


if __name__ == "__main__":
    main()
