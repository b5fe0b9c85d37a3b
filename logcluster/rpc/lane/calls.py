"""The client side of a call on the lane. It behaves like the call objects of `grpc.aio`.

A call completes once, in `finish`, which sets its status. Awaiting or reading a call whose status is not OK raises
`grpc.aio.AioRpcError`; a call that was cancelled locally raises `CancelledError`. Cancelling a task that awaits a call
cancels the call.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterable, AsyncIterator, Callable, Generator, Iterable
from typing import Any, Final, Protocol

import grpc
from google.protobuf.message import DecodeError

from logcluster.model.probes import probe
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.connection import LaneConnection
from logcluster.rpc.lane.network import LaneOptions
from logcluster.rpc.lane.streams import STATUS_BY_NUMBER, Deserializer, MessageStream, MessageTooBig, Serializer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.status import CallNotSentError

StatusCode = grpc.StatusCode
AioRpcError = grpc.aio.AioRpcError
DEADLINE_EXCEEDED_DETAILS: Final = "Deadline Exceeded"
CANCELLED_DETAILS: Final = "Locally cancelled by application!"
DoneCallback = Callable[[Any], None]
EXTENSION_S = 2
Metadata = Iterable[tuple[str, str | bytes]]
_DECODE_ERRORS: Final = (DecodeError, ValueError, TypeError)


class CallChannel(Protocol):
    """What a call needs of its channel, which also owns the connection."""

    options: LaneOptions
    scope: TaskScope

    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop of the channel."""

    def start(
        self,
        call: ClientCall,
        path: str,
        message: bytes | None,
        *,
        timeout: float | None,
        metadata: Metadata | None,
        wait_for_ready: bool | None,
    ) -> None:
        """Send the opening frame of `call`, or let it wait for a connection."""

    def forget(self, call: ClientCall) -> None:
        """A call has ended while it waited for a connection."""


