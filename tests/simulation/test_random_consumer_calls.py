"""Two members mix all ways of reading with cancellations, seeks and failures, and the group skips no record."""

import asyncio
import random
from contextlib import suppress

import pytest
from support.sim import backups

from logcluster import LogClusterError

PARTITIONS = 3
ALL = {(partition, offset) for partition in range(PARTITIONS) for offset in range(150)}


class Crash(Exception):
    pass


class Application:
    """One life of a member. It has processed its current records when it requests more or commits."""

    def __init__(self, client, rng, processed, mode):
        self.rng, self.processed, self.mode, self.current = rng, processed, mode, []
        manual = {"auto_commit_interval_ms": None, "on_revoked": lambda _: self.consumer.commit()}
        options = manual if mode == "manual" else {"auto_commit_interval_ms": 20 if mode == "automatic" else None}
        self.consumer = client.consumer("t", group="g", max_records=rng.choice([None, 25]), **options)
        self.loop, self.batches = aiter(self.consumer), self.consumer.batches(max_records=4)

    def finish(self):
        if self.mode != "transactions":
            self.processed.update(self.current)
            self.current = []

    async def take(self):
        self.finish()
        way = self.rng.choice(["read", "loop", "loop", "new loop", "batches"])
        with suppress(TimeoutError, StopAsyncIteration):
            async with asyncio.timeout(self.rng.choice([0, 0.002, 0.3])):
                if way == "read":
                    records = await self.consumer.read(self.rng.choice([0, 1, 3, 9]))
                elif way == "batches":
                    records = await anext(self.batches)
                else:
                    records = [await anext(self.loop if way == "loop" else aiter(self.consumer))]
                self.current += [(record.partition, record.offset) for record in records]

    async def work(self):
        await asyncio.sleep(self.rng.choice([0, 0.05, 0.5]))

    async def seek_back(self):
        if positions := self.consumer.positions():
            name = self.rng.choice(sorted(positions))
            await self.consumer.seek(max(0, positions[name] - self.rng.randint(0, 3)), partition=name)

    async def pause(self):
        self.consumer.pause()
        self.consumer.resume()

    async def commit(self):
        self.finish()
        await self.consumer.commit()

    async def process(self):
        async def handle(record):
            await asyncio.sleep(self.rng.random() / 20)
            if self.rng.random() < 0.05:
                raise Crash
            if self.rng.random() < 0.05 and (position := self.consumer.position(record.partition)) is not None:
                await self.consumer.seek(min(position, record.offset), partition=record.partition)
                await self.work()
            else:
                self.processed.add((record.partition, record.offset))

        self.finish()
        with suppress(TimeoutError, Crash):
            await asyncio.wait_for(self.consumer.process(handle, concurrency=self.rng.choice([1, 3])), 0.2)

    async def transact(self):
        current, self.current = self.current, []
        with suppress(Crash):
            async with self.producer.transaction(self.consumer) as transaction:
                for place in current:
                    transaction.send_nowait("results", b"%d %d" % place)
                await self.work()
                if self.rng.random() < 0.4:
                    raise Crash

    async def run(self, producer):
        self.producer = producer
        others = [self.transact] * 2 if self.mode == "transactions" else [self.commit, self.process]
        with suppress(Crash):
            async with self.consumer:
                for _ in range(self.rng.randint(5, 40)):
                    with suppress(LogClusterError):
                        await self.rng.choice([*[self.take] * 6, self.work, self.seek_back, self.pause, *others])()
                await self.work()
                if self.rng.random() < 0.7:
                    raise Crash
                self.finish()


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["automatic", "manual", "transactions"])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))])
def test_every_record_below_the_committed_offsets_was_processed(seed, mode):
    async def script(_world, client):
        rng, processed = random.Random(seed), set()
        await client.admin.create_topic("t", partitions=PARTITIONS)
        await client.admin.create_topic("results", partitions=1)
        async with client.producer() as producer:
            for partition, offset in sorted(ALL):
                if offset % 10 == 0:
                    await producer.send_many("t", [b"x"] * 10, partition=partition)

        async def member(name):
            async with client.producer(transactional_id=name) as producer:
                for _ in range(12):
                    await Application(client, rng, processed, mode).run(producer)

        await asyncio.gather(member("a"), member("b"))
        await asyncio.sleep(1)
        async with client.consumer("results", start="earliest", until="end", isolation="read_committed") as results:
            processed.update([tuple(map(int, record.value.split())) async for record in results])
        offsets = await client.admin.groups.offsets("g")
        committed = {(name.partition, offset) for name, one in offsets.items() for offset in range(one.offset)}
        assert len(committed) > 10
        assert sorted(committed - processed) == []

    backups.play(script, seed=seed)
