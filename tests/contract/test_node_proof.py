"""Nodes that prove by the cluster's secret what they are; and the others, who do not know it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import echo_pb2_grpc
import pytest
from echo_carriers import Carrier, EchoRequest, EchoResponse, EchoServicer
from grpc.aio import AioRpcError
from support.authentication.authentication_world import SECRET, World

from logcluster.model import errors
from logcluster.model.caller import Caller
from logcluster.model.ids import Endpoint
from logcluster.node.services.authentication_service import AuthenticationServicer
from logcluster.rpc.callers import caller_of
from logcluster.rpc.credentials import NodeCredentials
from logcluster.rpc.lane.connection_slots import NODES_ONLY
from logcluster.rpc.lane.network import LaneOptions
from logcluster.wire.gen.logcluster.v1.authentication_pb2_grpc import add_AuthenticationServiceServicer_to_server
from logcluster.wire.status import error_from_rpc

ANOTHER = "x" * 32


class NodesOnly(EchoServicer):
    """Refuses everybody else, as the guard does where methods are for nodes."""

    async def Unary(self, request: Any, context: Any) -> Any:
        if not caller_of(context).is_node:
            raise errors.ClusterAuthorizationFailed
        return EchoResponse()


@pytest.fixture
async def lane() -> AsyncIterator[Carrier]:
    made = Carrier("lane")
    world = World()
    made.add_more_to = lambda server: add_AuthenticationServiceServicer_to_server(
        AuthenticationServicer(world.judge, rights=lambda: None, now_ms=made.clock.now_ms), server
    )
    yield made
    await made.close()


async def ask(lane: Carrier, endpoint: Endpoint, *secrets: str) -> None:
    """Call as somebody who shows these secrets, and says that it is a node."""
    lane.options = LaneOptions(is_node=True)
    channel = lane.channel(endpoint, identity=NodeCredentials(secrets) if secrets else None)
    try:
        await echo_pb2_grpc.EchoServiceStub(channel).Unary(EchoRequest(), timeout=10)
    except AioRpcError as error:
        raise error_from_rpc(error) from None


async def test_while_the_secret_changes_a_node_shows_the_one_that_the_other_knows(lane: Carrier) -> None:
    lane.servicer = NodesOnly()
    endpoint = await lane.serve()
    await ask(lane, endpoint, SECRET)
    await ask(lane, endpoint, ANOTHER, SECRET)
    await ask(lane, endpoint, SECRET, ANOTHER)
    for secrets in ((), (ANOTHER,), (ANOTHER, "y" * 32)):
        with pytest.raises(errors.ClusterAuthorizationFailed):
            await ask(lane, endpoint, *secrets)


async def test_only_who_knows_the_secret_takes_a_place_of_nodes(lane: Carrier) -> None:
    def guard(caller: Caller, path: str) -> None:
        if path.startswith(NODES_ONLY) and not caller.is_node:
            raise errors.ClusterAuthorizationFailed

    lane.options = LaneOptions(connections_max=1)
    endpoint = await lane.serve()
    lane.servers[0].guard = guard
    await lane.stub(endpoint).Unary(EchoRequest(), timeout=10)

    for secrets in ((), (ANOTHER,)):
        with pytest.raises(errors.BrokerNotAvailable, match="connection limit of 1 reached"):
            await ask(lane, endpoint, *secrets)
    await ask(lane, endpoint, SECRET)
    assert lane.servers[0].slots.clients == 1
