"""Serves the APIs whose messages are built from their descriptions; see `codec.structures`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from uuid import UUID

from logcluster.model.errors import ClusterAuthorizationFailed, LogClusterError
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.message_steps import (
    AT_ONCE_SIZE_BYTES_MAX,
    has_many_parts,
    read_in_steps,
    write_in_steps,
)
from logcluster.protocols.kafka.codec.primitives import READ_ERRORS
from logcluster.protocols.kafka.codec.structures import message_class
from logcluster.protocols.kafka.errors import error_code
from logcluster.protocols.kafka.requests import (
    NEVER,
    Answer,
    Api,
    MessageHandler,
    Refusal,
    Request,
    RequestHandler,
    Served,
)
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns


def to_uuid(topic_id: bytes) -> UUID:
    """A topic id as messages have it."""
    return UUID(bytes=topic_id)


def from_uuid(topic_id: UUID | None) -> bytes:
    """A topic id out of a message; empty: none is named."""
    return b"" if topic_id is None else topic_id.bytes


class MessageApi:
    """An API whose messages have a description.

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
        self.request = message_class(f"{name}Request")
        self.response = message_class(f"{name}Response")
        version_min, version_max = versions
        if version_max > (described_max := min(self.request.version_max, self.response.version_max)):
            raise LookupError(f"{name} is described only up to version {described_max}")
        flexible_from = min((*self.request.flexible_versions[:1], version_max + 1))
        first = next(iter(self.response.fields.values()))
        throttled_from = first.versions.start if first.name == "throttle_time_ms" else NEVER
        self.api = Api(self.request.api_key, name, version_min, version_max, flexible_from, served_from, throttled_from)

    async def read(self, request: Request) -> Any:
        """The message in a request.

        Raises:
            FrameError: there is none.
            InvalidRequest: it exceeds a limit.
        """
        frame, version = request.frame, request.version
        try:
            if len(frame) > AT_ONCE_SIZE_BYTES_MAX:
                steps = read_in_steps(self.request, memoryview(frame)[request.start :], version)
                return await run_in_turns(steps, request.turns)
            return self.request.decode(frame, version, request.start)
        except READ_ERRORS as error:
            raise FrameError(f"malformed {self.api.name} request of version {version}: {error!r}") from error

    async def write(self, answer: Any, version: int, turns: LoopBudget) -> bytes | bytearray:
        """The bytes of an answer."""
        if has_many_parts(answer):
            return await run_in_turns(write_in_steps(answer, version), turns)
        written: bytes = answer.encode(version=version)
        return written

    def served(self, handler: MessageHandler) -> Served:
        """Have requests of this API answered.

        An error that the handler raises becomes the answer, where that has room for one; otherwise the connection ends.
        """
        return self.served_to(lambda message, request: handler(message, request.caller))

    def served_to(self, handler: RequestHandler) -> Served:
        """As `served`, for a handler that has to know more of who asks."""

        async def answer(request: Request) -> Answer:
            try:
                response = await handler(await self.read(request), request)
            except LogClusterError as error:
                return Refusal(
                    (await self.write(self._refusal(error, request.version), request.version, request.turns),), error
                )
            return (await self.write(response, request.version, request.turns),)

        return Served(self.api, answer)

    def _refusal(self, error: LogClusterError, version: int) -> Any:
        fields = self.response.fields
        if "error_code" not in fields:
            raise error
        # A version without the field gets an empty response, which Kafka sends only for a missing permission.
        if version not in fields["error_code"].versions and not isinstance(error, ClusterAuthorizationFailed):
            raise error
        told = {"error_message": error.message} if "error_message" in fields else {}
        return self.response(error_code=self._code_of(error), **told)
