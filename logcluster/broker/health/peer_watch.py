"""Probes all other nodes. Each probe and each response carries the report of its sender.

Reports therefore arrive as long as either node can connect to the other. Probes use the connection that carries all
other requests to the peer, so they fail when that connection is stuck.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import grpc

from logcluster.core.health.evidence import LATE_MS, Evidence, NodeReport
from logcluster.model.errors import Overloaded
from logcluster.model.ids import Endpoint
from logcluster.model.limits import KIB, PATH_TEST_PADDING
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb, controller_pb2_grpc
from logcluster.wire.status import is_connection_refused

BUSY_BYTES_MIN: Final = 64 * KIB
"""A connection that has received this much in a round works; the probe is only queued behind records."""


@dataclass(slots=True)
class Link:
    """The way from this node to a peer.

    Attributes:
        failing_since_ms: when the first unanswered probe was sent.
        is_refused: the last connection attempt was refused.
        received_bytes: the connection's total in the last round.
    """

    channel: LaneChannel
    failing_since_ms: int | None = None
    is_probing: bool = False
    is_refused: bool = False
    has_responded: bool = False
    received_bytes: int = 0
    reset_ms: int = 0

    def failing_ms(self, now_ms: int) -> int:
        return 0 if self.failing_since_ms is None else now_ms - self.failing_since_ms


class PeerWatch:
    """The links of one node. The reports that it sends and receives go to `evidence`.

    Args:
        disk_slow_ms, has_controller: return these fields of the node's `NodeReport`.
    """

    def __init__(
        self,
        node_id: int,
        *,
        cluster_id: str,
        evidence: Evidence,
        channels: ChannelPool,
        clock: Clock,
        disk_slow_ms: Callable[[], int],
        has_controller: Callable[[], bool],
    ) -> None:
        self.links: dict[int, Link] = {}
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._evidence = evidence
        self._channels = channels
        self._clock = clock
        self._disk_slow_ms = disk_slow_ms
        self._has_controller = has_controller
        self._report = pb.NodeReport(node_id=node_id)

    def probe(self, peers: Mapping[int, Endpoint], scope: TaskScope, *, timeout_ms: int) -> None:
        """Renew this node's report, and start a probe on every link that has none in flight."""
        now_ms = self._clock.monotonic_ms()
        self._follow(peers)
        for link in self.links.values():
            before, link.received_bytes = link.received_bytes, link.channel.received_bytes
            if link.is_probing and link.received_bytes - before >= BUSY_BYTES_MIN:
                link.failing_since_ms = now_ms
        self.renew_report(now_ms)
        for node_id, link in self.links.items():
            if not link.is_probing:
                # A path that drops only large packets would pass small probes on every new connection.
                is_padded = link.failing_since_ms is not None or any(not one.is_disk for one in self._evidence.symptoms)
                link.is_probing, link.failing_since_ms = True, now_ms - link.failing_ms(now_ms)
                scope.spawn(self._probe(node_id, link, is_padded=is_padded, timeout_ms=timeout_ms), name="probe")

    def has_unanswered_probes(self) -> bool:
        return any(link.failing_since_ms is not None for link in self.links.values())

    def exchange(self, report: pb.NodeReport) -> pb.NodeReport:
        """Take the report in a peer's probe, and return the one for the response."""
        self._add(report)
        return self._report

    def reset_if_stuck(self, node_id: int, *, timeout_ms: int) -> None:
        """Fail the requests that wait on a failing link, so that their senders look for the leader again."""
        link, now_ms = self.links[node_id], self._clock.monotonic_ms()
        if not link.is_refused and min(link.failing_ms(now_ms), now_ms - link.reset_ms) >= timeout_ms:
            link.reset_ms = now_ms
            link.channel.reset(TimeoutError(f"node {node_id} does not respond"))

    def _follow(self, peers: Mapping[int, Endpoint]) -> None:
        self.links = {key: link for key, link in self.links.items() if link.channel.endpoint == peers.get(key)}
        for node_id in sorted(peers.keys() - self.links.keys() - {self._node_id}):
            try:
                self.links[node_id] = Link(self._channels.channel(peers[node_id]))
            except Overloaded:
                return

    def renew_report(self, now_ms: int) -> None:
        """Update the report that this node sends."""
        report = self._report = pb.NodeReport(
            node_id=self._node_id, disk_slow_ms=self._disk_slow_ms(), has_controller=self._has_controller()
        )
        for node_id, link in self.links.items():
            if (failing_ms := link.failing_ms(now_ms)) >= LATE_MS:
                report.failing.add(node_id=node_id, failing_ms=failing_ms)
            elif link.has_responded:
                report.reached.append(node_id)
        self._add(report)

    def _add(self, message: pb.NodeReport) -> None:
        if message.node_id in self.links or message is self._report:
            report = NodeReport(
                reached=frozenset(message.reached),
                failing_ms={one.node_id: one.failing_ms for one in message.failing},
                disk_slow_ms=message.disk_slow_ms,
                has_controller=message.has_controller,
            )
            self._evidence.add(message.node_id, report, now_ms=self._clock.monotonic_ms())

    async def _probe(self, node_id: int, link: Link, *, is_padded: bool, timeout_ms: int) -> None:
        padding = PATH_TEST_PADDING if is_padded else b""
        request = pb.ProbeRequest(cluster_id=self._cluster_id, report=self._report, padding=padding)
        channel: grpc.aio.Channel = self._channels.channel(link.channel.endpoint)
        stub: controller_pb2_grpc.NodeServiceAsyncStub = controller_pb2_grpc.NodeServiceStub(channel)
        try:
            response = await stub.Probe(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as failure:
            link.is_refused = is_connection_refused(failure)
            return
        finally:
            link.is_probing = False
        if response.node_id == node_id:
            link.failing_since_ms, link.is_refused, link.has_responded = None, False, True
            self._add(response.report)
