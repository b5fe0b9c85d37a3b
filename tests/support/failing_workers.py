"""Workers that fail, for tests of what an operator does about it."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from logcluster.record.dead_letters import LetterHistory, letter_headers


async def eventually(check):
    """Wait until the coroutine function returns something true."""
    async with asyncio.timeout(90):
        while not await check():
            await asyncio.sleep(0.05)


async def submit(client, topic, values, *, partitions=1):
    await client.admin.create_topic(topic, partitions=partitions, exist_ok=True)
    async with client.producer() as producer:
        for number, value in enumerate(values):
            producer.send_nowait(topic, value, b"key-%d" % number)


async def dead_count(client, group):
    return len([letter async for letter in client.dead_letters.read(group)])


async def wait_for_dead(client, group, count):
    async def check():
        return await dead_count(client, group) == count

    await eventually(check)


async def fail_with_value(job):
    raise RuntimeError(job.value.decode(errors="replace"))


@asynccontextmanager
async def worker(client, topic, group, handler=fail_with_value):
    async with client.queue(topic, group=group) as queue, asyncio.TaskGroup() as tasks:
        tasks.create_task(queue.process(handler, concurrency=20))
        yield queue
        queue.stop()


async def make_dead_letters(client, topic, group, errors, *, partitions=1):
    """Submit a job for each error text, and let a worker fail with it."""
    await client.admin.alter_group_config(group, {"queue.delivery.count.limit": 1})
    before = await dead_count(client, group)
    await submit(client, topic, [error.encode() for error in errors], partitions=partitions)
    async with worker(client, topic, group):
        await wait_for_dead(client, group, before + len(errors))


async def process(client, topic, group, count):
    """Acknowledge `count` jobs, assert that they were all, and return their values."""
    async with client.queue(topic, group=group) as queue:
        jobs = []
        while len(jobs) < count:
            await queue.ack(more := await queue.read(count - len(jobs), timeout_ms=50))
            jobs += more
    assert await client.admin.queues.peek(group, topic) == []
    return sorted(job.value.decode() for job in jobs)


async def write_letters(client, group, errors, *, origin):
    """Write dead letters directly, which is much faster than failing, and can name any origin."""
    await client.admin.create_topic(f"dlq.{group}", partitions=1, exist_ok=True)
    async with client.producer() as producer:
        for number, error in enumerate(errors):
            history = LetterHistory(origin, 0, number, 1, group, "failed", error, 1, 1, 1, number + 1)
            producer.send_nowait(f"dlq.{group}", b"%d" % number, None, letter_headers([], history))
            if number % 20_000 == 0:
                await producer.flush()
