"""Confirms that a leader had not been replaced when a request arrived, which makes its end offset linearizable.

It probes the voters and the electable followers, and `core.replication.metadata_positions` evaluates their responses.
Each node has at most one probe in flight, which serves all partitions and all requests that arrived before it was sent.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

import grpc

from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.raft.messages import ANY_DIRECTORY
from logcluster.core.replication.metadata_positions import MetadataPosition, covers_all_commits, possible_successors
from logcluster.model.errors import NotLeaderOrFollower, Overloaded
from logcluster.model.ids import Endpoint, TopicIdPartition
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Signal
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb, controller_pb2_grpc
from logcluster.wire.status import is_connection_refused

TIMEOUT_MS: Final = 3_000
"""Shorter than the clients' timeout for an offset lookup."""
RETRY_MS: Final = 100


@dataclass(slots=True)
class ProbeRound:
    """The evidence for one request, shared by its partitions. Create it after the request has arrived."""

    first_probe: int | None = None
    deadline_ms: int = 0
    positions: dict[int, MetadataPosition] = field(default_factory=dict)
    """The first response of each node. Later ones could keep ahead of this broker's metadata."""


@dataclass(slots=True)
class _Peer:
    is_probing: bool = False
    probe: int = -1
    """The number of the last probe that has ended. The other fields are its result."""
    position: MetadataPosition | None = None
    is_refused: bool = False
    was_closed: bool = False


class LeaderProofs:
    """The probes of one broker. Subscribe it to the metadata.

    Args:
        voters: returns the lane addresses of the nodes that may be voters.
        may_be_replaced: whether there are signs that another broker has taken over a partition.
    """

    def __init__(
        self,
        loader: MetadataLoader,
        *,
        cluster_id: str,
        voters: Callable[[], Mapping[int, Endpoint]],
        may_be_replaced: Callable[[TopicIdPartition], bool],
        channels: ChannelPool,
        clock: Clock,
    ) -> None:
        self._loader = loader
        self._request = pb.ProbeRequest(cluster_id=cluster_id)
        self._voters = voters
        self._may_be_replaced = may_be_replaced
        self._channels = channels
        self._clock = clock
        self._scope = TaskScope("leader-proofs")
        self._peers: dict[int, _Peer] = {}
        self._probe_count = 0
        self._changed = Signal()

    async def close(self) -> None:
        """Abandon the probes in flight."""
        await self._scope.close()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """See `MetadataPublisher`."""
        self._changed.notify()

    async def confirm(self, leadership: Leadership, probes: ProbeRound) -> None:
        """Return once it is known that no later leader acknowledged a record before this round. Cancellation: atomic.

        Raises:
            NotLeaderOrFollower: there is a later leader, or too few nodes have responded.
        """
        key = leadership.replica.topic_id_partition
        if probes.first_probe is None:
            probes.first_probe = self._probe_count
        while not leadership.is_over:
            image, positions = self._loader.image, probes.positions
            registration = image.partition(*key)
            if registration is None or registration.leader_epoch != leadership.leader_epoch:
                break
            ended = {node_id: peer for node_id, peer in self._peers.items() if peer.probe >= probes.first_probe}
            for node_id, peer in ended.items():
                if peer.position is not None:
                    positions.setdefault(node_id, peer.position)
            successors = possible_successors(image.offset, leadership.state.electable_followers, positions)
            if not successors or covers_all_commits(image.offset, positions.values()):
                return
            now_ms = self._clock.monotonic_ms()
            probes.deadline_ms = probes.deadline_ms or now_ms + TIMEOUT_MS
            if now_ms >= probes.deadline_ms or self._may_be_replaced(key):
                break
            if self._is_last_survivor(successors, ended):
                return
            self._start_probes(successors, positions)
            await self._changed.wait(RETRY_MS)
        raise NotLeaderOrFollower(
            "the broker may no longer be the leader, so it does not know the end of the partition",
            hint="`logcluster doctor` checks its contact with the other nodes",
            topic=leadership.replica.topic,
            partition=leadership.replica.index,
        )

    def _is_last_survivor(self, successors: list[int], ended: Mapping[int, _Peer]) -> bool:
        """Whether the possible successors and the quorum have exited.

        No proof is possible then, but the log must stay readable. A firewall only resets connections, whereas the exit
        of a process closes them.
        """
        down = {node_id for node_id, peer in ended.items() if peer.is_refused}
        voters = self._voters()
        is_quorum_down = 2 * len(down & voters.keys()) >= len(voters)
        return is_quorum_down and down.issuperset(successors) and any(ended[node_id].was_closed for node_id in down)

    def _start_probes(self, successors: list[int], positions: Mapping[int, MetadataPosition]) -> None:
        brokers = self._loader.image.brokers
        followers = {one: Endpoint(brokers[one].host, brokers[one].lane_port) for one in successors if one in brokers}
        for node_id, endpoint in {**self._voters(), **followers}.items():
            peer = self._peers.setdefault(node_id, _Peer())
            if node_id not in positions and not peer.is_probing and not self._scope.is_closed:
                peer.is_probing = True
                self._scope.spawn(self._probe(node_id, endpoint, peer), name="probe")

    async def _probe(self, node_id: int, endpoint: Endpoint, peer: _Peer) -> None:
        number, position, is_refused = self._probe_count, None, False
        self._probe_count += 1
        try:
            channel = self._channels.channel(endpoint)
            stub: controller_pb2_grpc.NodeServiceAsyncStub = controller_pb2_grpc.NodeServiceStub(channel)
            response = await stub.Probe(self._request, timeout=TIMEOUT_MS / 1000)
            position = _position(response) if response.node_id == node_id else None
        except grpc.aio.AioRpcError as failure:
            is_refused, peer.was_closed = is_connection_refused(failure), channel.was_closed_by_peer
        except Overloaded:
            pass
        peer.probe, peer.position, peer.is_refused = number, position, is_refused
        self._changed.notify()
        if position is None:
            await self._clock.sleep_ms(RETRY_MS)
        peer.is_probing = False


def _position(response: pb.ProbeResponse) -> MetadataPosition:
    """A node of 0.14.0 reports zeros, and so shows only that this broker is not cut off from it."""
    disks = {voter.node_id: voter.directory_id or ANY_DIRECTORY for voter in response.voters.voters}
    is_voter = disks.get(response.node_id) in (ANY_DIRECTORY, response.directory_id)
    return MetadataPosition(
        applied_offset=None if response.applied_offset < 0 else response.applied_offset,
        log_offset=response.log_offset if is_voter else None,
        voters=frozenset(disks),
    )
