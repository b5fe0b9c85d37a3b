"""A broker in virtual time that is told of users and rights by the test."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from types import SimpleNamespace
from typing import Any

from google.protobuf import symbol_database
from google.protobuf.message import Message

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.forwarding import FORWARDED_KEY
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    LogClusterError,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
)
from logcluster.node.services.operations import OPERATIONS

REFUSALS = (
    TopicAuthorizationFailed, GroupAuthorizationFailed, TransactionalIdAuthorizationFailed, ClusterAuthorizationFailed,
)  # fmt: skip
CODES = {error.code for error in REFUSALS}


class JudgedBroker:
    """Lets its own connections in, which have no secret to show here, and judges all others as usual."""

    def __init__(self, node: Any) -> None:
        self.lane = node.listeners.lane
        self.guard = node.listeners.lane.guard
        """What the lane asked before."""
        node.listeners.lane.guard = lambda caller, path: None
        self._loader = node.loader
        # What is published here, nobody else knows: the node's voter must not apply entries in this broker's place.
        self._loader._replay._shared = None

    def publish(self, records: Iterable[MetadataRecord]) -> None:
        """Have the broker know this of users and rights."""
        image = self._loader.image
        self._loader._publish(*image.apply(list(records), offset=image.offset, term=image.term))

    async def call(
        self, path: str, caller: Caller, *, is_passed_on: bool = False, **fields: Any
    ) -> tuple[set[int], Any]:
        """Make a call; gives the codes of all errors in the answer, and the answer, if there is one."""
        handler = self.lane._registered[path]
        context, request = context_of(caller, is_passed_on=is_passed_on), message_of(path, **fields)
        try:
            self.guard(caller, path)
            if handler.request_streaming:
                assert OPERATIONS[path] is Operation.AUTHENTICATE, (
                    "the others begin with a message that names something"
                )
                return set(), None
            async with asyncio.timeout(10):
                if handler.response_streaming:
                    answers = handler.unary_stream(request, context)
                    try:
                        answer = await anext(answers)
                    finally:
                        await answers.aclose()
                else:
                    answer = await handler.unary_unary(request, context)
        except LogClusterError as error:
            return {error.code}, None
        except TimeoutError, StopAsyncIteration:
            return set(), None  # it is in, and there is nothing to say
        if isinstance(answer, bytes):  # the lane takes it as it travels
            answer = method_of(path).output_type._concrete_class.FromString(answer)
        return set(codes_in(answer)), answer

    async def keep_session(self, caller: Caller, **fields: Any) -> Any:
        """Have a worker at work; it is as long as what this gives is open."""
        path = "/logcluster.v1.QueueService/OpenQueueSession"
        request = message_of(path, **fields)
        answers = self.lane._registered[path].unary_stream(request, context_of(caller))
        await anext(answers)
        return answers


def user(name: str, **fields: Any) -> Caller:
    return Caller(principal=name, listener="lane", address="10.0.0.7", client_id="shop")._replace(**fields)


def context_of(caller: Caller, *, is_passed_on: bool = False) -> Any:
    metadata = ((FORWARDED_KEY, "1"),) if is_passed_on else ()
    return SimpleNamespace(caller=caller, time_remaining=lambda: 2.0, invocation_metadata=lambda: metadata)


def codes_in(message: Message) -> Iterator[int]:
    """Of all errors anywhere in an answer."""
    if message.DESCRIPTOR.name == "ErrorDetail":
        yield message.code  # type: ignore[attr-defined]
    for field, value in message.ListFields():
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            for part in value if field.is_repeated else (value,):
                yield from codes_in(part)


def message_of(path: str, **fields: Any) -> Any:
    """What a method is asked with."""
    return method_of(path).input_type._concrete_class(**fields)


def method_of(path: str) -> Any:
    _, service, method = path.split("/")
    return symbol_database.Default().pool.FindServiceByName(service).methods_by_name[method]
