"""The part of a node's wiring that is about metrics; see `node`.

`metrics.enabled = false` leaves out what costs anything between scrapes: measuring requests and flushes, watching the
event loop, looking at the lag of groups. What is read at a scrape is always there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Protocol, Self

from logcluster.api.node_observer import NodeObserver
from logcluster.api.node_status import VERSION
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.config import NodeConfig
from logcluster.core.coordinators.queues.coordinator import QUEUE_TOPIC
from logcluster.metrics.event_loop import EventLoopWatch
from logcluster.metrics.exposition import Metrics
from logcluster.metrics.group_lags import GroupLags
from logcluster.metrics.group_sources import GroupChanges, GroupSource, ShardLoads
from logcluster.metrics.log_sources import LogSource, PartitionSource
from logcluster.metrics.node_sources import (
    NodeView,
    Statistics,
    authentication_source,
    disk_source,
    error_source,
    kafka_source,
    lane_source,
    node_source,
    quota_source,
    server_source,
    tls_source,
)
from logcluster.metrics.queue_depths import QueueDepths
from logcluster.metrics.quorum_sources import ControllerSource, collect_raft
from logcluster.metrics.requests import MeasuringInterceptor, RequestMeasures
from logcluster.metrics.schedule_sources import ScheduleSource
from logcluster.metrics.transaction_sources import TransactionSource
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.ids import TopicIdPartition
from logcluster.node.authentication import NodeAuthentication
from logcluster.node.coordinators import NodeCoordinators
from logcluster.node.groups import NodeGroups
from logcluster.node.queues import NodeQueues
from logcluster.node.transactions import NodeTransactions
from logcluster.rpc.grpc_carrier import GrpcServer
from logcluster.rpc.interceptors import Interceptor
from logcluster.rpc.lane.server import LaneServer
from logcluster.rpc.node_tls import NodeTls
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.storage.log_manager import LogManager

if TYPE_CHECKING:
    from logcluster.api.kafka.listener import KafkaListener  # it loads a library that only nodes with a Kafka port need


class MeasuredNode(Protocol):
    """What is looked at; `node.Node` is one."""

    @property
    def replicas(self) -> ReplicaManager: ...
    @property
    def controller(self) -> ControllerDriver | None: ...
    @property
    def raft(self) -> RaftDriver | None: ...
    @property
    def groups(self) -> NodeGroups | None: ...
    @property
    def transactions(self) -> NodeTransactions | None: ...
    @property
    def queues(self) -> NodeQueues | None: ...
    @property
    def coordinators(self) -> NodeCoordinators | None: ...
    @property
    def lane(self) -> LaneServer: ...
    @property
    def grpc(self) -> GrpcServer | None: ...
    @property
    def tls(self) -> NodeTls | None: ...
    @property
    def authentication(self) -> NodeAuthentication: ...

    @property
    def loader(self) -> MetadataLoader: ...
    @property
    def logs(self) -> LogManager: ...
    @property
    def observer(self) -> NodeObserver: ...
    @property
    def quotas(self) -> Quotas: ...
    @property
    def storage_quotas(self) -> StorageQuotas: ...


class NodeMetrics(Metrics):
    """All metrics of one node: `grpc_interceptors`, then `watch` once it is built, then `async with` while it runs."""

    def __init__(self, config: NodeConfig, *, clock: Clock, disk: DiskExecutor) -> None:
        super().__init__()
        self._config = config
        self._clock = clock
        self._disk = disk
        self._is_measuring = config.metrics.enabled
        self._lane_measures = RequestMeasures("lane")
        self._grpc_measures = RequestMeasures("grpc")
        self._event_loop = EventLoopWatch(clock)
        self._lags: GroupLags | None = None
        self._queues: QueueDepths | None = None
        self._logs: LogSource | None = None
        self._scope = TaskScope("metrics")

    def grpc_interceptors(self) -> tuple[Interceptor, ...]:
        """For the gRPC server."""
        return (MeasuringInterceptor(self._grpc_measures),) if self._is_measuring else ()

    def watch(self, node: MeasuredNode, errors: Mapping[str, Counter[str]]) -> None:
        """Add every source; before the listeners are opened, since methods are bound to their measures once.

        Args:
            errors: partitions refused within good answers, by API.
        """
        servers: dict[str, Statistics] = {"lane": node.lane}
        if node.grpc is not None:
            servers["grpc"] = node.grpc
        self.add(node_source(self._config, VERSION, partial(_view, node)))
        self.add(disk_source(self._config.data.dir))
        self.add(server_source(servers))
        self.add(lane_source(node.lane))
        self.add(error_source(errors))
        self.add(quota_source(node.quotas.throttled_ms, node.storage_quotas))
        self.add(authentication_source(node.authentication.authenticator))
        if node.tls is not None:
            self.add(tls_source(node.tls))
        self._watch_logs(node.replicas)
        if node.controller is not None and node.raft is not None:
            controller = ControllerSource(node.controller)
            node.controller.on_change = controller.changes.on_change
            self.add(controller.collect)
            self.add(partial(collect_raft, node.raft))
        if node.groups is not None:
            loads = ShardLoads(self._clock)
            self._watch_groups(node.groups, node.replicas, loads)
            if node.transactions is not None:
                node.transactions.runtime.listen(loads)
            if node.queues is not None:
                node.queues.runtime.listen(loads)
                self._watch_queues(node.queues.host, node.loader)
            if node.coordinators is not None:
                node.coordinators.schedules.runtime.listen(loads)
        if node.transactions is not None:
            shards, questions = node.transactions.runtime, node.transactions.prepared.questions
            source = TransactionSource(
                lambda: shards.shards, host=node.transactions.host, questions=questions, clock=self._clock
            )
            self.add(source.collect)
        if node.coordinators is not None:
            self.add(ScheduleSource(node.coordinators.schedules.keeper).collect)
        if self._is_measuring:
            node.lane.measures = self._lane_measures
            self.add(self._lane_measures.collect)
            self.add(self._grpc_measures.collect)
            self.add(self._event_loop.collect)

    def watch_kafka(self, listener: KafkaListener) -> None:
        """Add the port for Kafka's clients; before it is opened."""
        self.add(server_source({"kafka": listener}))
        self.add(kafka_source(listener))
        if self._is_measuring:
            measures = RequestMeasures("kafka")
            listener.measure_with(measures)
            self.add(measures.collect)

    def _watch_logs(self, replicas: ReplicaManager) -> None:
        self._logs = source = LogSource(replicas, self._clock)
        if self._is_measuring:
            replicas.flusher.on_flush = source.flushes.observe
        self.add(source.collect)
        self.add(PartitionSource(lambda: replicas.partitions, self._config.metrics).collect)

    def _watch_groups(self, groups: NodeGroups, replicas: ReplicaManager, loads: ShardLoads) -> None:
        runtime = groups.runtime
        changes = GroupChanges()
        runtime.listen(changes)
        runtime.listen(loads)
        self.add(GroupSource(lambda: runtime.shards, host=groups.host, changes=changes, loads=loads).collect)

        def find(key: TopicIdPartition) -> Partition:
            return replicas.partition_by_id(key.topic_id, key.partition)

        def topic_name(key: TopicIdPartition) -> str | None:
            topic = replicas.image.topics.get(key.topic_id)
            return None if topic is None else topic.name

        if self._is_measuring:
            self._lags = GroupLags(
                lambda: runtime.shards,
                find=find,
                topic_name=topic_name,
                clock=self._clock,
                disk=self._disk,
                series_max=self._config.metrics.group_series_max,
            )
            self.add(self._lags.collect)

    def _watch_queues(self, host: LocalQueues, loader: MetadataLoader) -> None:
        if self._is_measuring:
            self._queues = QueueDepths(
                host,
                has_queues=lambda: loader.image.topic_by_name(QUEUE_TOPIC) is not None,
                clock=self._clock,
                disk=self._disk,
                series_max=self._config.metrics.group_series_max,
            )
            self.add(self._queues.collect)

    async def answer(self) -> tuple[int, str, bytes]:
        """As `page`; what is to be added up over thousands of partitions takes many turns of the event loop."""
        if self._logs is not None:
            await self._logs.look()
        return self.page()

    async def __aenter__(self) -> Self:
        if self._is_measuring:
            self._scope.spawn(self._event_loop.run(), name="event-loop")
            if self._lags is not None:
                self._scope.spawn(self._lags.run(), name="lags")
            if self._queues is not None:
                self._scope.spawn(self._queues.run(), name="queues")
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._scope.close()


def _view(node: MeasuredNode) -> NodeView:
    facts = node.observer.facts()
    return NodeView(
        is_ready=not facts.reasons,
        metadata_offset=facts.metadata_offset,
        feature_level=node.loader.image.feature_level,
        is_log_directory_failed=node.logs.failure is not None,
        is_log_directory_full=node.logs.space.room >= DiskSpaceLevel.FULL,
    )
