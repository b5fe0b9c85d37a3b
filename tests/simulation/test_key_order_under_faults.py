"""Producers write and workers settle while partitions are added and nodes fail. Every key keeps its order (P7)."""

import asyncio
from contextlib import suppress
from itertools import groupby

import pytest
from support.sim import backups

from logcluster.model.errors import InvalidPartitions, LogClusterError

KEYS = [b"account-%d" % number for number in range(12)]
COUNTS = (3, 5, 6)


async def fail_one_node(world, rng):
    node = rng.choice(list(world.nodes.values()))
    kind = rng.choice(["crash", "power loss", "pause", "isolation"])
    if kind == "pause":
        node.pause()
    elif kind == "isolation":
        for other in world.nodes.values():
            if other is not node:
                world.cut(node.name, other.name)
                world.cut(other.name, node.name)
    else:
        node.crash(power_loss=kind == "power loss")
    await world.sleep_ms(rng.choice([100, 2_000, 8_000]))
    world.heal_all()
    if kind == "pause":
        node.resume()
    elif kind != "isolation":
        node.start()


async def expand(world, client, rng, count):
    """The fault begins within a few round trips of the change."""

    async def fail():
        await world.sleep_ms(rng.randint(0, 30))
        await fail_one_node(world, rng)

    fault = asyncio.create_task(fail())
    await world.sleep_ms(rng.randint(0, 20))
    while True:
        try:
            await client.admin.create_partitions("t", count)
            break
        except InvalidPartitions:  # an attempt without a response has taken effect
            break
        except LogClusterError:
            await world.sleep_ms(200)
    await fault


async def write(world, rng, keys, is_over):
    """Return the number of values that each key has."""
    sends, count = [], 0
    async with world.connect(world.driver) as client, client.producer() as producer:
        while not is_over():
            sends += [producer.send_nowait("t", b"%d" % count, key) for key in keys]
            count += 1
            await world.sleep_ms(rng.choice([1, 5, 20, 200]))
        await asyncio.gather(*sends)
    return dict.fromkeys(keys, count)


async def work(world, rng, delivered, counts):
    async with world.connect(world.driver) as client, client.queue("t", group="bank", ordered="key") as queue:
        while any(count - 1 not in delivered[key] for key, count in counts.items()):
            jobs = await queue.read(100, timeout_ms=500)
            for job in jobs:
                delivered[job.key].append(int(job.value))
            await world.sleep_ms(rng.choice([0, 0, 20]))
            with suppress(LogClusterError):  # the jobs are then delivered again
                await queue.ack(jobs)


@pytest.mark.parametrize("seed", range(3))
def test_keys_keep_their_order(seed):
    async def script(world, client):
        rng = world.stream("test")
        await client.admin.create_topic("t", partitions=2, replication_factor=3)

        async def expand_repeatedly():
            for count in COUNTS:
                await world.sleep_ms(rng.choice([50, 1_000]))
                await expand(world, client, rng, count)
            await world.sleep_ms(500)

        changes = asyncio.create_task(expand_repeatedly())
        first, second = await asyncio.gather(*(write(world, rng, KEYS[at::2], changes.done) for at in range(2)))
        await changes
        assert len((await client.admin.describe_topic("t")).partitions) == COUNTS[-1]

        counts, delivered = first | second, {key: [] for key in KEYS}
        workers = asyncio.gather(*(work(world, rng, delivered, counts) for _ in range(2)))
        while not workers.done():
            await fail_one_node(world, rng)
            await world.sleep_ms(rng.choice([1_000, 5_000]))
        await workers
        for key, values in delivered.items():
            assert [value for value, _ in groupby(values)] == list(range(counts[key])), key

    backups.play(script, seed=seed, brokers=3)
