"""Calls to the coordinator of a group.

calls = CoordinatorCalls(context)
response = await calls.call("billing", lambda stub: stub.CommitOffsets, request, timeout_ms=5_000)
"""

from __future__ import annotations

from typing import Any

from logcluster.client.connections import Stubs
from logcluster.client.coordinators import Coordinators, Method
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb


class CoordinatorCalls(Coordinators):
    """Finds the coordinators of groups and sends requests to them. One instance can serve many groups."""

    def _service(self, stubs: Stubs) -> Any:
        return stubs.groups

    def _question(self, key: str) -> tuple[Method, object]:
        return lambda groups: groups.FindCoordinators, pb.FindCoordinatorsRequest(groups=[key])
