"""Responds to probes with the identity of this process and the quorum leader that it knows."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import grpc

from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.model.errors import InconsistentClusterId
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb, controller_pb2_grpc, raft_pb2

Context = grpc.aio.ServicerContext[object, object]


class ControllerView(NamedTuple):
    """The active controller (None if unknown) and its term."""

    controller_id: int | None
    term: int


class NodeServicer(controller_pb2_grpc.NodeServiceServicer):
    """Serves `NodeService.Probe`.

    Args:
        controller: returns this node's current view. A voter that won an election but is not active yet reports None.
        voters: returns the voters that this node knows; None if the node does not have the controller role.
        has_controller: returns whether this node is a broker that is certainly not fenced.
        clocks: reads the node's clocks; None if it does not take part in the cluster time.
        exchange: see `PeerWatch.exchange`.
        metadata: returns the image that the node's broker has applied, and the last index in its voter's log.
    """

    def __init__(
        self,
        *,
        node_id: int,
        cluster_id: str,
        incarnation_id: bytes,
        directory_id: bytes,
        controller: Callable[[], ControllerView],
        voters: Callable[[], raft_pb2.VoterSet] | None = None,
        has_controller: Callable[[], bool] = lambda: False,
        clocks: Callable[[], pb.NodeClocks] | None = None,
        exchange: Callable[[pb.NodeReport], pb.NodeReport] | None = None,
        metadata: Callable[[], tuple[MetadataImage, int]] = lambda: (EMPTY, 0),
    ) -> None:
        self._metadata = metadata
        self._exchange = exchange
        self._clocks = clocks
        self._has_controller = has_controller
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._incarnation_id = incarnation_id
        self._directory_id = directory_id
        self._controller = controller
        self._voters = voters

    async def Probe(  # noqa: N802
        self, request: pb.ProbeRequest, context: Context
    ) -> pb.ProbeResponse:
        if request.cluster_id and request.cluster_id != self._cluster_id:
            raise InconsistentClusterId(
                f"this node belongs to cluster {self._cluster_id!r}, not {request.cluster_id!r}",
                cluster_id=self._cluster_id,
            )
        if self._exchange is not None and request.HasField("report"):
            report = self._exchange(request.report)
            return pb.ProbeResponse(node_id=self._node_id, report=report, padding=request.padding)
        view = self._controller()
        image, log_offset = self._metadata()
        own = image.brokers.get(self._node_id)
        return pb.ProbeResponse(
            node_id=self._node_id,
            cluster_id=self._cluster_id,
            incarnation_id=self._incarnation_id,
            directory_id=self._directory_id,
            controller_id=view.controller_id,
            term=view.term,
            voters=None if self._voters is None else self._voters(),
            is_controller=self._voters is not None,
            has_controller=self._has_controller(),
            clocks=None if self._clocks is None else self._clocks(),
            applied_offset=image.offset if own is not None and own.incarnation_id == self._incarnation_id else -1,
            log_offset=log_offset,
        )
