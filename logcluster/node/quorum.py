"""A node's part in the metadata quorum: the Raft and controller drivers, and the addresses of the voters."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, cast

import grpc
import grpc.aio

from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.probing import LaneProber
from logcluster.broker.controller.quorum_changes import QuorumChanges
from logcluster.broker.metadata.older_nodes import older_nodes, refusal
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.raft.peer import RaftStub, StubRaftPeer
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import QuorumRequests
from logcluster.config.node import NodeConfig
from logcluster.core.controller.controller import ControllerConfig
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.messages import Voter
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import BrokerNotAvailable, Disconnected, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.node.broker import BrokerCore
from logcluster.node.environment import Environment
from logcluster.node.services.node_service import ControllerView
from logcluster.node.status.quorum_description import describe_quorum, find_quorum
from logcluster.node.voter_store import VoterStore
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime import logs
from logcluster.storage.raft_store import RaftStore
from logcluster.wire.gen.logcluster.internal.v1 import raft_pb2, raft_pb2_grpc
from logcluster.wire.raft_messages import voters_to_pb
from logcluster.wire.status import error_from_rpc

RESIGN_TIMEOUT_MS: Final = 2_000

log = logs.get_logger("node")


class NodeQuorum:
    """Builds and runs the controller of one node.

    Args:
        stack: closes the voter's store.
        voter: None on a node without the controller role.

    Attributes:
        raft, controller, changes: None on a node without the controller role.
        directory_id: identifies this node's voter, or else its log directory.
    """

    def __init__(
        self,
        environment: Environment,
        stack: AsyncExitStack,
        *,
        broker: BrokerCore,
        voter: VoterStore | None,
        channels: ChannelPool,
    ) -> None:
        config = environment.config
        self._config, self._channels, self._client = config, channels, broker.client
        self._loader = broker.loader
        self.raft: RaftDriver | None = None
        self.controller: ControllerDriver | None = None
        self.addresses = VoterAddresses(config.voter_endpoints(), lambda: self.raft)
        self.changes: QuorumChanges | None = None
        self.directory_id = broker.logs.identity.directory_id if voter is None else voter.directory_id
        if voter is None:
            return
        stack.callback(voter.store.close)
        self.controller = controller = ControllerDriver(
            node_id=config.node.id,
            config=_controller_config(environment, config),
            clock=environment.clock,
            prober=LaneProber(channels, cluster_id=config.cluster.id),
            random=environment.entropy.stream("controller"),
            snapshot_interval_entries=config.quorum.snapshot_interval_entries,
            shared=broker.loader.shared,
            on_fault=environment.on_fault,
        )
        self.raft = RaftDriver(
            raft_config(config, directory_id=voter.directory_id, has_history=voter.has_history),
            store=RaftStore(voter.store),
            disk=environment.disk,
            clock=environment.clock,
            entropy=environment.entropy,
            peers=partial(self._peer, controller),
            listener=controller,
            on_fault=environment.on_fault,
        )
        self.changes = QuorumChanges(
            self.raft,
            cluster_id=config.cluster.id,
            configured=self.addresses.configured,
            metadata=lambda: controller.committed,
            channels=channels,
            clock=environment.clock,
            silence_ms_min=config.quorum.election_timeout_ms * 3 // 2,
            on_fault=environment.on_fault,
        )
        self.raft.on_other_disk = self.changes.replace_soon
        controller.attach(self.raft)
        controller.check_no_older_node = self._check_no_older_node
        controller.is_disk_critical = lambda: broker.logs.space.measure() >= DiskSpaceLevel.CRITICAL
        controller.evidence, controller.allowance_ms = broker.evidence, broker.lifecycle.pauses.allowance_ms
        environment.settings.watch(partial(_controller_config, environment), controller.reconfigure)

    @property
    def leader_id(self) -> int | None:
        """The leader of the quorum, if this node is a voter and knows it."""
        return None if self.raft is None else self.raft.leader_id

    def responsive_followers(self) -> list[int]:
        """The voters that could take over from this node; empty unless it leads."""
        if self.raft is None or not self.raft.is_leader:
            return []
        silences_ms, timeout_ms = self.raft.peer_silences_ms(), self._config.quorum.election_timeout_ms
        return [one.node_id for one in self.raft.voters if silences_ms.get(one.node_id, timeout_ms) < timeout_ms]

    def newest_image(self) -> MetadataImage:
        """The committed metadata of this node's broker or of its voter, whichever is newer."""
        image, controller = self._loader.image, self.controller
        return controller.committed if controller is not None and controller.committed.offset > image.offset else image

    def known_voters(self) -> Mapping[int, Endpoint]:
        """The lane addresses of the voters, as far as this node knows them. Former voters may be among them."""
        if self.raft is None or self.raft.is_outside:
            return self._client.known_voters
        return {one.node_id: found for one in self.raft.voters if (found := self.addresses.find(one.node_id))}

    def voter_set(self) -> raft_pb2.VoterSet:
        """The voters in this node's log, each with the address at which this node calls it."""
        voters = []
        for voter in () if self.raft is None else self.raft.voters:
            address = self.addresses.configured(voter.node_id) or Endpoint(voter.host, voter.port)
            voters.append(voter._replace(host=address.host, port=address.port))
        return voters_to_pb(voters)

    async def start(self, stack: AsyncExitStack) -> None:
        """Start the controller and Raft; `stack` stops them."""
        if self.raft is not None and self.controller is not None and self.changes is not None:
            await stack.enter_async_context(self.controller)
            await stack.enter_async_context(self.raft)
            stack.push_async_callback(self.changes.close)

    async def resign(self, successor: int | None = None) -> None:
        """Transfer the leadership of the quorum, so that the other voters need not wait for an election timeout."""
        if self.raft is None or not self.raft.is_leader or len(self.raft.voters) == 1:
            return
        try:
            async with asyncio.timeout(RESIGN_TIMEOUT_MS / 1000):
                await self.raft.transfer_leadership(successor)
        except (LogClusterError, TimeoutError) as error:
            log.warning("leadership_not_transferred", error=str(error))

    def on_disconnect(self, endpoint: Endpoint) -> None:
        """Shorten the election timeout when the connection to a voter is lost."""
        if self.raft is None:
            return
        for node_id in self.addresses.at(endpoint):
            if node_id != self._config.node.id:
                self.raft.peer_connection_lost(node_id)

    def controller_view(self) -> ControllerView:
        """Return the active controller and its term, as far as this node knows."""
        raft = self.raft
        if raft is None or raft.is_outside:
            return ControllerView(self._client.controller_id, 0)
        leader_id = raft.leader_id
        if leader_id == self._config.node.id and not (self.controller is not None and self.controller.is_active):
            # Elected, but still loading its state, so it cannot serve requests yet.
            leader_id = None
        return ControllerView(leader_id, raft.term)

    def requests(self, access: Access) -> QuorumRequests:
        """Create the entry point for requests that describe the quorum."""
        return QuorumRequests(partial(find_quorum, lambda: describe_quorum(self.raft), self._client), access=access)

    async def voter_addresses(self) -> dict[int, Endpoint]:
        """Ask the active controller for the voters and their lane addresses."""
        quorum = await find_quorum(lambda: describe_quorum(self.raft), self._client, is_forwarded=False)
        return {
            voter.node_id: self.addresses.configured(voter.node_id) or Endpoint(voter.host, voter.port)
            for voter in quorum.voters
        }

    async def _check_no_older_node(self, image: MetadataImage) -> None:
        """Refuse a migration that would stop a running node. The check at startup knows only the voters."""
        brokers = (Endpoint(broker.host, broker.lane_port) for broker in image.brokers.values() if broker.host)
        endpoints = dict.fromkeys([*self.known_voters().values(), *brokers])
        config = self._config
        if older := await older_nodes(self._channels, endpoints, cluster_id=config.cluster.id, node_id=config.node.id):
            raise refusal(older[0])

    def _peer(self, controller: ControllerDriver, node_id: int) -> StubRaftPeer:
        return StubRaftPeer(
            partial(_stub, node_id, self.addresses, self._channels),
            cluster_id=self._config.cluster.id,
            translate=_translate,
            on_answer=partial(controller.voter_answered, node_id),
        )


