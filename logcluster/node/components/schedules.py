"""The component that stores scheduled records and delivers them when they are due."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.coordinators.schedules.dispatcher import ScheduleDispatcher
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost
from logcluster.broker.coordinators.schedules.recurring_host import RecurringHost
from logcluster.broker.coordinators.schedules.stored import StoredTimelines
from logcluster.broker.requests.recurring_schedules import RecurringRequests
from logcluster.broker.requests.schedules import ScheduleRequests
from logcluster.core.coordinators.schedules.coordinator import ScheduleCoordinator
from logcluster.model.internal_topics import SCHEDULE_TOPIC
from logcluster.node.component import Component
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.metrics.schedule_sources import ScheduleSource
from logcluster.runtime.scope import TaskScope
from logcluster.wire.schedule_records import ScheduleRecordCodec


class Schedules(Component):
    """The schedule coordinator of one broker, with its metrics.

    Attributes:
        dispatcher: appends due records to their partitions.
        check_not_deleted: see `ScheduleRequests`. Set by the relay, which is built later.
    """

    check_not_deleted: Callable[[str], Awaitable[None]]

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        section, shared = context.config.schedules, context.components.require(CoordinatorStore)
        coordinator, codec = ScheduleCoordinator(), ScheduleRecordCodec()
        self.runtime = shared.runtime(coordinator, codec)
        self.topic = topic = InternalTopic(
            SCHEDULE_TOPIC,
            InternalTopicSettings(
                partitions=section.partitions,
                replication_factor=section.replication_factor,
                replication_setting="schedules.replication_factor",
                voters=len(context.config.voter_endpoints()),
            ),
            controller=context.controller_client,
            metadata=context.loader,
            shard_key=coordinator.shard_key,
        )
        self._scope = TaskScope("schedules", on_fault=context.on_fault)
        stored = StoredTimelines(shared.store, codec)
        self.host = LocalScheduleHost(
            coordinator, self.runtime, topic=topic, stored=stored, image=context.image, clock=context.clock
        )
        self.dispatcher = ScheduleDispatcher(
            coordinator,
            self.runtime,
            sender=context.forwarder,
            ids=context.producer_ids,
            scope=self._scope,
            stored=stored,
            image=context.image,
            clock=context.clock,
            turns=context.turns,
            access=context.access,
        )
        self.recurring = RecurringHost(
            self.runtime,
            topic=topic,
            image=context.image,
            problem_of=self.dispatcher.problem_of,
            turns=context.turns,
            pools=context.pools,
        )
        context.storage_quotas.waiting += (self.dispatcher.waiting_sizes,)

    def requests(self) -> ScheduleRequests:
        """Create the entry point for one listener's requests about scheduled records."""
        context = self._context
        return ScheduleRequests(
            self.host,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
            check_not_deleted=self.check_not_deleted,
        )

    def recurring_requests(self) -> RecurringRequests:
        """Create the entry point for one listener's requests about recurring schedules."""
        context = self._context
        return RecurringRequests(
            self.recurring, access=context.access, quotas=context.quotas, storage=context.storage_quotas
        )

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(ScheduleSource(self.dispatcher).collect)

    async def start(self) -> None:
        self.runtime.start()
        self._scope.spawn(self.dispatcher.run(), name="keeper")
        self._scope.spawn(self.dispatcher.run_sweeps(), name="sweeps")

    async def close(self) -> None:
        await self._scope.close()
        await self.runtime.close()
