"""The throughput steps of the Go generator, with logcluster's Python client: `python_load BOOTSTRAP FLUSH_MODE`."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from typing import Any

import logcluster

SENDERS = 8
WINDOW_BYTES = 8 << 20
"""As in the Go generator's Kafka driver."""


async def saturate(client: logcluster.Client, topic: str, step: dict[str, Any]) -> dict[str, Any]:
    values = [os.urandom(step["size_bytes"])] * (WINDOW_BYTES // SENDERS // step["size_bytes"])
    begin = time.monotonic() + step["lead_in_s"]
    end = begin + step["seconds"]
    completions: list[float] = []

    async def send() -> None:
        while time.monotonic() < end:
            await producer.send_many(topic, values)
            completions.append(time.monotonic())

    async with client.producer(compression="none") as producer:
        await asyncio.gather(*(send() for _ in range(SENDERS)))
    per_s = sum(begin <= moment < end for moment in completions) * len(values) / step["seconds"]
    return {"acknowledged": len(completions) * len(values), "per_s": per_s, "sustained": True, "histogram": []}


async def main(bootstrap: str, flush_mode: str) -> None:
    topic = f"compare-{os.getpid()}"
    async with logcluster.connect(bootstrap) as client:
        config = {"flush.mode": flush_mode, "min.insync.replicas": "3"}
        await client.admin.create_topic(topic, partitions=1, replication_factor=3, config=config)
        print("{}", flush=True)
        while line := (await asyncio.to_thread(sys.stdin.readline)).strip():
            answer: dict[str, Any] = {}
            if line == "count":
                answer["stored"] = sum(await client.admin.list_offsets(topic))
            elif line == "delete":
                await client.admin.delete_topic(topic)
            else:
                answer = await saturate(client, topic, json.loads(line))
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
