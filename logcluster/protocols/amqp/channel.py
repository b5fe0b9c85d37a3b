"""One channel: turns its frames into commands, runs them in order, and handles both ways of closing it.

A command runs at once, without a task, unless it has to wait or an earlier one is waiting.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.broker.relay.ports import BODY_SIZE_BYTES_MAX
from logcluster.core.amqp.frames import HEADER, METHOD
from logcluster.model.errors import LimitExceeded
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.commands import Commands
from logcluster.protocols.amqp.content import Incoming
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode, precondition_failed
from logcluster.protocols.amqp.memory import UNRESERVED_BYTES_MAX
from logcluster.rpc.request_budget import Lease

COMMAND_OVERHEAD_BYTES: Final = 512
COMMAND_COST: Final = 25
"""In the unit of `LoopBudget`."""
_SETTLEMENTS: Final = tuple(
    kind.index.to_bytes(4) for kind in (methods.Basic.Ack, methods.Basic.Nack, methods.Basic.Reject)
)

Command = bytes | Incoming
"""The payload of a method, or a published message."""


class Channel:
    """An open or closing channel.

    Args:
        on_closed: called once, with the channel's number, when that may be used again.
    """

    def __init__(self, context: ConnectionContext, number: int, on_closed: Callable[[int], None]) -> None:
        try:
            self.commands = Commands(context, number, self.fail)
        except LimitExceeded as error:  # as for RabbitMQ's limit on a user's channels
            raise AmqpError(ReplyCode.NOT_ALLOWED, error.message) from error
        self._leases: dict[Command, Lease] = {}
        """Large messages in the backlog stay in the request budget, so that further ones wait before they are read."""
        self._context = context
        self._number = number
        self._on_closed = on_closed
        self._incoming: Incoming | None = None
        self._backlog: deque[Command] | None = None
        """The command that is running in a task, and those behind it."""
        self._refusal: tuple[AmqpError, bytes] | None = None
        """The error that closes the channel when it has finished, and its cause."""
        self._is_finishing = self._is_close_requested = self._is_closed = False
        self._had_backlog = False
        """The running command was running at the last check already."""
        self._checked_write: object = None

    def on_frame(self, kind: int, payload: bytes) -> None:
        """Take the next frame of this channel."""
        if self._is_closed or self._is_finishing:
            if kind == METHOD and self._is_closed:
                self._on_frame_after_error(payload)
            elif kind == METHOD and payload.startswith(methods.CHANNEL_CLOSE):
                self._is_close_requested = True
            return
        incoming = self._incoming
        try:
            if kind == METHOD:
                self._on_method(payload)
                return
            if incoming is None:
                raise AmqpError(ReplyCode.UNEXPECTED_FRAME, "expected a method, got a content frame")
            memory = self._context.memory
            if kind == HEADER:
                incoming.add_header(payload, BODY_SIZE_BYTES_MAX)
                memory.begin(incoming)
            else:
                incoming.add_body(payload)
        except Exception as error:  # noqa: BLE001 - other channels and connections go on
            self._refuse_frame(error, payload[:4] if kind == METHOD else methods.PUBLISH)
            return
        if not incoming.missing_bytes:
            self._incoming = None
            self._submit(incoming)
            memory.end(incoming)  # last, or the memory of a message that has to wait would be granted to the next one
        elif kind != HEADER:
            memory.progress(incoming)

    def _refuse_frame(self, error: Exception, cause: bytes) -> None:
        """Take no more commands. Those that came before the frame are still applied."""
        refusal = self._context.listener.reportable(error)
        if refusal.is_channel_error:
            self._context.report("amqp_message_size")  # no other error in a frame leaves the connection open
            self._refusal = refusal, cause
            self.finish()
        else:
            self._context.fail(refusal, cause)

    def _on_method(self, payload: bytes) -> None:
        method = payload[:4]
        if method == methods.CHANNEL_CLOSE:
            self._is_close_requested = True
            self.finish()
        elif self._incoming is not None:
            raise AmqpError(ReplyCode.UNEXPECTED_FRAME, "expected the content of basic.publish, got a method")
        elif method == methods.PUBLISH:
            self._incoming = Incoming(payload)
        elif method != methods.CHANNEL_CLOSE_OK:  # that one may answer the previous channel's error
            self._submit(payload)

    def _on_frame_after_error(self, payload: bytes) -> None:
        if payload.startswith(methods.CHANNEL_CLOSE):  # it crossed ours
            self._send_close_ok()
            self._on_closed(self._number)
        elif payload.startswith(methods.CHANNEL_CLOSE_OK):
            self._on_closed(self._number)

    def finish(self) -> None:
        """Close the channel after the commands that it has received."""
        if not self._is_finishing and not self._is_closed:
            self._is_finishing = True
            self._drop_incoming()
            self._submit(methods.CHANNEL_CLOSE)

    # Periodic checks

    def check_progress(self) -> bool:
        """Return False if a command or a published message has waited for the cluster since the last call."""
        write = self.commands.publisher.oldest_write
        is_stuck = self._had_backlog or (write is not None and write is self._checked_write)
        self._had_backlog, self._checked_write = self._backlog is not None, write
        return not is_stuck

    def check_deliveries(self) -> None:
        """Apply a pending prefetch count, and close the channel if a consumer has timed out."""
        context, deliveries = self._context, self.commands.deliveries
        if deliveries.prefetch.check():
            self.commands.consumers.refill_soon()
        if self._is_finishing or (overdue := deliveries.find_overdue()) is None:
            return
        if any(isinstance(one, bytes) and one.startswith(_SETTLEMENTS) for one in self._backlog or ()):
            return
        queue, timeout_ms = overdue
        context.listener.log_timeout(context.session.caller.principal, queue, timeout_ms)
        # Applications recognize RabbitMQ's wording.
        text = f"delivery acknowledgement on channel {self._number} timed out. Timeout value used: {timeout_ms} ms"
        self._refusal = precondition_failed(f"{text}, for queue '{queue.name}'"), methods.NO_METHOD
        self.finish()

    # Running commands

    def _submit(self, command: Command) -> None:
        if self._backlog is not None:
            self._backlog.append(command)
            self._charge(command)
        elif (rest := self._start(command)) is not None:
            self._backlog = deque([command])
            self._charge(command)
            self._context.spawn(self._run(rest, self._backlog))

    def _charge(self, command: Command) -> None:
        context, size_bytes = self._context, _size_bytes(command)
        context.count_backlog(size_bytes)
        if size_bytes > UNRESERVED_BYTES_MAX:
            self._leases[command] = context.listener.budget.charge(context.session.caller, size_bytes)

    def _release(self, command: Command) -> None:
        size_bytes = _size_bytes(command)
        self._context.count_backlog(-size_bytes)
        if size_bytes > UNRESERVED_BYTES_MAX:
            self._leases.pop(command).release()

    def _start(self, command: Command) -> Awaitable[None] | None:
        try:
            if isinstance(command, Incoming):
                return self.commands.publisher.publish(command)
            return self._finish() if command is methods.CHANNEL_CLOSE else self.commands.execute(command)
        except Exception as error:  # noqa: BLE001 - other channels and connections go on
            self._fail_with(error, command)
            return None

    async def _run(self, rest: Awaitable[None] | None, backlog: deque[Command]) -> None:
        context = self._context
        while True:
            if rest is not None:
                try:
                    await rest
                except Exception as error:  # noqa: BLE001 - other channels and connections go on
                    self._fail_with(error, backlog[0])
            self._release(backlog.popleft())
            self._had_backlog = False
            context.on_progress()
            if not backlog:
                self._backlog = None
                return
            command = backlog[0]
            await context.listener.turns.begin(COMMAND_COST + len(_encoded_part(command)) // 8)
            if context.link.is_clogged:
                await context.link.unclogged()
            rest = None if self._is_closed else self._start(command)

    # Closing

    async def _finish(self) -> None:
        await self.commands.finish()
        if self._refusal is not None:
            self.fail(*self._refusal)
        elif not self._is_closed:
            self._is_closed = True
            if self._is_close_requested:
                self._send_close_ok()
            self._on_closed(self._number)

    def _fail_with(self, error: Exception, command: Command) -> None:
        cause = methods.PUBLISH if isinstance(command, Incoming) else command[:4]
        self.fail(self._context.listener.reportable(error), cause)

    def fail(self, error: AmqpError, cause: bytes) -> None:
        """Close the channel, or for a severe error the connection. The commands that wait are dropped."""
        if self._is_closed:
            return
        self.abort()
        if not error.is_channel_error:
            self._context.fail(error, cause)
            return
        self._context.listener.totals.errors[error.code] += 1
        self._context.link.send(error.close_frame(self._number, cause))
        if self._is_close_requested:
            self._send_close_ok()
            self._on_closed(self._number)

    def abort(self) -> None:
        """Stop at once, without telling the client."""
        self._is_closed = True
        self._drop_incoming()
        self.commands.close()

    def _send_close_ok(self) -> None:
        self._context.link.send(methods.encode(self._number, methods.Channel.CloseOk))

    def _drop_incoming(self) -> None:
        incoming, self._incoming = self._incoming, None
        if incoming is not None:
            self._context.memory.end(incoming)


def _size_bytes(command: Command) -> int:
    return COMMAND_OVERHEAD_BYTES + (command.size_bytes if isinstance(command, Incoming) else len(command))


def _encoded_part(command: Command) -> bytes:
    return command.properties if isinstance(command, Incoming) else command
