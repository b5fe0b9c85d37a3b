"""Derives the servicer methods of the admin and rights services from their `AdminOperation` values."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.admin.catalog import CHANGES
from logcluster.broker.requests.admin.operation import AdminOperation, Service
from logcluster.protocols.grpc.metadata_service import is_forwarded, origin_of
from logcluster.rpc.callers import caller_of


class _ChangeServicer:
    def __init__(self, requests: AdminRequests) -> None:
        self._requests = requests


def change_servicer(service: Service) -> Any:
    """A base class with one method for each change of `service`. A subclass adds the methods of local operations.

    Its constructor takes the `AdminRequests`, and stores them as `_requests`.
    """
    methods = {change.rpc.method: _method(change) for change in CHANGES if change.rpc.service is service}
    return type(f"{service.descriptor.name}Changes", (_ChangeServicer,), methods)


def _method(operation: AdminOperation[Any, Any]) -> Callable[[_ChangeServicer, Message, Any], Awaitable[Message]]:
    async def change(self: _ChangeServicer, message: Message, context: Any) -> Message:
        request = operation.codec.read_request(message)
        result = await self._requests.change(
            caller_of(context), request, is_forwarded=is_forwarded(context), origin=origin_of(context)
        )
        return operation.codec.write_result(result)

    return change