class ClientCall(MessageStream):
    """The client-side state of one call. The four call types below add their methods for reading and writing."""

    __slots__ = ("_callbacks", "_channel", "_code", "_deserialize", "_details", "_done_waiter", "_error",
                 "_initial_metadata", "_not_sent", "_reason", "_serialize",
                 "_trailing_metadata", "has_iterator", "is_patient", "writing_ended")  # fmt: skip
    answers_once = True

    def __init__(self, channel: CallChannel, serialize: Serializer | None, deserialize: Deserializer | None) -> None:
        super().__init__()
        self._channel = channel
        self._serialize = serialize
        self._deserialize = deserialize
        self._code: grpc.StatusCode | None = None
        self._details: str | None = None
        self._initial_metadata: frames.MetadataItems = ()
        self._trailing_metadata: frames.MetadataItems = ()
        self._done_waiter: asyncio.Future[None] | None = None
        self._callbacks: list[DoneCallback] | None = None
        self.has_iterator = False
        self.is_patient = False
        """The deadline is extended while a large response arrives. A retry would only queue behind that."""
        self.writing_ended = False
        self._not_sent = False
        self._reason: str | None = None

    # What grpc.aio.RpcContext and Call offer.

    def done(self) -> bool:
        return self._code is not None

    def cancelled(self) -> bool:
        return self._code is StatusCode.CANCELLED

    def time_remaining(self) -> float | None:
        """Seconds until the deadline, not below zero; None without one."""
        if self.deadline is None:
            return None
        return max(0.0, self.deadline - self._channel.loop().time())

    def add_done_callback(self, callback: DoneCallback) -> None:
        """Call `callback(self)` when the call has ended, at once if it has."""
        if self._code is not None:
            callback(self)
            return
        if self._callbacks is None:
            self._callbacks = []
        self._callbacks.append(callback)

    def cancel(self) -> bool:
        """Give the call up; False if it had ended already."""
        if self._code is not None:
            return False
        self._abandon()
        self.finish(StatusCode.CANCELLED, CANCELLED_DETAILS)
        return True

    def expire_in_silence(self, patience_ms: int, answer_ms: int) -> None:
        """End the call as at its deadline when the peer falls silent: for calls that are expected to take long.

        Args:
            patience_ms: a peer that was not heard for so long is asked for a sign of life.
            answer_ms: it has so long to give one.
        """
        if self._code is None:
            vigil = _Vigil(self, self._channel.loop(), patience_ms / 1000, answer_ms / 1000)
            self.add_done_callback(vigil.end)

    async def initial_metadata(self) -> grpc.aio.Metadata:
        if not self._initial_metadata:
            await self._wait_done()
        return grpc.aio.Metadata(*self._initial_metadata)

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        await self._wait_done()
        return grpc.aio.Metadata(*self._trailing_metadata)

    async def code(self) -> grpc.StatusCode:
        await self._wait_done()
        assert self._code is not None
        return self._code

    async def details(self) -> str:
        await self._wait_done()
        return self._details or ""

    async def wait_for_connection(self) -> None:
        """Return when the call is on its way. Raises: AioRpcError if it cannot be."""
        await self._wait_attached()
        if self._code is not None:
            self._raise_for_status()

    # What the connection calls.

    def is_over(self) -> bool:
        return self._code is not None

    def attached(self, connection: LaneConnection[Any], call_id: int) -> None:
        """The opening frame is queued on `connection`."""
        self.connection = connection
        self.call_id = call_id
        self._send_credit += connection.peer_credit_bytes
        if self._send_waiters:
            self.wake_senders()

    def on_message(self, payload: frames.Buffer) -> None:
        self.deliver(payload)

    def on_headers(self, payload: frames.Buffer) -> None:
        self._initial_metadata = frames.decode_metadata(payload)

    def on_answer(self, payload: frames.Buffer) -> None:
        raise frames.FrameError("received a unary response for a streaming call")

    def on_status(self, payload: frames.Buffer) -> None:
        number, details, block = frames.decode_status(payload)
        self._trailing_metadata = frames.decode_metadata(block)
        self.finish(STATUS_BY_NUMBER.get(number, StatusCode.UNKNOWN), details)

    def expire(self) -> None:
        connection = self.connection
        if self.is_patient and connection is not None and connection.is_receiving_large_frame(EXTENSION_S):
            self.deadline = connection.loop.time() + EXTENSION_S
            connection.deadlines.watch(self.deadline)
        elif self._code is None:
            self._abandon()
            self.finish(StatusCode.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_DETAILS)

    def connection_ended(self, error: Exception | None) -> None:
        if isinstance(error, frames.FrameError):
            self.finish(StatusCode.UNAVAILABLE, f"the lane connection was aborted: {error}")
        else:
            self.finish(
                StatusCode.UNAVAILABLE, f"the connection was lost before the response arrived: {error or 'closed'}"
            )

    def never_sent(
        self, code: grpc.StatusCode, details: str, *, reason: str | None = None, trailing: frames.MetadataItems = ()
    ) -> None:
        """The call ends without a byte of it having left."""
        self._not_sent = True
        self._reason = reason
        self._trailing_metadata = trailing
        self.finish(code, details)

    def finish(self, code: grpc.StatusCode, details: str | None) -> None:
        """Set the final status, once; later ones are ignored."""
        if self._code is not None:
            return
        self._code = code
        self._details = details
        if self._inbox is not None:
            if code is StatusCode.CANCELLED or code is StatusCode.DEADLINE_EXCEEDED:
                # Like grpc: what arrived before a failure is still read, what the caller gave up is not.
                self._inbox.clear()
            self.end_inbox()
        if self._send_waiters:
            self.wake_senders()
        waiter = self._done_waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)
        if self._callbacks:
            callbacks, self._callbacks = self._callbacks, None
            for callback in callbacks:
                callback(self)

    # Helpers of the shapes.

    def _abandon(self) -> None:
        """Take the call off its connection and tell the server."""
        connection = self.connection
        if connection is None:
            self._channel.forget(self)
        elif connection.calls.pop(self.call_id, None) is not None and not connection.is_closed:
            connection.send(frames.CANCEL, self.call_id)

    async def _wait_attached(self) -> None:
        while self.connection is None and self._code is None:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            if self._send_waiters is None:
                self._send_waiters = []
            self._send_waiters.append(waiter)
            await waiter

    async def _wait_done(self) -> None:
        while self._code is None:
            waiter = self._done_waiter
            if waiter is None or waiter.cancelled():
                waiter = self._done_waiter = asyncio.get_running_loop().create_future()
            await asyncio.shield(waiter)

    def _rpc_error(self) -> AioRpcError:
        code = self._code or StatusCode.UNKNOWN
        initial = grpc.aio.Metadata(*self._initial_metadata)
        trailing = grpc.aio.Metadata(*self._trailing_metadata)
        if self._not_sent:
            return CallNotSentError(code, initial, trailing, self._details, reason=self._reason)
        return AioRpcError(code, initial, trailing, self._details)

    def _raise_for_status(self) -> None:
        if self._code is StatusCode.OK or self._code is None:
            return
        if self._code is StatusCode.CANCELLED and self._details == CANCELLED_DETAILS:
            raise asyncio.CancelledError
        raise self._rpc_error()

    def decode(self, payload: frames.Buffer) -> Any:
        """Decode an answer.

        Raises:
            AioRpcError: it is broken; the call has ended with INTERNAL.
        """
        if self._deserialize is None:
            return bytes(payload)
        try:
            return self._deserialize(payload)
        except _DECODE_ERRORS as error:
            self._abandon()
            self._code = None
            self.finish(StatusCode.INTERNAL, f"Exception deserializing response! {error}")
            raise self._rpc_error() from error