class VoterAddresses:
    """The addresses of the voters, from `quorum.voters` or, for voters not listed there, from the metadata log.

    Args:
        configured: `quorum.voters` by node id.
        raft: returns the Raft driver, or None if the node has none.
    """

    def __init__(self, configured: Mapping[int, Endpoint], raft: Callable[[], RaftDriver | None]) -> None:
        self._configured = dict(configured)
        self._raft = raft

    def configured(self, node_id: int) -> Endpoint | None:
        """Return the address in `quorum.voters`."""
        return self._configured.get(node_id)

    def find(self, node_id: int) -> Endpoint | None:
        """Return the address of a voter, of a node that is joining, or of the voter that left last."""
        if node_id in self._configured:
            return self._configured[node_id]
        raft = self._raft()
        voter = None if raft is None else raft.find_peer(node_id)
        return Endpoint(voter.host, voter.port) if voter is not None and voter.host else None

    def at(self, endpoint: Endpoint) -> list[int]:
        """Return the IDs of the voters that listen on an address."""
        raft = self._raft()
        node_ids = {*self._configured, *(voter.node_id for voter in (raft.voters if raft is not None else ()))}
        return sorted(node_id for node_id in node_ids if self.find(node_id) == endpoint)


def raft_config(config: NodeConfig, *, directory_id: bytes, has_history: bool) -> RaftConfig:
    """Build the Raft settings. The longer timeouts are derived from the election timeout."""
    timeout_ms = config.quorum.election_timeout_ms
    heartbeat_ms = config.quorum.heartbeat_interval_ms
    initial_voters = {} if config.quorum.standby else config.voter_endpoints()
    return RaftConfig(
        node_id=config.node.id,
        directory_id=directory_id,
        bootstrap_voters=tuple(
            Voter(node_id=node_id, host=endpoint.host, port=endpoint.port)
            for node_id, endpoint in initial_voters.items()
        ),
        has_history=has_history,
        heartbeat_ms=heartbeat_ms,
        election_timeout_ms_min=timeout_ms,
        election_timeout_ms_max=2 * timeout_ms,
        stickiness_ms=min(timeout_ms, max(200, 2 * heartbeat_ms)),
        restart_wait_ms=5 * timeout_ms,
        check_quorum_ms=timeout_ms * 3 // 2,
        trailing_entries=config.quorum.trailing_entries,
    )


