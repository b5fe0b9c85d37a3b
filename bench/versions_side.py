"""One side of `versions.py`: runs with the code and the interpreter of one version, and does what standard input says.

    versions_side.py cluster        start three brokers, and keep them until the input ends
    versions_side.py load           one slice of work for each line, a JSON object; so is each answer

Except for transactions, it needs only what commit 4217792 offers. Raw calls use each version's `logcluster bench`,
because the client has no public way.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from ratios import processor_s

import logcluster
from logcluster.record.builder import build_batch
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import data_pb2

try:
    from logcluster.cli.bench.workloads import leader_calls, sample_values, trimmed
except ModuleNotFoundError:  # its location before 0.4.0
    from logcluster.cli.bench_work import leader_calls, sample_values, trimmed

PARTITIONS = 6
IN_FLIGHT = 100
BATCH_VALUE_BYTES = 1024
VALUE_BYTES = 100
CHUNK_RECORDS = 20_000
"""What a producer is given at a time; the last acknowledgement of each chunk is waited for."""
READ_RECORDS = 300_000
TRANSACTION_PRODUCERS, TRANSACTION_RECORDS, TRANSACTION_PARTITIONS = 20, 10, 3


async def keep_cluster() -> None:
    """Three brokers; says where they are."""
    async with Cluster(brokers=3, ready_timeout_ms=120_000) as cluster:
        facts = {
            "bootstrap": cluster.bootstrap,
            "pids": [cluster.pid(broker_id) for broker_id in cluster.broker_ids],
            "package": str(Path(logcluster.__file__).resolve().parent),
            "kafka": getattr(cluster, "kafka_bootstrap", "").split(","),
            "amqp": getattr(cluster, "amqp_urls", []),
        }
        print(json.dumps(facts), flush=True)
        await asyncio.to_thread(sys.stdin.read)
        # A clean shutdown would move leaders, and sync data that is about to be deleted.
        await asyncio.gather(*map(cluster.kill, cluster.broker_ids))


class Load:
    """A client of one cluster, and its topics; each method does one kind of work for so many seconds.

    They return how many pieces were done, and how long each took where one came after the other.
    """

    def __init__(self, client: Any, producer: Any, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._transactional: list[Any] = []
        self._client = client
        self._producer = producer
        self._topics: set[tuple[str, str]] = set()
        self._values = trimmed(sample_values(VALUE_BYTES), VALUE_BYTES)
        self._large_values = [os.urandom(BATCH_VALUE_BYTES) for _ in range(2_000)]
        value = trimmed(sample_values(BATCH_VALUE_BYTES), BATCH_VALUE_BYTES)[0]
        self._batch = build_batch([(int(time.time() * 1000), None, value, ())])

    async def _topic(self, name: str, flush_mode: str, partitions: int) -> str:
        """A topic for this kind of work, made when it is first asked for."""
        topic = f"{name}-{flush_mode}-{id(self)}"
        if (name, flush_mode) not in self._topics:
            settings = {"flush.mode": flush_mode}
            await self._client.admin.create_topic(topic, partitions=partitions, replication_factor=3, config=settings)
            self._topics.add((name, flush_mode))
        return topic

    async def batches(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """Produce calls with a batch of one record of 1 KiB, which was built before; many at once."""
        return await self._calls("batches", flush_mode, seconds, PARTITIONS, IN_FLIGHT)

    async def single(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """Send raw produce calls sequentially, and time each one."""
        return await self._calls("single", flush_mode, seconds, 1, 1)

    async def _calls(
        self, name: str, flush_mode: str, seconds: float, partitions: int, in_flight: int
    ) -> tuple[int, list[float]]:
        topic = await self._topic(name, flush_mode, partitions)
        calls = await leader_calls(self._client, topic)
        requests = [
            data_pb2.ProduceRequest(
                acks=data_pb2.ACKS_ALL,
                timeout_ms=30_000,
                partitions=[data_pb2.PartitionProduce(topic=topic, partition=partition, batch=self._batch)],
            )
            for partition in range(partitions)
        ]
        waits: list[float] = []
        end = time.perf_counter() + seconds

        async def work(number: int) -> None:
            call, request = calls[number % partitions], requests[number % partitions]
            while (begin := time.perf_counter()) < end:
                response = await call(request, timeout=30)
                if response.partitions[0].error.code:
                    raise RuntimeError(response.partitions[0].error.message)
                waits.append(time.perf_counter() - begin)

        await asyncio.gather(*[work(number) for number in range(in_flight)])
        return len(waits), waits

    async def send(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """`await producer.send()` with 1 KiB, one after the other."""
        topic = await self._topic("send", flush_mode, 1)
        waits: list[float] = []
        value = bytes(BATCH_VALUE_BYTES)
        end = time.perf_counter() + seconds
        while (begin := time.perf_counter()) < end:
            await self._producer.send(topic, value)
            waits.append(time.perf_counter() - begin)
        return len(waits), waits

    async def produce(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """Records of 100 B, as many as the producer takes."""
        return await self._produce("produce", self._values, flush_mode, seconds)

    async def large(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """Random records of 1 KiB, which do not compress, as many as the producer takes."""
        return await self._produce("large", self._large_values, flush_mode, seconds)

    async def _produce(
        self, name: str, values: list[bytes], flush_mode: str, seconds: float
    ) -> tuple[int, list[float]]:
        topic = await self._topic(name, flush_mode, PARTITIONS)
        chunk = [values[number % len(values)] for number in range(CHUNK_RECORDS)]
        count, end = 0, time.perf_counter() + seconds
        while time.perf_counter() < end:
            await self._producer.send_many(topic, chunk)
            count += CHUNK_RECORDS
        return count, []

    async def consume(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """Records of 100 B in batches, from the beginning of a topic to its end, and again."""
        topic = await self._topic("consume", flush_mode, PARTITIONS)
        count, end = 0, time.perf_counter() + seconds
        while time.perf_counter() < end:
            begin = count
            async with self._client.consumer(topic, start="earliest", until="latest") as consumer:
                async for batch in consumer.batches():
                    count += len(batch)
            if count - begin != READ_RECORDS:
                raise RuntimeError(f"read {count - begin} of {READ_RECORDS} records")
        return count, []

    async def transactions(self, flush_mode: str, seconds: float) -> tuple[int, list[float]]:
        """The first call sets the flush mode, also that of the cluster's coordinators."""
        if not self._transactional:
            admin, config = self._client.admin, {"flush.mode": flush_mode}
            await admin.create_topic("transactions", partitions=TRANSACTION_PARTITIONS, config=config)
            for number in range(TRANSACTION_PRODUCERS):
                producer = self._client.producer(transactional_id=f"many-{number}")
                self._transactional.append(await self._stack.enter_async_context(producer))
            await admin.alter_topic("__transaction_state", config)
        value = bytes(VALUE_BYTES)
        waits: list[float] = []
        end = time.perf_counter() + seconds

        async def work(producer: Any) -> None:
            while (begin := time.perf_counter()) < end:
                async with producer.transaction() as transaction:
                    for number in range(TRANSACTION_RECORDS):
                        transaction.send_nowait("transactions", value, partition=number % TRANSACTION_PARTITIONS)
                waits.append(time.perf_counter() - begin)

        await asyncio.gather(*map(work, self._transactional))
        return len(waits), waits

    async def prepare(self, work: str, flush_mode: str, warm_up_s: float) -> None:
        """Make what a slice needs before its time runs."""
        if work == "consume" and (work, flush_mode) not in self._topics:
            topic = await self._topic(work, flush_mode, PARTITIONS)
            values = (self._values[number % len(self._values)] for number in range(READ_RECORDS))
            await self._producer.send_many(topic, values)
        await getattr(self, work)(flush_mode, warm_up_s)


