"""Commits the remote logs of the partitions that a broker leads, through the active controller."""

from __future__ import annotations

import grpc

from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.core.metadata.records import RemoteLogRecord
from logcluster.model.ids import TopicIdPartition
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb, controller_pb2_grpc
from logcluster.wire.remote_logs import remote_log_from_pb, remote_log_record_to_pb


class ControllerCommitter:
    """The `RemoteLogCommitter` of a broker."""

    def __init__(self, controller: ControllerClient, *, broker_id: int) -> None:
        self._controller = controller
        self._broker_id = broker_id

    async def commit(self, partition: TopicIdPartition, leader_epoch: int, proposed: RemoteLog) -> RemoteLog:
        """See `RemoteLogCommitter`. Attempts with an unknown outcome are repeated until the request times out."""
        record = RemoteLogRecord(topic_id=partition.topic_id, partition=partition.partition, remote_log=proposed)
        request = pb.CommitRemoteLogRequest(
            broker_id=self._broker_id, leader_epoch=leader_epoch, proposal=remote_log_record_to_pb(record)
        )

        async def send(channel: grpc.aio.Channel, timeout: float) -> pb.CommitRemoteLogResponse:
            stub: controller_pb2_grpc.ControllerServiceAsyncStub = controller_pb2_grpc.ControllerServiceStub(channel)
            return await stub.CommitRemoteLog(request, timeout=timeout)

        return remote_log_from_pb((await self._controller.call(send, retry_unknown=True)).remote_log)
