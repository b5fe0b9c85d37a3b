"""A node: one process of a cluster, with the broker role, the controller role, or both.

`Node` builds a `NodeContext`, then the components that it is given, and owns the order of startup and shutdown.
Whatever starts later stops earlier. The first unrecoverable error stops the whole node, so that no node keeps
running with a part missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final

from logcluster.broker.cluster_clock import ClusterTimeClock
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.session import BrokerLifecycle
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.config.live import LiveSettings
from logcluster.config.memory import scaled_to_memory
from logcluster.config.node import NodeConfig
from logcluster.core.controller.bulk_changes import CHANGES_PER_ENTRY_MAX
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.node.anonymous_upgrade import check_keeps_anonymous_clients
from logcluster.node.component import Components
from logcluster.node.context import ComponentFactory, NodeContext
from logcluster.node.context_builder import ContextBuilder
from logcluster.node.decommission import check_not_decommissioned, mark_decommissioned
from logcluster.node.environment import Environment
from logcluster.node.listeners import NodeListeners
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.security import NodeSecurity
from logcluster.node.services.node_service import ControllerView
from logcluster.node.settings import SettingsFollower
from logcluster.node.start_checks import check_not_cloned_voter, check_not_older_cluster
from logcluster.node.status.observer import NodeObserver
from logcluster.node.status.report import NodeWarning
from logcluster.objects.store import ObjectStore
from logcluster.rpc.lane.network import LaneNetwork
from logcluster.runtime import logs
from logcluster.runtime.build import running_build
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.disk import DiskExecutor, ThreadedDisk
from logcluster.runtime.entropy import Entropy, SystemEntropy
from logcluster.runtime.event_loop import loop_kind
from logcluster.runtime.interpreter import running_interpreter
from logcluster.runtime.open_files import OpenFiles, divide_open_files, open_file_limit
from logcluster.runtime.processor import Processor, SystemProcessor
from logcluster.storage.file_cache import FileCache
from logcluster.storage.filesystem import SystemFilesystem
from logcluster.storage.kv_store import KeyValueStore, RocksKeyValueStore
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem, make_private

SHUTDOWN_TIMEOUT_MS: Final = 10_000

log = logs.get_logger("node")


class Node:
    """One node of a cluster. `async with` runs it; leaving the block stops it without a controlled shutdown.

    Args:
        components: the factories of the node's components, in the order of startup; see `logcluster.component_list`.
        clock, entropy, disk, processor, filesystem, open_store, open_object_store, network: adapters that the
            simulator replaces.
        open_files: the division of the open file limit; by default, of this process's limit.
        lane_only: omit the gRPC and HTTP listeners, which need real sockets.
        feature_level_max: the newest feature level that the node supports; lower it to emulate an older version.
        changes_per_entry_max: see `ControllerConfig`; a small value makes a small cluster behave like a large one.
        sources: where the values of `config` came from; see `Examined.sources`.

    Attributes:
        context, listeners: available once the node has been entered.
    """

    context: NodeContext
    listeners: NodeListeners

    def __init__(  # noqa: PLR0913 - one argument for each adapter
        self,
        config: NodeConfig,
        components: Sequence[ComponentFactory],
        *,
        clock: Clock | None = None,
        entropy: Entropy | None = None,
        disk: DiskExecutor | None = None,
        processor: Processor | None = None,
        filesystem: SystemFilesystem | None = None,
        open_files: OpenFiles | None = None,
        open_store: Callable[[str], KeyValueStore] | None = None,
        open_object_store: Callable[[], ObjectStore] | None = None,
        network: LaneNetwork | None = None,
        lane_only: bool = False,
        feature_level_max: int = FEATURE_LEVEL_MAX,
        changes_per_entry_max: int = CHANGES_PER_ENTRY_MAX,
        sources: Mapping[str, str] | None = None,
    ) -> None:
        config, sources = scaled_to_memory(config, sources or {})
        open_files = open_files or divide_open_files(config, open_file_limit())
        entropy = entropy or SystemEntropy()
        machine_clock, grace_ms = clock or SystemClock(), config.node.clock_jump_grace_ms
        self.config = config
        self.settings = LiveSettings(config, sources)
        self._environment = Environment(
            config=config,
            settings=self.settings,
            clock=ClusterTimeClock(machine_clock, grace_ms=grace_ms) if grace_ms else machine_clock,
            machine_clock=machine_clock,
            entropy=entropy,
            disk=disk or ThreadedDisk(threads_max=config.data.flush_threads + 3, name=f"disk-{config.node.id}"),
            processor=processor or SystemProcessor(),
            open_files=open_files,
            filesystem=FileCache(filesystem or PosixFilesystem(), files_max=open_files.segments_max),
            open_store=open_store or (lambda path: RocksKeyValueStore(Path(path))),
            open_object_store=open_object_store,
            network=network,
            incarnation_id=entropy.random_id(),
            feature_level_max=feature_level_max,
            changes_per_entry_max=changes_per_entry_max,
            on_fault=self._fault,
        )
        self._factories, self._is_lane_only = components, lane_only
        self._stack = AsyncExitStack()
        self._fatal: BaseException | None = None
        self._ended = asyncio.Event()
        self._is_stopping_cleanly = self._is_decommissioned = False
        self.components = Components()
        self.metrics = NodeMetrics(config.metrics)
        self.observer = NodeObserver(self)
        self.raft: RaftDriver | None = None
        self.controller: ControllerDriver | None = None
        self.is_shutting_down = False
        self.is_started = False

    # -- lifecycle -----------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Node:
        try:
            await self._start()
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, *_details: object) -> None:
        await self._stack.aclose()

    async def wait_ended(self) -> None:
        """Wait until `end` is called or an unrecoverable error occurs.

        Raises:
            LogClusterError, InvariantViolation: the unrecoverable error.
        """
        await self._ended.wait()
        if self._fatal is not None:
            raise self._fatal

    @property
    def fatal(self) -> BaseException | None:
        """The unrecoverable error, if one has occurred."""
        return self._fatal

    def end(self, error: BaseException | None = None) -> None:
        """Make `wait_ended` return, or raise `error`. Only the first call has an effect."""
        if not self._ended.is_set():
            self._fatal = error
            self._ended.set()

    async def shut_down(self) -> None:
        """Transfer all leaderships, so that the log directory closes cleanly when the block is left.

        Cancellation: completed transfers remain in effect; leaving the block stops the node.
        """
        self.is_shutting_down = True
        for component in self.components:
            component.begin_shutdown()
        if self.config.is_broker and not self._is_decommissioned:
            await self.lifecycle.shut_down(timeout_ms=SHUTDOWN_TIMEOUT_MS)
        await self.context.quorum.resign()
        self._is_stopping_cleanly = self._fatal is None

    async def _start(self) -> None:
        """Build and start everything. The exit stack stops it in reverse order."""
        environment, stack = self._environment, self._stack
        stack.callback(environment.filesystem.close)
        environment.filesystem.restore_spares()
        stack.callback(environment.disk.close)
        check_not_decommissioned(environment)
        security = NodeSecurity(
            self.config, clock=environment.machine_clock, disk=environment.disk, network=environment.network
        )
        await stack.enter_async_context(security)
        if not self._is_lane_only:  # otherwise, all nodes are in this process
            await check_not_older_cluster(environment, security)
            await check_keeps_anonymous_clients(self.config, security, environment.disk)
        await self._build(security)
        if not self._is_lane_only:
            await environment.disk.run(self._make_data_private)
        context = self.context
        if self.config.is_controller and not self._is_lane_only:
            await check_not_cloned_voter(environment, security, context.quorum.directory_id)
        await stack.enter_async_context(context.authentication)
        if self.listeners.grpc is not None:
            self.observer.watch_health(self.listeners.grpc, clock=context.clock)
            stack.push_async_callback(self.observer.stop_watching)
            self.metrics.start()
            stack.push_async_callback(self.metrics.close)
        await self.listeners.open(stack)
        # These run before the listeners stop, because listeners wait for open calls.
        stack.callback(context.fetch.end_waits)
        for component in self.components:
            stack.callback(component.end_waits)
        await context.quorum.start(stack)
        if self.config.is_broker:
            await context.replicas.start()
        for component in self.components:
            await component.start()
        if self.config.is_broker:
            await stack.enter_async_context(context.lifecycle)
        else:
            context.logs.space.measure()
            await context.disk.run(context.logs.keep_ballast)  # a broker does this until the ballast is complete
        self.is_started = True
        log.info(
            "node_started",
            roles=list(self.config.node.roles),
            lane=str(Endpoint(self.config.listeners.host, self.config.listeners.lane_port)),
            interpreter=str(running_interpreter()),
            build=running_build(),
            event_loop=loop_kind(asyncio.get_running_loop()),
        )

    def _make_data_private(self) -> None:
        """Older releases, copies and the volumes of Kubernetes leave wider permissions."""
        with suppress(FileNotFoundError):  # the filesystem is not the operating system's
            if paths := make_private(self.config.data.dir):
                log.warning("data_not_private", paths=paths[:10], hint="make the node's user their owner")

    async def _build(self, security: NodeSecurity) -> None:
        """Build the context, the components and the servers, without accepting connections yet."""
        stack = self._stack
        builder = ContextBuilder(self._environment, stack, security=security)
        await builder.open(is_clean_shutdown=lambda: self._is_stopping_cleanly)
        self.context = context = builder.build(self.components, facts=self.observer.facts)
        self.raft, self.controller = context.quorum.raft, context.quorum.controller
        context.loader.subscribe(SettingsFollower(context))
        for factory in self._factories:
            component = factory(context)
            if component is not None:
                stack.push_async_callback(component.close)
                self.components.add(component)
        stack.push_async_callback(context.produce.close)  # closed before the components, which it calls
        self.listeners = NodeListeners(
            context, observer=self.observer, metrics=self.metrics, lane_only=self._is_lane_only
        )
        for server in self.listeners.rpc_servers:
            context.authentication.add_service(server)
        for component in self.components:
            component.add_metrics(self.metrics)
            for server in self.listeners.rpc_servers:
                component.add_services(server)

    def _fault(self, name: str, error: BaseException) -> None:
        if isinstance(error, LogClusterError) and "decommissioned" in error.facts:
            self._stack.push_async_callback(self._environment.disk.run, lambda: mark_decommissioned(self._environment))
            self._is_decommissioned = True
            self.end()
            return
        # An expected error is explained by its message. Only a bug needs a traceback.
        traceback = None if isinstance(error, LogClusterError) else error
        log.error("component_failed", component=name, error=repr(error), exc_info=traceback)
        self.end(error)

    # -- state, for health checks and the simulator --------------------------------------------------------------

    @property
    def logs(self) -> LogManager:
        return self.context.logs

    @property
    def loader(self) -> MetadataLoader:
        return self.context.loader

    @property
    def lifecycle(self) -> BrokerLifecycle:
        return self.context.lifecycle

    @property
    def replicas(self) -> ReplicaManager:
        return self.context.replicas

    def controller_view(self) -> ControllerView:
        """Return the active controller and its term, as far as this node knows."""
        return self.context.quorum.controller_view()

    def component_problems(self) -> tuple[str, ...]:
        """Return the reasons that the components give why the node is not ready."""
        return tuple(reason for component in self.components for reason in component.health())

    def component_warnings(self) -> tuple[NodeWarning, ...]:
        """Return the problems of the components that do not affect readiness."""
        return tuple(warning for component in self.components for warning in component.warnings())
