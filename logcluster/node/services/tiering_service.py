"""Serves the requests of other brokers to read an object of the store."""

from __future__ import annotations

from collections.abc import Callable

import grpc

from logcluster.broker.tiering.sharing import is_readable
from logcluster.core.tiering.names import cluster_folder
from logcluster.model.errors import InvalidRequest
from logcluster.objects.store import ObjectStore
from logcluster.wire.gen.logcluster.internal.v1 import tiering_pb2 as pb, tiering_pb2_grpc


class TieringServicer(tiering_pb2_grpc.TieringServiceServicer):
    """Serves `TieringService`."""

    def __init__(self, store: ObjectStore | None, *, cluster_id: str, broker_epoch: Callable[[], int | None]) -> None:
        self._store = store
        self._folder = cluster_folder(cluster_id)
        self._broker_epoch = broker_epoch

    async def ProbeObject(  # noqa: N802
        self, request: pb.ProbeObjectRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> pb.ProbeObjectResponse:
        """Only objects of this cluster can be probed."""
        folder, *parts = request.name.split("/")
        if folder != self._folder or not parts or {"", ".", ".."} & set(parts) or not request.name.isprintable():
            raise InvalidRequest("the name is not that of an object of this cluster")
        store = self._store
        found = store is not None and await is_readable(store, request.name)
        return pb.ProbeObjectResponse(broker_epoch=self._broker_epoch(), has_store=store is not None, is_readable=found)
