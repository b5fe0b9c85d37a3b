"""A connection to a broker. Requests have correlation ids, and responses arrive in request order."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from struct import Struct
from typing import Any, Final, NamedTuple, cast

from kafka.errors import for_code
from kafka.protocol import consumer, metadata, producer

from logcluster.model.errors import LogClusterError
from logcluster.rpc.lane.network import LaneProtocol

REQUEST_TIMEOUT_MS: Final = 5_000
"""A connection that owes an answer for so long is given up, as real clients do."""
SPACE_SIZE_BYTES: Final = 64 * 1024
_SIZE: Final = Struct(">i")
_KIND_OF: Final[Any] = for_code
_MODULES: Final = (producer, consumer, metadata)


class ConnectionEnded(LogClusterError):
    """The Kafka connection was closed. Pending requests may have been applied."""

    retriable = True


class Refused(LogClusterError):
    """A broker responded with a Kafka error code."""

    def __init__(self, error_code: int, about: str) -> None:
        kind = _KIND_OF(error_code)
        super().__init__(f"{kind.__name__} ({error_code}) for {about}")
        self.error_code = error_code
        self.retriable = bool(kind.retriable)  # type: ignore[misc]  # a fact of the answer, not of the class


class _Open(NamedTuple):
    """A request that has no response yet."""

    correlation_id: int
    response: Any
    version: int
    answer: asyncio.Future[Any]
    timer: asyncio.TimerHandle


def response_of(request: Any) -> Any:
    """The class of the answer to a request."""
    name = type(request).__name__.replace("Request", "Response")
    return next(getattr(module, name) for module in _MODULES if hasattr(module, name))


class KafkaConnection(LaneProtocol):
    """A Kafka protocol connection to one broker, created by `Cluster`.

    Args:
        on_fault: called when the broker violates the protocol with an unexpected or unreadable response.
    """

    def __init__(self, client_id: str, on_fault: Callable[[str], None]) -> None:
        self._client_id = client_id
        self._on_fault = on_fault
        self._space = memoryview(bytearray(SPACE_SIZE_BYTES))
        self._received = bytearray()
        self._open: deque[_Open] = deque()
        self._transport: asyncio.Transport | None = None
        self._last_id = 0
        self.is_over = False

    def ask(self, request: Any, version: int, *, timeout_ms: int = REQUEST_TIMEOUT_MS) -> asyncio.Future[Any]:
        """Send a request now; its answer comes later, or ConnectionEnded."""
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[Any] = loop.create_future()
        answer.add_done_callback(_look_at)
        if self.is_over or self._transport is None:
            answer.set_exception(ConnectionEnded())
            return answer
        self._last_id += 1
        request.API_VERSION = version
        request.with_header(correlation_id=self._last_id, client_id=self._client_id)
        timer = loop.call_later(timeout_ms / 1000, self.close)
        self._open.append(_Open(self._last_id, response_of(request), version, answer, timer))
        self._transport.write(request.encode(header=True, framed=True))
        return answer

    def close(self) -> None:
        """End it; nobody will hear the answers."""
        if self._transport is not None:
            self._transport.abort()
        self._end()

    def _end(self) -> None:
        self.is_over = True
        open_requests, self._open = self._open, deque()
        for one in open_requests:
            one.timer.cancel()
            if not one.answer.done():
                one.answer.set_exception(ConnectionEnded())

    # -- asyncio.BufferedProtocol ---------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._space

    def buffer_updated(self, nbytes: int) -> None:
        received = self._received
        received += self._space[:nbytes]
        while len(received) >= _SIZE.size and not self.is_over:
            size_bytes = _SIZE.unpack_from(received)[0]
            if size_bytes < _SIZE.size:
                self._fault(f"a response has the invalid size of {size_bytes} bytes")
                return
            if len(received) < _SIZE.size + size_bytes:
                return
            frame = bytes(received[_SIZE.size : _SIZE.size + size_bytes])
            del received[: _SIZE.size + size_bytes]
            self._take(frame)

    def _take(self, frame: bytes) -> None:
        correlation_id = _SIZE.unpack_from(frame)[0]
        if not self._open or self._open[0].correlation_id != correlation_id:
            waiting = [one.correlation_id for one in self._open]
            self._fault(f"response {correlation_id} arrived while requests {waiting} were pending")
            return
        first = self._open.popleft()
        first.timer.cancel()
        try:
            answer = first.response.decode(frame, version=first.version, header=True)
        except Exception as error:  # noqa: BLE001 - whatever the library says about bytes that are no answer
            self._fault(f"{first.response.__name__} of version {first.version} cannot be read: {error!r}")
            return
        if not first.answer.done():
            first.answer.set_result(answer)

    def _fault(self, what: str) -> None:
        self._on_fault(what)
        self.close()


def _look_at(answer: asyncio.Future[Any]) -> None:
    """Who asked may have been killed or have given up: its failure is nobody's then."""
    if not answer.cancelled():
        answer.exception()
