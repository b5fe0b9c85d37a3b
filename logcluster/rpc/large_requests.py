"""Requests that are slow to parse. The deserializer defers the remaining work, and the `Boundary` does it in steps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from logcluster.model.errors import InvalidRequest
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.message_steps import AT_ONCE_SIZE_BYTES_MAX, MessageSteps, is_quick

Deserializer = Callable[[Any], Any]
UNPARSED: Final = MessageSteps
"""The type of a request that `parse_rest` has to see before its handler does."""


def parsed_in_steps(deserialize: Deserializer | None) -> Deserializer | None:
    """The deserializer, but a message that is not quick to parse is returned as `UNPARSED`."""
    message_class = getattr(deserialize, "__self__", None)
    if deserialize is None or not (isinstance(message_class, type) and issubclass(message_class, Message)):
        return deserialize

    def begin(data: Any) -> Any:
        if len(data) <= AT_ONCE_SIZE_BYTES_MAX:
            return deserialize(data)
        message = message_class()
        return deserialize(data) if is_quick(message, data) else MessageSteps(message, data)

    return begin


async def parse_rest(request: MessageSteps, turns: LoopBudget) -> Message:
    """Parse a request, a step per turn of the event loop.

    Raises:
        InvalidRequest: it is damaged, or has too many fields.
    """
    try:
        await run_in_turns(iter(request), turns)
    except DecodeError as error:
        raise InvalidRequest(f"the request cannot be parsed: {error}") from error
    return request.message