class _Vigil:
    """Aborts a call whose peer has stopped responding."""

    __slots__ = ("_answer_s", "_call", "_from", "_loop", "_patience_s", "_timer")

    def __init__(self, call: ClientCall, loop: asyncio.AbstractEventLoop, patience_s: float, answer_s: float) -> None:
        self._call = call
        self._loop = loop
        self._patience_s = patience_s
        self._answer_s = answer_s
        self._from = loop.time()
        self._timer = loop.call_later(patience_s, self._look)

    def end(self, _call: object) -> None:
        self._timer.cancel()

    def _heard_at(self) -> float:
        """When it was heard last; it owes nothing for the time before the call."""
        connection = self._call.connection
        return self._from if connection is None else max(self._from, connection.heard_at)

    def _look(self) -> None:
        connection = self._call.connection
        due = self._heard_at() + self._patience_s
        if connection is None:  # there is a limit for connecting
            self._timer = self._loop.call_later(self._patience_s, self._look)
        elif due > self._loop.time():
            self._timer = self._loop.call_at(due, self._look)
        else:
            connection.send(frames.PING, 0, b"lanelane")
            self._timer = self._loop.call_later(self._answer_s, self._judge, self._heard_at())

    def _judge(self, heard_at: float) -> None:
        if self._heard_at() > heard_at:
            self._look()
        else:
            probe("lane.call.peer_silent")
            self._call.expire()


class UnaryAnswer(ClientCall):
    """A call that is awaited for one response."""

    __slots__ = ("_response", "_waiter")

    def __init__(self, channel: CallChannel, serialize: Serializer | None, deserialize: Deserializer | None) -> None:
        super().__init__(channel, serialize, deserialize)
        self._response: Any = None
        self._waiter: asyncio.Future[None] | None = None

    def on_answer(self, payload: frames.Buffer) -> None:
        self.on_message(payload)
        self.finish(StatusCode.OK, "")

    def on_message(self, payload: frames.Buffer) -> None:
        # A broken answer has ended the call; whoever awaits it is told.
        with contextlib.suppress(AioRpcError):
            self._response = self.decode(payload)

    def on_status(self, payload: frames.Buffer) -> None:
        if payload[0] == 0 and self._response is None:
            self.finish(StatusCode.INTERNAL, "the server returned OK without a response message")
        else:
            super().on_status(payload)

    def finish(self, code: grpc.StatusCode, details: str | None) -> None:
        super().finish(code, details)
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def result(self) -> Any:
        """The answer of a call that has ended, without waiting.

        Raises: as awaiting the call does.
        """
        if self._code is not StatusCode.OK:
            self._raise_for_status()
        return self._response

    def __await__(self) -> Generator[Any, None, Any]:
        if self._code is None:
            try:
                while self._code is None:
                    waiter = self._waiter
                    if waiter is None or waiter.done():
                        waiter = self._waiter = asyncio.get_running_loop().create_future()
                    yield from waiter
            except asyncio.CancelledError:
                self.cancel()
                raise
        return self.result()


