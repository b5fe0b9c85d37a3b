"""What callers on an external port may do, and that the transports recognize them."""

from __future__ import annotations

from types import SimpleNamespace

import grpc
import pytest

from logcluster.broker.authentication.authenticator import may_send_passwords
from logcluster.broker.authentication.identity import Peer
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.request_sizes import large_request_refusal
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.caller import NOBODY, NODE_USER
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.rights import ResourceType
from logcluster.node.services.operations import OPERATIONS, guard
from logcluster.rpc.callers import CURRENT_CALLER
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.grpc_forwarder import GrpcForwarder
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.connection_slots import NODES_ONLY
from logcluster.rpc.lane.network import LaneOptions
from logcluster.rpc.lane.server import LaneServer
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import SystemClock

CLOCK = SystemClock()
OUTSIDER = NOBODY._replace(is_external=True)
LOADED_OR_NOT = pytest.mark.parametrize("rights", [RightsImage(), None], ids=["without users", "starting"])


@LOADED_OR_NOT
def test_an_anonymous_outsider_may_only_authenticate(rights: RightsImage | None) -> None:
    access = Access(rights=lambda: rights)
    access.check(OUTSIDER, Operation.AUTHENTICATE)
    for operation in set(Operation) - {Operation.AUTHENTICATE, Operation.ACT_AS_NODE}:
        with pytest.raises(LogClusterError, match=r"external\.allow_anonymous"):
            access.check(OUTSIDER, operation, "orders")
    assert large_request_refusal(OUTSIDER, access=access, may_have_users=False) is not None


def test_lists_hide_everything_from_an_anonymous_outsider_unless_it_is_allowed() -> None:
    closed, opened = Access(), Access(allows_external_anonymous=True)
    assert closed.may(NOBODY, Operation.WRITE_TOPIC, "orders")
    assert not closed.sees_all(OUTSIDER) and not closed.allowed_operations(OUTSIDER, ResourceType.TOPIC, "orders")
    assert opened.sees_all(OUTSIDER) and opened.may(OUTSIDER, Operation.WRITE_TOPIC, "orders")


@LOADED_OR_NOT
@pytest.mark.parametrize("caller", [OUTSIDER, OUTSIDER._replace(principal=NODE_USER, is_node=True)])
def test_no_outsider_may_call_the_services_of_nodes(rights: RightsImage | None, caller) -> None:
    check = guard(Access(rights=lambda: rights, allows_external_anonymous=True))
    for path in (path for path in OPERATIONS if path.startswith(NODES_ONLY)):
        check(caller._replace(is_external=False), path)
        with pytest.raises(LogClusterError, match="external ports do not serve calls between nodes"):
            check(caller, path)


async def test_an_outsider_that_calls_an_unknown_internal_method_gets_no_node_slot() -> None:
    server = LaneServer(clock=CLOCK, guard=guard(Access(allows_external_anonymous=True)))
    endpoint = Endpoint("127.0.0.1", await server.start("127.0.0.1", 0, is_external=True))
    async with LaneChannel(endpoint, clock=CLOCK, options=LaneOptions(is_node=True)) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refusal:
            await channel.unary_unary(f"{NODES_ONLY}v1.Unknown/Call")(b"", timeout=10)
        assert (refusal.value.code(), server.slots.clients) == (grpc.StatusCode.UNIMPLEMENTED, 1)
    await server.stop(0)


async def test_a_grpc_call_whose_relayed_connection_has_closed_counts_as_external() -> None:
    async def is_external(_request: object, _context: object) -> bool:
        return CURRENT_CALLER.get().is_external

    callers = GrpcCallers()
    handler = callers.intercept("/service/method", grpc.unary_unary_rpc_method_handler(is_external))
    context = SimpleNamespace(auth_context=dict, peer=lambda: "ipv4:127.0.0.1:4711", invocation_metadata=tuple)
    assert not await handler.unary_unary(None, context)
    forwarder = GrpcForwarder(
        plain_port=0, tls_port=0, links={}, slots=None, budget=RequestBudget(), backlog=None, clock=CLOCK
    )
    callers.is_internal = forwarder.is_internal
    assert await handler.unary_unary(None, context)


def test_a_proxy_on_loopback_does_not_make_plaintext_passwords_safe() -> None:
    peer = Peer("kafka", "127.0.0.1", is_encrypted=False, is_external=True)
    assert may_send_passwords(peer._replace(is_external=False)) and may_send_passwords(peer._replace(is_encrypted=True))
    assert not may_send_passwords(peer)
