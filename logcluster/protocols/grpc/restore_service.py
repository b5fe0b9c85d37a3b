"""The restore service: stored batches are written back at their original offsets."""

from __future__ import annotations

from typing import Any

from logcluster.broker.requests.restore import Claim, RestoreRequests
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.gen.logcluster.v1 import restore_pb2 as pb, restore_pb2_grpc


class RestoreServicer(restore_pb2_grpc.RestoreServiceServicer):
    """Serves `logcluster backup restore` and `logcluster standby`."""

    def __init__(self, requests: RestoreRequests) -> None:
        self._requests = requests

    async def AppendBatches(self, request: pb.AppendBatchesRequest, context: Any) -> pb.AppendBatchesResponse:  # noqa: N802
        """Append batches, and wait for their commit. Cancellation: they may be appended."""
        restored = await self._requests.append(
            caller_of(context),
            request,
            request.batches,
            claim=Claim(request.restore_id, request.standby_source),
            previous_end_offset=request.previous_end_offset,
            log_start_offset=request.log_start_offset,
            producer_ids=request.producer_ids,
            timeout_ms=remaining_ms(context),
        )
        return pb.AppendBatchesResponse(
            log_start_offset=restored.log_start_offset,
            log_end_offset=restored.log_end_offset,
            open_transaction_count=restored.open_transaction_count,
            last_sequences=restored.last_sequences,
        )
