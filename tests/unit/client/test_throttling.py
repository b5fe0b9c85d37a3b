"""A client that is told to slow down does so, and nothing times out because of it."""

from __future__ import annotations

import asyncio
import logging
import random
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster, FakeSource
from support.client.virtual_time import in_virtual_time

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.core.rights.quotas import Meter
from logcluster.model import errors
from logcluster.model.ids import Endpoint
from logcluster_sim.clock import SimulatedClock

RATE = 10_000


class MeteredCluster(FakeCluster):
    """Each broker grants every client `RATE` bytes a second, and notes who does not wait."""

    def __init__(self) -> None:
        super().__init__(1)
        self.clock = SimulatedClock(asyncio.get_running_loop())
        self.meters = {"Produce": Meter(RATE, ahead_ms=0), "Fetch": Meter(RATE, ahead_ms=0)}
        self.hasty: list[str] = []

    def connect(self) -> Client:
        return Client(
            [Endpoint("fake", 7070)],
            sources={"lane": FakeSource(self)},  # type: ignore[dict-item]
            options=ClientOptions(),
            clock=self.clock,
            generator=random.Random(1),
        )

    def _measure(self, method: str, answer: Any, size_bytes: int) -> Any:
        now_ms = self.clock.monotonic_ms()
        if self.meters[method].wait_ms(now_ms) > 1:
            self.hasty.append(method)
        answer.throttle_ms = self.meters[method].take(size_bytes, now_ms)
        return answer

    def _Produce(self, broker_id: int, request: Any) -> Any:
        assert request.slows_down
        size_bytes = sum(len(item.batch) for item in request.partitions)
        return self._measure("Produce", super()._Produce(broker_id, request), size_bytes)

    async def _Fetch(self, broker_id: int, request: Any) -> Any:
        answer = await super()._Fetch(broker_id, request)
        return self._measure("Fetch", answer, sum(len(part.batches) for part in answer.partitions))


@in_virtual_time
async def test_a_producer_and_a_consumer_keep_the_pace_they_are_told(caplog: pytest.LogCaptureFixture) -> None:
    cluster = MeteredCluster()
    cluster.add_topic("t", partitions=2)
    begun_ms = cluster.clock.monotonic_ms()
    value = random.Random(1).randbytes(5_000)
    with caplog.at_level(logging.WARNING, "logcluster.client"):
        async with cluster.connect() as client, client.producer(linger_ms=0) as producer:
            for _ in range(40):
                await producer.send("t", value)
            written_ms = cluster.clock.monotonic_ms() - begun_ms
            consumer = client.consumer("t", start="earliest", until="end", partition_size_bytes_max=20_000)
            async with consumer:
                assert len([record async for record in consumer]) == 40
            read_ms = cluster.clock.monotonic_ms() - begun_ms - written_ms
    assert cluster.hasty == []
    least_ms = 39 * 5_000 * 1_000 // RATE
    assert least_ms <= written_ms <= 1.1 * least_ms
    assert 0.5 * least_ms <= read_ms <= 1.2 * least_ms
    told = [message for message in caplog.messages if "is throttling this client" in message]
    assert len(told) == 2, "writes and reads, each once in a minute"


@in_virtual_time
async def test_what_waits_too_long_is_given_up_and_says_why() -> None:
    cluster = MeteredCluster()
    cluster.add_topic("t")
    async with cluster.connect() as client, client.producer(linger_ms=0, delivery_timeout_ms=10_000) as producer:
        await producer.send("t", random.Random(1).randbytes(200_000))
        with pytest.raises(errors.LogClusterError, match="quota") as refusal:
            await producer.send("t", b"late")
        assert refusal.value.definite, "it was not sent"
        assert cluster.hasty == []


@in_virtual_time
async def test_a_refusal_says_when_to_come_again() -> None:
    cluster = MeteredCluster()
    refused_ms: list[int] = []

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "CreateTopics":
            refused_ms.append(cluster.clock.monotonic_ms())
            if len(refused_ms) == 1:
                raise errors.Overloaded("too many changes", retry_after_ms=7_000)

    async with cluster.connect() as client:
        cluster.before = refuse
        await client.admin.create_topic("t")
    assert refused_ms[1] - refused_ms[0] >= 7_000
