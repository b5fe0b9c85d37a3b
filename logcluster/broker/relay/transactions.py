"""Stores the messages, acknowledgements and rejections of one commit in a transaction of the cluster.

Durable queues are ordinary participants, which the coordinator notifies. Light queues hold their messages back until
this broker tells them the outcome, or until they have asked the coordinator for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from logcluster.broker.relay.delaying import to_holding
from logcluster.broker.relay.light_queues import LightQueues
from logcluster.broker.relay.pacing import Pacing
from logcluster.broker.relay.ports import (
    COPY_OVERHEAD_BYTES,
    Confirmation,
    Holder,
    Outcome as DeliveryOutcome,
    Settlements,
)
from logcluster.broker.relay.publishing import Epochs, Publisher
from logcluster.broker.relay.transaction_ids import TIMEOUT_MS, TransactionIds
from logcluster.core.relay.message_memory import memory_of
from logcluster.core.relay.outbox import Identity
from logcluster.model.errors import LogClusterError, RequestTimedOut, TransactionAborted
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.holding import is_holding
from logcluster.model.routing.messages import Delivered, Message
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

COPY_COST: Final = 10
"""In the unit of `LoopBudget`."""
CALLS_MAX: Final = 16
RETRY_PAUSE_MS: Final = 50
ABORT_WAIT_MS: Final = 2_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionEnvironment:
    """What the transactions of one broker share."""

    broker_id: int
    ids: TransactionIds
    light_queues: LightQueues
    pacing: Pacing
    open_publisher: Callable[[str, Epochs], Publisher]
    """Returns a publisher for a transactional ID."""
    close_publisher: Callable[[Publisher], None]
    notify: Callable[[NamedQueue, TransactionIdentity, Outcome], Awaitable[None]]
    """Tells the outcome to the broker of a light queue."""
    clock: Clock
    turns: LoopBudget
    scope: TaskScope


class RelayTransaction:
    """Implements `Transaction`, and `Epochs` for its own publisher.

    Args:
        user: who is charged for the messages until they are stored.
        author: on whose behalf delayed messages are routed.
    """

    def __init__(
        self, environment: TransactionEnvironment, identity: TransactionIdentity, *, user: str, author: str
    ) -> None:
        self._environment = environment
        self._identity = identity
        self._deadline_ms = environment.clock.monotonic_ms() + TIMEOUT_MS
        self._user = user
        self._author = author
        self._publisher = environment.open_publisher(identity.transactional_id, self)
        self._writes: set[Confirmation] = set()
        self._failure: LogClusterError | None = None
        self._has_progressed = asyncio.Event()
        self._light_queues: dict[int, NamedQueue] = {}
        """One for each broker that holds messages back."""
        self._is_decided = False

    async def publish(self, queue: NamedQueue, message: Message) -> None:
        """See `Transaction.publish`."""
        environment = self._environment
        await environment.turns.begin(COPY_COST)
        if queue.owner is not None:
            self._light_queues[queue.owner.broker_id] = queue
            if queue.owner.broker_id == environment.broker_id:
                environment.light_queues.publish(queue, message, self._identity)
                return
        elif is_holding(queue.name):
            message = to_holding(message, self._author)
        await environment.pacing.wait(self._user, memory_of(message) + COPY_OVERHEAD_BYTES)
        self._check()
        write = self._publisher.publish(queue, message, self._user)
        if write not in self._writes:
            self._writes.add(write)
            write.add_done_callback(self._on_written)
        if self._publisher.is_congested(queue):
            await self._publisher.room(queue)

    async def commit(self, settlements: Settlements) -> None:
        """See `Transaction.commit`."""
        try:
            while self._writes and self._failure is None:
                self._has_progressed.clear()
                await self._has_progressed.wait()
            self._check()
            await fan_out(self._accept, list(settlements.items()), limit=CALLS_MAX)
        except LogClusterError as error:
            raise _aborted(error) from error
        if await self._environment.ids.end(self._identity, "commit") == "abort":
            raise TransactionAborted("it exceeded its timeout, or its broker was out of contact", hint="")
        self._is_decided = True
        await self._complete("commit")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._environment.close_publisher(self._publisher)
        if not self._is_decided and not self._environment.scope.is_closed:
            aborting = self._environment.scope.spawn(self._abort(), name="abort")
            if isinstance(error, LogClusterError):  # a retry should find the queues as they were
                await asyncio.wait([aborting], timeout=ABORT_WAIT_MS / 1000)

    async def _accept(self, held: tuple[tuple[Holder, DeliveryOutcome], Sequence[Delivered]]) -> None:
        (holder, outcome), deliveries = held
        clock = self._environment.clock
        while True:
            try:
                return await holder.accept(deliveries, outcome, self._identity)
            except LogClusterError as error:
                if not error.retriable or clock.monotonic_ms() >= self._deadline_ms:
                    raise
            await clock.sleep_ms(RETRY_PAUSE_MS)

    async def _abort(self) -> None:
        with suppress(LogClusterError):  # the timeout aborts it too
            await self._complete(await self._environment.ids.end(self._identity, "abort"))

    async def _complete(self, outcome: Outcome) -> None:
        """Wait until the queues know the outcome. If one cannot be told now, it learns it from the coordinator."""
        environment = self._environment
        with suppress(LogClusterError):
            notify = partial(self._notify, outcome=outcome)
            are_notified = await fan_out(notify, list(self._light_queues.values()), limit=CALLS_MAX)
            following = await environment.ids.complete(self._identity)
            if all(are_notified):
                environment.ids.release(following)

    async def _notify(self, queue: NamedQueue, *, outcome: Outcome) -> bool:
        try:
            await self._environment.notify(queue, self._identity, outcome)
        except LogClusterError:
            return False
        return True

    def _on_written(self, write: Confirmation) -> None:
        self._writes.discard(write)
        self._note(write.result())

    def _note(self, failure: LogClusterError | None) -> None:
        self._failure = self._failure or failure
        self._has_progressed.set()

    def _check(self) -> None:
        if self._failure is not None:
            raise _aborted(self._failure)

    def current(self) -> Identity:
        """See `Epochs.current`."""
        return Identity(self._identity.producer_id, self._identity.producer_epoch)

    def on_spent(self, identity: Identity, unstored: Iterable[Confirmation]) -> None:
        """See `Epochs.on_spent`."""
        self._note(RequestTimedOut("a queue did not confirm a message"))

    def on_given_up(self, failed: Iterable[Confirmation], error: LogClusterError) -> None:
        """See `Epochs.on_given_up`."""
        self._note(error)


def _aborted(error: LogClusterError) -> LogClusterError:
    """Before the decision, even a write with an unknown outcome has no effect."""
    return error if error.definite else TransactionAborted(error.message, hint="")
