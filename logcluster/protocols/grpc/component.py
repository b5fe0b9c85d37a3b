"""The components that register the gRPC services for clients, on the gRPC port and on the lane."""

from __future__ import annotations

from logcluster.broker.cluster_clock import certain_ms
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.metadata import MetadataRequests, ReplicaRequests
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.restore import RestoreRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.node.component import Component, RpcServer
from logcluster.node.components.backup_state import BackupState
from logcluster.node.components.groups import Groups
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.queues import Queues
from logcluster.node.components.routing import Routing
from logcluster.node.components.schedules import Schedules
from logcluster.node.components.transactions import Transactions
from logcluster.node.context import NodeContext
from logcluster.protocols.grpc.admin_service import AdminServicer
from logcluster.protocols.grpc.backup_state_service import BackupStateServicer
from logcluster.protocols.grpc.data.service import DataServicer, serve_fetch_encoded
from logcluster.protocols.grpc.data.streams import add_data_service
from logcluster.protocols.grpc.group_service import GroupServicer
from logcluster.protocols.grpc.lease_service import LeaseServicer
from logcluster.protocols.grpc.metadata_service import MetadataServicer
from logcluster.protocols.grpc.queue_service import QueueServicer
from logcluster.protocols.grpc.restore_service import RestoreServicer
from logcluster.protocols.grpc.rights_service import RightsServicer
from logcluster.protocols.grpc.routing_service import RoutingServicer
from logcluster.protocols.grpc.schedule_service import ScheduleServicer
from logcluster.protocols.grpc.transaction_service import TransactionServicer
from logcluster.wire.gen.logcluster.v1 import (
    admin_pb2_grpc,
    backup_state_pb2_grpc,
    data_pb2_grpc,
    groups_pb2_grpc,
    leases_pb2_grpc,
    metadata_pb2_grpc,
    queues_pb2_grpc,
    restore_pb2_grpc,
    rights_pb2_grpc,
    routing_pb2_grpc,
    schedules_pb2_grpc,
    transactions_pb2_grpc,
)


class DataServices(Component):
    """Produce, fetch, offset and restore requests."""

    def __init__(self, context: NodeContext) -> None:
        # `add_data_service` supplies the two streams on the gRPC port. On the lane they are UNIMPLEMENTED.
        self._servicer = DataServicer(  # type: ignore[abstract]
            produce=context.produce,
            fetch=context.fetch,
            offsets=context.offsets,
            producer_ids=ProducerIdRequests(context.producer_ids, access=context.access),
            turns=context.turns,
            quotas=context.quotas,
        )
        self._restore = RestoreServicer(RestoreRequests(context.replicas, access=context.access))

    def add_services(self, server: RpcServer) -> None:
        if server.grpc is not None:
            add_data_service(self._servicer, server.grpc)
        server.add_public(restore_pb2_grpc.add_RestoreServiceServicer_to_server, self._restore)
        if server.lane is not None:
            server.add_public(data_pb2_grpc.add_DataServiceServicer_to_server, self._servicer)
            serve_fetch_encoded(self._servicer, server.lane)


class ClusterServices(Component):
    """Cluster metadata, administration, and users and ACLs."""

    def __init__(self, context: NodeContext) -> None:
        access = context.access
        self._metadata = MetadataServicer(
            MetadataRequests(access=access),
            context.quorum.requests(access),
            loader=context.loader,
            client=context.controller_client,
            node_status=context.status.response,
            turns=context.turns,
            time_ms=lambda: certain_ms(context.clock),
            is_stale=context.lifecycle.is_out_of_contact,
        )
        replicas = ReplicaRequests(context.hosted, access=access)
        self._admin = AdminServicer(context.admin, broker_id=context.node_id, replicas=replicas)
        self._rights = RightsServicer(context.admin, RightsRequests(context.image, access=access), context.clock.now_ms)

    def add_services(self, server: RpcServer) -> None:
        server.add_public(metadata_pb2_grpc.add_MetadataServiceServicer_to_server, self._metadata)
        server.add_public(admin_pb2_grpc.add_AdminServiceServicer_to_server, self._admin)
        server.add_public(rights_pb2_grpc.add_RightsServiceServicer_to_server, self._rights)


class BrokerServices(Component):
    """Groups, transactions, queues, schedules, routing, leases and backups."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context

    def add_services(self, server: RpcServer) -> None:
        context, require, add = self._context, self._context.components.require, server.add_public
        node_id, turns = context.node_id, context.turns
        transactions, schedules, routing = require(Transactions), require(Schedules), require(Routing)
        add(
            groups_pb2_grpc.add_GroupServiceServicer_to_server,
            GroupServicer(GroupRequests(require(Groups).host, access=context.access), coordinator_id=node_id),
        )
        add(
            transactions_pb2_grpc.add_TransactionServiceServicer_to_server,
            TransactionServicer(transactions.requests(), transactions.prepared_requests(), coordinator_id=node_id),
        )
        add(queues_pb2_grpc.add_QueueServiceServicer_to_server, QueueServicer(require(Queues).requests(), turns=turns))
        add(
            schedules_pb2_grpc.add_ScheduleServiceServicer_to_server,
            ScheduleServicer(schedules.requests(), schedules.recurring_requests()),
        )
        add(
            routing_pb2_grpc.add_RoutingServiceServicer_to_server,
            RoutingServicer(routing.requests, routing.messages, turns=turns),
        )
        add(
            leases_pb2_grpc.add_LeaseServiceServicer_to_server,
            LeaseServicer(require(LeasesComponent).requests, turns=turns),
        )
        add(
            backup_state_pb2_grpc.add_BackupStateServiceServicer_to_server,
            BackupStateServicer(require(BackupState).requests),
        )
