"""A source that is rolled back to a cold copy, where the standby's last batch cannot be compared."""

import pytest
from support.sim.backups import EAGER, send, until_removed
from support.sim.standby_pair import play

from logcluster.apps.standby import ClusterSource, cluster_source, tracks
from logcluster.model.errors import NotReady, StandbyDiverged
from logcluster.record.header import read_header

COMPACTED = {"cleanup.policy": "compact", "segment.ms": 1_000, "min.cleanable.dirty.ratio": 0.01}


class Follower:
    """Follows only during `catch_up`. In between it is stopped, or it runs and cannot reach the source."""

    def __init__(self, primary, standby, is_running):
        self.primary, self.standby, self.is_cut_off = primary, standby, False
        self.task = standby.start_follower(primary, wrap=self.wrap)[1] if is_running else None

    def wrap(self, source):
        def gated(method):
            async def call(*arguments, **options):
                if self.is_cut_off:
                    raise NotReady("cut off")
                return await method(*arguments, **options)

            return call

        source.fetch, source.cut = gated(source.fetch), gated(source.cut)
        return source

    async def catch_up(self):
        if self.task is None:
            await self.standby.follow_once(self.primary)
            return
        self.is_cut_off = False
        await self.primary.world.sleep_ms(3_000)
        self.is_cut_off = True
        if self.task.done():
            raise self.task.result()


async def restart(primary, copy=None):
    """Restart the source, from `copy` if that is given, and return a cold copy."""
    node = primary.world.nodes[0]
    await node.stop()
    if copy is not None:
        node.restore_disk(copy, with_quorum=True)
    copy = node.copy_disk()
    node.start()
    await primary.world.sleep_ms(5_000)
    return copy


async def write(primary, *segments):
    """Write a batch for each letter, which is its key."""
    async with primary.client.producer(idempotent=False) as producer:
        for keys in segments:
            for key in keys:
                await producer.send("a", key.encode(), key=key.encode())
            await primary.world.sleep_ms(1_500)


async def check(follower, is_rolled_back):
    primary, standby = follower.primary, follower.standby
    if is_rolled_back:
        with pytest.raises(StandbyDiverged, match="other records"):
            await follower.catch_up()
        await standby.follow_once(primary, recopy=["a"])
    else:
        await follower.catch_up()
    assert set(await standby.committed("a")) == set(await primary.committed("a"))


@pytest.mark.parametrize("is_running", [False, True], ids=["restarted", "running"])
@pytest.mark.parametrize("is_rolled_back", [False, True], ids=["continued", "rolled back"])
def test_a_rollback_is_noticed_if_the_last_batch_was_compacted(is_rolled_back, is_running):
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1, config=COMPACTED)
        await write(primary, "b")
        copy, follower = await restart(primary), Follower(primary, standby, is_running)
        await write(primary, "okk")
        await follower.catch_up()
        await restart(primary, copy if is_rolled_back else None)
        await write(primary, "n" + "k" * 9, "z")
        await until_removed(primary.world, primary.client, "a", 3)
        await check(follower, is_rolled_back)

    play(script, settings=EAGER)


@pytest.mark.parametrize("is_running", [False, True], ids=["restarted", "running"])
@pytest.mark.parametrize("is_rolled_back", [False, True], ids=["continued", "rolled back"])
def test_a_rollback_is_noticed_if_the_standby_has_no_record_left(is_rolled_back, is_running):
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        copy = await restart(primary)
        await send(primary.client, "a", [b"old"] * 2)
        await primary.admin.delete_records({("a", 0): 2})
        follower = Follower(primary, standby, is_running)
        await follower.catch_up()
        await restart(primary, copy if is_rolled_back else None)
        await send(primary.client, "a", [b"1", b"2", b"3"])
        await check(follower, is_rolled_back)

    play(script)


def test_nothing_is_skipped_if_the_source_has_deleted_all_offsets_that_it_reused():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        copy = await restart(primary)
        await send(primary.client, "a", [b"old"] * 2)
        await standby.follow_once(primary)
        await restart(primary, copy)
        await send(primary.client, "a", [b"1", b"2", b"3"])
        await primary.admin.delete_records({("a", 0): 2})
        await standby.follow_once(primary)
        assert await standby.logs() == await primary.logs()

    play(script)


def test_staged_batches_that_cannot_be_compared_are_fetched_again(monkeypatch):
    original, offsets = ClusterSource.fetch, []

    async def fetch(self, *arguments, **options):
        responses = await original(self, *arguments, **options)
        found = [read_header(one.batches).base_offset for one in responses if one.batches]
        offsets.extend(found)
        if found == [3] and offsets.count(3) == 1:
            raise NotReady("cut off")
        return responses

    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        await standby.follow_once(primary)
        async with primary.client.producer(transactional_id="t") as producer:
            for value in [b"1", b"2", b"3"]:
                async with producer.transaction() as transaction:
                    await transaction.send("a", value)
        await primary.world.sleep_ms(500)
        await standby.follow_once(primary)
        assert offsets.count(1) == 2
        assert await standby.logs() == await primary.logs()

    monkeypatch.setattr(cluster_source, "PARTITION_SIZE_BYTES", 1)
    monkeypatch.setattr(ClusterSource, "fetch", fetch)
    monkeypatch.setattr(tracks, "is_same_batch", lambda first, second: None)
    play(script)
