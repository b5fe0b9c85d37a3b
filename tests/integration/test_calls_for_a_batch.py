"""How many functions each broker calls for a batch when many come at once: what they share is to be done once.

Calls are counted, so the figures are the same on every machine. They may fall; if one has to rise, look first whether
the new step could be done for each turn, message or partition instead.
"""

from __future__ import annotations

import asyncio
import random
import sys
from collections import Counter
from contextvars import ContextVar
from typing import Any

from data_plane_world import TOPIC_ID, World, raise_for
from support.client.virtual_time import in_virtual_time

from logcluster.core.metadata.records import PartitionRecord, TopicRecord
from logcluster.record.builder import build_batch
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster_sim.clock import SimulatedClock
from logcluster_sim.loopback import LoopbackNetwork, LoopbackNode

PARTITIONS = 6
IN_FLIGHT = 96
ROUNDS = 5
LEADER_CALLS_MAX = 46
FOLLOWER_CALLS_MAX = 11

NODE: ContextVar[str] = ContextVar("NODE", default="")


class NamedNode(LoopbackNode):
    """Lets everything that a node does know whose work it is."""

    async def listen(self, *args: Any, **options: Any) -> Any:
        token = NODE.set(self.name)
        try:
            return await super().listen(*args, **options)
        finally:
            NODE.reset(token)

    async def connect(self, *args: Any, **options: Any) -> Any:
        token = NODE.set(self.name)
        try:
            return await super().connect(*args, **options)
        finally:
            NODE.reset(token)


class NamedNetwork(LoopbackNetwork):
    def node(self, name: str) -> LoopbackNode:
        return NamedNode(self, name)


@in_virtual_time
async def test_batches_that_come_together_share_most_steps() -> None:
    world = World()
    world.clock = SimulatedClock(asyncio.get_running_loop())
    world.network = NamedNetwork(world.clock, random.Random(1))
    batch = build_batch([(1_700_000_000_000, None, bytes(1024), [])])
    requests = [
        pb.ProduceRequest(partitions=[pb.PartitionProduce(topic="orders", partition=index, batch=batch)])
        for index in range(PARTITIONS)
    ]
    async with world:
        replicas = (1, 2, 3)
        world.controller.commit(
            TopicRecord(name="orders", topic_id=TOPIC_ID),
            *[
                PartitionRecord(
                    topic_id=TOPIC_ID, partition=index, replicas=replicas, in_sync_replicas=replicas, leader_id=1
                )
                for index in range(PARTITIONS)
            ],
        )
        produce = world.stub(1).Produce
        calls: Counter[str] = Counter()

        def count(_frame: object, event: str, _argument: object) -> None:
            if event == "call":
                calls[NODE.get()] += 1

        async def produce_round() -> None:
            answers = await asyncio.gather(*[produce(requests[number % PARTITIONS]) for number in range(IN_FLIGHT)])
            for answer in answers:
                raise_for(answer.partitions[0])

        await produce_round()
        sys.setprofile(count)
        try:
            for _ in range(ROUNDS):
                await produce_round()
        finally:
            sys.setprofile(None)
    found = {node: count / IN_FLIGHT / ROUNDS for node, count in calls.items()}
    assert 10 < found["broker-1"] <= LEADER_CALLS_MAX
    assert 1 < found["broker-2"] <= FOLLOWER_CALLS_MAX
    assert 1 < found["broker-3"] <= FOLLOWER_CALLS_MAX
