"""Publishes the messages that a queue has ended to the targets of its dead-letter exchange."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, TypeAlias

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.queues.environment import Letters, Receipt, Receipts
from logcluster.broker.relay.ports import Confirmation
from logcluster.core.relay.message_memory import MessageMemory, memory_of
from logcluster.model.errors import (
    BrokerNotAvailable,
    CoordinatorNotAvailable,
    InvalidRecord,
    LogClusterError,
    MessageTooLarge,
    NotReady,
    QueueFull,
    TopicAuthorizationFailed,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import KIB
from logcluster.model.routing.entries import NamedQueue, Table
from logcluster.model.routing.letter_paths import path_to, queues_on
from logcluster.model.routing.messages import REPEAT, DeadLetterReason, Message, as_repeat
from logcluster.runtime import logs
from logcluster.runtime.clock import Clock
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

log = logs.get_logger("relay")

DROP_CAUSES: Final = ("no_exchange", "no_route", "cycle", "too_large", "malformed", "refused", "overloaded")
_DENIALS: Final = (TopicAuthorizationFailed, BrokerNotAvailable)
"""The second means that this broker does not know the ACLs or a holding queue yet."""
LETTER_COST: Final = 100
COPY_COST: Final = 10
"""Both are in the unit of `LoopBudget`. `_cost` adds the work that depends on a letter's size."""
LOG_INTERVAL_MS: Final = 60_000


class Letter(Protocol):
    """A message with its dead-letter history, in the format of a protocol."""

    @property
    def message(self) -> Message: ...

    @property
    def routing_keys(self) -> Sequence[str]: ...

    def headers(self) -> Table:
        """Return the headers that a headers exchange matches."""

    def properties(self) -> Table:
        """Return the properties that an exchange can route by."""

    def may_reach(self, queue_name: str, /) -> bool:
        """Whether the letter may enter a queue, which it may not if that closes a cycle without a rejection."""


MakeLetter: TypeAlias = Callable[[Message, NamedQueue, DeadLetterReason, int], Letter]
"""Takes a message, its queue, the reason and the wall-clock time. Raises `ValueError` for a malformed message."""


class _KeptLetter(Message):
    """A letter that its durable source keeps until a queue has stored it."""

    __slots__ = ()


