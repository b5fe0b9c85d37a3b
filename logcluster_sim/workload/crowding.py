"""A client that opens and keeps connections until no broker has a free slot. Brokers must still reach one another.

A program that creates a client per request does this by mistake. Existing connections stay open and new ones are
refused, including those of the run's other clients. The crowd therefore starts late, after they have made progress.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.client import Client
from logcluster.client.connections import call
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.wire.gen.logcluster.v1 import metadata_pb2, metadata_pb2_grpc
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

CALL_TIMEOUT_MS: Final = 300
INTERVAL_MS: Final = 20
"""Between two attempts: shorter than a broker needs to come back."""


class Crowd:
    """The connections that one process keeps open."""

    def __init__(self, process: Process, brokers: Sequence[Endpoint]) -> None:
        self._process = process
        self._held: dict[Endpoint, list[LaneChannel]] = {broker: [] for broker in brokers}

    async def press_in(self) -> bool:
        """Take every place that is free; whether all brokers that answer are full now."""
        self._drop_lost()
        return all([await self._fill(broker, held) for broker, held in self._held.items()])

    async def disperse(self) -> None:
        """Close all of them."""
        for held in self._held.values():
            while held:
                await held.pop().close()

    def _drop_lost(self) -> None:
        for held in self._held.values():
            held[:] = [channel for channel in held if channel.is_connected]

    async def _fill(self, broker: Endpoint, held: list[LaneChannel]) -> bool:
        while True:
            channel: Any = LaneChannel(broker, clock=self._process.clock, network=self._process.network)
            stub: Any = metadata_pb2_grpc.MetadataServiceStub(channel)
            try:
                await call(stub.GetMetadata, metadata_pb2.GetMetadataRequest(), timeout_ms=CALL_TIMEOUT_MS)
            except LogClusterError as error:
                if channel.is_connected:  # a broker that is starting has a place, and no answer yet
                    held.append(channel)
                    continue
                await channel.close()
                return "connections_max" in error.facts
            held.append(channel)


class CrowdingActor(Actor):
    """The client that exhausts connection slots. It starts after a delay and stays until it is stopped."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, *, delay_ms: int) -> None:
        super().__init__(world, ledger, rng, name)
        self._delay_ms = delay_ms

    async def work(self, client: Client, process: Process) -> None:
        await self.rest(process, self._delay_ms)
        crowd = Crowd(process, [node.lane_endpoint for node in self.world.nodes.values()])
        try:
            while not self.is_stopping:
                self.ledger.count("crowd", "full" if await crowd.press_in() else "in")
                await self.rest(process, INTERVAL_MS)
        finally:
            await crowd.disperse()
