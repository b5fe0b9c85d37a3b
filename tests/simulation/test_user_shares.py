"""What one user holds through the native API stops at a share, and leaves room for another user."""

import asyncio
from contextlib import AsyncExitStack
from unittest import mock

import pytest
from support.sim.teams import ANN, BOB, with_teams

from logcluster.broker.requests import pools as pools_module
from logcluster.broker.requests.fetch import FetchPartition
from logcluster.core.coordinators.groups.requests import CommitItem, CommitOffsets
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LimitExceeded, LogClusterError
from logcluster.node.components.groups import Groups


def pools_of(teams, broker_id=0):
    return teams.nodes[broker_id].node.context.pools


async def restart(teams):
    for node in teams.nodes.values():
        node.crash()
    await teams.world.sleep_ms(100)
    for node in teams.nodes.values():
        node.start()
    await teams.world.sleep_ms(6_000)


@with_teams(**{"pools.groups_bytes_max": 20_000})
async def test_groups(teams):
    await teams.root.admin.create_topic("t", partitions=1)
    async with teams.root.producer() as producer:
        await producer.send("t", b"v")
    async with AsyncExitStack() as stack:

        async def join(client, group):
            consumer = await stack.enter_async_context(client.consumer("t", group=group, start="earliest"))
            assert len(await consumer.read(1, timeout_ms=5_000)) == 1
            return consumer

        first, _ = await join(teams.ann, "a"), await join(teams.ann, "b")
        await restart(teams)
        with mock.patch.object(pools_module, "log") as log, pytest.raises(LimitExceeded):
            await join(teams.ann, "c")
        log.warning.assert_called_once_with("limit_reached", limit="pools.groups_bytes_max", principal="ann", total=1)
        await first.commit()
        await join(teams.bob, "d")
    assert pools_of(teams)["groups"].used_bytes == 0


@with_teams(**{"pools.transactions_bytes_max": 8_000})
async def test_transactions(teams):
    await teams.root.admin.create_topic("t", partitions=1)

    async def begin(stack, client, name):
        producer = await stack.enter_async_context(client.producer(transactional_id=name))
        await (await stack.enter_async_context(producer.transaction())).send("t", name.encode())

    async with AsyncExitStack() as stack:
        await begin(stack, teams.ann, "a")
        await begin(stack, teams.ann, "b")
        await restart(teams)
        with pytest.raises(LimitExceeded):
            async with AsyncExitStack() as refused:
                await begin(refused, teams.ann, "c")
        await begin(stack, teams.bob, "d")
    assert await teams.values("t", after_ms=3_000) == [b"a", b"b", b"d"]
    assert pools_of(teams)["transactions"].used_bytes == 0


@with_teams(brokers=3, **{"broker.replicas_per_user_max": 4, "quorum.snapshot_interval_entries": 10})
async def test_topics(teams):
    ann = teams.ann.admin
    await ann.create_topic("a", partitions=3)
    for number in range(10):
        await ann.alter_topic("a", {"retention.ms": str(10_000 + number)})
    await restart(teams)
    with pytest.raises(LimitExceeded):
        await ann.create_topic("b", partitions=2)
    with pytest.raises(LimitExceeded):
        await ann.create_partitions("a", 5)
    assert sum(pools_of(teams, one).refusals["broker.replicas_per_user_max"] for one in teams.nodes) == 2
    await teams.bob.admin.create_topic("c", partitions=4)
    await teams.root.admin.create_topic("d", partitions=5)
    await ann.delete_topic("a")
    await ann.create_topic("b", partitions=4)


@with_teams(**{"pools.connection_buffers_bytes_max": 4_000_000, "data.tail_cache_bytes_max": 0})
async def test_concurrent_fetches_get_smaller_responses(teams):
    await teams.root.admin.create_topic("t", partitions=1)
    async with teams.root.producer(compression="none") as producer:
        for _ in range(8):
            await producer.send("t", bytes(100_000))

    async def count_batches(fetched):
        return len(fetched.batches) // 100_000, len(fetched.batches)

    async def fetch_all():
        fetch, items = teams.nodes[0].node.context.fetch.fetch, [FetchPartition("t", 0, 0)]
        return await asyncio.gather(*(fetch(caller, items, count_batches) for caller in (ANN, ANN, ANN, BOB)))

    assert await teams.on(0, fetch_all()) == [[8], [1], [1], [8]]
    assert pools_of(teams)["connection_buffers"].used_bytes == 0


@with_teams(**{"listeners.connections_max": 20})
async def test_lane_connections(teams):
    lane = teams.nodes[0].node.listeners.lane
    async with AsyncExitStack() as stack:
        with pytest.raises(LogClusterError, match="connection limit"):
            for _ in range(20):
                await stack.enter_async_context(await teams._client("ann"))
        assert pools_of(teams).refusals["listeners.connections_max"]
        for _ in range(2):  # sockets that never log in take the remaining slots
            silent = mock.Mock()
            silent.fail.side_effect = lambda _error, silent=silent: lane.slots.left(silent)
            lane.slots.arrived(silent)
        assert lane.slots.clients == 20
        await (await stack.enter_async_context(await teams._client("bob"))).admin.list_topics()


@with_teams()
async def test_a_running_worker_outlasts_a_full_pool(teams):
    await teams.root.admin.create_topic("t", partitions=1)
    async with teams.ann.queue("t", group="g") as queue:
        assert await queue.read(1, timeout_ms=1_000) == []
        teams.nodes[0].crash()
        with mock.patch.object(Pool, "fits", return_value=False):
            await teams.world.sleep_ms(100)
            teams.nodes[0].start()
            assert await queue.read(1, timeout_ms=10_000) == []
        assert pools_of(teams).refusals["pools.queue_workers_bytes_max"]
        async with teams.root.producer() as producer:
            await producer.send("t", b"job")
        assert len(await queue.read(1, timeout_ms=10_000)) == 1


@with_teams(**{"groups.cache_keys_max": 60})
async def test_idle_groups_leave_the_cache_by_their_size(teams):
    await teams.root.admin.create_topic("t", partitions=1)
    groups = teams.nodes[0].node.components.require(Groups)
    await teams.on(0, groups.host.locate(["g"]))
    items = (CommitItem(topic="t", topic_id=None, partition=0, offset=0, metadata="😀" + "m" * 4_000),)
    for name in "abcdef":
        await teams.world.sleep_ms(1_000)
        request = CommitOffsets(group=name, member_id=None, member_epoch=-1, items=items)
        await teams.on(0, groups.host.commit(request, timeout_ms=5_000))
    assert [list(shard.held) for shard in groups.runtime.shards] == [["d", "e", "f"]]
