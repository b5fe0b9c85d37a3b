"""`crowd`: fills every broker's connection limit, and replaces each connection that it loses.

Brokers must find one another all the same, which the run demands at its end in any case. And who comes now must be
told at once that there is no place, and not wait for its whole timeout: a client that knocks now and then sees to that.
Choose a small `listeners.connections_max` in the scenario's settings.
"""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar, Final

import logcluster
from chaos.workloads.worker import Options, Positive, Worker
from logcluster.client.client import Client
from logcluster.client.connections import Carrier, call, has_no_place
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.rpc.channels import ChannelPool
from logcluster.wire.gen.logcluster.v1 import metadata_pb2, metadata_pb2_grpc

KNOCK_TIMEOUT_MS: Final = 30_000
"""What a client that is told nothing would wait."""


class CrowdOptions(Options, frozen=True, kw_only=True):
    """Options of `crowd`.

    `delay_ms`: so much later than the others it comes. `told_ms_max`: so long a refusal may take.
    """

    delay_ms: Positive = 3_000
    call_timeout_ms: Positive = 1_000
    knock_interval_ms: Positive = 1_000
    told_ms_max: Positive = 5_000


class CrowdWorker(Worker):
    """Keeps the brokers at their connection limit, and checks that new clients are refused promptly."""

    options_type: ClassVar[type[Options]] = CrowdOptions

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._held: dict[tuple[Carrier, Endpoint], list[ChannelPool]] = {}
        self._told_count = 0

    @property
    def options(self) -> CrowdOptions:
        options = self._common
        assert isinstance(options, CrowdOptions)
        return options

    async def run(self) -> None:
        await super().run()
        if not self._told_count:
            self.crashed("no connection was refused, so the brokers never reached their connection limit", None)

    async def work(self, client: Client) -> None:
        await self.rest(self.options.delay_ms)
        for broker in await client.admin.list_brokers():
            self._held.setdefault(("lane", broker.lane_endpoint), [])
            self._held.setdefault(("grpc", broker.grpc_endpoint), [])
        try:
            while not self.is_over:
                await asyncio.gather(*(self._press_in(*address) for address in self._held))
                await self._knock()
                await self.rest(self.options.knock_interval_ms)
        finally:
            for held in self._held.values():
                await asyncio.gather(*(pool.close() for pool in held))
                held.clear()

    async def _press_in(self, carrier: Carrier, broker: Endpoint) -> None:
        """Look after the connections that are held, and open others until the broker takes none."""
        held = self._held[carrier, broker]
        answers = await asyncio.gather(*(self._ask(pool, broker) for pool in held))
        lost = [pool for pool, is_answered in zip(held, answers, strict=True) if not is_answered]
        held[:] = [pool for pool in held if pool not in lost]
        await asyncio.gather(*(pool.close() for pool in lost))
        while not self.is_over:
            pool = ChannelPool(clock=self.clock, transport=carrier)
            if not await self._ask(pool, broker):
                await pool.close()
                return
            held.append(pool)

    async def _ask(self, pool: ChannelPool, broker: Endpoint) -> bool:
        stub: Any = metadata_pb2_grpc.MetadataServiceStub(pool.channel(broker))
        try:
            await call(stub.GetMetadata, metadata_pb2.GetMetadataRequest(), timeout_ms=self.options.call_timeout_ms)
        except LogClusterError:
            return False
        return True

    async def _knock(self) -> None:
        """Be one client more. While a broker starts there may be a place."""
        began_ms = self.clock.monotonic_ms()
        try:
            async with logcluster.connect(self._bootstrap, connect_timeout_ms=KNOCK_TIMEOUT_MS):
                return
        except LogClusterError as error:
            took_ms = self.clock.monotonic_ms() - began_ms
            if not has_no_place(error) or took_ms > self.options.told_ms_max:
                self.crashed(
                    f"a client over the connection limit was refused only after {took_ms} ms: {error.message}", error
                )
                return
            self._told_count += 1
            self.writer.note("refused", {"told": error.message, "took_ms": took_ms})
