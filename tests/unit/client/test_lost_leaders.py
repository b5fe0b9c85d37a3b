"""How a producer learns who leads after a broker is gone: by one answer, which the broker gives when it knows."""

from __future__ import annotations

import asyncio
from typing import Any

from support.client.fake_cluster import FakeCluster

from logcluster.model.ids import Endpoint


class WaitingCluster(FakeCluster):
    """Answers who asks for lost leaders when they are elected: after some more attempts to reach the old one."""

    def __init__(self, *, elected: range) -> None:
        super().__init__()
        self.refused = 0
        self.asked: list[list[tuple[int, int]]] = []
        """Of each question for metadata the awaited partitions, with leader epochs."""
        self._elected = elected
        self._enough = asyncio.Event()

    async def call(self, endpoint: Endpoint, method: str, request: Any) -> Any:
        if method == "Produce" and not self.alive[(endpoint.port - 7070) // 10]:
            self.refused += 1
            if self.refused == 4:
                for index in self._elected:
                    self.elect("t", index, 1)
                self._enough.set()
        if method == "GetMetadata" and self.alive[(endpoint.port - 7070) // 10]:
            awaited = [
                known for one in request.lost_leaders for known in zip(one.partitions, one.leader_epochs, strict=True)
            ]
            self.asked.append(awaited)
            if awaited:
                await self._enough.wait()
        return await super().call(endpoint, method, request)


async def test_one_answer_tells_the_new_leaders_of_all_partitions_that_a_broker_led() -> None:
    led = range(0, 300, 3)
    cluster = WaitingCluster(elected=led)
    cluster.add_topic("t", 300)
    async with cluster.client() as client, client.producer() as producer:
        await producer.send("t", b"0", partition=1)
        cluster.kill(0)
        del cluster.asked[:]
        await asyncio.gather(*[producer.send("t", b"0", partition=index) for index in led])
    assert cluster.refused >= 4
    assert [sorted(awaited) for awaited in cluster.asked] == [[(index, 0) for index in led]]


async def test_a_partition_without_a_leader_is_asked_about_once_and_not_again_and_again() -> None:
    cluster = WaitingCluster(elected=range(0))
    cluster.add_topic("t", 3)
    async with cluster.client() as client, client.producer() as producer:
        await producer.send("t", b"0", partition=1)
        cluster.elect("t", 0, None)
        await client._context.metadata.refresh()
        del cluster.asked[:]
        sending = asyncio.ensure_future(producer.send("t", b"0", partition=0))
        while not cluster.asked:
            await asyncio.sleep(0)
        await asyncio.sleep(0.05)
        assert cluster.asked == [[(0, 1)]]
        cluster.elect("t", 0, 1)
        cluster._enough.set()
        await sending
    assert cluster.asked == [[(0, 1)]]
