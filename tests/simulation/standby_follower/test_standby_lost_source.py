"""A source that returns with its cluster ID, but without its disks."""

import logging

import pytest
from support.sim.backups import send
from support.sim.standby_pair import Side, play

from logcluster.apps.standby import ClusterSource
from logcluster.model.errors import StandbyRefused
from logcluster_sim.world import World, WorldOptions


async def with_empty_twin(side, script):
    """Run `script(twin)` on a new cluster that has the ID of another."""
    options = WorldOptions(brokers=1, cluster_id=side.world.options.cluster_id, node_prefix="twin")
    world = World(side.world.seed + 1, options, beside=side.world)
    await world.start()
    async with world.connect(side.world.driver) as client:
        await script(Side(world, client))


async def copied_topic(primary, standby):
    await primary.admin.create_topic("orders", partitions=1)
    await send(primary.client, "orders", [b"a", b"b"])
    await standby.follow_once(primary)


@pytest.mark.parametrize("is_recreated", [False, True])
def test_the_copies_outlive_a_source_that_returns_empty(is_recreated):
    async def script(primary, standby):
        async def follow(twin):
            if is_recreated:
                await twin.admin.create_topic("orders", partitions=1)
            with pytest.raises(StandbyRefused, match="may have lost its data"):
                await standby.follow_once(twin)
            with pytest.raises(StandbyRefused, match="may have lost its data"):
                await standby.promote(twin)

        await copied_topic(primary, standby)
        await with_empty_twin(primary, follow)
        await standby.promote()
        await send(standby.client, "orders", [b"c"])
        assert await standby.committed("orders") == [b"a", b"b", b"c"]

    play(script)


def test_a_demoted_primary_keeps_its_topics_from_an_empty_successor_until_told_otherwise():
    async def script(primary, standby):
        async def follow(twin):
            with pytest.raises(StandbyRefused, match="may have lost its data"):
                await primary.follow_once(twin)
            assert await primary.committed("orders") == [b"a", b"b"]
            await primary.follow_once(twin, recopy=["*"])
            assert await primary.logs() == {}

        await copied_topic(primary, standby)
        await standby.promote(primary)
        await with_empty_twin(standby, follow)

    play(script)


def test_a_source_that_went_back_in_time_costs_no_newer_topic(monkeypatch):
    async def script(primary, standby):
        await copied_topic(primary, standby)
        older = await ClusterSource(primary.client).cut(discard)
        await send(primary.client, "orders", [b"c"])
        await primary.admin.create_topic("newer", partitions=1)
        await send(primary.client, "newer", [b"only here"])
        await standby.follow_once(primary)

        async def cut(self, write_section):
            return older

        monkeypatch.setattr(ClusterSource, "cut", cut)
        with pytest.raises(StandbyRefused, match="no longer has topic 'newer'"):
            await standby.follow_once(primary)
        await standby.promote()
        assert await standby.committed("newer") == [b"only here"]
        assert await standby.committed("orders") == [b"a", b"b", b"c"]

    async def discard(name, parts):
        async for _ in parts:
            pass

    play(script)


def test_new_topics_are_followed_after_the_metadata_of_the_source_went_back():
    async def script(primary, standby):
        await standby.follow_once(primary)
        async with primary.world.connect(primary.world.driver) as other:
            await other.admin.create_topic("orders", partitions=1)
            await send(other, "orders", [b"a"])
        primary.client._open().cache.metadata_offset += 1_000_000  # as seen before the source lost its disks
        await standby.follow_once(primary)
        assert await standby.committed("orders") == [b"a"]

    play(script)


def test_the_follower_logs_each_topic_that_it_deletes(monkeypatch):
    async def script(primary, standby):
        await copied_topic(primary, standby)
        await primary.admin.delete_topic("orders")
        await standby.follow_once(primary)

    lines = []
    monkeypatch.setattr(
        logging.getLogger("logcluster.standby"), "warning", lambda text, *args: lines.append(text % args)
    )
    play(script)
    assert sum("deleted topic 'orders'" in line for line in lines) == 1
