"""The components that serve the RPCs of every node: records, cluster administration, and calls between nodes."""

from __future__ import annotations

from logcluster.api.admin_service import AdminServicer
from logcluster.api.controller_service import ControllerServicer
from logcluster.api.data.service import DataServicer, serve_fetch_encoded
from logcluster.api.data.streams import add_data_service
from logcluster.api.metadata_service import MetadataServicer
from logcluster.api.node_service import NodeServicer
from logcluster.api.raft_service import RaftService
from logcluster.api.replication_service import ReplicationServicer, add_replication_service
from logcluster.api.restore_service import RestoreServicer
from logcluster.api.rights_service import RightsServicer
from logcluster.broker.cluster_clock import certain_ms
from logcluster.broker.requests.metadata import MetadataRequests, ReplicaRequests
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.restore import RestoreRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.node.cluster_time import ClusterTimeKeeper
from logcluster.node.component import Component, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.health import Health
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2_grpc, raft_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import (
    admin_pb2_grpc,
    data_pb2_grpc,
    metadata_pb2_grpc,
    restore_pb2_grpc,
    rights_pb2_grpc,
)


class DataServices(Component):
    """Produce, fetch, offset and restore requests."""

    def __init__(self, context: NodeContext) -> None:
        self._fetch = context.fetch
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

    def end_waits(self) -> None:
        self._fetch.end_waits()


class ClusterServices(Component):
    """Authentication, cluster metadata, administration, and users and ACLs."""

    def __init__(self, context: NodeContext) -> None:
        access = context.access
        self._authentication = context.authentication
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
        self._authentication.add_service(server)


class InternalServices(Component):
    """Probes, replication, the controller and Raft. Only nodes call these, and only on the lane."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context

    def add_services(self, server: RpcServer) -> None:
        if server.lane is None:
            return
        context = self._context
        cluster_id, raft, controller = context.config.cluster.id, context.quorum.raft, context.quorum.controller
        keeper, health = context.components.find(ClusterTimeKeeper), context.components.find(Health)
        probes = NodeServicer(
            node_id=context.node_id,
            cluster_id=cluster_id,
            incarnation_id=context.incarnation_id,
            directory_id=context.quorum.directory_id,
            controller=context.quorum.controller_view,
            voters=None if raft is None else context.quorum.voter_set,
            has_controller=lambda: not context.lifecycle.may_be_fenced(),
            clocks=None if keeper is None else keeper.clocks,
            exchange=None if health is None else health.peers.exchange,
            metadata=lambda: (context.image(), 0 if raft is None else raft.last_log_index),
        )
        server.add_internal(controller_pb2_grpc.add_NodeServiceServicer_to_server, probes)
        add_replication_service(ReplicationServicer(context.replicas), server.lane)
        if controller is None or raft is None:
            return
        server.add_internal(controller_pb2_grpc.add_ControllerServiceServicer_to_server, ControllerServicer(controller))
        service = RaftService(
            raft,
            cluster_id=cluster_id,
            feature_level_max=context.feature_level_max,
            demands_proof_of_nodes=context.config.demands_proof_of_nodes,
        )
        server.add_internal(raft_pb2_grpc.add_RaftServiceServicer_to_server, service)
