"""Clusters of real broker processes for tests."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
from collections.abc import Coroutine, Mapping
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from logcluster.model.caller import NODE_USER
from logcluster.model.errors import LeaderNotAvailable
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.cluster import READY_TIMEOUT_MS, NodeProcesses
from logcluster.testing.devcluster.layout import NodePlan, NodePorts, Settings, free_ports, plan_added_node, plan_nodes
from logcluster.testing.devcluster.processes import ProcessState

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.model.tls import Tls

__all__ = ["Cluster", "NodePlan", "NodePorts", "ProcessState", "SyncCluster"]

Result = TypeVar("Result")
STOP_TIMEOUT_MS: Final = 5_000


class Cluster:
    """A cluster of broker processes on free local ports. Start it with `async with`.

    Leaving the block stops the brokers and deletes their temporary files. The brokers also exit when the thread that
    started them does, so an aborted test run leaves no processes behind.

    Args:
        brokers: The number of brokers. The first three are also controllers.
        settings: Settings to add to every `node.toml`, as `{section: {key: value}}`.
        tls: The `tls` option for the cluster's clients, if `settings` has a `tls` section.
        directory: The directory for the brokers' files, which is then kept. Defaults to a temporary directory.
        ready_timeout_ms: How long to wait for brokers to become ready, in milliseconds.
    """

    def __init__(
        self,
        brokers: int = 3,
        *,
        settings: Mapping[str, Mapping[str, object]] | None = None,
        tls: Tls | bool = False,
        directory: Path | str | None = None,
        ready_timeout_ms: int = READY_TIMEOUT_MS,
    ) -> None:
        if brokers < 1:
            raise ValueError(f"a cluster requires at least one broker, not {brokers}")
        self._brokers = brokers
        self._settings: Settings = settings or {}
        self._tls = tls
        self._is_temporary = directory is None
        self._directory = Path(directory) if directory is not None else None
        self._ready_timeout_ms = ready_timeout_ms
        self._clock = SystemClock()
        self._processes: NodeProcesses | None = None
        self._process_id = os.getpid()
        self.cluster_id = SystemEntropy().random_id().hex()
        """The randomly generated cluster id."""

    async def __aenter__(self) -> Self:
        self._process_id = os.getpid()
        if self._directory is None:
            self._directory = Path(tempfile.mkdtemp(prefix="logcluster-"))
        self._directory.mkdir(parents=True, exist_ok=True)
        try:
            ports = free_ports(self._brokers, SystemEntropy().stream("ports"))
            self._processes = NodeProcesses(plan_nodes(self._directory, ports), dies_with_parent=True)
            self._processes.write_configs(cluster_id=self.cluster_id, settings=self._settings)
            for node_id in self._processes.plans:
                self._processes.spawn(node_id)
            await self.wait_ready()
        except BaseException:
            await self._close()
            raise
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._close()

    async def _close(self) -> None:
        if os.getpid() != self._process_id:
            return  # a forked child leaves the block; the brokers are its parent's
        if self._processes is not None:
            await self._processes.stop(timeout_ms=STOP_TIMEOUT_MS)
        if self._is_temporary and self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    @property
    def processes(self) -> NodeProcesses:
        """The low-level process manager, for operations that this class does not offer.

        Raises:
            RuntimeError: The cluster has not been started.
        """
        if self._processes is None:
            raise RuntimeError("the cluster is not started; use `async with Cluster() as cluster`")
        return self._processes

    @property
    def directory(self) -> Path:
        """The directory that contains the brokers' files."""
        if self._directory is None:
            raise RuntimeError("the cluster is not started; use `async with Cluster() as cluster`")
        return self._directory

    @property
    def bootstrap(self) -> str:
        """The gRPC addresses of all brokers, separated by commas."""
        return ",".join(plan.grpc_endpoint for plan in self.processes.members)

    @property
    def kafka_bootstrap(self) -> str:
        """The addresses of all Kafka listeners, separated by commas."""
        return ",".join(plan.kafka_endpoint for plan in self.processes.members)

    @property
    def amqp_urls(self) -> list[str]:
        """The URLs of all AMQP listeners."""
        return self.processes.amqp_urls

    @property
    def mqtt_urls(self) -> list[str]:
        """The URLs of all MQTT listeners."""
        return self.processes.mqtt_urls

    @property
    def sqs_urls(self) -> list[str]:
        """The endpoints of all SQS listeners."""
        return self.processes.sqs_urls

    @property
    def broker_ids(self) -> list[int]:
        """The ids of all brokers, including stopped ones."""
        return list(self.processes.plans)

    def node(self, broker_id: int) -> NodePlan:
        """Return the addresses and file paths of a broker.

        Args:
            broker_id: The broker id.
        """
        return self.processes.plan(broker_id)

    def pid(self, broker_id: int) -> int | None:
        """Return the process id of a broker, or `None` if it is not running.

        Args:
            broker_id: The broker id.
        """
        return self.processes.pid(broker_id)

    def state(self, broker_id: int) -> ProcessState:
        """Return whether the process of a broker is running, paused or stopped.

        Args:
            broker_id: The broker id.
        """
        return self.processes.state(broker_id)

    def client(self, **options: Any) -> Client:
        """Create a client for this cluster. It connects when its block is entered.

        Args:
            **options: Options for `logcluster.connect`.
        """
        import logcluster

        return logcluster.connect(self.bootstrap, **{"tls": self._tls, **options})

    async def kill(self, broker_id: int) -> None:
        """Kill a broker with SIGKILL.

        Args:
            broker_id: The broker id.
        """
        await self.processes.kill(broker_id)

    async def pause(self, broker_id: int) -> None:
        """Freeze a broker with SIGSTOP. Its connections stay open, but it does not respond.

        Args:
            broker_id: The broker id.
        """
        await self.processes.pause(broker_id)

    async def resume(self, broker_id: int) -> None:
        """Resume a paused broker with SIGCONT.

        Args:
            broker_id: The broker id.
        """
        await self.processes.resume(broker_id)

    async def stop(self, broker_id: int) -> None:
        """Shut down a broker cleanly with SIGTERM, and wait until it has exited.

        Args:
            broker_id: The broker id.
        """
        self.processes.plan(broker_id)
        await self.processes.stop([broker_id])

    async def start(self, broker_id: int, *, wait: bool = True) -> None:
        """Restart a killed or stopped broker with its existing data.

        Args:
            broker_id: The broker id.
            wait: Wait until the broker is ready.
        """
        self.processes.spawn(broker_id)
        if wait:
            await self.wait_ready([broker_id])

    async def add(self, *, rack: str | None = None, wait: bool = True) -> int:
        """Start another broker, and return its ID. It has no replicas at first, and can be made a voter.

        Args:
            rack: The broker's rack. Defaults to the rack with the fewest brokers, if any broker was added with one.
            wait: Wait until the broker is ready.
        """
        plans, randomness = list(self.processes.plans.values()), SystemEntropy().stream("ports")
        # The ports of a stopped broker are free, but it needs them again.
        candidates = free_ports(len(plans) + 1, randomness)
        ports = next(ports for ports in candidates if all(ports != plan.ports for plan in plans))
        plan = plan_added_node(plans, max(self.processes.plans) + 1, ports, rack=rack)
        self.processes.add(plan, cluster_id=self.cluster_id, settings=self._settings)
        await self.start(plan.node_id, wait=wait)
        return plan.node_id

    async def wait_ready(self, broker_ids: list[int] | None = None) -> None:
        """Wait until brokers report that they are ready.

        Args:
            broker_ids: The brokers to wait for. Defaults to all brokers.

        Raises:
            NotReady: A broker has exited. The message contains the end of its log.
            RequestTimedOut: A broker was not ready within `ready_timeout_ms`.
        """
        await self.processes.wait_ready(broker_ids, timeout_ms=self._ready_timeout_ms)

    async def leader_of(self, topic: str, partition: int, *, timeout_ms: int = 10_000) -> int:
        """Return the broker id of the current leader of a partition, waiting for an election if necessary.

        Args:
            topic: The topic name.
            partition: The partition number.
            timeout_ms: How long to wait for a leader, in milliseconds.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
            LeaderNotAvailable: The partition still has no leader after the timeout.
        """
        async with self.client(**self._as_node()) as client:
            deadline_ms = self._clock.monotonic_ms() + timeout_ms
            while True:
                description = await client.admin.describe_topic(topic)
                leader_id = description.partitions[partition].leader_id
                if leader_id is not None and self.state(leader_id) is ProcessState.RUNNING:
                    return leader_id
                if self._clock.monotonic_ms() > deadline_ms:
                    raise LeaderNotAvailable(f"{topic}-{partition} has no leader after {timeout_ms} ms")
                await self._clock.sleep_ms(20)

    def _as_node(self) -> dict[str, str]:
        """Credentials with full access, regardless of the users that the test has created."""
        secret_file = self._settings.get("security", {}).get("secret_file", self.node(0).secret_path)
        return {"user": NODE_USER, "password_file": str(secret_file)} if secret_file else {}

    def logs(self, broker_id: int) -> str:
        """Return the full log output of a broker.

        Args:
            broker_id: The broker id.
        """
        return self.processes.plan(broker_id).log_path.read_text(errors="replace")

    @classmethod
    def sync(cls, brokers: int = 3, **options: Any) -> SyncCluster:
        """Create a cluster with blocking methods: `with Cluster.sync(brokers=3) as cluster`.

        Args:
            brokers: The number of brokers.
            **options: The other arguments of `Cluster`.
        """
        return SyncCluster(cls(brokers, **options))


