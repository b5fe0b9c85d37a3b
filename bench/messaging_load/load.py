"""The load generator of bench/messaging.py for the Python client; see main.go."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections import Counter

import logcluster
from logcluster.client.client import Client

FLAGS = dict(argument[1:].split("=") for argument in sys.argv[1:-2])
TOPIC, RECORDS, WARM_UP = FLAGS["topic"], int(FLAGS["records"]), int(FLAGS["warm-up"])


async def send(client: Client, count: int) -> float:
    value, keys = os.urandom(int(FLAGS["size"])), [b"customer-%d" % n for n in range(int(FLAGS["keys"]))] or [None]
    async with client.producer(compression="none") as producer:
        start = time.perf_counter()
        await producer.send_many(TOPIC, ((keys[number % len(keys)], value) for number in range(count)))
    return start


async def subscribe(client: Client, count: int) -> float:
    start, following = 0.0, Counter[int]()
    async with client.consumer(TOPIC, group=TOPIC, start="earliest") as consumer:
        async for record in consumer:
            start = start or time.perf_counter()
            if record.offset != following[record.partition]:
                raise RuntimeError(f"partition {record.partition} is out of order at offset {record.offset}")
            following[record.partition] += 1
            if not (count := count - 1):
                break
    return start


async def work(client: Client, step: str, count: int) -> float:
    start = 0.0

    async def handle(_job: object) -> None:
        nonlocal start, count
        start = start or time.perf_counter()
        if not (count := count - 1):
            queue.stop()

    async with client.queue(TOPIC, group=f"{TOPIC}-{step}") as queue:
        await queue.process(handle, concurrency=int(step.removeprefix("work-")))
    return start


def report(count: int, start: float) -> None:
    print(json.dumps({"records": count, "seconds": time.perf_counter() - start}), flush=True)


async def main() -> None:
    total = WARM_UP + RECORDS
    async with logcluster.connect(sys.argv[-1]) as client:
        report(WARM_UP, await send(client, WARM_UP))
        while step := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if step == "send":
                report(RECORDS, await send(client, RECORDS))
            else:
                report(total, await (subscribe(client, total) if step == "subscribe" else work(client, step, total)))


asyncio.run(main())
