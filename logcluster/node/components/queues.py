"""The component that serves queues and stores their state."""

from __future__ import annotations

from functools import partial

from logcluster.broker.coordinators.groups.end_offsets import EndOffsets
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.coordinators.queues.host import LocalQueueStates
from logcluster.broker.coordinators.queues.state_client import QueueStates
from logcluster.broker.coordinators.queues.stored_queues import StoredQueues
from logcluster.broker.queues.added_partitions import KeyOrderCheck
from logcluster.broker.queues.all_queues import AllQueues
from logcluster.broker.queues.boundaries import Boundaries
from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.retention import RetentionGuard
from logcluster.broker.queues.supervision.supervisors import Supervisors
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.config.sections import GroupsSection
from logcluster.core.coordinators.queues.coordinator import QueueCoordinator
from logcluster.core.metadata.named_queues import policy_of_group
from logcluster.model.internal_topics import QUEUE_TOPIC
from logcluster.node.component import Component, RpcServer
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.context import NodeContext
from logcluster.node.metrics.queue_depths import QueueDepths
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.services.queue_state_service import QueueBoundaryServicer, QueueStateServicer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2_grpc as internal
from logcluster.wire.queue_records import QueueRecordCodec


class Queues(Component):
    """The queues of one broker, with their services and metrics.

    Attributes:
        host: the queues of the partitions that this broker leads.
        local_states: the queue state that this broker coordinates.
        states: reads and writes the state of any queue, on whichever broker coordinates it.
        supervisors: look after the queues that topics name in `queue.group`.
        everywhere: the queues of all brokers.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        groups, clock = context.config.groups, context.clock
        shared = context.components.require(CoordinatorStore)
        coordinator, codec = QueueCoordinator(retention_ms=groups.offsets_retention_ms), QueueRecordCodec()
        self.runtime = shared.runtime(coordinator, codec)
        self.local_states = LocalQueueStates(
            coordinator,
            self.runtime,
            image=context.image,
            clock=clock,
            stored=StoredQueues(shared.store, codec),
            sweep_interval_ms=groups.offsets_retention_check_interval_ms,
        )
        self.topic = _state_topic(context, coordinator)
        self.states = QueueStates(
            self.topic,
            local=self.local_states,
            image=context.image,
            broker_id=context.node_id,
            channels=context.channels,
            clock=clock,
        )
        self.host = LocalQueues(
            context.replicas,
            broker_id=context.node_id,
            image=context.image,
            policy_of=lambda group: policy_of_group(context.image(), group),
            states=self.states,
            channels=context.channels,
            clock=clock,
            disk=context.disk,
            random=context.entropy.stream("queues").random,
            letters=DeadLetterTopics(
                sender=context.forwarder,
                ids=context.producer_ids,
                controller=context.controller_client,
                metadata=context.loader,
                access=context.access,
            ),
            add_to_transaction=context.add_to_transaction,
            may_be_fenced=context.lifecycle.may_be_fenced,
            was_paused=context.lifecycle.pauses.is_recovering,
            may_be_replaced=context.isolation.may_be_replaced,
            pools=context.pools,
            turns=context.turns,
            on_fault=context.on_fault,
        )
        self.supervisors = Supervisors(
            self.host, on_deleted=context.replicas.note_trimmed, unheld_offset=context.replicas.unheld_offset
        )
        context.replicas.hosted.on_leadership = self.supervisors.on_leadership
        self.everywhere = AllQueues(context.channels, image=context.image, pauses=context.lifecycle.pauses)
        ends = EndOffsets(context.replicas, context.channels, context.image)
        key_order = KeyOrderCheck(self.host.environment, self.everywhere, ends, context.access)
        context.admin.partition_checks.append(key_order.check)
        self._boundaries = Boundaries(self.host, context.replicas)
        self._scope = TaskScope("queues", on_fault=context.on_fault)
        guard = RetentionGuard(self.host, has_queues=self._has_queues, clock=clock, scope=self._scope)
        guard.on_release = context.replicas.watch_retention(guard.release)
        context.settings.watch(lambda current: current.groups, partial(self._reconfigure, coordinator))

    def _reconfigure(self, coordinator: QueueCoordinator, groups: GroupsSection) -> None:
        coordinator.retention_ms = groups.offsets_retention_ms
        self.local_states.sweep_interval.set_length(groups.offsets_retention_check_interval_ms)

    def requests(self) -> QueueRequests:
        """Create the entry point for the queue requests of one listener."""
        context = self._context
        return QueueRequests(
            self.host,
            kept=self.local_states,
            locate_states=self.states.locate,
            unpacker=Unpacker(disk=context.disk, turns=context.turns),
            access=context.access,
            quotas=context.quotas,
        )

    def add_services(self, server: RpcServer) -> None:
        server.add_internal(internal.add_QueueStateServiceServicer_to_server, QueueStateServicer(self.local_states))
        boundaries = QueueBoundaryServicer(self._boundaries.count_finished)
        server.add_internal(internal.add_QueueBoundaryServiceServicer_to_server, boundaries)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        if not metrics.is_measuring:
            return
        context = self._context
        depths = QueueDepths(
            self.host,
            has_queues=self._has_queues,
            clock=context.clock,
            disk=context.disk,
            series_max=context.config.metrics.group_series_max,
        )
        context.settings.watch(lambda current: current.metrics.group_series_max, depths.set_series_max)
        metrics.add(depths.collect)
        metrics.add_task(depths.run, name="queues")

    async def start(self) -> None:
        # Subscribed here, so that the queues receive each metadata image after all coordinators.
        self._context.loader.subscribe(self.host)
        self.runtime.start()
        self._scope.spawn(self.local_states.run_sweeps(), name="sweeps")

    def end_waits(self) -> None:
        self.host.end()

    async def close(self) -> None:
        await self.host.close()
        await self._scope.close()
        await self.runtime.close()

    def _has_queues(self) -> bool:
        return QUEUE_TOPIC in self._context.image().topic_ids


def _state_topic(context: NodeContext, coordinator: QueueCoordinator) -> InternalTopic:
    section = context.config.queues
    return InternalTopic(
        QUEUE_TOPIC,
        InternalTopicSettings(
            partitions=section.partitions,
            replication_factor=section.replication_factor,
            replication_setting="queues.replication_factor",
            voters=len(context.config.voter_endpoints()),
        ),
        controller=context.controller_client,
        metadata=context.loader,
        shard_key=coordinator.shard_key,
    )
