"""A source whose log starts inside a batch."""

import asyncio

import pytest
from support.sim.backups import EAGER, send
from support.sim.standby_pair import play, with_standby
from support.sim.tiered_cluster import play_tiered, values

COMPACTED = {"cleanup.policy": "compact,delete", "segment.ms": 500, "min.cleanable.dirty.ratio": 0.01}


async def send_batches(client, topic, count, *, is_transactional=False):
    """Write batches of ten records. Only the first and the last of each have keys that are not used again."""
    async with client.producer(transactional_id=topic if is_transactional else None, linger_ms=50) as producer:

        async def write(sender):
            for _ in range(count):
                end = (await client.admin.list_offsets(topic, "latest"))[0]
                keys = [b"first%d" % end, *[b"k"] * 8, b"last%d" % end]
                await asyncio.gather(*[sender.send_nowait(topic, b"%d" % n, key) for n, key in enumerate(keys, end)])

        if not is_transactional:
            return await write(producer)
        async with producer.transaction() as transaction:
            await write(transaction)


async def assert_same(standby, primary):
    logs = await primary.logs()
    assert await standby.logs() == logs
    for topic, _ in logs:
        assert await standby.committed(topic) == await primary.committed(topic) != []


@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_log_start_inside_a_batch_is_copied_wherever_the_standby_ends(is_transactional):
    copied_batches = {"new": 0, "behind": 1, "at": 2, "across": 3, "beyond": 4}

    async def script(primary, standby):
        for topic, count in copied_batches.items():
            await primary.admin.create_topic(topic, partitions=1)
            await send_batches(primary.client, topic, count, is_transactional=is_transactional)
        await standby.follow_once(primary, exclude=("new",))
        for topic, count in copied_batches.items():
            await send_batches(primary.client, topic, 4 - count, is_transactional=is_transactional)
        await primary.world.sleep_ms(300)
        await primary.admin.delete_records({(topic, 0): 25 for topic in copied_batches})
        for _ in range(2):  # the second follower compares the last batches
            await standby.follow_once(primary)
            await assert_same(standby, primary)
        async with standby.following(primary):
            await primary.admin.delete_records({(topic, 0): 35 for topic in copied_batches})
            await standby.caught_up()
        await standby.promote(primary)
        await assert_same(standby, primary)

        await send_batches(standby.client, "new", 2, is_transactional=is_transactional)
        await primary.world.sleep_ms(300)
        await standby.admin.delete_records({("new", 0): 55})
        await primary.follow_once(standby)
        await assert_same(primary, standby)

    play(script)


def test_every_replica_of_the_standby_starts_inside_the_batch_of_the_first_copy():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        await send_batches(primary.client, "a", 2)
        await primary.admin.delete_records({("a", 0): 15})
        await standby.follow_once(primary)
        await standby.world.sleep_ms(1_000)
        logs = [node.node.replicas.partition("a", 0).log for node in standby.world.nodes.values()]
        assert [(log.log_start_offset, log.log_end_offset) for log in logs] == [(15, 20)] * 3
        await standby.world.nodes[(await standby.admin.describe_topic("a")).partitions[0].leader_id].stop()
        await standby.promote()
        await assert_same(standby, primary)

    play(script, brokers=3, standby_brokers=3)


def test_a_log_start_inside_a_compacted_batch_is_copied():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1, config=COMPACTED)
        await send_batches(primary.client, "a", 3)
        while b"15" in await primary.committed("a"):
            await primary.world.sleep_ms(1_000)
            await send(primary.client, "a", [b"filler"], key=b"other")
        await primary.admin.delete_records({("a", 0): 15})
        await standby.follow_once(primary)
        start, _, records = (await standby.logs())["a", 0]
        assert (start, records[0][0]) == (15, 19)

    play(script, settings=EAGER)


def test_a_log_start_inside_a_tiered_batch_is_copied():
    async def tiered(cluster):
        async def script(primary, standby):
            await standby.follow_once(primary)
            await assert_same(standby, primary)

        await cluster.create()
        await send_batches(cluster.client, "t", 2)
        await cluster.send(values(9))
        await cluster.wait(lambda: cluster.leader.log.log_start_offset > 20)
        await cluster.client.admin.delete_records({("t", 0): 15})
        await with_standby(cluster.world, script)

    play_tiered(tiered)
