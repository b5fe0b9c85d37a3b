"""The restore service: stored batches are written back at their original offsets."""

from __future__ import annotations

from typing import Any

from logcluster.api.deadlines import remaining_ms
from logcluster.broker.requests.restore import RestoreRequests
from logcluster.rpc.callers import caller_of
from logcluster.wire.gen.logcluster.v1 import restore_pb2 as pb, restore_pb2_grpc


class RestoreServicer(restore_pb2_grpc.RestoreServiceServicer):
    """Serves `logcluster backup restore`."""

    def __init__(self, requests: RestoreRequests) -> None:
        self._requests = requests

    async def AppendBatches(self, request: pb.AppendBatchesRequest, context: Any) -> pb.AppendBatchesResponse:  # noqa: N802
        """Append batches, and wait for their commit. Cancellation: they may be appended."""
        restored = await self._requests.append(
            caller_of(context),
            request,
            request.batches,
            restore_id=request.restore_id,
            previous_end_offset=request.previous_end_offset,
            log_start_offset=request.log_start_offset,
            timeout_ms=remaining_ms(context),
        )
        return pb.AppendBatchesResponse(
            log_start_offset=restored.log_start_offset, log_end_offset=restored.log_end_offset
        )
