"""A cluster whose external ports are reachable through TCP forwarders, as behind NAT or a load balancer."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.layout import NodePorts, Settings, free_ports, plan_nodes

HOST = "127.0.0.1"
EXTERNAL_HOST = "localhost"
"""Differs from the internal host, so that a response shows which of the two it names."""
KINDS = ("grpc", "lane", "kafka")
BROKERS = range(3)


class Forwarder:
    """Relays one port to its targets in turn."""

    def __init__(self, port: int, targets: Sequence[int]) -> None:
        self.port = port
        self.connections_total = 0
        self._targets = itertools.cycle(targets)
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def open(self) -> None:
        self._server = await asyncio.start_server(self._accept, HOST, self.port)

    async def close(self) -> None:
        """Refuse new connections and cut the open ones."""
        if self._server is not None:
            self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections_total += 1
        task = asyncio.create_task(self._relay(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError):
                inner_reader, inner = await asyncio.open_connection(HOST, next(self._targets))
                await asyncio.gather(_copy(reader, inner), _copy(inner_reader, writer))
        finally:
            writer.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        with suppress(OSError):
            while part := await reader.read(65_536):
                writer.write(part)
                await writer.drain()
    finally:
        writer.close()


class NatCluster:
    """Three brokers. No forwarded gRPC port has its lane port next to it, as with node ports."""

    def __init__(self, directory: Path, host: str = EXTERNAL_HOST) -> None:
        self._host = host
        blocks = free_ports(10, random.Random())
        self.processes = NodeProcesses(plan_nodes(directory, blocks[:3]), dies_with_parent=True)
        self.bound = [_scattered(block) for block in blocks[3:6]]
        self.amqp_ports = [block.amqp for block in blocks[3:6]]
        self.mqtt_ports = [block.mqtt for block in blocks[3:6]]
        self.sqs_ports = [block.sqs for block in blocks[3:6]]
        self.advertised = [_scattered(block) for block in blocks[6:9]]
        self.forwarders = [
            Forwarder(self.advertised[broker][kind], [self.bound[broker][kind]]) for broker in BROKERS for kind in KINDS
        ]
        front = _scattered(blocks[9])
        self.balancers = [Forwarder(front[kind], [ports[kind] for ports in self.bound]) for kind in ("grpc", "kafka")]
        self.bootstrap = f"{EXTERNAL_HOST}:{front['grpc']}"
        self.kafka_bootstrap = f"{EXTERNAL_HOST}:{front['kafka']}"
        self.internal = ",".join(plan.grpc_endpoint for plan in self.processes.members)
        self.secret_file = str(self.processes.plan(0).secret_path)

    def spawn(self, broker: int, *, is_exposed: bool = True) -> None:
        overrides = [f'external.host="{self._host}"', f"external.amqp_port={self.amqp_ports[broker]}"]
        overrides += [f"external.mqtt_port={self.mqtt_ports[broker]}", f"external.sqs_port={self.sqs_ports[broker]}"]
        for kind in KINDS:
            overrides.append(f"external.{kind}_port={self.bound[broker][kind]}")
            overrides.append(f"external.advertised_{kind}_port={self.advertised[broker][kind]}")
        self.processes.spawn(broker, overrides=overrides if is_exposed else ())

    async def restart(self, broker: int, *, is_exposed: bool = True) -> None:
        await self.processes.stop([broker])
        self.spawn(broker, is_exposed=is_exposed)
        await self.processes.wait_ready(timeout_ms=120_000)

    async def connect_outside(self) -> None:
        for forwarder in (*self.forwarders, *self.balancers):
            await forwarder.open()

    async def cut_off_outside(self) -> None:
        for forwarder in (*self.forwarders, *self.balancers):
            await forwarder.close()


def _scattered(block: NodePorts) -> dict[str, int]:
    return {"lane": block.grpc, "kafka": block.lane, "grpc": block.http}


@asynccontextmanager
async def nat_cluster(
    directory: Path, settings: Settings, *, is_exposed: bool = True, host: str = EXTERNAL_HOST
) -> AsyncIterator[NatCluster]:
    cluster = NatCluster(directory, host)
    few_partitions = {section: {"partitions": 3} for section in ("groups", "transactions", "queues", "schedules")}
    cluster.processes.write_configs(cluster_id="nat", settings={**few_partitions, **settings})
    try:
        await cluster.connect_outside()
        for broker in BROKERS:
            cluster.spawn(broker, is_exposed=is_exposed)
        await cluster.processes.wait_ready(timeout_ms=120_000)
        yield cluster
    finally:
        await cluster.cut_off_outside()
        await cluster.processes.kill(*(broker for broker in BROKERS if cluster.processes.pid(broker)))
