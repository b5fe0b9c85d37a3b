"""The component that takes a broker's part of a backup's cut, and imports restored state."""

from __future__ import annotations

from logcluster.api.backup_state_service import BackupStateServicer
from logcluster.broker.backup.clearing import StateClearing
from logcluster.broker.backup.cloud_queues import CloudQueueBackups
from logcluster.broker.backup.cuts import LocalCuts
from logcluster.broker.backup.imports import ImportTarget, StateImports
from logcluster.broker.backup.mqtt_imports import MqttImports
from logcluster.broker.requests.backup_state import BackupStateRequests
from logcluster.node.catalog import CatalogComponent
from logcluster.node.component import Component, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.coordinator_store import CoordinatorStore
from logcluster.node.groups import Groups
from logcluster.node.mqtt_sessions import MqttSessions
from logcluster.node.queues import Queues
from logcluster.node.schedules import Schedules
from logcluster.node.transactions import Transactions
from logcluster.wire.gen.logcluster.v1 import backup_state_pb2_grpc


class BackupState(Component):
    """Serves `BackupStateService`. It must be listed after all coordinators."""

    def __init__(self, context: NodeContext) -> None:
        require = context.components.require
        schedules, mqtt = require(Schedules), require(MqttSessions)
        coordinators = (require(Groups), require(Transactions), require(Queues), schedules)
        self.cuts = LocalCuts(
            [*(coordinator.runtime for coordinator in coordinators), *mqtt.runtimes.values()],
            store=require(CoordinatorStore).store,
            replicas=context.replicas,
            image=context.image,
            clock=context.clock,
        )
        context.replicas.compactor.is_postponed = self.cuts.postpones_compaction
        targets = [ImportTarget(item.topic, item.runtime, item.runtime.codec) for item in coordinators]
        imports = StateImports(
            targets, schedules=schedules.host, mqtt=MqttImports(mqtt.host, mqtt.internal_topics), image=context.image
        )
        cloud = CloudQueueBackups(require(CatalogComponent).catalog, context.loader)
        cleared = {item.topic.name: item.runtime for item in (require(Queues), schedules, require(Transactions))}
        clearing = StateClearing(cleared, schedules=schedules.dispatcher, image=context.image)
        self._requests = BackupStateRequests(self.cuts, imports, clearing, cloud, access=context.access)

    def add_services(self, server: RpcServer) -> None:
        servicer = BackupStateServicer(self._requests)
        server.add_public(backup_state_pb2_grpc.add_BackupStateServiceServicer_to_server, servicer)

    async def close(self) -> None:
        self.cuts.close()
