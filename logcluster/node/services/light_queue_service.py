"""Serves the requests of other brokers for the light queues of this one."""

from __future__ import annotations

import grpc

from logcluster.broker.relay.light_queues import LightKey, LightQueues
from logcluster.model.errors import LogClusterError
from logcluster.wire.gen.logcluster.internal.v1 import light_queues_pb2 as pb, light_queues_pb2_grpc
from logcluster.wire.status import error_detail
from logcluster.wire.transaction_identity import OUTCOME_FROM_MESSAGE, transaction_from_message


class LightQueueServicer(light_queues_pb2_grpc.LightQueueServiceServicer):
    """Serves `LightQueueService`."""

    def __init__(self, queues: LightQueues) -> None:
        self._queues = queues

    async def PublishToLightQueues(  # noqa: N802
        self, request: pb.PublishToLightQueuesRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> pb.PublishToLightQueuesResponse:
        """See `LightQueues.publish_batch`."""
        response = pb.PublishToLightQueuesResponse()
        for item in request.batches:
            try:
                self._queues.publish_batch(_key(item.queue), item.batch, request.transactional_id)
            except LogClusterError as error:
                response.acks.add(error=error_detail(error))
            else:
                response.acks.add()
        return response

    async def EndLightTransaction(  # noqa: N802
        self, request: pb.EndLightTransactionRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> pb.EndLightTransactionResponse:
        """See `LightQueues.end_transaction`."""
        outcome = OUTCOME_FROM_MESSAGE.get(request.outcome, "abort")
        self._queues.end_transaction(transaction_from_message(request.transaction), outcome)
        return pb.EndLightTransactionResponse()

    async def CountLightQueue(  # noqa: N802
        self, request: pb.CountLightQueueRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> pb.CountLightQueueResponse:
        """See `LightQueues.count`."""
        counts = self._queues.count(_key(request.queue), is_use=request.is_use)
        return pb.CountLightQueueResponse(
            ready_count=counts.ready_count,
            unacknowledged_count=counts.unacknowledged_count,
            consumer_count=counts.consumer_count,
        )


def _key(queue: pb.LightQueueName) -> LightKey:
    return queue.virtual_host, queue.name, queue.id
