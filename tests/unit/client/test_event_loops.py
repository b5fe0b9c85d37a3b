"""Clients, producers and consumers that are entered again, or used from another event loop than their own."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster.model import errors


def test_another_event_loop_is_named_instead_of_waited_for() -> None:
    cluster = FakeCluster()
    with asyncio.Runner() as first:
        first.run(use_elsewhere(cluster))


async def use_elsewhere(cluster: FakeCluster) -> None:
    cluster.add_topic("t")
    async with (
        cluster.client() as client,
        client.producer() as producer,
        client.consumer("t", start="earliest") as consumer,
    ):
        await producer.send("t", b"0")
        admin = client.admin
        go_on = asyncio.Event()

        async def hold(broker_id: int, method: str, request: Any) -> None:
            if method == "Produce":
                await go_on.wait()

        cluster.before = hold
        future = producer.send_nowait("t", b"1")

        async def wait() -> Any:
            return await future

        async def take() -> Any:
            return await anext(aiter(consumer))

        async def make(function: Callable[[], Any]) -> Any:
            return function()

        uses: list[Callable[[], Awaitable[Any]]] = [
            admin.list_brokers,
            admin.groups.list,
            lambda: make(client.producer),
            lambda: make(lambda: client.consumer("t")),
            lambda: producer.send("other", b"x"),
            lambda: producer.send_many("t", [b"x"]),
            producer.flush,
            producer.close,
            client.close,
            wait,
            lambda: consumer.read(5),
            take,
        ]
        for use in uses:
            with pytest.raises(errors.InvalidRequest, match="was opened in another event loop"):
                await asyncio.to_thread(asyncio.run, use())  # type: ignore[arg-type]  # coroutines, all of them
        go_on.set()
        assert (await future).offset == 1
        assert [record.offset for record in await consumer.read(2)] == [0, 1]


async def test_a_producer_that_was_left_can_be_entered_again() -> None:
    cluster = FakeCluster()
    (partition,) = cluster.add_topic("t")
    async with cluster.client() as client:
        producer = client.producer()
        for number in range(3):
            async with producer:
                assert (await producer.send("t", b"%d" % number)).offset == number
                with pytest.raises(errors.InvalidRequest, match="already open"):
                    await producer.__aenter__()
            with pytest.raises(errors.ShuttingDown):
                producer.send_nowait("t", b"x")
    with pytest.raises(errors.InvalidRequest, match="the client of this producer is closed"):
        await producer.__aenter__()
    assert partition.values() == [b"0", b"1", b"2"]


async def test_a_client_that_was_left_can_be_entered_again() -> None:
    client = FakeCluster().client()
    for _ in range(2):
        async with client:
            assert await client.admin.list_brokers()
            with pytest.raises(errors.InvalidRequest, match="already open"):
                await client.__aenter__()
