"""The producer over the lane itself, where answers are dealt with as they are read and no task waits for them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
from support.client.fake_cluster import _REQUESTS, FakeCluster

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.model import errors
from logcluster.model.ids import Endpoint
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.clock import SystemClock
from logcluster_sim.loopback import LoopbackNetwork


class LaneWorld:
    """The fake cluster behind a lane server for each broker."""

    def __init__(self) -> None:
        self.cluster = FakeCluster()
        self.clock = SystemClock()
        self.network = LoopbackNetwork(self.clock, random.Random(1))
        self.servers: list[LaneServer] = []
        self.cancelled: list[str] = []

    def handler(self, endpoint: Endpoint) -> Any:
        world = self

        class Handler(grpc.GenericRpcHandler):
            def service(self, details: Any) -> Any:
                method = details.method.rsplit("/", 1)[1]

                async def answer(request: bytes, context: Any) -> bytes:
                    try:
                        response = await world.cluster.call(endpoint, method, _REQUESTS[method].FromString(request))
                    except asyncio.CancelledError:
                        world.cancelled.append(method)
                        raise
                    return bytes(response.SerializeToString())

                return grpc.unary_unary_rpc_method_handler(answer)

        return Handler()

    async def start(self) -> None:
        for broker_id in self.cluster.alive:
            endpoint = Endpoint("127.0.0.1", 7071 + 10 * broker_id)
            server = LaneServer(clock=self.clock, network=self.network.node(f"broker-{broker_id}"))
            server.add_generic_rpc_handlers((self.handler(endpoint),))
            await server.start(*endpoint)
            self.servers.append(server)

    def client(self, **options: Any) -> Client:
        pool: Any = ChannelPool(clock=self.clock, network=self.network.node("client"))
        return Client(
            [Endpoint("127.0.0.1", 7070)],
            sources={"lane": pool, "grpc": pool},
            options=ClientOptions(**options),
            generator=random.Random(1),
        )


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LaneWorld]:
    world = LaneWorld()
    original = world.cluster._GetMetadata

    def local(broker_id: int, request: Any) -> Any:
        response = original(broker_id, request)
        for broker in response.brokers:
            broker.host = "127.0.0.1"
        return response

    monkeypatch.setattr(world.cluster, "_GetMetadata", local)
    await world.start()
    yield world
    for server in world.servers:
        await server.stop(0)


async def test_records_are_acknowledged_without_a_task_for_each_request(world: LaneWorld) -> None:
    (partition,) = world.cluster.add_topic("t")
    async with world.client() as client, client.producer() as producer:
        await producer.send("t", b"0")
        tasks_before = producer._scope.task_count
        waiting = [producer.send_nowait("t", b"%d" % number) for number in range(1, 100)]
        await asyncio.sleep(0)
        assert producer._scope.task_count == tasks_before
        assert [(await record).offset for record in waiting] == list(range(1, 100))
        await producer.send_many("t", [b"%d" % number for number in range(100, 5_000)])
    assert partition.values() == [b"%d" % number for number in range(5_000)]


async def test_a_lost_answer_writes_nothing_twice(world: LaneWorld) -> None:
    (partition,) = world.cluster.add_topic("t")
    resets = 0

    async def reset(broker_id: int, method: str, request: Any) -> None:
        nonlocal resets
        if method == "Produce" and resets < 3:
            resets += 1
            world.network.reset("client", "broker-0")

    async with world.client() as client, client.producer() as producer:
        await producer.send("t", b"0")
        world.cluster.after = reset
        for number in range(1, 20):
            await producer.send("t", b"%d" % number)
    assert resets == 3
    assert partition.values() == [b"%d" % number for number in range(20)]


async def test_a_silent_leader_is_left_once_another_one_leads(world: LaneWorld) -> None:
    (partition,) = world.cluster.add_topic("t")
    async with world.client(stall_ms=50) as client, client.producer() as producer:
        await producer.send("t", b"0")
        world.cluster.silent.add(0)
        waiting = producer.send_nowait("t", b"1")
        await asyncio.sleep(0.02)
        world.cluster.elect("t", 0, 1)
        async with asyncio.timeout(5):
            await waiting
    assert partition.values() == [b"0", b"1"]
    assert world.cancelled.count("Produce") == 1


async def test_leaving_in_a_hurry_cancels_what_is_on_its_way(world: LaneWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.cluster.add_topic("t")
    monkeypatch.setattr("logcluster.client.producer.CANCELLED_FLUSH_MS_MAX", 20)
    async with world.client() as client:
        producer = client.producer()
        with pytest.raises(KeyboardInterrupt):
            async with producer:
                await producer.send("t", b"0")
                world.cluster.silent.add(0)
                waiting = producer.send_nowait("t", b"1")
                raise KeyboardInterrupt
        with pytest.raises(errors.LogClusterError) as caught:
            await waiting
        assert not caught.value.definite
        await asyncio.sleep(0.01)
    assert world.cancelled == ["Produce"]
