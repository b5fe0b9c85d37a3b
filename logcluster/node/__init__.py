"""A node: builds every component from its configuration and wires them; read it like a wiring diagram.

Start order: log directory, quorum, controller, broker, listeners. What is built later is stopped earlier. The first
component that cannot go on ends the node with its reason, so that a half-dead node never lingers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from logcluster.api.authentication_service import judge_grpc_calls
from logcluster.api.data_service import DataServicer, serve_fetch_encoded
from logcluster.api.http_endpoint import HttpEndpoint
from logcluster.api.http_gate import HttpGate
from logcluster.api.node_observer import NodeObserver
from logcluster.api.node_service import ControllerView
from logcluster.api.node_status import NodeStatus
from logcluster.api.operations import guard
from logcluster.api.replica_directory import HostedReplicas
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.probing import LaneProber
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.known_rights import KnownRights, is_registered
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.peer_connections import PeerConnections
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.metadata.session import BrokerIdentity, BrokerLifecycle
from logcluster.broker.metadata.shared_images import SharedImages
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.raft.peer import StubRaftPeer
from logcluster.broker.replication.replica_manager import ReplicaManager, ReplicaSettings
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.config import NodeConfig
from logcluster.core.controller.bulk_changes import CHANGES_PER_ENTRY_MAX
from logcluster.core.controller.controller import ControllerConfig
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import InvalidConfig, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.node.authentication import NodeAuthentication
from logcluster.node.coordinators import NodeCoordinators
from logcluster.node.groups import NodeGroups, build_state_store
from logcluster.node.metrics import NodeMetrics
from logcluster.node.queues import NodeQueues
from logcluster.node.quorum import VoterAddresses, admin_requests, controller_view, raft_config, raft_peer
from logcluster.node.security import NodeSecurity
from logcluster.node.services import add_admin_services, add_node_services
from logcluster.node.transactions import NodeTransactions
from logcluster.observability import logs
from logcluster.rpc.admission import GrpcAdmission
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.grpc_carrier import GrpcServer, build_grpc_server
from logcluster.rpc.interceptors import Boundary
from logcluster.rpc.lane.network import LaneNetwork, LaneOptions
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.build import running_build
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.disk import DiskExecutor, ThreadedDisk, map_on_threads
from logcluster.runtime.entropy import Entropy, SystemEntropy
from logcluster.runtime.interpreter import running_interpreter
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.loop_work import loop_kind
from logcluster.runtime.processor import Processor, SystemProcessor
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.filesystem import Filesystem
from logcluster.storage.kv_store import KeyValueStore, RocksKeyValueStore
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.raft_store import RaftStore
from logcluster.wire.gen.logcluster.v1 import (
    data_pb2_grpc,
)

if TYPE_CHECKING:
    from logcluster.api.kafka.listener import KafkaListener

SHUTDOWN_TIMEOUT_MS: Final = 10_000
RESIGN_TIMEOUT_MS: Final = 2_000
DRAIN_GRACE_MS: Final = 1_000
PUBLIC_SERVICES: Final = tuple(
    f"logcluster.v1.{name}Service"
    for name in ("Data", "Metadata", "Admin", "Group", "Transaction", "Queue", "Schedule", "Rights", "Authentication")
)

log = logs.get_logger("node")


class Node:
    """One node of a cluster; `async with` runs it, leaving the block stops it without a controlled shutdown.

    Args:
        config: what it is told.
        clock, entropy, disk, processor, filesystem, open_store, network: the outside; the simulator hands in its own.
        lane_only: leave out the gRPC and HTTP listeners, which need real sockets.
        feature_level_max: the newest feature level it knows; less than this program does, to stand for an older one.
        changes_per_entry_max: see `ControllerConfig`; small numbers make a small cluster behave like a large one.
    """

    def __init__(  # noqa: PLR0913 - where the outside comes in
        self,
        config: NodeConfig,
        *,
        clock: Clock | None = None,
        entropy: Entropy | None = None,
        disk: DiskExecutor | None = None,
        processor: Processor | None = None,
        filesystem: Filesystem | None = None,
        open_store: Callable[[str], KeyValueStore] | None = None,
        network: LaneNetwork | None = None,
        lane_only: bool = False,
        feature_level_max: int = FEATURE_LEVEL_MAX,
        changes_per_entry_max: int = CHANGES_PER_ENTRY_MAX,
    ) -> None:
        self.config = config
        self._clock = clock or SystemClock()
        self._entropy = entropy or SystemEntropy()
        self._disk = disk or ThreadedDisk(threads_max=config.data.flush_threads + 2, name=f"disk-{config.node.id}")
        self._processor = processor or SystemProcessor()
        self._filesystem = filesystem or PosixFilesystem()
        self._open_store = open_store or (lambda path: RocksKeyValueStore(Path(path)))
        self._network, self._is_lane_only = network, lane_only
        self._feature_level_max, self._changes_per_entry_max = feature_level_max, changes_per_entry_max
        self._stack = AsyncExitStack()
        self._turns, self._turn_end = LoopBudget(), TurnEnd()
        self._incarnation_id = self._entropy.random_id()
        self._fatal: BaseException | None = None
        self._ended = asyncio.Event()
        self._is_stopping_cleanly = False
        self.raft: RaftDriver | None = None
        self.coordinators: NodeCoordinators | None = None
        self.groups: NodeGroups | None = None
        self.transactions: NodeTransactions | None = None
        self.queues: NodeQueues | None = None
        self.voter_addresses = VoterAddresses(config.voter_endpoints(), lambda: self.raft)
        self.is_shutting_down = False
        self.is_started = False

    # -- life ----------------------------------------------------------------------------------------------------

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
        """Wait until the node cannot go on.

        Raises:
            LogClusterError, InvariantViolation: why it cannot.
        """
        await self._ended.wait()
        if self._fatal is not None:
            raise self._fatal

    @property
    def fatal(self) -> BaseException | None:
        """Why the node cannot go on; None while it can."""
        return self._fatal

    def end(self, error: BaseException | None = None) -> None:
        """Make `wait_ended` return, or raise `error`; the first call decides."""
        if not self._ended.is_set():
            self._fatal = error
            self._ended.set()

    async def shut_down(self) -> None:
        """Hand over leaderships, then stop taking calls, so that the log directory closes cleanly.

        Cancellation: what was handed over stays so; leaving the block stops the rest.
        """
        self.is_shutting_down = True
        if self.config.is_broker:
            await self.lifecycle.shut_down(timeout_ms=SHUTDOWN_TIMEOUT_MS)
        await self._resign()
        self._is_stopping_cleanly = self._fatal is None

    async def _resign(self) -> None:
        """Let another voter lead the quorum at once, instead of after an election timeout."""
        if self.raft is None or not self.raft.is_leader or len(self.raft.voters) == 1:
            return
        try:
            async with asyncio.timeout(RESIGN_TIMEOUT_MS / 1000):
                await self.raft.transfer_leadership()
        except (LogClusterError, TimeoutError) as error:
            log.warning("leadership_not_transferred", error=str(error))

    async def _start(self) -> None:
        """Build and start everything, in this order; the exit stack stops it in the reverse one."""
        self._stack.callback(self._disk.close)
        self.security = NodeSecurity(self.config, clock=self._clock, disk=self._disk, network=self._network)
        await self._stack.enter_async_context(self.security)
        self.tls, self._network = self.security.tls, self.security.network
        self.certificates = self.security.certificates
        self.channels = ChannelPool(
            clock=self._clock,
            ssl=self.tls.client_context if self.tls else None,
            on_disconnect=self._on_disconnect,
            options=LaneOptions(is_node=True, turn_end=self._turn_end),
            network=self._network,
            identity=self.security.identity,
        )
        self._stack.push_async_callback(self.channels.close)
        self._open_logs()
        self._build_broker()
        self._build_controller()
        self._build_servers()
        await self._stack.enter_async_context(self.authentication)
        await self._start_servers()
        self._stack.callback(self.fetch.end_waits)  # first of all: the servers wait for open calls
        if self.queues is not None:
            self._stack.callback(self.queues.host.end)
        if self.raft is not None and self.controller is not None:
            await self._stack.enter_async_context(self.controller)
            await self._stack.enter_async_context(self.raft)
        if self.config.is_broker:
            await self.replicas.start()
            if self.coordinators is not None:
                self.coordinators.start()
            await self._stack.enter_async_context(self.lifecycle)
        elif self.logs.space.measure() is DiskSpaceLevel.PLENTY:
            await self._disk.run(self.logs.keep_ballast)  # brokers do so whenever there is room
        self.is_started = True
        roles, lane = list(self.config.node.roles), str(self.lane_endpoint)
        interpreter, loop = str(running_interpreter()), loop_kind(asyncio.get_running_loop())
        log.info(
            "node_started", roles=roles, lane=lane, interpreter=interpreter, build=running_build(), event_loop=loop
        )

    def _fault(self, name: str, error: BaseException) -> None:
        # An expected refusal says all in its message; only a bug needs its traceback.
        traceback = None if isinstance(error, LogClusterError) else error
        log.error("component_failed", component=name, error=repr(error), exc_info=traceback)
        self.end(error)

    # -- log directory -------------------------------------------------------------------------------------------

    def _open_logs(self) -> None:
        config = self.config
        self.logs = LogManager.open(
            self._filesystem,
            config.data.dir,
            cluster_id=config.cluster.id,
            node_id=config.node.id,
            new_directory_id=self._entropy.random_id,
            reserve_bytes=config.data.reserve_bytes,
            on_directory_failure=lambda error: self.replicas.on_directory_failure(error),  # noqa: PLW0108 - bound later
            on_quarantine=lambda key, error: self.replicas.on_quarantine(key, error),  # noqa: PLW0108 - bound later
            progress=lambda opened, total: log.info("logs_opened", opened=opened, total=total),
            map_work=map_on_threads if isinstance(self._disk, ThreadedDisk) else map,
        )
        self._stack.push_async_callback(self._close_replicas)
        if not self._filesystem.can_preallocate(config.data.dir):
            log.info("preallocation_unsupported", path=config.data.dir)

    async def _close_replicas(self) -> None:
        """Ends every replica and closes the log directory; until the replica manager exists, only the latter."""
        if hasattr(self, "replicas"):
            await self.replicas.close(clean=self._is_stopping_cleanly)
        else:
            self.logs.close(clean=False)

    # -- quorum and controller -----------------------------------------------------------------------------------

    def _build_controller(self) -> None:
        self.controller: ControllerDriver | None = None
        config = self.config
        if not config.is_controller:
            return
        store = self._open_store(f"{config.data.dir}/quorum")
        self._stack.callback(store.close)
        self.controller = ControllerDriver(
            node_id=config.node.id,
            config=ControllerConfig(
                cluster_id=config.cluster.id,
                session_timeout_ms=config.broker.session_timeout_ms,
                disconnect_grace_ms=config.broker.disconnect_grace_ms,
                voter_heartbeat_interval_ms=config.quorum.heartbeat_interval_ms,
                leader_rebalance_interval_ms=config.broker.leader_rebalance_interval_ms,
                auto_upgrade=config.cluster.auto_upgrade,
                feature_level_max=self._feature_level_max,
                changes_per_entry_max=self._changes_per_entry_max,
                demands_proof_of_nodes=config.demands_proof_of_nodes,
            ),
            clock=self._clock,
            prober=LaneProber(self.channels, cluster_id=config.cluster.id),
            random=self._entropy.stream("controller"),
            snapshot_interval_entries=config.quorum.snapshot_interval_entries,
            shared=self.loader.shared,
            on_fault=self._fault,
        )
        self.raft = RaftDriver(
            raft_config(config, directory_id=self.logs.identity.directory_id),
            store=RaftStore(store),
            disk=self._disk,
            clock=self._clock,
            entropy=self._entropy,
            peers=self._raft_peer,
            listener=self.controller,
            on_fault=self._fault,
        )
        self.controller.attach(self.raft)

    def _raft_peer(self, node_id: int) -> StubRaftPeer:
        assert self.controller is not None, "only a voter calls its peers"
        return raft_peer(
            node_id,
            addresses=self.voter_addresses,
            channels=self.channels,
            cluster_id=self.config.cluster.id,
            on_answer=partial(self.controller.voter_answered, node_id),
        )

    def _on_disconnect(self, endpoint: Endpoint, _reason: Exception | None) -> None:
        """A lost connection to a voter is a hint that shortens the election timeout."""
        if self.raft is None:
            return
        for node_id in self.voter_addresses.at(endpoint):
            if node_id != self.config.node.id:
                self.raft.peer_connection_lost(node_id)

    # -- broker --------------------------------------------------------------------------------------------------

    def _build_broker(self) -> None:
        config = self.config
        shared = SharedImages() if config.is_controller else None
        self.loader = MetadataLoader(feature_level_max=self._feature_level_max, shared=shared)
        self.client = ControllerClient(
            cluster_id=config.cluster.id,
            voters=config.voter_endpoints(),
            channels=self.channels,
            clock=self._clock,
            random=self._entropy.stream("controller-client"),
            broker_id=config.node.id,
            quorum_leader=lambda: None if self.raft is None else self.raft.leader_id,
        )
        self._stack.push_async_callback(self.client.close)
        self.lifecycle = BrokerLifecycle(
            identity=self._identity(),
            previous_broker_epoch=self.logs.previous_broker_epoch,
            client=self.client,
            loader=self.loader,
            clock=self._clock,
            on_fatal=partial(self._fault, "lifecycle"),
            heartbeat_interval_ms=config.broker.heartbeat_interval_ms,
            session_timeout_ms=config.broker.session_timeout_ms,
            failed_replicas=lambda: self.replicas.failed_replicas,
            is_disk_full=lambda: self.logs.space.room >= DiskSpaceLevel.FULL,
        )
        self.replicas = ReplicaManager(
            ReplicaSettings.from_config(config),
            log_manager=self.logs,
            clock=self._clock,
            disk=self._disk,
            channels=self.channels,
            controller=self.client,
            broker_epoch=lambda: self.lifecycle.broker_epoch,
            on_failure=lambda _: self.lifecycle.report_log_directory_failure(),
            on_fault=self._fault,
            on_failed_replicas=self.lifecycle.heartbeat_soon,
        )
        self.replicas.compactor.processor = self._processor
        self.hosted = HostedReplicas(self.replicas, self._clock)
        self.loader.subscribe(self.replicas)
        self.quotas = Quotas(clock=self._clock, processor=self._processor)
        self.loader.subscribe(self.quotas)
        self.storage_quotas = StorageQuotas(lambda: self.replicas.partitions)
        self.loader.subscribe(self.storage_quotas)
        self.lifecycle.storage_use, self.lifecycle.on_exhausted = self.storage_quotas.measure, self.storage_quotas.close
        self.loader.taken_image = lambda: self.replicas.taken_image
        if self.security.identity is not None:
            acquaintances = PeerConnections(self.channels)
            self._stack.push_async_callback(acquaintances.close)
            self.loader.subscribe(acquaintances)
        self.producer_ids = ProducerIds(self.client)
        self._build_coordinators()

    def _identity(self) -> BrokerIdentity:
        config, listeners = self.config, self.config.listeners
        return BrokerIdentity(
            cluster_id=config.cluster.id,
            broker_id=config.node.id,
            incarnation_id=self._incarnation_id,
            directory_id=self.logs.identity.directory_id,
            host=listeners.public_host,
            grpc_port=listeners.grpc_port,
            lane_port=listeners.lane_port,
            http_port=listeners.http_port,
            kafka_port=listeners.kafka_port,
            rack=config.node.rack,
            machine=config.node.machine,
            feature_level_max=self._feature_level_max,
            demands_proof_of_nodes=config.demands_proof_of_nodes,
        )

    def _build_coordinators(self) -> None:
        """Only brokers have them."""
        if not self.config.is_broker:
            return
        store = build_state_store(
            self.config,
            filesystem=self._filesystem,
            open_store=self._open_store,
            loader=self.loader,
            disk=self._disk,
            on_fault=self._fault,
        )
        self._stack.push_async_callback(store.close)
        self.coordinators = NodeCoordinators(
            self.config,
            store=store,
            ids=self.producer_ids,
            replicas=self.replicas,
            controller=self.client,
            loader=self.loader,
            channels=self.channels,
            clock=self._clock,
            disk=self._disk,
            random=self._entropy.stream("queues").random,
            random_id=self._entropy.random_id,
            turns=self._turns,
            on_fault=self._fault,
        )
        self._stack.push_async_callback(self.coordinators.close)
        self.groups, self.transactions = self.coordinators.groups, self.coordinators.transactions
        self.queues = self.coordinators.queues
        holders = self.coordinators.schedules.keeper, self.coordinators.transactions.prepared
        self.storage_quotas.waiting = tuple(holder.waiting_sizes for holder in holders)
        self.lifecycle.waiting_use = self.storage_quotas.measure_waiting

    # -- listeners -----------------------------------------------------------------------------------------------

    def _build_servers(self) -> None:
        config = self.config
        self.observer = NodeObserver(self)
        self.status = NodeStatus(
            node_id=config.node.id, cluster_id=config.cluster.id, clock=self._clock, facts=self.observer.facts
        )
        self.metrics = NodeMetrics(config, clock=self._clock, disk=self._disk)
        self.lane_endpoint = Endpoint(config.listeners.host, config.listeners.lane_port)
        turns = self._turns
        rights = self._known_rights()
        self.security.watch(rights)
        access = self.security.access(rights)
        self.authentication = NodeAuthentication(
            config,
            rights=rights,
            clock=self._clock,
            disk=self._disk,
            entropy=self._entropy,
            node_secrets=self.security.secrets,
        )
        judge_grpc_calls(self.security.grpc_callers, self.authentication.authenticator)
        self.lane = LaneServer(
            clock=self._clock,
            boundary=Boundary(turns=turns, shares=self.quotas),
            connected=self.quotas.connected,
            guard=guard(access),
            ssl=self.tls.server_context if self.tls else None,
            name=f"{'broker' if config.is_broker else 'controller'} {config.node.id}",
            options=LaneOptions(connections_max=config.listeners.connections_max, turn_end=self._turn_end),
            network=self._network,
            certificates=self.certificates,
            budget=self.security.request_budget(access),
        )
        self.kafka: KafkaListener | None = None
        self.grpc: GrpcServer | None = None
        if not self._is_lane_only:
            self.grpc = build_grpc_server(
                clock=self._clock,
                interceptors=(
                    *self.metrics.grpc_interceptors(),
                    GrpcAdmission(self.quotas.connected, clock=self._clock),
                ),
                boundary=Boundary(turns=turns, shares=self.quotas),
                credentials=self.tls.grpc_credentials() if self.tls else None,
                reflected_services=PUBLIC_SERVICES,
                **self.security.grpc_options(self.lane.budget),
            )
        health = self.observer.pages(self.status.readiness)
        self.http = HttpEndpoint(
            {**health, "/metrics": self.metrics.answer},
            gate=HttpGate(
                self.authentication.authenticator,
                access=access,
                certificates=self.certificates,
                may_have_users=config.demands_proof_of_nodes,
            ),
            open_paths={*health, "/metrics"} if config.security.open_metrics else health,
            ssl=self.tls.http_context() if self.tls and config.tls.http else None,
            network=self._network,
        )
        self._add_servicers(turns, access)

    def _known_rights(self) -> KnownRights:
        controller, own_id, incarnation_id = self.controller, self.config.node.id, self._incarnation_id
        if controller is None or self.config.is_broker:
            return KnownRights(
                lambda: self.loader.image, lambda image: is_registered(image, own_id, incarnation_id=incarnation_id)
            )
        return KnownRights(lambda: controller.committed, lambda _: self.raft is not None and self.raft.is_up_to_date)

    def _add_servicers(self, turns: LoopBudget, access: Access) -> None:
        config = self.config
        shared: Any = {"clock": self._clock, "disk": self._disk, "turns": turns, "access": access}
        outside: Any = {"clock": self._clock, "network": self._network, "turns": turns}
        produce = ProduceHandler(
            self.replicas,
            deep_check=config.broker.validate_records,
            add_to_transaction=None if self.transactions is None else self.transactions.add,
            storage=self.storage_quotas,
            new_logs=self.replicas.new_logs,
            end_turn=self._turn_end.run,
            **shared,
        )
        self._stack.push_async_callback(produce.close)
        if self.coordinators is not None:
            self.coordinators.forwarder.produce = produce
        self.fetch = fetch = FetchHandler(self.replicas, **shared)
        self.metrics.watch(self, {"Produce": produce.errors, "Fetch": fetch.errors})
        offsets = OffsetRequests(self.replicas, disk=self._disk, access=access)
        data = DataServicer(
            produce=produce,
            fetch=fetch,
            offsets=offsets,
            producer_ids=ProducerIdRequests(self.producer_ids, access=access),
            turns=turns,
            quotas=self.quotas,
        )
        changes = admin_requests(self, clock=self._clock, access=access)
        if config.listeners.kafka_port and self.coordinators is not None:
            from logcluster.node.kafka import build_kafka_listener  # its library takes a while to load

            self.kafka = build_kafka_listener(
                self, self.coordinators, produce=produce, offsets=offsets, changes=changes, access=access, **outside
            )
            self.kafka.budget = self.lane.budget
            self.metrics.watch_kafka(self.kafka)
        servers: list[Any] = [server for server in (self.lane, self.grpc) if server is not None]
        add_admin_services(self, servers, changes, turns=turns, access=access)
        self.authentication.on_first_user(self.lane.rights_changed)
        for target in servers:
            self.authentication.add_service(target)
            data_pb2_grpc.add_DataServiceServicer_to_server(data, target)
            if self.coordinators is not None:
                self.coordinators.add_services(
                    target, access=access, quotas=self.quotas, storage=self.storage_quotas, is_lane=target is self.lane
                )
        serve_fetch_encoded(data, self.lane)
        add_node_services(
            self, self.lane, incarnation_id=self._incarnation_id, feature_level_max=self._feature_level_max
        )

    async def _start_servers(self) -> None:
        listeners = self.config.listeners
        servers: list[tuple[str, int, Callable[[str, int], Awaitable[object]], Callable[[], Awaitable[None]]]] = []
        if self.grpc is not None:
            servers.append(("http_port", listeners.http_port, self.http.start, self.http.stop))
            stop_grpc = partial(self.grpc.stop, DRAIN_GRACE_MS)
            servers.append(("grpc_port", listeners.grpc_port, self.grpc.start, stop_grpc))
            self.observer.watch_health(self.grpc, clock=self._clock)
            self._stack.push_async_callback(self.observer.stop_watching)
            await self._stack.enter_async_context(self.metrics)
        if self.kafka is not None:
            stop_kafka = partial(self.kafka.stop, DRAIN_GRACE_MS)
            servers.append(("kafka_port", listeners.kafka_port, self.kafka.start, stop_kafka))
        stop_lane = partial(self.lane.stop, DRAIN_GRACE_MS)
        servers.append(("lane_port", listeners.lane_port, self.lane.start, stop_lane))
        for key, port, start, stop in servers:
            try:
                await start(listeners.host, port)
                self._stack.push_async_callback(stop)
            except (OSError, RuntimeError) as error:
                raise InvalidConfig(
                    f"cannot listen on {listeners.host}:{port} (listeners.{key}): {error}",
                    hint="stop the process that uses the port, or choose another",
                    port=port,
                ) from error

    # -- what the node says of itself ----------------------------------------------------------------------------

    def controller_view(self) -> ControllerView:
        """Who is the active controller, and in which term, as this node knows."""
        return controller_view(self)
