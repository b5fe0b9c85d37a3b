"""What requests of Kafka's clients may take of the node's memory budget."""

import asyncio

import pytest
from support.kafka.kafka_wire import DIRECT, WAITING, Wire, frame, until

from logcluster.model.limits import KIB, MIB
from logcluster.protocols.kafka.codec.fetch import FETCH
from logcluster.protocols.kafka.requests import Served
from logcluster.rpc import request_budget
from logcluster.rpc.request_budget import RequestBudget

A, B = b"a" * 3 * MIB, b"b" * 3 * MIB


@pytest.mark.parametrize("api", [DIRECT, WAITING], ids=["direct", "task"])
async def test_a_request_waits_unread_until_an_earlier_one_is_answered(api):
    budget = RequestBudget(8 * MIB)
    async with Wire(budget=budget) as wire:
        first, second = await wire.connect(), await wire.connect()
        wire.handlers.is_holding = True
        first.send(frame(api.key, 0, 1, A))
        await until(lambda: wire.handlers.held)
        second.send(frame(api.key, 0, 2, B))
        await until(lambda: budget.waiting_count)
        assert await (await wire.connect()).is_served()
        assert not wire.connections[1].socket.is_reading
        wire.handlers.is_holding = False
        wire.handlers.release(A)
        assert [await first.answer(), await second.answer()] == [(1, A), (2, B)]
        assert budget.size_bytes == 0


async def test_a_connection_that_ends_returns_all_its_memory():
    budget = RequestBudget(64 * MIB)
    async with Wire(budget=budget) as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(frame(WAITING.key, 0, 1, A), frame(WAITING.key, 0, 2, B), frame(WAITING.key, 0, 3, B)[:MIB])
        await until(lambda: budget.size_bytes > 9 * MIB)
        client.writer.transport.abort()
        await until(lambda: budget.size_bytes == 0)


async def test_a_stalled_request_gives_way(monkeypatch):
    monkeypatch.setattr(request_budget, "STALL_CHECK_INTERVAL_MS", 20)
    budget = RequestBudget(8 * MIB)
    async with Wire(budget=budget) as wire:
        stalled, other = await wire.connect(), await wire.connect()
        stalled.send(frame(DIRECT.key, 0, 1, A)[:MIB])
        await until(lambda: budget.size_bytes)
        other.send(frame(DIRECT.key, 0, 2, B))
        assert await other.answer() == (2, B)
        assert await stalled.is_closed()


async def test_unauthenticated_connections_share_one_bound():
    budget = RequestBudget(unauthenticated_bytes_max=MIB)
    async with Wire(budget=budget) as wire:
        wire.listener.lets_in = lambda caller: False
        for _ in range(5):
            (await wire.connect()).send(frame(DIRECT.key, 0, 1, bytes(400 * KIB))[: 100 * KIB])
        await until(lambda: budget.evictions_total == 3)
        assert (len(wire.connections), budget.size_bytes) == (2, 0)
        assert await (await wire.connect()).is_served()
    assert budget.unauthenticated.size_bytes == 0


async def test_few_requests_of_an_unauthenticated_connection_wait():
    async with Wire() as wire:
        wire.listener.lets_in = lambda caller: False
        wire.handlers.is_holding = True
        client = await wire.connect()
        client.send(*(frame(WAITING.key, 0, number, bytes(300 * KIB)) for number in range(30)))
        await until(lambda: wire.connections and not wire.connections[0].socket.is_reading)
        assert wire.connections[0]._waiting_size_bytes < MIB


async def test_unread_responses_count_against_an_unauthenticated_connection():
    budget = RequestBudget(unauthenticated_bytes_max=MIB // 2)
    async with Wire(budget=budget) as wire:
        wire.listener.lets_in = lambda caller: False
        client = await wire.connect(limit=1_000)
        client.send(*(frame(DIRECT.key, 0, number, bytes(10 * KIB)) for number in range(4_000)))
        await until(lambda: budget.evictions_total)


async def test_fetches_take_turns_while_their_responses_have_no_room():
    reads = []

    async def fetch(request):
        reads.append(buffers.used_bytes)
        await asyncio.sleep(0.01)
        return (bytes(MIB),)

    async with Wire([Served(FETCH, fetch)]) as wire:
        buffers = wire.listener.buffers
        buffers.bytes_max = MIB
        buffers.add("other", MIB)
        clients = [await wire.connect(limit=2 * MIB) for _ in range(3)]
        for client in clients:
            client.send(frame(FETCH.key, 11, 1, b""))
        await until(lambda: sum(map(len, wire.listener._waiting.values())) == 3)
        buffers.add("other", -MIB)
        assert [len((await client.answer())[1]) for client in clients] == [MIB] * 3
        assert [used_bytes // MIB for used_bytes in reads[3:]] == [1, 1, 1]
    assert buffers.used_bytes == 0
