"""A consumer that cannot make progress says why, names a way out that works, and resumes by itself where it can."""

from __future__ import annotations

import re

import pytest
from support.cluster.group_scene import Scene, play

from logcluster.model.errors import GroupMaxSizeReached, OffsetOutOfRange


def test_a_full_group_is_an_immediate_error_and_the_consumer_joins_when_there_is_room() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(1)
        second = scene.consumer()
        async with scene.consumer() as first:
            await first.read(1)
            await first.commit()
            await second.__aenter__()
            with pytest.raises(GroupMaxSizeReached) as caught:
                await second.read(1, timeout_ms=500)
            assert caught.value.definite
        await scene.write(1)
        await scene.sleep(2_000)
        assert [record.offset for record in await second.read(1, timeout_ms=5_000)] == [1]
        await second.close()

    play(work, groups__members_max=1)


def test_a_long_outage_is_logged_and_so_is_its_end(caplog: pytest.LogCaptureFixture) -> None:
    async def work(scene: Scene) -> None:
        facts = await scene.client.admin.create_topic("single", partitions=1, replication_factor=1)
        node = scene.world.nodes[facts.partitions[0].replicas[0]]
        async with scene.client.consumer("single", max_wait_ms=500) as consumer:
            node.keep_down = True
            node.crash()
            await consumer.read(1, timeout_ms=5_000)
            assert "cannot read" not in caplog.text, "a failover is not worth a warning"
            await consumer.read(1, timeout_ms=15_000)
            assert caplog.text.count("cannot read single-0") == 1
            node.start()
            await consumer.read(1, timeout_ms=10_000)
            assert "can read single-0 again" in caplog.text

    play(work)


def test_the_hint_for_a_committed_offset_that_is_gone_works() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(1)
        async with scene.consumer() as consumer:
            await consumer.read(1)
        await scene.write(1)
        await scene.write(1)
        await scene.client.admin.delete_records({("orders", 0): 2})
        async with scene.consumer() as consumer:
            with pytest.raises(OffsetOutOfRange) as caught:
                await consumer.read(1, timeout_ms=10_000)
        assert "`logcluster group reset billing --topic orders:0 --to +0`" in caught.value.hint
        (policy,) = re.findall(r'on_out_of_range="(\w+)"', caught.value.hint)
        async with scene.consumer(on_out_of_range=policy) as consumer:
            assert [record.offset for record in await consumer.read(1, timeout_ms=10_000)] == [2]

    play(work)
