"""The catalog service, through which brokers change and follow the catalog."""

from __future__ import annotations

from typing import Any

from logcluster.broker.catalog.host import CatalogHost
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb, catalog_pb2_grpc


class CatalogServicer(catalog_pb2_grpc.CatalogServiceServicer):
    """Serves `CatalogService` to other brokers."""

    def __init__(self, host: CatalogHost) -> None:
        self._host = host

    async def ChangeCatalog(  # noqa: N802
        self, request: pb.ChangeCatalogRequest, context: Any
    ) -> pb.ChangeCatalogResponse:
        return await self._host.change(request, remaining_ms(context))

    async def FollowCatalog(  # noqa: N802
        self, request: pb.FollowCatalogRequest, context: Any
    ) -> pb.FollowCatalogResponse:
        return await self._host.follow(request)
