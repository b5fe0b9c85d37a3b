"""One conformance test's topic, load balancer and clients."""

from __future__ import annotations

import asyncio
import inspect
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

import pytest

from chaos.foreign.driver import Call, Driver, LibraryError, record_of
from chaos.workloads.balancer import LoadBalancer
from logcluster.client.client import Client
from logcluster.client.records import ConsumerRecord

PASSWORD = "a password: for tests"
PATIENCE_S = 45
LIBRARY_LANGUAGES = [pytest.param("go", id="golang"), "typescript", "java"]
TOO_LARGE = random.Random(1).randbytes(2_000)
FORBIDDEN = "forbidden"
"""A topic for which the libraries' user has no rights."""


@dataclass
class Scene:
    """`name` is the topic and the group. `python` is a super user's client, which bypasses the balancer."""

    name: str
    language: str
    python: Client
    driver: Driver
    balancer: LoadBalancer
    ca_file: str
    client: Call = field(init=False)
    clients: list[Call] = field(default_factory=list)

    async def connect(self, **options: Any) -> Call:
        """Open another client of the library. None removes an option."""
        options = {"ca_file": self.ca_file, "user": "app", "password": PASSWORD} | options
        given = {name: value for name, value in options.items() if value is not None}
        client = self.driver.start("connect", address=self.balancer.endpoint, **given)
        await client.result()
        self.clients.append(client)
        return client

    async def create(self, *values: bytes, partitions: int = 1, config: dict[str, str] | None = None) -> None:
        await self.python.admin.create_topic(self.name, partitions=partitions, config=config)
        await self.write(*values, partitions=partitions)

    async def create_output(self, config: dict[str, str] | None = None) -> str:
        return (await self.python.admin.create_topic(f"{self.name}.out", partitions=1, config=config)).name

    async def small_output(self) -> Call:
        """Open a producer whose topic refuses `TOO_LARGE`."""
        return await self.client.open("producer", topic=await self.create_output({"max.message.bytes": "1000"}))

    async def write(self, *values: bytes, partitions: int = 1, **fields: Any) -> None:
        async with self.python.producer() as producer:
            for number, value in enumerate(values):
                producer.send_nowait(self.name, value, partition=number % partitions, **fields)

    async def producer(self, **options: Any) -> Call:
        return await self.client.open("producer", topic=self.name, **options)

    async def reader(self, **options: Any) -> Call:
        return await self.client.open("subscribe", topic=self.name, **options)

    async def member(self, **options: Any) -> Call:
        return await self.reader(group=self.name, **options)

    async def worker(self, **options: Any) -> Call:
        """By default, leases outlast the test, so a job returns only if the library has settled it."""
        await self.python.admin.alter_group_config(self.name, {"queue.retry.backoff.ms": 10})
        options = {"concurrency": 1, "lease_ms": 600_000} | options
        return await self.client.open("work", topic=self.name, group=self.name, **options)

    async def transact(self, inputs: list[Call], *outputs: tuple[str, bytes]) -> bool:
        records = [{"topic": topic, "value": value} for topic, value in outputs]
        return await self.client.ask("transact", inputs=[each.id for each in inputs], outputs=records)

    @asynccontextmanager
    async def outage(self) -> AsyncIterator[None]:
        self.balancer.is_down = True
        await self.balancer.cut()
        yield
        self.balancer.is_down = False

    async def take_over(self, value: bytes) -> None:
        """Cut the library off until its lease has ended, and finish the job in Python."""
        async with self.outage(), self.python.queue(self.name, group=self.name) as queue:
            delivery = await anext(aiter(queue))
            assert delivery.value == value
            await delivery.ack()

    async def stored(self, topic: str = "") -> list[ConsumerRecord]:
        reader = self.python.consumer(topic or self.name, start="earliest", until="end", isolation="read_committed")
        async with reader:
            return [record async for record in reader]

    async def values(self, topic: str = "") -> list[bytes | None]:
        return [record.value for record in await self.stored(topic)]

    async def count(self) -> int:
        return sum(await self.python.admin.list_offsets(self.name))

    async def committed(self) -> int:
        return sum(each.offset for each in (await self.python.admin.groups.offsets(self.name)).values())

    async def members(self) -> Sequence[Any]:
        return (await self.python.admin.groups.describe(self.name))[0].members

    async def member_count(self) -> int:
        return len(await self.members())

    async def assignment_sizes(self) -> list[int]:
        return sorted(len(member.assignment) for member in await self.members())

    async def depth(self) -> int:
        return (await self.python.admin.queues.describe(self.name)).depth

    async def dead_letters(self) -> list[Any]:
        await eventually(self.depth, 0)
        return [letter.history async for letter in self.python.dead_letters.read(self.name)]


def scenario(test):
    """Fail at the line that hangs, and keep the shared event loop usable."""

    @wraps(test)
    async def limited(**arguments):
        async with asyncio.timeout(PATIENCE_S):
            await test(**arguments)

    return limited


def numbers(*bounds: int) -> list[bytes]:
    return [b"%d" % number for number in range(*bounds)]


def outgoing(*values: Any) -> list[dict[str, Any]]:
    return [{"value": value} for value in values]


async def send(producer: Call, records: list[dict[str, Any]]) -> list[dict[str, int]]:
    """Send records, and raise the first failure."""
    results = await producer.ask("send", records=records)
    for result in results:
        if "error" in result:
            raise LibraryError(result["error"])
    return results


async def read(subscription: Call, count: int, **options: Any) -> list[bytes | None]:
    values: list[bytes | None] = []
    while len(values) < count:
        values += [record_of(fields).value for fields in await subscription.ask("next", **options)]
    return values


async def take(worker: Call, value: bytes, delivery_count: int = 1) -> Call:
    job = worker.start("take")
    fields = await job.result()
    assert (record_of(fields).value, fields["delivery_count"]) == (value, delivery_count)
    return job


async def error_of(call: Awaitable[Any]) -> dict[str, Any]:
    with pytest.raises(LibraryError) as caught:
        await call
    return caught.value.fields


async def is_waiting(call: Call, seconds: float = 0.3) -> bool:
    await asyncio.wait([call.response], timeout=seconds)
    return not call.response.done()


async def eventually(look: Callable[[], Any], expected: object) -> None:
    clock = asyncio.get_running_loop().time
    deadline = clock() + PATIENCE_S / 2
    while (found := await seen if inspect.isawaitable(seen := look()) else seen) != expected:
        assert clock() < deadline, f"{found!r} has not become {expected!r}"
        await asyncio.sleep(0.05)
