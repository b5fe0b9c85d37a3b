"""A small data directory with something of everything, and how its contents are read back through a client.

Run as a program, it writes the directory with whatever version of the package is installed, for
`scripts/record-release`; `tests/e2e/test_released_versions.py` opens it with the version of today and compares.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

from compatibility import endings

from logcluster.testing import Cluster

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
CLUSTER_ID = "stored-data"
SETTINGS = {"data": {"segment_bytes_max": 16_384, "checkpoint_interval_ms": 3_600_000}}
"""Without a checkpoint, the journal keeps all of its entries."""


async def write(directory: Path, ending: str) -> dict[str, Any]:
    """Fill a new cluster of one broker below `directory`, end it, and return what it held."""
    cluster = Cluster(brokers=1, directory=directory, settings=endings.settings_for(ending, SETTINGS))
    cluster.cluster_id = CLUSTER_ID
    async with cluster, cluster.client() as client:
        await fill(client)
        contents = await read(client)
        await endings.prepare(ending, cluster.bootstrap)
        await (cluster.kill(0) if endings.is_kill(ending) else cluster.stop(0))
    return contents


async def fill(client: Any) -> None:
    """Topics with every codec, keys, headers, tombstones and rolled segments; a deleted topic; commits of a group."""
    one = {"partitions": 1, "replication_factor": 1}
    await client.admin.create_topic("codecs", partitions=2, replication_factor=1, config={"retention.ms": "-1"})
    await client.admin.create_topic("segments", **one, config={"segment.bytes": "1048576", "retention.ms": "-1"})
    await client.admin.create_topic("short-lived", **one)
    for codec in CODECS:
        async with client.producer(compression=codec) as producer:
            for number in range(4):
                key = b"key-%d" % number
                await producer.send(
                    "codecs", f"{codec} {number} äöü".encode() * 20, key=key, headers=[("codec", codec.encode())]
                )
            await producer.send("codecs", None, key=b"key-0", timestamp_ms=1_700_000_000_000)
    async with client.producer(compression="none") as producer:
        for number in range(12):
            await producer.send("segments", b"%04d" % number * 1_000)
        await producer.send("short-lived", b"gone soon")
    await client.admin.delete_topic("short-lived")
    async with client.consumer("codecs", group="readers", max_records=7) as consumer:
        async for _ in consumer:
            pass


async def read(client: Any) -> dict[str, Any]:
    """Everything a client can see: topics with settings and records, and the groups' offsets."""
    contents: dict[str, Any] = {"topics": {}, "groups": {}}
    for name, topic in sorted((await client.admin.list_topics()).items()):
        config = await client.admin.describe_config(name)
        records = []
        async with client.consumer(name, start="earliest", until="end") as consumer:
            async for record in consumer:
                headers = [[name, None if value is None else value.decode()] for name, value in record.headers]
                value = None if record.value is None else record.value.decode()
                key = None if record.key is None else record.key.decode()
                records.append([record.partition, record.offset, record.timestamp_ms, key, value, headers])
        contents["topics"][name] = {
            "partitions": len(topic.partitions),
            "config": {entry.key: entry.value for entry in config.values() if not entry.is_default},
            "records": sorted(records, key=lambda found: found[:2]),
        }
    for listing in await client.admin.groups.list():
        offsets = await client.admin.groups.offsets(listing.group)
        contents["groups"][listing.group] = sorted(
            [item.topic, item.partition, item.offset] for item in offsets.values()
        )
    return contents


if __name__ == "__main__":
    target = Path(sys.argv[1])
    print(json.dumps(asyncio.run(write(target, sys.argv[2])), ensure_ascii=False))
