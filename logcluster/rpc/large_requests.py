"""Reads the requests of every transport: a malformed or oversized one becomes `InvalidRequest`.

A deserializer cannot wait, so it defers whatever does not fit in one step, and the `Boundary` finishes it.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError, Message

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import MIB
from logcluster.model.steps import Steps
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.message_steps import Measured, ends_at_once, is_quick, measure, parse, unmeasured_bytes_max
from logcluster.wire.request_limits import PUBLIC_PACKAGE

Deserializer = Callable[[Any], Any]
_MALFORMED: Final = (DecodeError, ValueError)
_ENTRY_SIZE_BYTES: Final = 64
"""Of a parsed list entry."""
_ORDINARY_GROWTH: Final = 4
"""Real requests grow less than this when they are parsed."""
_UNRESERVED_BYTES_MAX: Final = MIB


class Unparsed(NamedTuple):
    """A request that `parse_rest` has to see before its handler does."""

    rest: Steps[Measured] | InvalidRequest
    message_class: Any = None
    data: Any = b""


def request_reader(deserialize: Deserializer) -> Deserializer:
    """The deserializer for a call's only request. One that is refused or slow to parse is returned as `Unparsed`."""
    message_class = _class_of(deserialize)
    at_once_bytes = sys.maxsize if message_class is None else unmeasured_bytes_max(message_class.DESCRIPTOR)

    def read(data: Any) -> Any:
        try:
            if len(data) > at_once_bytes:
                measuring = measure(message_class.DESCRIPTOR, data)
                if not ends_at_once(measuring, len(data)):
                    return Unparsed(measuring, message_class, data)
            return deserialize(data)
        except InvalidRequest as error:
            return Unparsed(error.with_traceback(None))
        except _MALFORMED:
            return Unparsed(_malformed(message_class))

    return read


def stream_reader(deserialize: Deserializer) -> Deserializer:
    """The deserializer for a stream of requests, which raises `InvalidRequest`.

    Its handler gets each request at once, so those of clients must be quick to parse.
    """
    message_class = _class_of(deserialize)
    is_public = message_class is not None and message_class.DESCRIPTOR.file.package.startswith((PUBLIC_PACKAGE, "grpc"))

    def read(data: Any) -> Any:
        try:
            if is_public and not is_quick(message_class.DESCRIPTOR, data):
                raise InvalidRequest(f"the {message_class.DESCRIPTOR.name} has too many fields", hint="")
            return deserialize(data)
        except _MALFORMED:
            raise _malformed(message_class) from None

    return read


async def parse_rest(
    request: Unparsed, turns: LoopBudget, reserve: Callable[[int], Awaitable[None]] | None = None
) -> Message:
    """Measure and parse a request, a step per turn of the event loop.

    Args:
        reserve: waits for memory. It is called for a request of tiny entries, which grows up to 32-fold.

    Raises:
        InvalidRequest: it is malformed, or exceeds a limit.
    """
    if isinstance(request.rest, InvalidRequest):
        raise request.rest
    message: Message = request.message_class()
    try:
        plan, entry_count = await run_in_turns(request.rest, turns)
        size_bytes = _ENTRY_SIZE_BYTES * entry_count
        if reserve is not None and size_bytes > _ORDINARY_GROWTH * len(request.data) + _UNRESERVED_BYTES_MAX:
            await reserve(size_bytes)
        await run_in_turns(parse(message, request.data, plan), turns)
    except _MALFORMED:
        raise _malformed(request.message_class) from None
    return message


def _class_of(deserialize: Deserializer) -> Any:
    """The class whose `FromString` this is, or None for a deserializer of our own."""
    found = getattr(deserialize, "__self__", None)
    return found if isinstance(found, type) and issubclass(found, Message) else None


def _malformed(message_class: Any) -> InvalidRequest:
    expected = "protobuf" if message_class is None else message_class.DESCRIPTOR.full_name
    return InvalidRequest(
        f"the request is not a valid {expected} message",
        hint="send the method's request type, with UTF-8 in its strings",
    )
