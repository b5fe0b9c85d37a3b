"""Forwards an admin request to the active controller, as a call of the same RPC that clients use."""

from __future__ import annotations

from typing import Final, cast

import grpc

from logcluster.broker.requests.admin.catalog import operation_of
from logcluster.broker.requests.admin.operation import AdminRequest, AdminResult
from logcluster.broker.requests.audit import caller_to_text
from logcluster.model.caller import Caller

FORWARDED_KEY: Final = "logcluster-forwarded"
"""Call metadata that marks a forwarded request. Such a request is not forwarded again."""
CALLER_KEY: Final = "logcluster-caller"
"""Call metadata that names the original caller. It is trusted only if the sender is a node."""


async def send(
    channel: grpc.aio.Channel, request: AdminRequest, *, timeout_s: float, caller: Caller | None = None
) -> AdminResult:
    """Forward a request to another node, and return its result.

    Args:
        caller: the original caller, for the audit log of the other node.

    Raises:
        grpc.aio.AioRpcError: the call failed or was rejected.
    """
    operation = operation_of(request)
    method = getattr(operation.rpc.service.stub(channel), operation.rpc.method)
    origin = () if caller is None else ((CALLER_KEY, caller_to_text(caller)),)
    response = await method(
        operation.codec.write_request(request), timeout=timeout_s, metadata=((FORWARDED_KEY, "1"), *origin)
    )
    return cast(AdminResult, operation.codec.read_result(response))
