"""Finds running nodes of releases that this version cannot work with. A release runs beside its predecessor only."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.metadata.probes import probe_all
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MIN
from logcluster.model.errors import UnsupportedVersion
from logcluster.model.ids import Endpoint
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb

_STOP_ALL: Final = "stop all nodes, install this version on each, and then start them"


async def older_nodes(
    channels: Channels, endpoints: Iterable[Endpoint], *, cluster_id: str, node_id: int
) -> list[pb.ProbeResponse]:
    """Probe on behalf of `node_id`, and return the responses of the nodes that run a release before 0.14.0.

    They are the ones that do not answer a report with their own. Their version is no guide, because the first two
    releases read it from whichever distribution is installed.
    """
    request = pb.ProbeRequest(cluster_id=cluster_id, report=pb.NodeReport(node_id=node_id))
    return [response for response in await probe_all(channels, endpoints, request) if not response.HasField("report")]


def refusal(older: pb.ProbeResponse) -> UnsupportedVersion:
    """Return the error with which this node stops because of an older one."""
    message = f"node {older.node_id} is running a release before 0.14.0, and this version cannot run beside it"
    return UnsupportedVersion(message, hint=_STOP_ALL)


def level_refusal(controller_id: int | None, feature_level: int) -> UnsupportedVersion:
    """Return the error with which a broker stops when the active controller has not migrated the metadata."""
    return UnsupportedVersion(
        f"node {controller_id} runs the cluster at feature level {feature_level}, but this version needs level "
        f"{FEATURE_LEVEL_MIN}",
        hint=_STOP_ALL,
    )