async def measure(load: Load, request: dict[str, Any]) -> dict[str, float]:
    """One slice of work, with the CPU time that the brokers and this process spend on a piece of it."""
    work: Callable[[str, float], Awaitable[tuple[int, list[float]]]] = getattr(load, request["work"])
    await load.prepare(request["work"], request["flush_mode"], request["warm_up_s"])
    brokers_s = processor_s(request["pids"])
    client_s, begin = time.process_time(), time.perf_counter()
    count, waits = await work(request["flush_mode"], request["seconds"])
    elapsed_s, client_s = time.perf_counter() - begin, time.process_time() - client_s
    brokers_s = processor_s(request["pids"]) - brokers_s
    figures = {"per_s": count / elapsed_s, "brokers_us": brokers_s / count * 1e6, "client_us": client_s / count * 1e6}
    return {**figures, "p50_ms": statistics.median(waits) * 1000} if waits else figures


async def serve_load() -> None:
    """Answer each line of the input, with one client for each cluster."""
    loads: dict[str, Load] = {}
    async with AsyncExitStack() as stack:
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            bootstrap = request["bootstrap"]
            if bootstrap not in loads:
                client = await stack.enter_async_context(logcluster.connect(bootstrap))
                producer = client.producer(compression="none")  # the default differs between versions
                loads[bootstrap] = Load(client, await stack.enter_async_context(producer), stack)
            print(json.dumps(await measure(loads[bootstrap], request)), flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the brokers' files are deleted
    asyncio.run({"cluster": keep_cluster, "load": serve_load}[sys.argv[1]]())
