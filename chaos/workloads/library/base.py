"""Connects a library to the cluster through a load balancer that keeps listing dead brokers.

A single bootstrap address, such as a Kubernetes Service, is its own load balancer and is used directly.

The libraries retry for longer than any fault lasts. An error that a workload does not expect therefore fails the run.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import nullcontext
from typing import Any, ClassVar, Final, Literal

from chaos.foreign.clients import ForeignKind
from chaos.foreign.driver import Call, LibraryError, run_driver
from chaos.foreign.libraries import LIBRARIES
from chaos.workloads.balancer import LoadBalancer
from chaos.workloads.worker import Options, Worker
from logcluster.client.client import Client
from logcluster.model.ids import Endpoint
from logcluster_sim.recording.records import OutgoingRecord

CONNECT_ATTEMPTS: Final = 3
"""Unlike other calls, `connect` gives up within seconds, and all clients start at once."""


class LibraryOptions(Options, frozen=True, kw_only=True):
    """`partitions`: those that this client writes to. If it shares none, other clients cannot hide its gaps."""

    language: Literal["go", "typescript", "java"] = "go"
    topic: str = "orders"
    partitions: tuple[int, ...] = (0,)

    def programs(self) -> tuple[ForeignKind, ...]:
        return (LIBRARIES[self.language],)


class LibraryWorker(Worker, ABC):
    """Uses one client of a library for the whole run."""

    start_event: ClassVar[str] = "library_connected"

    async def work(self, client: Client) -> None:
        await client.close()  # only the library connects to the brokers
        (program,), who = self._common.programs(), self.identity
        addresses = [(each.host, each.port) for each in map(Endpoint.parse, self._bootstrap.split(","))]
        self.rng.shuffle(addresses)
        security = {"ca_file": who.ca_file, "user": who.user, "password": who.password()} if who.user else {}
        balancing = LoadBalancer(addresses, ports=self.ports) if len(addresses) > 1 else nullcontext()
        async with balancing as balancer, run_driver(program.make()) as driver:
            address = self._bootstrap if balancer is None else balancer.endpoint
            for attempts_left in reversed(range(CONNECT_ATTEMPTS)):
                library = driver.start("connect", address=address, **security)
                try:
                    await library.result()
                    break
                except LibraryError as error:
                    if not attempts_left:
                        raise
                    self.writer.note("connection", program.name, str(error))
            self.writer.note(self.start_event, program.name)
            await self.use(library)

    @abstractmethod
    async def use(self, client: Call) -> None:
        """Work until told to stop."""


def outgoing(record: OutgoingRecord, **more: Any) -> dict[str, Any]:
    """Return a record in the drivers' format."""
    headers = [{"name": name, "value": value} for name, value in record.headers]
    return {"key": record.key, "value": record.payload, "headers": headers, "timestamp_ms": record.timestamp_ms, **more}
