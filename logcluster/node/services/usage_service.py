"""Reports this broker's disk and the sizes of its replicas to the balancer."""

from __future__ import annotations

import grpc

from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import in_turns
from logcluster.wire.gen.logcluster.internal.v1 import usage_pb2 as pb, usage_pb2_grpc


class UsageServicer(usage_pb2_grpc.UsageServiceServicer):
    """Serves `UsageService.ReportUsage`."""

    def __init__(self, replicas: ReplicaManager, clock: Clock) -> None:
        self._replicas = replicas
        self._clock = clock

    async def ReportUsage(  # noqa: N802
        self, request: pb.ReportUsageRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> pb.ReportUsageResponse:
        space = self._replicas.log_manager.space
        space.measure()
        response = pb.ReportUsageResponse(
            disk_bytes=space.disk_bytes, free_bytes=space.free_bytes, reserve_bytes=space.reserve_bytes
        )
        async for some in in_turns(list(self._replicas.partitions) if request.with_replicas else [], self._clock):
            for replica in some:
                topic_id, index = replica.topic_id_partition
                known = self._replicas.image.partition(topic_id, index)
                is_candidate = known is not None and known.leader_id is None and replica.log.failure is None
                response.replicas.add(
                    topic_id=topic_id,
                    partition=index,
                    size_bytes=replica.log.size_bytes,
                    log_end_offset=replica.log.log_end_offset if is_candidate else None,
                )
        return response
