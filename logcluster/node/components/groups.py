"""The component that coordinates consumer groups."""

from __future__ import annotations

from functools import partial

from logcluster.broker.coordinators.groups.classic import ClassicMembers
from logcluster.broker.coordinators.groups.end_offsets import EndOffsets
from logcluster.broker.coordinators.groups.forwarder import GroupForwarder
from logcluster.broker.coordinators.groups.host import LocalGroupHost
from logcluster.broker.coordinators.groups.share_members import LocalShareMembers
from logcluster.broker.coordinators.groups.topics import CurrentTopics
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.replication.partition import Partition
from logcluster.config.sections import GroupsSection
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.core.coordinators.groups.share_groups import ShareGroups
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.node.component import Component
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.context import NodeContext
from logcluster.node.metrics.group_lags import GroupLags
from logcluster.node.metrics.group_sources import GroupChanges, GroupSource
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.runtime.scope import TaskScope
from logcluster.wire.group_records import GroupRecordCodec


class Groups(Component):
    """The group coordinator of one broker, with its metrics.

    Attributes:
        host: the consumer groups that this broker coordinates.
        forwarder: forwards leave and commit requests for a group that has moved to another broker.
        share_members: the members of Kafka share groups.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        section, clock = context.config.groups, context.clock
        topics = CurrentTopics(context.image)
        coordinator = GroupCoordinator(_settings(section), topics)
        coordinator.pool = pool = context.pools["groups"]
        self.runtime = context.components.require(CoordinatorStore).runtime(coordinator, GroupRecordCodec())
        self.topic = InternalTopic(
            GROUP_TOPIC,
            InternalTopicSettings(
                partitions=section.partitions,
                replication_factor=section.replication_factor,
                voters=len(context.config.voter_endpoints()),
            ),
            controller=context.controller_client,
            metadata=context.loader,
        )
        self.host = LocalGroupHost(
            coordinator,
            self.runtime,
            topic=self.topic,
            topics=topics,
            end_offsets=EndOffsets(context.replicas, context.channels, context.image),
            classic=ClassicMembers(coordinator, self.runtime, random_id=context.entropy.random_id),
            clock=clock,
            add_to_transaction=context.add_to_transaction,
            sweep_interval_ms=section.offsets_retention_check_interval_ms,
        )
        self.forwarder = GroupForwarder(
            self.host, context.channels, broker_id=context.node_id, clock=clock, pauses=context.lifecycle.pauses
        )
        self._shares = shares = ShareGroups(
            session_timeout_ms=section.session_timeout_ms, members_max=section.members_max, pool=pool
        )
        self.share_members = LocalShareMembers(
            shares,
            self.runtime,
            topics=topics,
            now_ms=context.lifecycle.pauses.running_ms,
            heartbeat_interval_ms=section.heartbeat_interval_ms,
        )
        self._scope = TaskScope("groups", on_fault=context.on_fault)
        context.settings.watch(lambda current: current.groups, partial(self._reconfigure, coordinator, shares))

    def _reconfigure(self, coordinator: GroupCoordinator, shares: ShareGroups, section: GroupsSection) -> None:
        coordinator.settings = _settings(section)
        shares.session_timeout_ms, shares.members_max = section.session_timeout_ms, section.members_max
        self.share_members.heartbeat_interval_ms = section.heartbeat_interval_ms
        self.host.sweep_interval.set_length(section.offsets_retention_check_interval_ms)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        context, changes = self._context, GroupChanges()
        self.runtime.listen(changes)
        loads = context.components.require(CoordinatorStore).loads
        metrics.add(GroupSource(lambda: self.runtime.shards, host=self.host, changes=changes, loads=loads).collect)
        if metrics.is_measuring:
            lags = GroupLags(
                lambda: self.runtime.shards,
                find=self._partition,
                topic_name=self._topic_name,
                clock=context.clock,
                disk=context.disk,
                series_max=context.config.metrics.group_series_max,
            )
            context.settings.watch(lambda current: current.metrics.group_series_max, lags.set_series_max)
            metrics.add(lags.collect)
            metrics.add_task(lags.run, name="lags")

    async def start(self) -> None:
        self.runtime.start()
        self._scope.spawn(self.host.run_sweeps(), name="sweeps")
        self._scope.spawn(self._expire_share_members(), name="share-members")

    async def _expire_share_members(self) -> None:
        """Expired members must leave the pool even if no share group is used any more."""
        while True:
            await self._context.clock.sleep_ms(self._shares.session_timeout_ms)
            self._shares.expire(self._context.lifecycle.pauses.running_ms())

    async def close(self) -> None:
        await self._scope.close()
        await self.runtime.close()

    def _partition(self, key: TopicIdPartition) -> Partition:
        return self._context.replicas.partition_by_id(key.topic_id, key.partition)

    def _topic_name(self, key: TopicIdPartition) -> str | None:
        topic = self._context.replicas.image.topics.get(key.topic_id)
        return None if topic is None else topic.name


def _settings(section: GroupsSection) -> GroupSettings:
    return GroupSettings(
        session_timeout_ms=section.session_timeout_ms,
        session_timeout_ms_min=section.session_timeout_min_ms,
        session_timeout_ms_max=section.session_timeout_max_ms,
        heartbeat_interval_ms=section.heartbeat_interval_ms,
        rebalance_timeout_ms=section.rebalance_timeout_ms,
        disconnect_grace_ms=section.disconnect_grace_ms,
        members_max=section.members_max,
        offset_metadata_bytes_max=section.offset_metadata_bytes_max,
        offsets_retention_ms=section.offsets_retention_ms,
        initial_rebalance_delay_ms=section.initial_rebalance_delay_ms,
    )
