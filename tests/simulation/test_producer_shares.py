"""A user with many short-lived producers, beside a second user who must not notice."""

import pytest
from support.sim.teams import with_teams

from logcluster.core.replication import producer_budget
from logcluster.model.errors import LogClusterError


@pytest.fixture(autouse=True)
def _short_times(monkeypatch):
    monkeypatch.setattr(producer_budget, "IDLE_MS_MIN", 15_000)


async def send_once(client, value, timeout_ms=1_000):
    async with client.producer(delivery_timeout_ms=timeout_ms) as producer:
        await producer.send("events", value)


@with_teams(**{"pools.producers_bytes_max": 8 * producer_budget.ENTRY_BYTES})
async def test_new_producers_wait_at_their_users_share_until_idle_ones_expire(teams):
    await teams.root.admin.create_topic("events", partitions=1)
    context = teams.nodes[0].node.context
    async with teams.ann.producer() as running:
        await running.send("events", b"first")
        for _ in range(3):
            await send_once(teams.ann, b"ann")
        with pytest.raises(LogClusterError, match="producers_bytes_max"):
            await send_once(teams.ann, b"refused")
        assert context.pools.refusals["pools.producers_bytes_max"]
        await running.send("events", b"running")
        await send_once(teams.bob, b"bob")
        await send_once(teams.ann, b"patient", 60_000)
    assert await teams.values("events") == [b"first", *[b"ann"] * 3, b"running", b"bob", b"patient"]
    assert context.pools["producers"].held_by("bob") == producer_budget.ENTRY_BYTES


@with_teams(**{"pools.producers_bytes_max": 8 * producer_budget.ENTRY_BYTES})
async def test_a_transaction_does_not_wait_for_its_timeout_at_a_full_share(teams):
    await teams.root.admin.create_topic("events", partitions=1)
    for _ in range(4):
        await send_once(teams.ann, b"first")
    async with (
        teams.ann.producer(transactional_id="shop", transaction_timeout_ms=3_000) as producer,
        producer.transaction() as transaction,
    ):
        await transaction.send("events", b"second")
    assert not teams.nodes[0].node.context.pools.refusals["pools.producers_bytes_max"]
