"""The status of a node: readiness with its reasons, and statistics. gRPC, HTTP and metrics share these facts."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from logcluster import __version__
from logcluster.runtime.clock import Clock
from logcluster.runtime.interpreter import running_interpreter
from logcluster.runtime.process_stats import process_stats
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb

VERSION = __version__


class NodeWarning(NamedTuple):
    """A problem that does not affect readiness. `check` is its name in `logcluster doctor`."""

    check: str
    message: str
    hint: str
    is_notice: bool = False
    """It ends by itself, or the operator has chosen it, so it does not make the cluster unhealthy."""


class NodeFacts(NamedTuple):
    """State of the components, as the node sees them now."""

    state: str
    """"starting", "fenced", "active", "shutting-down" or "failed"."""
    reasons: tuple[str, ...]
    """Why the node is not ready; empty when it is."""
    partition_count: int
    leader_count: int
    controller_id: int | None
    metadata_offset: int
    disk_available_bytes: int | None = None
    warnings: tuple[NodeWarning, ...] = ()


class NodeStatus:
    """Combines the state of the components with that of the process.

    Args:
        facts: called for each request; must not block.
        is_stop_announced: whether `broker drain --self` is running on this node.
    """

    def __init__(
        self,
        *,
        node_id: int,
        cluster_id: str,
        clock: Clock,
        facts: Callable[[], NodeFacts],
        is_stop_announced: Callable[[], bool] = bool,
    ) -> None:
        self._is_stop_announced = is_stop_announced
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._clock = clock
        self._facts = facts
        self._started_ms = clock.monotonic_ms()

    def response(self) -> pb.GetNodeStatusResponse:
        """Answer to `GetNodeStatus`."""
        facts = self._facts()
        stats = process_stats()
        return pb.GetNodeStatusResponse(
            node_id=self._node_id,
            cluster_id=self._cluster_id,
            state=facts.state,
            ready=not facts.reasons,
            reasons=facts.reasons,
            version=VERSION,
            uptime_ms=self._clock.monotonic_ms() - self._started_ms,
            resident_size_bytes=stats.resident_size_bytes,
            partition_count=facts.partition_count,
            leader_count=facts.leader_count,
            controller_id=facts.controller_id,
            metadata_offset=facts.metadata_offset,
            disk_available_bytes=facts.disk_available_bytes,
            pid=stats.pid,
            cpu_time_ms=stats.cpu_time_ms,
            interpreter=str(running_interpreter()),
            stop_announced=self._is_stop_announced(),
            warnings=[_to_proto(one) for one in facts.warnings if not one.is_notice],
            notices=[_to_proto(one) for one in facts.warnings if one.is_notice],
        )

    def readiness(self) -> dict[str, object]:
        """What `/readyz` shows."""
        facts = self._facts()
        return {
            "node_id": self._node_id,
            "cluster_id": self._cluster_id,
            "ready": not facts.reasons,
            "state": facts.state,
            "reasons": list(facts.reasons),
            "controller_id": facts.controller_id,
        }


def _to_proto(warning: NodeWarning) -> pb.NodeWarning:
    return pb.NodeWarning(check=warning.check, message=warning.message, hint=warning.hint)
