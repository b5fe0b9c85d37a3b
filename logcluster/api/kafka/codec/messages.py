"""Encodes all messages that carry no records, with kafka-python's message classes.

The classes are generated from protocol schemas; those that the library lacks are in `descriptions/`. Only this
module and `message_steps` use the library. A request is an object with the fields of its version in snake case,
and defaults for all other fields. A response is built from `MessageApi.response`, whose nested types are
attributes of the class.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from importlib import resources
from types import new_class
from typing import Any, Final
from uuid import UUID

from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.protocol.api_message import ApiMessage

from logcluster.api.kafka.codec.frames import FrameError
from logcluster.api.kafka.codec.message_steps import (
    AT_ONCE_SIZE_BYTES_MAX,
    has_many_parts,
    read_in_steps,
    write_in_steps,
)
from logcluster.api.kafka.errors import error_code
from logcluster.api.kafka.requests import NEVER, Answer, Api, MessageHandler, Refusal, Request, RequestHandler, Served
from logcluster.model.errors import LogClusterError
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns

_MODULES: Final = (metadata, consumer, producer, admin, sasl)
_DESCRIPTIONS: Final = f"{__package__}.descriptions"
_READ_ERRORS: Final = (struct.error, ValueError, IndexError, KeyError, TypeError, OverflowError, MemoryError)
"""What the library raises about bytes that are no such message."""


def _message_class(name: str) -> Any:
    """Made from our own description, if there is one; that may have versions which the library lacks."""
    if resources.files(_DESCRIPTIONS).joinpath(f"{name}.json").is_file():
        return new_class(name, (ApiMessage,), {"load_json": _DESCRIPTIONS})
    for module in _MODULES:
        if hasattr(module, name):
            return getattr(module, name)
    raise LookupError(f"kafka-python does not define {name}")


def to_uuid(topic_id: bytes) -> UUID:
    """A topic id as messages have it."""
    return UUID(bytes=topic_id)


def from_uuid(topic_id: UUID | None) -> bytes:
    """A topic id out of a message; empty: none is named."""
    return b"" if topic_id is None else topic_id.bytes


class MessageApi:
    """An API whose messages the library reads and writes.

    Args:
        versions: the lowest and highest advertised version.
        served_from: see `Api`.
        code_of: returns Kafka's error code for an error that a handler raises.

    Attributes:
        request: builds requests, as a client would.
        response: builds responses; the nested types are its attributes.
    """

    def __init__(
        self,
        name: str,
        versions: tuple[int, int],
        *,
        served_from: int = 0,
        code_of: Callable[[LogClusterError], int] = error_code,
    ) -> None:
        self._code_of = code_of
        self.request = _message_class(f"{name}Request")
        self.response = _message_class(f"{name}Response")
        version_min, version_max = versions
        if version_max > self.request.max_version or version_max > self.response.max_version:
            raise LookupError(f"kafka-python supports {name} only up to version {self.request.max_version}")
        flexible_from = next(
            (version for version in range(version_max + 1) if self.request.flexible_version_q(version)),
            version_max + 1,
        )
        first_name, first = next(iter(self.response.fields.items()))
        throttled_from = first.min_version if first_name == "throttle_time_ms" else NEVER
        self.api = Api(self.request.API_KEY, name, version_min, version_max, flexible_from, served_from, throttled_from)

    async def read(self, request: Request) -> Any:
        """The message in a request.

        Raises:
            FrameError: there is none.
        """
        frame, version = request.frame, request.version
        try:
            if len(frame) > AT_ONCE_SIZE_BYTES_MAX:
                steps = read_in_steps(self.request, memoryview(frame)[request.start :], version)
                return await run_in_turns(steps, request.turns)
            is_flexible = version >= self.api.flexible_from
            decode = self.request._struct.compiled_decode_from(
                version, compact=is_flexible, tagged=is_flexible, data_class=self.request
            )
            message, end = decode(memoryview(frame), request.start)
        except _READ_ERRORS as error:
            raise FrameError(f"malformed {self.api.name} request of version {version}: {error!r}") from error
        if end > len(frame):
            raise FrameError(f"malformed {self.api.name} request of version {version}: the last field is truncated")
        return message

    async def write(self, answer: Any, version: int, turns: LoopBudget) -> bytes | bytearray:
        """The bytes of an answer."""
        if has_many_parts(answer):
            return await run_in_turns(write_in_steps(answer, version), turns)
        written: bytearray = answer.encode(version=version)
        return written

    def served(self, handler: MessageHandler) -> Served:
        """Have requests of this API answered.

        An error that the handler raises becomes the answer, where that has room for one; otherwise the connection ends.
        """
        return self.served_to(lambda message, request: handler(message, request.caller))

    def served_to(self, handler: RequestHandler) -> Served:
        """As `served`, for a handler that has to know more of who asks."""

        async def answer(request: Request) -> Answer:
            message = await self.read(request)
            try:
                response = await handler(message, request)
            except LogClusterError as error:
                return Refusal((await self.write(self._refusal(error), request.version, request.turns),), error)
            return (await self.write(response, request.version, request.turns),)

        return Served(self.api, answer)

    def _refusal(self, error: LogClusterError) -> Any:
        fields = self.response.fields
        if "error_code" not in fields:
            raise error
        told = {"error_message": error.message} if "error_message" in fields else {}
        return self.response(error_code=self._code_of(error), **told)
