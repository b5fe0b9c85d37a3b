"""One broker in a test's process: a production `Node` with its files in memory, which can be killed and restarted."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from random import Random
from typing import TypeVar

from logcluster.component_list import COMPONENTS
from logcluster.config.node import NodeConfig
from logcluster.node.node import Node
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.entropy import SystemEntropy
from logcluster.runtime.event_log import Event, event_sink
from logcluster.runtime.processor import IdleProcessor
from logcluster.storage.kv_store import KeyValueStore, MemoryKeyValueStore
from logcluster.testing.failures import BrokerLog
from logcluster.testing.network import BrokerNetwork, ReservedPorts
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster.testing.store_handle import StoreHandle

Result = TypeVar("Result")


class _MemoryDisk:
    """Implements `DiskExecutor` without threads. As with a real disk, other tasks run before the caller goes on."""

    async def run(self, work: Callable[[], Result]) -> Result:
        result = work()
        await SystemClock().sleep_ms(0)
        return result

    def close(self) -> None:
        """Nothing to stop."""


class _Lowest(Random):
    """Always draws the lowest value of a range."""

    def randrange(self, start: int, stop: int | None = None, step: int = 1) -> int:
        return 0 if stop is None else start


class _ImpatientEntropy(SystemEntropy):
    """Shortens the random pauses of a start: broker 0 campaigns first, and all look for the controller soon."""

    def stream(self, name: str) -> Random:
        return _Lowest() if name in ("raft-0", "controller-client") else super().stream(name)


class Broker:
    """A broker's files and ports, and the node that currently runs on them. Use it only on the cluster's event loop.

    Attributes:
        node: None until the node has started, and from the moment it is killed.
    """

    def __init__(self, config: NodeConfig, ports: ReservedPorts, *, log: BrokerLog, grpc: bool) -> None:
        self.broker_id = config.node.id
        self.node: Node | None = None
        self._config, self._ports, self._log, self._has_grpc = config, ports, log, grpc
        self._name = f"broker {self.broker_id}"
        self._disk = SimulatedDisk()
        self._disk.now_ms = SystemClock().now_ms
        self._stores: dict[str, MemoryKeyValueStore] = {}
        self._network: BrokerNetwork | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def is_up(self) -> bool:
        """Whether it was started, and not killed since."""
        return self._network is not None

    @property
    def is_starting(self) -> bool:
        """Whether it is up, but its node does not run yet."""
        return self.is_up and self.node is None

    def start(self) -> None:
        """Begin to start the node."""
        self._network = BrokerNetwork(self._ports)
        self._task = asyncio.get_running_loop().create_task(self._run(self._network), name=self._name)

    def cut_off(self) -> None:
        """Make the broker dead to everyone else. `kill` must follow."""
        network, self._network = self._network, None
        if network is not None:
            context = copy_context()  # in which the node learns that its connections are lost
            context.run(event_sink.set, lambda *_: None)
            context.run(network.cut)

    async def kill(self) -> None:
        """End the node without a controlled shutdown. Its files keep what it has written."""
        self.cut_off()
        node, task, self.node, self._task = self.node, self._task, None, None
        if task is None:
            return
        if node is None:
            task.cancel()
        else:
            if node.listeners.grpc is not None:
                await node.listeners.grpc.stop(0)
            node.end()
        await asyncio.wait({task})
        self._disk.crash(power_loss=False, rng=Random(0))

    async def _run(self, network: BrokerNetwork) -> None:
        def on_event(level: int, event: Event, error: BaseException | None) -> None:
            if self._network is network:  # a killed process says nothing
                self._log.add(self._name, level, event, error)

        event_sink.set(on_event)
        try:
            if self._has_grpc:
                self._ports.take(self._config.listeners.grpc_port).close()  # gRPC binds its own socket
            async with self._build(network) as node:
                self.node = node
                await node.wait_ended()
        except Exception as error:  # noqa: BLE001 - whatever ends a broker fails the test
            if self._network is network:
                self._log.fail(self._name, error)
        finally:
            self.node = None
            self.cut_off()
            await network.close()

    def _build(self, network: BrokerNetwork) -> Node:
        def open_store(path: str) -> KeyValueStore:
            return StoreHandle(self._stores.setdefault(path, MemoryKeyValueStore()), self._disk)

        return Node(
            self._config,
            COMPONENTS,
            entropy=_ImpatientEntropy(),
            disk=_MemoryDisk(),
            processor=IdleProcessor(),
            filesystem=self._disk,
            open_store=open_store,
            network=network,
            lane_only=not self._has_grpc,
        )

    def keep_ports(self) -> None:
        """Reserve the ports again after `kill`."""
        self._ports.reserve()