class SyncCluster:
    """A `Cluster` with blocking methods. Create it with `Cluster.sync`, outside a running event loop."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        # A loop factory of its own keeps the runner from replacing the thread's current event loop.
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)

    def __enter__(self) -> Self:
        self._run(self._cluster.__aenter__())
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self._run(self._cluster.__aexit__(error_type, error, traceback))
        finally:
            self._runner.close()

    def _run(self, work: Coroutine[Any, Any, Result]) -> Result:
        return self._runner.run(work)

    @property
    def bootstrap(self) -> str:
        """The gRPC addresses of all brokers, separated by commas."""
        return self._cluster.bootstrap

    @property
    def kafka_bootstrap(self) -> str:
        """The addresses of all Kafka listeners, separated by commas."""
        return self._cluster.kafka_bootstrap

    @property
    def amqp_urls(self) -> list[str]:
        """The URLs of all AMQP listeners."""
        return self._cluster.amqp_urls

    @property
    def mqtt_urls(self) -> list[str]:
        """The URLs of all MQTT listeners."""
        return self._cluster.mqtt_urls

    @property
    def sqs_urls(self) -> list[str]:
        """The endpoints of all SQS listeners."""
        return self._cluster.sqs_urls

    @property
    def broker_ids(self) -> list[int]:
        """The ids of all brokers, including stopped ones."""
        return self._cluster.broker_ids

    def node(self, broker_id: int) -> NodePlan:
        """Return the addresses and file paths of a broker.

        Args:
            broker_id: The broker id.
        """
        return self._cluster.node(broker_id)

    def pid(self, broker_id: int) -> int | None:
        """Return the process id of a broker, or `None` if it is not running.

        Args:
            broker_id: The broker id.
        """
        return self._cluster.pid(broker_id)

    def kill(self, broker_id: int) -> None:
        """Kill a broker with SIGKILL.

        Args:
            broker_id: The broker id.
        """
        self._run(self._cluster.kill(broker_id))

    def pause(self, broker_id: int) -> None:
        """Freeze a broker with SIGSTOP. Its connections stay open, but it does not respond.

        Args:
            broker_id: The broker id.
        """
        self._run(self._cluster.pause(broker_id))

    def resume(self, broker_id: int) -> None:
        """Resume a paused broker with SIGCONT.

        Args:
            broker_id: The broker id.
        """
        self._run(self._cluster.resume(broker_id))

    def stop(self, broker_id: int) -> None:
        """Shut down a broker cleanly with SIGTERM, and wait until it has exited.

        Args:
            broker_id: The broker id.
        """
        self._run(self._cluster.stop(broker_id))

    def start(self, broker_id: int, *, wait: bool = True) -> None:
        """Restart a killed or stopped broker with its existing data.

        Args:
            broker_id: The broker id.
            wait: Wait until the broker is ready.
        """
        self._run(self._cluster.start(broker_id, wait=wait))

    def add(self, *, rack: str | None = None, wait: bool = True) -> int:
        """Start another broker, and return its ID. It has no replicas at first, and can be made a voter.

        Args:
            rack: The broker's rack. Defaults to the rack with the fewest brokers, if any broker was added with one.
            wait: Wait until the broker is ready.
        """
        return self._run(self._cluster.add(rack=rack, wait=wait))

    def leader_of(self, topic: str, partition: int) -> int:
        """Return the broker id of the current leader of a partition, waiting up to 10 seconds for an election.

        Args:
            topic: The topic name.
            partition: The partition number.
        """
        return self._run(self._cluster.leader_of(topic, partition))

    def logs(self, broker_id: int) -> str:
        """Return the full log output of a broker.

        Args:
            broker_id: The broker id.
        """
        return self._cluster.logs(broker_id)
