"""The admin service: decodes requests, calls `broker.requests.admin`, and encodes responses.

`DescribeReplicas` and `DeleteRecords` apply to the broker that receives them. Any broker can handle the other
calls.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import grpc

from logcluster.broker.requests.admin import AdminRequests, ConfigValue
from logcluster.broker.requests.admin.operation import ADMIN_SERVICE
from logcluster.broker.requests.admin.requests import DELETIONS_MAX
from logcluster.broker.requests.metadata import ReplicaRequests
from logcluster.model.errors import LogClusterError
from logcluster.protocols.grpc.admin_changes import change_servicer
from logcluster.rpc.callers import caller_of
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb
from logcluster.wire.status import error_detail

Context = grpc.aio.ServicerContext[Any, Any]


class AdminServicer(change_servicer(ADMIN_SERVICE)):  # type: ignore[misc]
    """Serves the admin calls. The methods for changes are derived from their `AdminOperation` values.

    Args:
        replicas: describes the replicas that this broker hosts.
    """

    _requests: AdminRequests

    def __init__(self, requests: AdminRequests, *, broker_id: int, replicas: ReplicaRequests) -> None:
        super().__init__(requests)
        self._broker_id = broker_id
        self._replicas = replicas

    async def DescribeTopicConfig(  # noqa: N802
        self, request: pb.DescribeTopicConfigRequest, context: Context
    ) -> pb.DescribeTopicConfigResponse:
        return pb.DescribeTopicConfigResponse(
            entries=_entries(self._requests.topic_config(caller_of(context), request.topic))
        )

    async def DescribeGroupConfig(  # noqa: N802
        self, request: pb.DescribeGroupConfigRequest, context: Context
    ) -> pb.DescribeGroupConfigResponse:
        return pb.DescribeGroupConfigResponse(
            entries=_entries(self._requests.group_config(caller_of(context), request.group))
        )

    async def ListConfiguredGroups(  # noqa: N802
        self, _request: pb.ListConfiguredGroupsRequest, context: Context
    ) -> pb.ListConfiguredGroupsResponse:
        return pb.ListConfiguredGroupsResponse(groups=self._requests.configured_groups(caller_of(context)))

    async def DescribeSettings(  # noqa: N802
        self, request: pb.DescribeSettingsRequest, context: Context
    ) -> pb.DescribeSettingsResponse:
        return await self._requests.describe_settings(caller_of(context), request)

    async def DescribeReplicas(  # noqa: N802
        self, request: pb.DescribeReplicasRequest, context: Context
    ) -> pb.DescribeReplicasResponse:
        replicas, strays = await self._replicas.describe(caller_of(context), list(request.topics))
        return pb.DescribeReplicasResponse(broker_id=self._broker_id, replicas=replicas, stray_directories=strays)

    async def ListReassignments(  # noqa: N802
        self, request: pb.ListReassignmentsRequest, context: Context
    ) -> pb.ListReassignmentsResponse:
        moves = await self._replicas.moves(caller_of(context), list(request.topics), led_only=request.led_only)
        return pb.ListReassignmentsResponse(partitions=moves)

    async def DeleteRecords(  # noqa: N802
        self, request: pb.DeleteRecordsRequest, context: Context
    ) -> pb.DeleteRecordsResponse:
        caller = caller_of(context)

        async def delete(item: pb.DeleteRecordsPartition) -> pb.DeleteRecordsResult:
            result = pb.DeleteRecordsResult(topic=item.topic, partition=item.partition)
            before_offset = None if item.before_offset < 0 else item.before_offset
            try:
                result.log_start_offset = await self._requests.delete_records(
                    caller, item.topic, item.partition, before_offset
                )
            except LogClusterError as error:
                result.error.CopyFrom(error_detail(error))
            return result

        return pb.DeleteRecordsResponse(partitions=await fan_out(delete, request.partitions, limit=DELETIONS_MAX))


def _entries(values: Iterable[ConfigValue]) -> list[pb.ConfigEntry]:
    return [
        pb.ConfigEntry(
            key=entry.key,
            value=entry.value,
            is_default=entry.is_default,
            default_value=entry.default,
            description=entry.description,
            has_cluster_default=entry.has_cluster_default,
        )
        for entry in values
        if entry.is_listed
    ]
