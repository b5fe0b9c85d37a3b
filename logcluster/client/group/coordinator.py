"""Calls to the coordinator of a group.

calls = CoordinatorCalls(context)
response = await calls.call("billing", lambda stub: stub.CommitOffsets, request, timeout_ms=5_000)
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from logcluster.client.connections import Stubs
from logcluster.client.coordinators import Coordinators, Method
from logcluster.client.group.membership import AssignedPartition
from logcluster.model.errors import LogClusterError
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb


class CoordinatorCalls(Coordinators):
    """Finds the coordinators of groups and sends requests to them. One instance can serve many groups."""

    def deletion_error(self, partitions: Iterable[AssignedPartition]) -> LogClusterError | None:
        """Tell a deleted topic from one that is too new for the coordinator, after it has rejected one as unknown."""
        self._context.metadata.request_refresh()
        errors = (self._context.cache.deletion_error(item.topic, item.topic_id) for item in partitions)
        return next(filter(None, errors), None)

    def _service(self, stubs: Stubs) -> Any:
        return stubs.groups

    def _question(self, key: str) -> tuple[Method, object]:
        return lambda groups: groups.FindCoordinators, pb.FindCoordinatorsRequest(groups=[key])
