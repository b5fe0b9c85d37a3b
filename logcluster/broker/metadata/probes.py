"""Asks several nodes at once who they are."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.model.ids import Endpoint
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb, controller_pb2_grpc

PROBE_TIMEOUT_MS: Final = 1_000


async def probe_all(
    channels: Channels, endpoints: Iterable[Endpoint], request: pb.ProbeRequest
) -> list[pb.ProbeResponse]:
    """Return the responses of the nodes that answer in time."""
    async with TaskScope("probes") as scope:
        probes = [scope.spawn(_probe(channels, endpoint, request), name=str(endpoint)) for endpoint in endpoints]
        return [response for probe in probes if (response := await probe) is not None]


async def _probe(channels: Channels, endpoint: Endpoint, request: pb.ProbeRequest) -> pb.ProbeResponse | None:
    stub: controller_pb2_grpc.NodeServiceAsyncStub = controller_pb2_grpc.NodeServiceStub(channels.channel(endpoint))
    try:
        return await stub.Probe(request, timeout=PROBE_TIMEOUT_MS / 1000)
    except grpc.aio.AioRpcError:
        return None
