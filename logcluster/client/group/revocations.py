"""Finds out whether a partition was revoked because the member may no longer read its topic.

The coordinator leaves such topics out of the assignment without an error, which looks like any rebalance.
"""

from __future__ import annotations

from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.coordinators import ATTEMPT_MS
from logcluster.client.group.membership import AssignedPartition
from logcluster.model.errors import LogClusterError, TopicAuthorizationFailed
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

_BEYOND_ANY_LOG = 1 << 62
"""An offset at which the leader checks the right and returns no records."""


async def read_refusal(item: AssignedPartition, *, context: Context) -> TopicAuthorizationFailed | None:
    """The error with which the leader refuses a fetch; None if it is allowed, or the leader cannot be asked."""
    leader = context.cache.leader(item.topic, item.partition)
    if leader is None or leader.broker_id is None:
        return None
    request = data_pb2.FetchRequest(format=data_pb2.FETCH_FORMAT_BATCHES, max_bytes=1)
    request.partitions.add(topic=item.topic, partition=item.partition, fetch_offset=_BEYOND_ANY_LOG, max_bytes=1)
    try:
        response = await call(context.connections.stubs(leader.broker_id).fetch, request, timeout_ms=ATTEMPT_MS)
    except LogClusterError:
        return None
    errors = (error_from_detail(answer.error) for answer, _ in response.partitions if answer.error.code)
    return next((error for error in errors if isinstance(error, TopicAuthorizationFailed)), None)
