"""Builds the core of a broker: the log directory, the cluster metadata, the controller session and the replicas."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial

from logcluster.broker.health.isolation import Isolation
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.session import BrokerIdentity, BrokerLifecycle
from logcluster.broker.metadata.shared_images import SharedImages
from logcluster.broker.replication.cut_off_errors import fail_waiting_writers
from logcluster.broker.replication.replica_manager import ReplicaManager, ReplicaSettings
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.health.evidence import Evidence
from logcluster.node.environment import Environment
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime import logs
from logcluster.runtime.disk import ThreadedDisk, map_on_threads
from logcluster.storage.log_manager import LogManager

log = logs.get_logger("node")


class BrokerCore:
    """The objects that refer to one another and therefore are built together. Every node has them, but a node
    with only the controller role never starts `lifecycle` and `replicas`.

    Args:
        stack: closes what the constructor opens.
        quorum_leader: returns the leader of the metadata quorum, if this node is a voter and knows it.
        is_clean_shutdown: returns whether the log directory may be marked as cleanly closed.
    """

    def __init__(
        self,
        environment: Environment,
        stack: AsyncExitStack,
        *,
        channels: ChannelPool,
        quorum_leader: Callable[[], int | None],
        is_clean_shutdown: Callable[[], bool],
    ) -> None:
        config = environment.config
        self.logs = self._open_logs(environment)
        with ExitStack() as on_error:
            on_error.callback(self.logs.close, clean=False)
            if not environment.filesystem.can_preallocate(config.data.dir):
                log.info("preallocation_unsupported", path=config.data.dir)
            shared = SharedImages() if config.is_controller else None
            self.loader = MetadataLoader(feature_level_max=environment.feature_level_max, shared=shared)
            self.client = ControllerClient(
                cluster_id=config.cluster.id,
                voters=config.voter_endpoints(),
                channels=channels,
                clock=environment.clock,
                random=environment.entropy.stream("controller-client"),
                broker_id=config.node.id,
                quorum_leader=quorum_leader,
            )
            self.lifecycle = self._build_lifecycle(environment)
            self.replicas: ReplicaManager = self._build_replicas(environment, channels)
            on_error.pop_all()  # From here on, the replica manager closes the log directory.
        stack.push_async_callback(lambda: self.replicas.close(clean=is_clean_shutdown()))
        stack.push_async_callback(self.client.close)
        if config.is_broker:
            environment.settings.watch(ReplicaSettings.from_config, self.replicas.reconfigure)
            environment.settings.watch(lambda current: current.data.reserve_bytes, self.logs.space.set_reserve)
        self.evidence = Evidence()
        self.isolation = Isolation(
            config.node.id,
            evidence=self.evidence,
            image=lambda: self.loader.image,
            is_out_of_contact=self.lifecycle.is_out_of_contact,
            on_successors=self._fail_replaced_writers,
        )
        self.quotas = Quotas(clock=environment.clock, processor=environment.processor)
        self.storage_quotas = StorageQuotas(lambda: self.replicas.partitions)
        for subscriber in (self.replicas, self.quotas, self.storage_quotas):
            self.loader.subscribe(subscriber)
        self.loader.applied_image = lambda: self.replicas.applied_image
        self.lifecycle.storage_use = self.storage_quotas.measure
        self.lifecycle.waiting_use = self.storage_quotas.measure_waiting
        self.lifecycle.on_exhausted = self.storage_quotas.set_exhausted

    def _fail_replaced_writers(self) -> None:
        for leadership in self.replicas.awaited_leaderships():
            if self.isolation.may_be_replaced(leadership.replica.topic_id_partition):
                fail_waiting_writers(leadership)

    def _open_logs(self, environment: Environment) -> LogManager:
        config = environment.config
        return LogManager.open(
            environment.filesystem,
            config.data.dir,
            cluster_id=config.cluster.id,
            node_id=config.node.id,
            new_directory_id=environment.entropy.random_id,
            reserve_bytes=config.data.reserve_bytes,
            journal_bytes=config.data.journal_bytes if config.is_broker else 0,
            on_directory_failure=lambda error: self.replicas.on_directory_failure(error),  # noqa: PLW0108 - bound later
            on_quarantine=lambda key, error: self.replicas.on_quarantine(key, error),  # noqa: PLW0108 - bound later
            progress=lambda opened, total: log.info("logs_opened", opened=opened, total=total),
            map_work=map_on_threads if isinstance(environment.disk, ThreadedDisk) else map,
        )

    def _build_lifecycle(self, environment: Environment) -> BrokerLifecycle:
        config, listeners = environment.config, environment.config.listeners
        identity = BrokerIdentity(
            cluster_id=config.cluster.id,
            broker_id=config.node.id,
            incarnation_id=environment.incarnation_id,
            directory_id=self.logs.identity.directory_id,
            host=listeners.public_host,
            grpc_port=listeners.grpc_port,
            lane_port=listeners.lane_port,
            http_port=listeners.http_port,
            kafka_port=listeners.kafka_port,
            rack=config.node.rack,
            is_gateway=config.node.gateway,
            machine=config.node.machine,
            external=config.external_address,
            feature_level_max=environment.feature_level_max,
            demands_proof_of_nodes=config.demands_proof_of_nodes,
            lacks_object_store=not config.tiering.url,
        )
        lifecycle = BrokerLifecycle(
            identity=identity,
            previous_broker_epoch=self.logs.previous_broker_epoch,
            client=self.client,
            loader=self.loader,
            clock=environment.clock,
            on_fatal=partial(environment.on_fault, "lifecycle"),
            heartbeat_interval_ms=config.broker.heartbeat_interval_ms,
            session_timeout_ms=config.broker.session_timeout_ms,
            failed_replicas=lambda: self.replicas.failed_replicas,
            disk_room=lambda: self.logs.space.room,
        )
        lifecycle.torn_logs = self.logs.torn.end_offsets
        lifecycle.has_unverified_logs = lambda: bool(self.logs.unverified)
        self.client.on_clean_restart = self.logs.unverified.confirm_clean_stop
        return lifecycle

    def _build_replicas(self, environment: Environment, channels: ChannelPool) -> ReplicaManager:
        replicas = ReplicaManager(
            ReplicaSettings.from_config(environment.config),
            log_manager=self.logs,
            clock=environment.clock,
            disk=environment.disk,
            channels=channels,
            controller=self.client,
            broker_epoch=lambda: self.lifecycle.broker_epoch,
            on_failure=lambda _: self.lifecycle.report_log_directory_failure(),
            on_fault=environment.on_fault,
            on_failed_replicas=self.lifecycle.heartbeat_soon,
        )
        replicas.delete_only_while(lambda: not self.lifecycle.may_be_fenced())
        self.lifecycle.replica_reports = replicas.reporter.take
        replicas.compactor.processor = environment.processor
        return replicas
