"""The message flow of one call, shared by both sides: credit for sending, and a bounded inbox for receiving.

A sender may send while its credit is above zero, so the last message may overdraw it. Any message up to the frame limit
can therefore be sent, and a reader holds at most the credit plus one message. The reader returns credit when the
application has consumed half of the window.

`run_directly` exchanges messages without tasks: they are handled as they are read from the socket, and sent just before
the connection flushes.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

import grpc

from logcluster.rpc.lane import frames
from logcluster.rpc.lane.connection import LaneConnection, next_turn
from logcluster.runtime.native import mypyc_attr
from logcluster.wire.grpc_details import SIZE_DETAILS

StatusCode = grpc.StatusCode
STATUS_BY_NUMBER: Final[dict[int, grpc.StatusCode]] = {code.value[0]: code for code in StatusCode}
NUMBER_BY_STATUS: Final[dict[grpc.StatusCode, int]] = {code: code.value[0] for code in StatusCode}
Serializer = Callable[[Any], bytes]
Deserializer = Callable[[Any], Any]


class MessageTooBig(Exception):
    """A message exceeds the frame size limit of one of the two sides."""

    def __init__(self, size_bytes: int, size_bytes_max: int) -> None:
        super().__init__(f"message of {size_bytes} bytes {SIZE_DETAILS} of {size_bytes_max} (FRAME_SIZE_BYTES_MAX)")


@mypyc_attr(allow_interpreted_subclasses=True)
class MessageStream(ABC):
    """The messages of one call in both directions. It is the base class of client and server calls."""

    __slots__ = (
        "_failure",
        "_fill",
        "_inbox",
        "_inbox_ended",
        "_inbox_waiter",
        "_is_to_fill",
        "_send_credit",
        "_send_waiters",
        "_take",
        "_taken",
        "_window",
        "call_id",
        "connection",
        "deadline",
    )

    def __init__(self) -> None:
        self.call_id = 0
        self.connection: LaneConnection[Any] | None = None
        self.deadline: float | None = None
        self._send_credit = 0
        self._send_waiters: list[asyncio.Future[None]] | None = None
        self._inbox: deque[frames.Buffer] | None = None
        self._inbox_waiter: asyncio.Future[None] | None = None
        self._inbox_ended = False
        self._taken = 0
        self._window = 0
        self._take: Callable[[frames.Buffer], bool] | None = None
        self._fill: Callable[[], None] | None = None
        self._is_to_fill = False
        self._failure: BaseException | None = None

    # Receiving.

    def open_inbox(self, window: int) -> None:
        """Get ready for messages of the peer, which may send `window` bytes ahead."""
        self._inbox = deque()
        self._window = window

    def deliver(self, payload: frames.Buffer) -> None:
        """Put a message into the inbox.

        Raises:
            FrameError: the peer sent more than its credit, or after its end.
        """
        if self._inbox is None or self._inbox_ended:
            raise frames.FrameError("received a message that this call does not allow")
        if self._window <= 0:
            raise frames.FrameError("the peer exceeded its flow-control credit")
        self._window -= len(payload) + frames.MESSAGE_OVERHEAD_BYTES
        if self._take is not None and not self._inbox and self._is_taken(self._take, payload):
            return
        self._inbox.append(payload)
        waiter = self._inbox_waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def end_inbox(self) -> None:
        """No more messages will come."""
        self._inbox_ended = True
        self._wake_reader()

    async def next_message(self) -> frames.Buffer | None:
        """Take the next message; None at the end. Cancellation: atomic."""
        inbox = self._inbox
        if inbox is None:
            return None
        while not inbox and self._failure is None:
            if self._inbox_ended:
                return None
            waiter = self._inbox_waiter
            if waiter is None or waiter.done():
                waiter = self._inbox_waiter = asyncio.get_running_loop().create_future()
            await waiter
        if self._failure is not None:
            raise self._failure
        payload = inbox.popleft()
        self._count_taken(len(payload))
        return payload

    def _count_taken(self, size_bytes: int) -> None:
        self._taken += size_bytes + frames.MESSAGE_OVERHEAD_BYTES
        connection = self.connection
        if connection is not None and self._taken * 2 >= connection.options.stream_credit_bytes:
            self._return_credit(connection)

    def _return_credit(self, connection: LaneConnection[Any]) -> None:
        self._window += self._taken
        if not self._inbox_ended and not connection.is_closed:
            connection.send(frames.CREDIT, self.call_id, frames.SIZE_U32.pack(self._taken))
        self._taken = 0

    def _wake_reader(self) -> None:
        waiter = self._inbox_waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    # Without a task.

    def run_directly(self, take: Callable[[frames.Buffer], bool], fill: Callable[[], None]) -> None:
        """Exchange messages without a task from now on; what either function raises, the stream's reader gets to see.

        Args:
            take: given each message as it is read from the socket, and says whether that was all. If not, the message
                waits for the reader, and those that come meanwhile wait behind it.
            fill: called soon, and once after each `write_soon`, before the connection writes; it may use `send_now`.
        """
        self._take, self._fill = take, fill
        self._is_to_fill = False
        self.write_soon()

    def _is_taken(self, take: Callable[[frames.Buffer], bool], payload: frames.Buffer) -> bool:
        try:
            if not take(payload):
                return False
        except Exception as error:  # noqa: BLE001 - it travels on
            self.fail(error)
        self._count_taken(len(payload))
        return True

    def fail(self, error: BaseException) -> None:
        """Raise `error` to the reader, and take no more."""
        self._failure, self._take = error, None
        self._wake_reader()

    def write_soon(self) -> None:
        """Have `fill` called as soon as credit and transport allow, in this turn of the event loop or a later one."""
        if not self._is_to_fill:
            self._is_to_fill = True
            if self._send_credit > 0 and self.connection is not None:
                self.connection.fill_soon(self)

    def fill_now(self) -> None:
        """The connection is about to write."""
        if self._is_to_fill and self._send_credit > 0 and self._fill is not None and not self.is_over():
            self._is_to_fill = False
            try:
                self._fill()
            except Exception as error:  # noqa: BLE001 - it travels on
                self.fail(error)

    def send_now(self, parts: Sequence[bytes]) -> None:
        """Send one message, given in parts: only within `fill`, where there is credit, and once.

        Raises:
            MessageTooBig: it would not fit a frame.
        """
        connection = self.connection
        assert connection is not None
        size = sum(map(len, parts))
        if size > connection.message_size_bytes_max:
            raise MessageTooBig(size, connection.message_size_bytes_max)
        self._send_credit -= size + frames.MESSAGE_OVERHEAD_BYTES
        connection.send_parts(frames.MESSAGE, self.call_id, parts, size)

    # Sending.

    def add_credit(self, size_bytes: int) -> None:
        self._send_credit += size_bytes
        if self._send_credit > 0:
            self.wake_senders()
            if self._is_to_fill and self.connection is not None:
                self.connection.fill_soon(self)

    def wake_senders(self) -> None:
        """Let waiting senders look again: there is credit, or the call is over."""
        waiters, self._send_waiters = self._send_waiters, None
        for waiter in waiters or ():
            if not waiter.done():
                waiter.set_result(None)

    @abstractmethod
    def is_over(self) -> bool:
        """Whether nothing can be sent any more."""

    async def send_message(self, payload: bytes) -> bool:
        """Send one message as soon as credit and transport allow; False when the call ended before that.

        Raises:
            MessageTooBig: it would not fit a frame.
            Cancellation: the message was not sent.
        """
        connection = self.connection
        assert connection is not None
        size = len(payload)
        if size > connection.message_size_bytes_max:
            raise MessageTooBig(size, connection.message_size_bytes_max)
        while self._send_credit <= 0 or connection.is_congested:
            if self.is_over():
                return False
            if self._send_credit > 0 and not connection.is_write_paused:
                await next_turn()
                continue
            waiter: asyncio.Future[None] = connection.loop.create_future()
            if self._send_waiters is None:
                self._send_waiters = []
            self._send_waiters.append(waiter)
            if self._send_credit > 0:
                connection.write_waiters.append(waiter)
            await waiter
        if self.is_over():
            return False
        self._send_credit -= size + frames.MESSAGE_OVERHEAD_BYTES
        connection.send(frames.MESSAGE, self.call_id, payload)
        return True