class StreamAnswer(ClientCall):
    """A call that is read as a stream: `async for` or `read()`."""

    __slots__ = ()
    answers_once = False

    def __init__(self, channel: CallChannel, serialize: Serializer | None, deserialize: Deserializer | None) -> None:
        super().__init__(channel, serialize, deserialize)
        self.open_inbox(channel.options.stream_credit_bytes)

    async def read(self) -> Any:
        """Return the next message, or `grpc.aio.EOF` after the last.

        Raises:
            AioRpcError: the call has failed.
        """
        try:
            payload = await self.next_message()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if payload is not None:
            return self.decode(payload)
        self._raise_for_status()
        return grpc.aio.EOF

    def __aiter__(self) -> AsyncIterator[Any]:
        return self

    async def __anext__(self) -> Any:
        try:
            payload = await self.next_message()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if payload is not None:
            return self.decode(payload)
        self._raise_for_status()
        raise StopAsyncIteration


class StreamRequest(ClientCall):
    """A call whose requests are written one by one, or taken from an iterator."""

    __slots__ = ()

    async def write(self, request: Any) -> None:
        """Send one request; waits for credit.

        Raises:
            asyncio.InvalidStateError: the call has ended, or `done_writing` was called.
            AioRpcError: the call ended while waiting.
        """
        if self.has_iterator:
            raise grpc.aio.UsageError("this call takes its requests from an iterator")
        await self._write(request)

    async def done_writing(self) -> None:
        """Say that no more requests follow. Idempotent."""
        if self.has_iterator:
            raise grpc.aio.UsageError("this call takes its requests from an iterator")
        await self._end_writing()

    async def _write(self, request: Any) -> None:
        if self._code is not None:
            if self.cancelled():
                self._raise_for_status()
            raise asyncio.InvalidStateError("RPC already finished.")
        if self.writing_ended:
            raise asyncio.InvalidStateError('RPC is half closed after calling "done_writing".')
        payload = request if self._serialize is None else self._serialize(request)
        try:
            await self._wait_attached()
            if self.connection is None or not await self.send_message(payload):
                self._raise_for_status()
        except MessageTooBig as error:
            self._abandon()
            self.finish(StatusCode.RESOURCE_EXHAUSTED, str(error))
            raise self._rpc_error() from error
        except asyncio.CancelledError:
            self.cancel()
            raise

    async def _end_writing(self) -> None:
        if self.writing_ended or self._code is not None:
            return
        self.writing_ended = True
        await self._wait_attached()
        if self.connection is not None and self._code is None:
            self.connection.send(frames.END, self.call_id)

    def feed(self, requests: AsyncIterable[Any] | Iterable[Any]) -> None:
        """Send what the iterator gives, in a task of the channel that ends with the call."""
        self.has_iterator = True
        task = self._channel.scope.spawn(self._feed(requests), name="requests")

        def stop(_call: object) -> None:
            task.cancel()

        self.add_done_callback(stop)

    async def _feed(self, requests: AsyncIterable[Any] | Iterable[Any]) -> None:
        try:
            if isinstance(requests, AsyncIterable):
                async for request in requests:
                    await self._write(request)
            else:
                for request in requests:
                    await self._write(request)
            await self._end_writing()
        except AioRpcError, asyncio.InvalidStateError:
            return
        finally:
            # The iterator raised, or this task was cancelled: nobody will send the rest.
            if not self.writing_ended:
                self.cancel()


class UnaryUnaryCall(UnaryAnswer):
    """One request, one response."""

    __slots__ = ()


class UnaryStreamCall(StreamAnswer):
    """One request, a stream of responses."""

    __slots__ = ()


class StreamUnaryCall(StreamRequest, UnaryAnswer):
    """A stream of requests, one response."""

    __slots__ = ()


class StreamStreamCall(StreamRequest, StreamAnswer):
    """A stream of requests, a stream of responses."""

    __slots__ = ()
