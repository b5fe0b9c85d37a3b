"""Nothing deletes a part of an open transaction (P5)."""

from __future__ import annotations

import random

import pytest
from support.cluster.group_scene import Scene, play

from logcluster.model.errors import ConcurrentTransactions

PADDING = random.Random(1).randbytes(700_000)


def log_starts(scene: Scene, topic: str) -> set[int]:
    """Of all replicas."""
    hosted = [machine.node.replicas.hosted for machine in scene.world.nodes.values() if machine.node is not None]
    return {partitions.partition(topic, 0).log.log_start_offset for partitions in hosted}


@pytest.mark.parametrize("config", [{"retention.ms": "1000"}, {"retention.bytes": "1000"}])
def test_retention_waits_for_an_open_transaction(config: dict[str, str]) -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        await client.admin.create_topic("brief", partitions=1, config={"segment.bytes": "1048576", **config})
        async with client.producer(transactional_id="t") as producer, producer.transaction() as txn:
            for _ in range(3):
                await txn.send("brief", PADDING)
            await scene.sleep(4_000)
            assert log_starts(scene, "brief") == {0}
        await scene.sleep(4_000)
        assert min(log_starts(scene, "brief")) > 0

    play(work, broker__retention_check_interval_ms=500)


def test_delete_records_stops_at_an_open_transaction() -> None:
    async def work(scene: Scene) -> None:
        admin = scene.client.admin
        await scene.write(1)
        async with scene.client.producer(transactional_id="t") as producer, producer.transaction() as txn:
            await txn.send_many("orders", [b"1", b"2"], partition=0)
            assert await admin.delete_records({("orders", 0): None}) == {("orders", 0): 1}
            with pytest.raises(ConcurrentTransactions, match="at or after offset 1,"):
                await admin.delete_records({("orders", 0): 2})
        assert await admin.delete_records({("orders", 0): 2}) == {("orders", 0): 2}

    play(work)
