"""The part of a node's wiring that is about voters: where they are, how they are called and changed; see `node`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Protocol, cast

import grpc
import grpc.aio

from logcluster.api.node_service import ControllerView
from logcluster.api.replica_directory import HostedReplicas
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.quorum_changes import QuorumChanges
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.raft.peer import RaftStub, StubRaftPeer
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.config import NodeConfig
from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.messages import Voter
from logcluster.model.errors import BrokerNotAvailable, Disconnected, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.internal.v1 import raft_pb2_grpc
from logcluster.wire.status import error_from_rpc


class VoterAddresses:
    """Where voters listen: as `quorum.voters` says; for those that are not there, as the log says.

    Args:
        configured: `quorum.voters` by node id.
        raft: the quorum's driver; None on a node that has none, or not yet.
    """

    def __init__(self, configured: Mapping[int, Endpoint], raft: Callable[[], RaftDriver | None]) -> None:
        self._configured = dict(configured)
        self._raft = raft

    def configured(self, node_id: int) -> Endpoint | None:
        """What `quorum.voters` says."""
        return self._configured.get(node_id)

    def find(self, node_id: int) -> Endpoint | None:
        """Where a voter listens, or a node that joins them or left them last."""
        if node_id in self._configured:
            return self._configured[node_id]
        raft = self._raft()
        voter = None if raft is None else raft.find_peer(node_id)
        return Endpoint(voter.host, voter.port) if voter is not None and voter.host else None

    def at(self, endpoint: Endpoint) -> list[int]:
        """The voters that listen at an address."""
        raft = self._raft()
        node_ids = {*self._configured, *(voter.node_id for voter in (raft.voters if raft is not None else ()))}
        return sorted(node_id for node_id in node_ids if self.find(node_id) == endpoint)


def raft_config(config: NodeConfig, *, directory_id: bytes) -> RaftConfig:
    """The settings of the quorum; the longer waits follow from the timeout of elections."""
    timeout_ms = config.quorum.election_timeout_ms
    heartbeat_ms = config.quorum.heartbeat_interval_ms
    return RaftConfig(
        node_id=config.node.id,
        directory_id=directory_id,
        bootstrap_voters=tuple(
            Voter(node_id=node_id, host=endpoint.host, port=endpoint.port)
            for node_id, endpoint in config.voter_endpoints().items()
        ),
        heartbeat_ms=heartbeat_ms,
        election_timeout_ms_min=timeout_ms,
        election_timeout_ms_max=2 * timeout_ms,
        stickiness_ms=min(timeout_ms, max(200, 2 * heartbeat_ms)),
        check_quorum_ms=timeout_ms * 3 // 2,
        trailing_entries=config.quorum.trailing_entries,
    )


def raft_peer(
    node_id: int,
    *,
    addresses: VoterAddresses,
    channels: ChannelPool,
    cluster_id: str,
    on_answer: Callable[[int, bool], None],
) -> StubRaftPeer:
    """Calls to one other voter, wherever it listens by then."""
    return StubRaftPeer(
        partial(_stub, node_id, addresses, channels),
        cluster_id=cluster_id,
        translate=_translate,
        on_answer=on_answer,
    )


class QuorumNode(Protocol):
    """What changes of the cluster need of a node; `node.Node` is one."""

    @property
    def config(self) -> NodeConfig: ...
    @property
    def raft(self) -> RaftDriver | None: ...
    @property
    def controller(self) -> ControllerDriver | None: ...
    @property
    def voter_addresses(self) -> VoterAddresses: ...
    @property
    def channels(self) -> ChannelPool: ...
    @property
    def client(self) -> ControllerClient: ...
    @property
    def loader(self) -> MetadataLoader: ...
    @property
    def hosted(self) -> HostedReplicas: ...
    @property
    def quotas(self) -> Quotas: ...


def admin_requests(node: QuorumNode, *, clock: Clock, access: Access) -> AdminRequests:
    """What takes changes of the cluster to the active controller, or makes them if this node is the one."""
    return AdminRequests(
        broker_id=node.config.node.id,
        driver=node.controller,
        client=node.client,
        loader=node.loader,
        replicas=node.hosted,
        quorum=quorum_changes(node, clock=clock),
        access=access,
        quotas=node.quotas,
        time_ms=clock.now_ms,
    )


def controller_view(node: QuorumNode) -> ControllerView:
    """Who is the active controller, and in which term, as the node knows."""
    raft = node.raft
    if raft is None or raft.is_outside:
        return ControllerView(node.client.controller_id, 0)
    leader_id = raft.leader_id
    if leader_id == node.config.node.id and not (node.controller is not None and node.controller.is_active):
        # Elected, but its state is not complete yet: nobody should ask it.
        leader_id = None
    return ControllerView(leader_id, raft.term)


def quorum_changes(node: QuorumNode, *, clock: Clock) -> QuorumChanges | None:
    """What changes the voters while this node leads them; None on a node that never does."""
    raft, controller = node.raft, node.controller
    if raft is None or controller is None:
        return None
    return QuorumChanges(
        raft,
        cluster_id=node.config.cluster.id,
        configured=node.voter_addresses.configured,
        metadata=lambda: controller.committed,
        channels=node.channels,
        clock=clock,
        silence_ms_min=node.config.quorum.election_timeout_ms * 3 // 2,
    )


def _stub(node_id: int, addresses: VoterAddresses, channels: ChannelPool) -> RaftStub:
    endpoint = addresses.find(node_id)
    if endpoint is None:
        raise BrokerNotAvailable(f"nobody knows where node {node_id} listens")
    return cast("RaftStub", raft_pb2_grpc.RaftServiceStub(channels.channel(endpoint)))


def _translate(error: grpc.RpcError) -> LogClusterError:
    if isinstance(error, grpc.aio.AioRpcError):
        return error_from_rpc(error)
    return Disconnected(str(error))