class DeadLetterRouter:
    """Implements `Router`, and routes the letters of queues that cannot keep them.

    Args:
        publish: waits until the user has room, and publishes a copy.
        schedule: the same, but the copy is scheduled.
        user_of: returns who is charged for a queue's letters.
        check_rights: returns the principal who publishes a queue's letters, or raises the denial.

    Attributes:
        dropped_counts: the letters or copies that were discarded, by cause.
    """

    def __init__(
        self,
        catalog: Catalog,
        *,
        publish: Callable[[NamedQueue, Message, str], Awaitable[Confirmation]],
        schedule: Callable[[NamedQueue, Message, str], Awaitable[Confirmation]],
        user_of: Callable[[NamedQueue], str],
        memory: MessageMemory,
        make_letter: MakeLetter,
        check_rights: Callable[[NamedQueue], str],
        clock: Clock,
        turns: LoopBudget,
        scope: TaskScope,
    ) -> None:
        self._catalog = catalog
        self._publish = publish
        self._schedule = schedule
        self._make_letter = make_letter
        self._check_rights = check_rights
        self._clock = clock
        self._turns = turns
        self._scope = scope
        self._user_of = user_of
        self._memory = memory
        self._backlogs: dict[str, deque[tuple[NamedQueue, Message, DeadLetterReason]]] = {}
        """By user. Each has its own task, so that one user's slow target does not delay the others."""
        self._log_limit = KeyedLogRateLimit(clock, LOG_INTERVAL_MS, per_interval_max=20)
        self.dropped_counts: Counter[str] = Counter()

    async def address(self, topic_id: TopicId, letters: Letters) -> list[tuple[Message, list[str]]]:
        """See `Router.address`."""
        queue, addressed = await self._source(topic_id), []
        for message, reason in letters:
            await self._turns.begin(_cost(message))
            letter, targets, cause = self._address(queue, message, reason)
            if cause and not targets:
                self._report_parked(queue, cause)
            elif cause:
                self._drop(queue, cause)
            self._turns.spend(len(targets))
            addressed.append((letter, [path_to(target.name) for target in targets]))
        return addressed

    async def remake(self, topic_id: TopicId, letters: Letters) -> list[Message]:
        """See `Router.remake`."""
        return await self._remake(await self._source(topic_id), letters)

    async def _remake(self, queue: NamedQueue, letters: Letters) -> list[Message]:
        messages = []
        for message, reason in letters:
            await self._turns.begin(_cost(message))
            letter = self._make_letter(_unmarked(message), queue, reason, stamp_ms(self._clock))
            messages.append(_marked_like(message, letter))
        return messages

    async def forward(self, topic_id: TopicId, target: str, messages: Sequence[Message]) -> Receipts | None:
        """See `Router.forward`."""
        return await self._forward(topic_id, target, messages, may_schedule=False)

    async def defer(self, topic_id: TopicId, target: str, messages: Sequence[Message]) -> Receipts | None:
        """See `Router.defer`."""
        return await self._forward(topic_id, target, messages, may_schedule=True)

    async def _forward(
        self, topic_id: TopicId, path: str, messages: Sequence[Message], *, may_schedule: bool
    ) -> Receipts | None:
        sender = await self._source(topic_id)
        *passed, target = (self._catalog.view.target(sender.virtual_host, name) for name in queues_on(path))
        if target is None:
            return None
        for queue in passed:
            # A queue that has lost its exchange, or is deleted, only adds no history.
            if queue is not None and queue.options.dead_letter_exchange is not None:
                try:
                    self._check_rights(queue)
                except _DENIALS as error:
                    return partial(_refusals, error, len(messages))
                sender, messages = queue, await self._remake(queue, [(message, "maxlen") for message in messages])
        publish = self._schedule if may_schedule and target.owner is None else self._publish
        user, confirmations = self._user_of(sender), []
        for message in messages:
            await self._turns.begin(COPY_COST)
            confirmations.append(await publish(target, _KeptLetter(*message) if _passes_on(target) else message, user))
        return partial(self._receipts, path, target, messages if _passes_on(target) else (), confirmations)

    async def _receipts(
        self, path: str, target: NamedQueue, kept: Sequence[Message], confirmations: Sequence[Confirmation]
    ) -> list[Receipt]:
        await asyncio.wait(dict.fromkeys(confirmations))
        receipts: list[Receipt] = [_obstacle(target, confirmation) for confirmation in confirmations]
        for index, message in enumerate(kept):
            if target.owner is None and isinstance(error := confirmations[index].result(), QueueFull):
                await self._turns.begin(_cost(message))
                receipts[index] = self._pass_on(path, target, message, error)
        return receipts

    def _pass_on(self, path: str, queue: NamedQueue, message: Message, refusal: QueueFull) -> Receipt:
        """Return the next targets of a letter that a full queue has refused, or the refusal if it must wait."""
        if not self._catalog.is_current:  # a stale view may lack the next targets
            return refusal
        try:
            _, targets, cause = self._address(queue, message, "maxlen")
        except _DENIALS:
            return refusal
        if cause and not targets:
            self._report_parked(queue, cause)
        return [path_to(target.name, through=path) for target in targets]

    def on_refused(self, queue: NamedQueue, message: Message) -> None:
        """The length limit of a durable queue has refused a message."""
        if _passes_on(queue) and not isinstance(message, _KeptLetter):
            self.send(queue, [(message, "maxlen")])

    async def _source(self, topic_id: TopicId) -> NamedQueue:
        await self._catalog.ready()
        queue = self._catalog.view.queue_of_topic(topic_id)
        if queue is None:
            # The queue is being created or deleted, or its catalog has not been restored yet.
            raise NotReady("the topic does not belong to a queue of the catalog, so its dead letters have no exchange")
        self._check_rights(queue)
        return queue

    def send(self, queue: NamedQueue, letters: Letters) -> None:
        """Route letters in the background, in order. A copy that its target refuses is lost."""
        if queue.options.dead_letter_exchange is None or self._scope.is_closed:
            return
        user = self._user_of(queue)
        if user not in self._backlogs:
            self._backlogs[user] = deque()
            self._scope.spawn(self._drain(user), name="dead-letters")
        for message, reason in letters:
            size_bytes = memory_of(message)
            # Only a refused publication needs more memory. Other letters have just left a light queue.
            if reason == "maxlen" and _passes_on(queue) and not self._memory.pool.fits(user, size_bytes):
                self._drop(queue, "overloaded")
            else:
                self._memory.add(user, message, size_bytes)
                self._backlogs[user].append((queue, message, reason))

    async def _drain(self, user: str) -> None:
        backlog = self._backlogs[user]
        while backlog:
            if not self._catalog.is_current:
                # A stale view may lack the letter's targets.
                with suppress(CoordinatorNotAvailable):
                    await self._catalog.ready()
                continue
            queue, message, reason = backlog.popleft()
            self._memory.remove(user, message, memory_of(message))
            await self._turns.begin(_cost(message))
            try:
                letter, targets, cause = self._address(queue, message, reason)
            except _DENIALS:
                self._drop(queue, "refused")
                continue
            if cause:
                self._drop(queue, cause)
            for target in targets:
                await self._turns.begin(COPY_COST)
                confirmation = await self._publish(target, letter, user)
                confirmation.add_done_callback(partial(self._count_loss, queue, target))
        del self._backlogs[user]

    def _count_loss(self, queue: NamedQueue, target: NamedQueue, confirmation: Confirmation) -> None:
        if (error := _obstacle(target, confirmation)) is not None:
            self._drop(queue, "too_large" if isinstance(error, MessageTooLarge | InvalidRecord) else "refused")

    def _address(
        self, queue: NamedQueue, message: Message, reason: DeadLetterReason
    ) -> tuple[Message, list[NamedQueue], str]:
        """Return a message as a dead letter, the queues that it goes to, and why it misses some or all, if it does."""
        publisher = self._check_rights(queue)
        view, name = self._catalog.view, queue.options.dead_letter_exchange
        exchange = None if name is None else view.exchange(queue.virtual_host, name)
        if exchange is None:
            return message, [], "no_exchange"
        try:
            letter = self._make_letter(_unmarked(message), queue, reason, stamp_ms(self._clock))
            routed = view.route(exchange, letter.routing_keys, letter.headers, publisher, letter.properties)
        except _DENIALS:
            raise
        except ValueError, LogClusterError:
            # Publishers choose the headers. Retrying would block the queue's other letters forever.
            return message, [], "malformed"
        targets = [target for target in routed if letter.may_reach(target.name)]
        cause = "no_route" if not routed else "cycle" if len(targets) < len(routed) else ""
        return _marked_like(message, letter), targets, cause

    def _report_parked(self, queue: NamedQueue, cause: str) -> None:
        if self._log_limit.is_due((queue.id, "parked", cause)):
            log.warning(
                "dead_letter_parked",
                virtual_host=queue.virtual_host,
                queue=queue.name,
                exchange=queue.options.dead_letter_exchange,
                cause=cause,
            )

    def _drop(self, queue: NamedQueue, cause: str) -> None:
        self.dropped_counts[cause] += 1
        if self._log_limit.is_due((queue.id, cause)):
            log.warning(
                "dead_letter_dropped",
                virtual_host=queue.virtual_host,
                queue=queue.name,
                exchange=queue.options.dead_letter_exchange,
                cause=cause,
            )


async def _refusals(error: LogClusterError, count: int) -> list[Receipt]:
    return [error] * count


def _obstacle(target: NamedQueue, confirmation: Confirmation) -> LogClusterError | None:
    """Return the error of a resolved confirmation, unless the target passes the copy on."""
    error = confirmation.result()
    return None if _passes_on(target) and isinstance(error, QueueFull) else error


def _passes_on(queue: NamedQueue) -> bool:
    return queue.options.overflow == "reject-publish-dlx" and queue.options.dead_letter_exchange is not None


def _cost(message: Message) -> int:
    return LETTER_COST + len(message.value) // KIB + sum(len(value or b"") for _, value in message.headers) // 16


def _unmarked(message: Message) -> Message:
    if REPEAT not in message.headers:
        return message
    return message._replace(headers=[header for header in message.headers if header != REPEAT])


def _marked_like(message: Message, letter: Letter) -> Message:
    return as_repeat(letter.message) if REPEAT in message.headers else letter.message
