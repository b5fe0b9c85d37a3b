"""Keeps a node from joining a running cluster of an older release, before it opens its data directory."""

from __future__ import annotations

from contextlib import AsyncExitStack

from logcluster.broker.metadata.older_nodes import older_nodes, refusal
from logcluster.node.environment import Environment
from logcluster.node.security import NodeSecurity
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.lane.network import LaneOptions


async def check_not_older_cluster(environment: Environment, security: NodeSecurity) -> None:
    """Raise `UnsupportedVersion` if a voter runs an older release and has a controller.

    An older voter without a controller is no obstacle: it may have been absent when the others were upgraded.
    """
    config = environment.config
    others = [endpoint for node_id, endpoint in config.voter_endpoints().items() if node_id != config.node.id]
    async with AsyncExitStack() as stack:
        channels = ChannelPool(
            clock=environment.clock,
            ssl=security.tls.client_context if security.tls else None,
            options=LaneOptions(is_node=True),
            network=security.network,
            identity=security.identity,
        )
        stack.push_async_callback(channels.close)
        for older in await older_nodes(channels, others, cluster_id=config.cluster.id, node_id=config.node.id):
            if older.HasField("controller_id"):
                raise refusal(older)