def _controller_config(environment: Environment, config: NodeConfig) -> ControllerConfig:
    return ControllerConfig(
        cluster_id=config.cluster.id,
        session_timeout_ms=config.broker.session_timeout_ms,
        disconnect_grace_ms=config.broker.disconnect_grace_ms,
        torn_log_wait_ms=config.broker.torn_log_wait_ms,
        voter_heartbeat_interval_ms=config.quorum.heartbeat_interval_ms,
        leader_rebalance_interval_ms=config.broker.leader_rebalance_interval_ms,
        auto_upgrade=config.cluster.auto_upgrade,
        feature_level_max=environment.feature_level_max,
        changes_per_entry_max=environment.changes_per_entry_max,
        demands_proof_of_nodes=config.demands_proof_of_nodes,
        # A controller without a broker cannot tell how the brokers admit clients.
        admits_without_user=(
            not config.is_broker or bool(config.security.oidc_issuer) or config.tls.client_auth != "none"
        ),
    )


def _stub(node_id: int, addresses: VoterAddresses, channels: ChannelPool) -> RaftStub:
    endpoint = addresses.find(node_id)
    if endpoint is None:
        raise BrokerNotAvailable(f"the address of node {node_id} is unknown")
    return cast("RaftStub", raft_pb2_grpc.RaftServiceStub(channels.channel(endpoint)))


def _translate(error: grpc.RpcError) -> LogClusterError:
    if isinstance(error, grpc.aio.AioRpcError):
        return error_from_rpc(error)
    return Disconnected(str(error))
