"""The part of a node's wiring that is about services for the cluster as a whole, and of nodes for nodes; see `node`."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Protocol

from logcluster.api.admin_service import AdminServicer
from logcluster.api.controller_service import ControllerServicer
from logcluster.api.metadata_service import MetadataServicer
from logcluster.api.node_service import ControllerView, NodeServicer
from logcluster.api.node_status import NodeStatus
from logcluster.api.quorum_description import describe_quorum, find_quorum, voters_of
from logcluster.api.raft_service import RaftService
from logcluster.api.replication_service import ReplicationServicer, add_replication_service
from logcluster.api.rights_service import RightsServicer
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.metadata import MetadataRequests, QuorumRequests, ReplicaRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.node.quorum import QuorumNode
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.storage.log_manager import LogManager
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2_grpc, raft_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import admin_pb2_grpc, metadata_pb2_grpc, rights_pb2_grpc


class ServingNode(QuorumNode, Protocol):
    """What these services need of a node; `node.Node` is one."""

    @property
    def status(self) -> NodeStatus: ...
    @property
    def logs(self) -> LogManager: ...
    @property
    def replicas(self) -> ReplicaManager: ...
    def controller_view(self) -> ControllerView: ...


def add_admin_services(
    node: ServingNode, servers: Iterable[Any], changes: AdminRequests, *, turns: LoopBudget, access: Access
) -> None:
    """Let clients ask about the cluster and change it, by all carriers."""
    metadata = MetadataServicer(
        MetadataRequests(access=access),
        QuorumRequests(partial(find_quorum, lambda: describe_quorum(node.raft), node.client), access=access),
        loader=node.loader,
        client=node.client,
        node_status=node.status.response,
        turns=turns,
    )
    admin = AdminServicer(changes, broker_id=node.config.node.id, replicas=ReplicaRequests(node.hosted, access=access))
    rights = RightsServicer(changes, RightsRequests(lambda: node.loader.image, access=access))
    for server in servers:
        metadata_pb2_grpc.add_MetadataServiceServicer_to_server(metadata, server)
        admin_pb2_grpc.add_AdminServiceServicer_to_server(admin, server)
        rights_pb2_grpc.add_RightsServiceServicer_to_server(rights, server)


def add_node_services(node: ServingNode, lane: Any, *, incarnation_id: bytes, feature_level_max: int) -> None:
    """What brokers say among themselves is only on the lane."""
    cluster_id, raft = node.config.cluster.id, node.raft
    about = NodeServicer(
        node_id=node.config.node.id,
        cluster_id=cluster_id,
        incarnation_id=incarnation_id,
        directory_id=node.logs.identity.directory_id,
        controller=node.controller_view,
        voters=None if raft is None else partial(voters_of, raft),
    )
    controller_pb2_grpc.add_NodeServiceServicer_to_server(about, lane)
    add_replication_service(ReplicationServicer(node.replicas), lane)
    if node.controller is not None and raft is not None:
        controller_pb2_grpc.add_ControllerServiceServicer_to_server(ControllerServicer(node.controller), lane)
        service = RaftService(
            raft,
            cluster_id=cluster_id,
            feature_level_max=feature_level_max,
            demands_proof_of_nodes=node.config.demands_proof_of_nodes,
        )
        raft_pb2_grpc.add_RaftServiceServicer_to_server(service, lane)
