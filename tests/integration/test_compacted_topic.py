"""A compacted topic of a real cluster keeps the newest value of each key, whoever leads."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from logcluster.model.errors import InvalidRecord
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]

SETTINGS = {
    "broker": {"compaction_check_interval_ms": 200},
    "data": {"segment_bytes_max": 20_000, "checkpoint_interval_ms": 200},
}
KEYS = 25
PADDING = b"." * 300


def passes(cluster: Cluster, broker_id: int) -> list[dict[str, Any]]:
    """What a broker said of the logs it has compacted."""
    text = cluster.node(broker_id).log_path.read_text(encoding="utf-8")
    lines = [json.loads(line) for line in text.splitlines() if '"log_compacted"' in line and line.endswith("}")]
    return [line for line in lines if line["partition"] == "profiles-0"]


async def read_all(client: Any) -> list[Any]:
    """Every record from the start up to what is the end now."""
    async with client.consumer("profiles", start="earliest", until="end") as consumer:
        return [record async for record in consumer]


async def wait_until_compacted(cluster: Cluster, broker_ids: list[int], offset: int) -> None:
    async with asyncio.timeout(60):
        while not all(any(line["end_offset"] > offset for line in passes(cluster, broker)) for broker in broker_ids):
            await asyncio.sleep(0.1)


async def test_the_newest_value_of_each_key_survives_compaction_and_failover() -> None:
    newest: dict[bytes, int] = {}
    async with Cluster(brokers=3, settings=SETTINGS) as cluster, cluster.client() as client:
        await client.admin.create_topic(
            "profiles",
            partitions=1,
            replication_factor=3,
            config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.1", "segment.bytes": "1048576"},
        )

        async def update(first: int, count: int) -> None:
            async with client.producer(linger_ms=0) as producer:
                for number in range(first, first + count):
                    key = b"user-%d" % (number % KEYS)
                    await producer.send("profiles", b"%d" % number + PADDING, key=key)
                    newest[key] = number

        await update(0, 600)
        await wait_until_compacted(cluster, cluster.broker_ids, 300)
        dead = await cluster.leader_of("profiles", 0)
        await cluster.kill(dead)
        await update(600, 300)
        survivors = [broker_id for broker_id in cluster.broker_ids if broker_id != dead]
        await wait_until_compacted(cluster, survivors, 700)
        records = await read_all(client)
        assert {record.key: int(record.value.split(b".")[0]) for record in records} == newest
        assert len(records) < 400, "most of what is outdated is gone"
        offsets = [record.offset for record in records]
        assert offsets == sorted(set(offsets))
        assert all(int(record.value.split(b".")[0]) == record.offset for record in records)
        with pytest.raises(InvalidRecord, match="without a key"):
            async with client.producer() as producer:
                await producer.send("profiles", b"nobody's")

        await cluster.start(dead)
        others = [broker_id for broker_id in survivors if broker_id != await cluster.leader_of("profiles", 0)]
        await wait_until_compacted(cluster, [dead], 700)
        await cluster.kill(others[0])
        assert {record.key: int(record.value.split(b".")[0]) for record in await read_all(client)} == newest
