"""One user's groups, transactions and topics stop at a share, also after a restart, and leave room for another user."""

from contextlib import AsyncExitStack
from unittest import mock

import pytest
from support.sim.teams import with_teams

from logcluster.broker.requests import pools as pools_module
from logcluster.model.errors import LimitExceeded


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
