"""Many connections of one user that are each within a request of medium size."""

import asyncio

import pytest
from support.amqp_socket import publish_frames
from support.kafka.kafka_wire import frame
from support.sim.port_broker import clause
from support.sim.port_clients import SERVED, lane_call

from logcluster.model.limits import MIB
from logcluster.rpc import request_budget

SIZE_BYTES = 250_000
REQUESTS = {
    "amqp": publish_frames("none", bytes(SIZE_BYTES)),
    "kafka": frame(18, 0, 1, bytes(SIZE_BYTES)),
    "lane": lane_call(2, bytes(SIZE_BYTES)),
}


@pytest.fixture(autouse=True)
def _few_waiters(monkeypatch):
    monkeypatch.setattr(request_budget, "CROWD_COUNT", 1)
    monkeypatch.setattr("support.sim.port_broker.KAFKA_IDLE_S", 600)


async def begin(broker, user, size_bytes):
    """Send the beginning of a request to a broker that has room for one such request of each user."""
    broker.context.request_budget.resize(3 * MIB // 2)
    client = await broker.session(user)
    client.send(REQUESTS[broker.port][:size_bytes])
    await asyncio.sleep(0.05)
    return client


@clause(REQUESTS)
async def test_requests_beyond_the_share_wait_in_their_sockets(broker):
    budget = broker.context.request_budget
    clients = [await begin(broker, "ann", -100) for _ in range(6)]
    assert (budget.size_bytes // SIZE_BYTES, budget.waiting_count) == (1, 5)
    assert all(client.transport.get_write_buffer_size() > 100_000 for client in clients[1:])
    idle = [(await broker.session(user)).transport.other._protocol for user in ("ann", "bob")]
    assert [len(one.get_buffer(-1)) <= request_budget.CROWDED_READ_BYTES for one in idle] == [True, False]
    for client in (await begin(broker, "bob", -100), *clients):
        client.send(REQUESTS[broker.port][-100:])
        assert await asyncio.wait_for(client.ping(), 1) == SERVED
    assert (budget.size_bytes, budget.waiting_count, budget.crowded_users) == (0, 0, set())


@clause(REQUESTS)
async def test_a_slow_client_stays_while_others_wait_and_a_stalled_one_gives_way(broker):
    budget = broker.context.request_budget
    _slow, _bob, waiting = clients = [await begin(broker, user, 1_000) for user in ("ann", "bob", "ann")]
    for start in range(1_000, 80_000, 16_000):
        clients[0].send(REQUESTS[broker.port][start : start + 16_000])
        await asyncio.sleep(5)
    assert (budget.evictions_total, budget.waiting_count) == (0, 1)
    waiting.send(REQUESTS[broker.port][1_000:])
    assert (await waiting.ping(), budget.evictions_total) == (SERVED, 1)


@clause(("amqp",))
async def test_an_incomplete_method_counts_until_its_connection_ends(broker):
    budget, client = broker.context.request_budget, await broker.session("ann")
    client.send(b"\1\0\1" + (100_000).to_bytes(4) + bytes(50_000))
    await broker.until(lambda: budget.size_bytes >= 100_000, 1)
    client.transport.abort()
    await broker.until(lambda: not budget.size_bytes, 1)


@clause(("amqp",))
async def test_a_client_that_gives_way_keeps_its_unread_deliveries(broker):
    busy, bob = await broker.session("ann"), await broker.session("bob")
    bob.send(await busy.subscribe("a", 900_000))
    busy.transport.pause_reading()
    busy.send(REQUESTS["amqp"][:1_000])
    await begin(broker, "ann", 1_000)
    await asyncio.sleep(40)
    assert broker.context.request_budget.evictions_total == 1
    busy.transport.resume_reading()
    await broker.until(lambda: b"payload" in busy.received)
