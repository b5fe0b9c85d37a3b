"""What the connections of a listener share, and what the channels of a connection share."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final

from logcluster.api.amqp.errors import AmqpError, ReplyCode, amqp_error
from logcluster.api.amqp.gate import PublishGate
from logcluster.api.amqp.link import Link
from logcluster.api.amqp.memory import ContentMemory
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.routing import RoutingRequests
from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

GETS_MAX: Final = 16
"""The number of `basic.get` that one connection has in progress. Each may bring a message of several megabytes."""

log = get_logger("amqp")


@dataclass(slots=True)
class Totals:
    """The listener's counts. The first three are current values, and the others count since the start."""

    channels: int = 0
    consumers: int = 0
    transaction_bytes: int = 0
    published: int = 0
    confirmed: int = 0
    nacked: int = 0
    dropped: int = 0
    returned: int = 0
    delivered: int = 0
    incidents: int = 0
    settled: Counter[str] = field(default_factory=Counter)
    errors: dict[int, int] = field(default_factory=lambda: dict.fromkeys(ReplyCode, 0))


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerContext:
    """The node's services, as the listener uses them."""

    requests: RoutingRequests
    clock: Clock
    turns: LoopBudget
    scope: TaskScope
    quotas: Quotas
    budget: RequestBudget
    random_id: Callable[[], bytes]
    is_disk_full: Callable[[], bool]
    is_isolated: Callable[[], bool] = lambda: False
    totals: Totals = field(default_factory=Totals)

    def reportable(self, error: Exception) -> AmqpError:
        """Return what the client is told about an error. The text of an unexpected one stays in the log."""
        if (known := amqp_error(error)) is not None:
            return known
        self.totals.incidents += 1
        log.error("amqp_unexpected_error", error=repr(error), exc_info=error)
        return AmqpError(ReplyCode.INTERNAL_ERROR, "unexpected error; see the broker's log")


@dataclass(slots=True, kw_only=True)
class ConnectionContext:
    """An open connection, as its channels see it.

    Attributes:
        user_name: what the `user_id` property must be.
        fail: closes the connection; the second argument identifies the method that failed.
        on_progress: called when a command that had to wait has completed.
        backlog_bytes: of the commands that wait or run in all channels.
        held_bytes: of the deliveries that wait for the socket.
        is_ending: no more messages are handed to the client.
    """

    listener: ListenerContext
    link: Link
    session: RoutingSession
    gate: PublishGate
    memory: ContentMemory
    frame_bytes_max: int
    user_name: str
    takes_cancels: bool
    fail: Callable[[AmqpError, bytes], None]
    on_progress: Callable[[], None]
    backlog_bytes: int = 0
    held_bytes: int = 0
    consumer_count: int = 0
    transaction_bytes: int = 0
    published_count: int = 0
    delivered_count: int = 0
    is_ending: bool = False
    gets: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(GETS_MAX))
    tasks: dict[asyncio.Task[None], None] = field(default_factory=dict)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start work that must complete before the connection's exclusive queues are deleted."""
        task = self.listener.scope.spawn(work, name="channel")
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task
