"""The component that serves the calls between nodes that every node answers."""

from __future__ import annotations

from logcluster.node.component import Component, RpcServer
from logcluster.node.components.cluster_time import ClusterTimeKeeper
from logcluster.node.components.health import Health
from logcluster.node.context import NodeContext
from logcluster.node.services.controller_service import ControllerServicer
from logcluster.node.services.node_service import NodeServicer
from logcluster.node.services.raft_service import RaftService
from logcluster.node.services.replication_service import ReplicationServicer, add_replication_service
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2_grpc, raft_pb2_grpc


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
