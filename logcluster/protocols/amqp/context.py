"""What the channels of a connection share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final

from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.amqp.errors import AmqpError
from logcluster.protocols.amqp.gate import PublishGate
from logcluster.protocols.amqp.link import Link
from logcluster.protocols.amqp.listener import AmqpListener
from logcluster.protocols.amqp.memory import ContentMemory

BACKLOG_BYTES_MAX: Final = 4 * MIB
"""While the commands that wait in a connection's channels are larger than this, it is not read."""
SHORT_BACKLOG_BYTES_MAX: Final = 16 * KIB
"""The same, while its user has no room in `pools.amqp_commands_bytes_max`."""
GETS_MAX: Final = 16
"""The number of `basic.get` that one connection has in progress. Each may bring a message of several megabytes."""


@dataclass(slots=True, kw_only=True)
class ConnectionContext:
    """An open connection, as its channels see it.

    Attributes:
        user_name: what the `user_id` property must be.
        fail: closes the connection; the second argument identifies the method that failed.
        on_progress: called when a command that had to wait has completed.
        may_deliver: see `ClientConnection.may_deliver`. After a refusal, the consumers are refilled.
        backlog_bytes: of the commands that wait or run in all channels.
        held_bytes: of the deliveries that wait for the socket.
        write_count: the unresolved writes that the channels' publishers wait for.
        served_ms: the clock of consumer timeouts. It stands still while the broker keeps the client waiting.
        is_ending: no more messages are handed to the client.
    """

    listener: AmqpListener
    link: Link
    session: RoutingSession
    gate: PublishGate
    memory: ContentMemory
    frame_bytes_max: int
    user_name: str
    takes_cancels: bool
    may_be_celery: bool
    fail: Callable[[AmqpError, bytes], None]
    on_progress: Callable[[], None]
    may_deliver: Callable[..., bool]
    backlog_bytes: int = 0
    held_bytes: int = 0
    write_count: int = 0
    served_ms: int = 0
    consumer_count: int = 0
    transaction_bytes: int = 0
    published_count: int = 0
    delivered_count: int = 0
    backlog_bytes_max: int = BACKLOG_BYTES_MAX
    is_ending: bool = False
    gets: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(GETS_MAX))
    tasks: dict[asyncio.Task[None], None] = field(default_factory=dict)

    def count_backlog(self, change_bytes: int) -> None:
        """Count a command that starts or stops waiting, and update `backlog_bytes_max`."""
        pool, user = self.listener.pools["amqp_commands"], self.session.caller.principal
        pool.add(user, change_bytes)
        was_paused = self.backlog_bytes >= self.backlog_bytes_max
        self.backlog_bytes += change_bytes
        self.backlog_bytes_max = BACKLOG_BYTES_MAX if pool.fits(user, 1) else SHORT_BACKLOG_BYTES_MAX
        if self.backlog_bytes_max == SHORT_BACKLOG_BYTES_MAX <= self.backlog_bytes and not was_paused:
            self.report(pool.limit)

    def report(self, limit: str) -> None:
        """Log and count that a limit has refused this connection's user."""
        self.listener.pools.report(limit, self.session.caller.principal)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start work that must complete before the connection's exclusive queues are deleted."""
        task = self.listener.scope.spawn(work, name="channel")
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task
