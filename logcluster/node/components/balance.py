"""The components of balancing: the controller's balancer, the brokers' usage reports, and the voters' addresses."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.broker.balance.balancer import Balancer
from logcluster.broker.balance.planning import Planning
from logcluster.broker.balance.voters import VoterHandover
from logcluster.config.node import NodeConfig
from logcluster.core.balance.inputs import BalanceSettings
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.errors import CorruptLog, NotController
from logcluster.model.ids import Endpoint
from logcluster.model.internal_topics import CATALOG_TOPIC, GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC
from logcluster.node.component import Component, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.services.usage_service import UsageServicer
from logcluster.runtime.scope import TaskScope
from logcluster.storage.checkpoints import read_checked, write_checked
from logcluster.wire.gen.logcluster.internal.v1 import usage_pb2_grpc

VOTERS_FILE: Final = "voters.json"
VOTERS_CHECK_MS: Final = 500


class Balance(Component):
    """Runs the balancer on a node with the controller role, and reports usage on a broker."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._balancer: Balancer | None = None
        raft, driver, changes = context.quorum.raft, context.quorum.controller, context.quorum.changes
        if raft is None or driver is None or changes is None:
            return
        self._balancer = context.admin.balancer = Balancer(
            driver,
            planning=Planning(context.channels),
            handover=VoterHandover(changes, lambda: [voter.node_id for voter in raft.voters], context.channels),
            settings=lambda: self._settings,
            clock=context.clock,
            on_fault=context.on_fault,
        )
        self._settings = _balance_settings(context.settings.current)
        context.settings.watch(_balance_settings, partial(setattr, self, "_settings"))

    def add_services(self, server: RpcServer) -> None:
        if self._context.config.is_broker:
            servicer = UsageServicer(self._context.replicas, self._context.clock)
            server.add_internal(usage_pb2_grpc.add_UsageServiceServicer_to_server, servicer)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(self._collect)

    def _collect(self, sink: Sink) -> None:
        if self._balancer is None:
            return
        with suppress(NotController):
            status = self._balancer.describe()
            leaving = sum(not one.is_complete for one in status.decommissions)
            sink.put("logcluster_balance_decommissions", leaving)
            sink.put("logcluster_balance_moves_waiting", status.moves_waiting)
            sink.put("logcluster_balance_partitions_blocked", status.blocked_count)
            sink.put("logcluster_balance_paused", len(status.paused))

    async def close(self) -> None:
        if self._balancer is not None:
            await self._balancer.close()


def _balance_settings(config: NodeConfig) -> BalanceSettings:
    section = config.balance
    return BalanceSettings(
        on_new_broker=section.on_new_broker,
        full_disk_percent=section.full_disk_percent,
        dead_broker_timeout_ms=section.dead_broker_timeout_ms,
        automatic_throttle_bytes_per_second=section.automatic_throttle_bytes_per_second,
        moves_per_broker_max=section.moves_per_broker_max,
        disk_use_percent_max=section.disk_use_percent_max,
        internal_factors={
            GROUP_TOPIC: config.groups.replication_factor,
            TRANSACTION_TOPIC: config.transactions.replication_factor,
            QUEUE_TOPIC: config.queues.replication_factor,
            SCHEDULE_TOPIC: config.schedules.replication_factor,
            CATALOG_TOPIC: config.queues.replication_factor,
        },
    )


class KnownVoters(Component):
    """Follows the voters during decommissions and stores their addresses, because `quorum.voters` becomes outdated."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._scope = TaskScope("known-voters", on_fault=context.on_fault)
        self._stored: Mapping[int, Endpoint] = {}
        self._intents = context.image().balance
        self._is_outdated = self._is_following = False

    async def start(self) -> None:
        context = self._context
        with suppress(CorruptLog):  # The configured voters may still do, and the file is written again.
            content = read_checked(context.filesystem, context.config.data.dir, VOTERS_FILE) or {"voters": {}}
            self._stored = {int(node_id): Endpoint.parse(text) for node_id, text in content["voters"].items()}
        context.controller_client.add_voters(self._stored)
        if context.quorum.raft is not None:
            logged = context.quorum.raft.voters
            context.controller_client.add_voters(
                {one.node_id: Endpoint(one.host, one.port) for one in logged if one.host}
            )
        context.loader.subscribe(self)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Start following the voters when a decommission begins or ends."""
        before, self._intents = self._intents, image.balance
        if before.decommissions is not image.balance.decommissions and image.balance.decommissions:
            self._is_outdated = True
            if not self._is_following and not self._scope.is_closed:
                self._is_following = True
                self._scope.spawn(self._follow(), name="follow")

    async def _follow(self) -> None:
        context = self._context
        while self._is_outdated or self._intents.leaving:
            self._is_outdated = False
            voters = await context.controller_client.current_voters()
            if voters and voters != self._stored:
                content = {"voters": {str(node_id): str(endpoint) for node_id, endpoint in voters.items()}}
                try:
                    await context.disk.run(
                        partial(write_checked, context.filesystem, context.config.data.dir, VOTERS_FILE, content)
                    )
                    self._stored = voters
                except OSError:
                    self._is_outdated = True  # The disk is full or failing, which the log directory reports.
            await context.clock.sleep_ms(VOTERS_CHECK_MS)
        self._is_following = False

    async def close(self) -> None:
        await self._scope.close()
