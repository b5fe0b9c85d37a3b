"""The publishing side of a channel: routing, returns, confirms, and the messages of a transaction."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.relay.ports import COPY_OVERHEAD_BYTES, Confirmation, Settlements
from logcluster.core.amqp.frames import content_frames
from logcluster.core.amqp.messages import Publication, has_expiration
from logcluster.model.errors import DiskFull, InvalidRecord, LogClusterError, MessageTooLarge, QueueFull, ShuttingDown
from logcluster.model.limits import MIB
from logcluster.model.routing.entries import REPLY_QUEUE, NamedQueue
from logcluster.model.routing.messages import Message
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.confirms import Confirms
from logcluster.protocols.amqp.content import Incoming
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.errors import AmqpError, commit_failed, precondition_failed

NO_ROUTE: Final = 312
TRANSACTION_BYTES_MAX: Final = 64 * MIB
"""The size of the uncommitted messages of one connection."""
MESSAGE_OVERHEAD_BYTES: Final = 512
COPY_COST: Final = 10
"""Of publishing to one queue, in the unit of `LoopBudget`."""
COPIES_AT_ONCE_MAX: Final = 256
PUBLICATION_OVERHEAD_BYTES: Final = 512
"""The memory of an uncommitted message beyond what counts towards `TRANSACTION_BYTES_MAX`."""


@dataclass(slots=True)
class _Uncommitted:
    incoming: Incoming
    publication: Publication
    queues: Sequence[NamedQueue]
    memory_bytes: int
    rules: Any  # mypyc cannot compile a dataclass with a field of type `object`
    """The ACLs by which it was routed."""


class Publisher:
    """Publishes the messages of one channel, in order.

    Args:
        reply_address: returns the address of the channel's direct reply-to consumer, if it has one.
        fail: closes the channel.
    """

    def __init__(
        self,
        context: ConnectionContext,
        number: int,
        *,
        reply_address: Callable[[], str | None],
        fail: Callable[[AmqpError, bytes], None],
    ) -> None:
        self.is_confirming = self.is_transactional = False
        self._context = context
        self._number = number
        self._reply_address = reply_address
        self._fail = fail
        self._user = context.session.caller.principal
        self._pool = context.listener.pools["amqp_messages"]
        self._totals = context.listener.totals
        self._confirms: Confirms[Confirmation] = Confirms()
        self._sole_queues: dict[Confirmation, NamedQueue] = {}
        """For the unresolved writes that carry the only copy of a mandatory message."""
        self._uncommitted: deque[_Uncommitted] = deque()
        self._uncommitted_bytes = 0
        self._is_closed = self._is_committing = False

    @property
    def oldest_write(self) -> Confirmation | None:
        return next(iter(self._confirms.writes), None)

    def publish(self, incoming: Incoming) -> Awaitable[None] | None:
        """Publish a message. If something is returned, the channel must await it before its next command."""
        if not (self._context.gate.is_open() and self._context.session.can_route):
            return self._publish_later(incoming)
        return self._publish(incoming)

    async def _publish_later(self, incoming: Incoming) -> None:
        await self._context.gate.wait()
        await self._context.session.ready()
        if not self._is_closed and (rest := self._publish(incoming)) is not None:
            await rest

    def _publish(self, incoming: Incoming) -> Awaitable[None] | None:
        context, exchange = self._context, incoming.exchange
        now_ms = stamp_ms(context.listener.clock) if has_expiration(incoming.properties) else 0
        publication = Publication(exchange, incoming.routing_key, incoming.properties, incoming.body, now_ms)
        if publication.user_id is not None:
            context.session.check_sender(publication.user_id, context.user_name)
        if publication.reply_to == REPLY_QUEUE:
            if (address := self._reply_address()) is None:
                raise precondition_failed(f"fast reply consumer does not exist; consume from '{REPLY_QUEUE}' first")
            publication.set_reply_to(address)
        queues = context.session.route(exchange, publication.routing_keys, publication.headers, publication.properties)
        if self.is_transactional:
            self._keep(incoming, publication, queues)
            return None
        return self._append(incoming, publication.message, queues)

    def _append(self, incoming: Incoming, message: Message, queues: Sequence[NamedQueue]) -> Awaitable[None] | None:
        context = self._context
        session = context.session
        count = len(queues)
        self._count(incoming, count)
        size_bytes = count * (incoming.size_bytes + COPY_OVERHEAD_BYTES)
        if count > COPIES_AT_ONCE_MAX or not session.pacing.has_room(self._user, size_bytes):
            return self._append_paced(incoming, message, queues)
        writes, congested = [], None
        for queue in queues:
            writes.append(session.publish(queue, message))
            if session.is_congested(queue):
                congested = queue
        if count > 1:
            context.listener.turns.spend(COPY_COST * count)
        self._watch(incoming, queues, writes)
        return None if congested is None else session.room(congested)

    def _count(self, incoming: Incoming, copy_count: int) -> None:
        context = self._context
        context.published_count += 1
        self._totals.published += 1
        if wait_ms := context.session.published(incoming.size_bytes * (copy_count or 1)):
            context.gate.throttle(wait_ms)

    async def _append_paced(self, incoming: Incoming, message: Message, queues: Sequence[NamedQueue]) -> None:
        """Publish each copy when there is memory for it. All queues get theirs, even if the channel closes."""
        session, writes, congested = self._context.session, [], None
        for queue in queues:
            await self._context.listener.turns.begin(COPY_COST)
            if not session.is_local(queue):
                await session.pacing.wait(self._user, incoming.size_bytes + COPY_OVERHEAD_BYTES)
            writes.append(session.publish(queue, message))
            if session.is_congested(queue):
                congested = queue
        self._watch(incoming, queues, writes)
        if congested is not None:
            await session.room(congested)

    def _watch(self, incoming: Incoming, queues: Sequence[NamedQueue], writes: Sequence[Confirmation]) -> None:
        for write in self._confirms.add(writes):
            write.add_done_callback(self._resolved)
            self._context.write_count += 1
        if not queues:
            if incoming.is_mandatory:
                self._return(incoming)
            self._context.link.before_flush(self._send_confirms)
        elif incoming.is_mandatory and self.is_confirming and len(queues) == 1:
            self._sole_queues[writes[0]] = queues[0]

    def _return(self, incoming: Incoming) -> None:
        self._totals.returned += 1
        method = methods.encode(
            self._number,
            methods.Basic.Return,
            reply_code=NO_ROUTE,
            reply_text="NO_ROUTE",
            exchange=incoming.exchange,
            routing_key=incoming.routing_key,
        )
        content = content_frames(self._number, incoming.properties, incoming.body, self._context.frame_bytes_max)
        self._context.link.send(method + content)

    def _resolved(self, write: Confirmation) -> None:
        if write not in self._confirms.writes:  # `stored` has been here first
            return
        context = self._context
        context.write_count -= 1
        error = ShuttingDown() if write.cancelled() else write.result()
        # The relay confirms messages for a lost queue. A mandatory one is nacked, as it is too late to return it.
        queue = self._sole_queues.pop(write, None)
        is_unroutable = queue is not None and context.session.may_have_dropped(queue)
        self._confirms.resolve(write, is_stored=error is None and not is_unroutable)
        if error is not None:
            self._on_failure(error)
        if context.write_count:  # others may complete in this turn, and their confirms share one system call
            self._send_confirms()
        else:
            context.link.hold()
            self._send_confirms()
            context.link.flush()

    def _on_failure(self, error: LogClusterError) -> None:
        if isinstance(error, DiskFull):
            self._context.gate.disk_was_full()
        is_dropped = isinstance(error, QueueFull) and not self.is_transactional  # silently, as in RabbitMQ
        if self._is_committing:
            self._fail(commit_failed(error), methods.COMMIT)
        # A nack would not say why, and would invite retries that cannot succeed.
        elif isinstance(error, InvalidRecord | MessageTooLarge) or not (self.is_confirming or is_dropped):
            outcome = "was not stored" if error.definite else "may not have been stored"
            self._fail(precondition_failed(f"a published message {outcome}: {error.message}"), methods.PUBLISH)

    def _send_confirms(self) -> None:
        confirms, ack_count, nack_count = self._confirms.take()
        if not self.is_confirming:
            self._totals.dropped += nack_count
        elif not self._is_closed:
            self._totals.confirmed += ack_count
            self._totals.nacked += nack_count
            for tag, is_multiple, is_ack in confirms:
                self._context.link.send(
                    methods.encode_confirm(self._number, tag, is_multiple=is_multiple, is_ack=is_ack)
                )

    async def stored(self) -> None:
        """Wait until every message so far is stored or has failed, and the client has been told."""
        if writes := list(self._confirms.writes):
            await asyncio.wait(writes)
            for write in writes:
                self._resolved(write)
        self._send_confirms()

    async def select_confirms(self) -> None:
        """Start confirming, with tag 1 for the next message."""
        if not self.is_confirming:
            await self.stored()
            self.is_confirming, self._confirms = True, Confirms()

    def _keep(self, incoming: Incoming, publication: Publication, queues: Sequence[NamedQueue]) -> None:
        context = self._context
        size_bytes = incoming.size_bytes + MESSAGE_OVERHEAD_BYTES + 8 * len(queues)
        if context.transaction_bytes + size_bytes > TRANSACTION_BYTES_MAX:
            context.report("amqp_transaction_size")
            raise precondition_failed(
                f"the uncommitted messages of this connection exceed {TRANSACTION_BYTES_MAX} bytes; commit more often"
            )
        # The properties are also kept in parts, and the keys of `CC` and `BCC` as strings.
        memory_bytes = size_bytes + PUBLICATION_OVERHEAD_BYTES + 2 * len(incoming.properties)
        memory_bytes += 64 * len(publication.routing_keys)
        self._pool.check(self._user, memory_bytes)
        self._pool.add(self._user, memory_bytes)
        self._uncommitted_bytes += size_bytes
        context.transaction_bytes += size_bytes
        self._uncommitted.append(_Uncommitted(incoming, publication, queues, memory_bytes, context.session.rules))

    async def commit(self, settlements: Settlements) -> bool:
        """Store the transaction's messages, and return whether its settlements are stored too.

        The channel is closed if that fails.
        """
        context = self._context
        await self.stored()
        if self._uncommitted:
            await context.gate.wait()
            await context.session.ready()
        await self._reroute()
        is_atomic = self._is_single_operation(sum(map(len, settlements.values())))
        if is_atomic or not context.session.has_transactions:
            self._is_committing = is_atomic
            await self._commit_directly()
            self._is_committing = False
            return False
        try:
            await self._commit_atomically(settlements)
        except LogClusterError as error:
            if isinstance(error, DiskFull):
                context.gate.disk_was_full()
            raise commit_failed(error) from error
        return True

    def _is_single_operation(self, settled_count: int) -> bool:
        queues = list(islice((queue for entry in self._uncommitted for queue in entry.queues), 2))
        # Outside a transaction, a refused message would become a dead letter.
        has_side_effect = any(queue.options.overflow == "reject-publish-dlx" for queue in queues)
        return len(queues) + settled_count <= 1 and not has_side_effect

    async def _reroute(self) -> None:
        """A message arrives with its commit, so it needs its permissions then, and must not go to a replaced queue."""
        session = self._context.session
        for entry in list(self._uncommitted):
            await self._context.listener.turns.begin(1 + len(entry.queues))
            if entry.rules is not session.rules or any(map(session.is_deleted, entry.queues)):
                await session.ready()
                publication = entry.publication
                current = session.route(
                    entry.incoming.exchange, publication.routing_keys, publication.headers, publication.properties
                )
                former = entry.queues if entry.rules is session.rules else ()
                kept = {one.name: one for one in (*former, *current) if not session.is_deleted(one)}
                entry.queues = list(kept.values())

    async def _commit_directly(self) -> None:
        while self._uncommitted:  # closing the channel empties it
            await self._context.listener.turns.begin(2 * COPY_COST)
            await self._context.link.unclogged()
            if not self._is_closed and (room := self._append(*self._take())) is not None:
                await room
        self.rollback()
        await self.stored()

    async def _commit_atomically(self, settlements: Settlements) -> None:
        context, unroutable = self._context, []
        queues = (queue for entry in self._uncommitted for queue in entry.queues)
        async with await context.session.begin(queues) as transaction:
            while self._uncommitted:
                incoming, message, targets = self._take()
                self._count(incoming, len(targets))
                if incoming.is_mandatory and not targets:
                    unroutable.append(incoming)
                for queue in targets:
                    await transaction.publish(queue, message)
            if self._is_closed:
                return
            await transaction.commit(settlements)
        for incoming in unroutable:
            await context.link.unclogged()
            if not self._is_closed:
                self._return(incoming)
        self.rollback()

    def _take(self) -> tuple[Incoming, Message, Sequence[NamedQueue]]:
        """Remove the oldest uncommitted message. Its time to live starts now."""
        entry = self._uncommitted.popleft()
        self._pool.add(self._user, -entry.memory_bytes)  # first, because an exclusive queue needs the same pool
        entry.publication.restart_expiration(stamp_ms(self._context.listener.clock))
        return entry.incoming, entry.publication.message, entry.queues

    def rollback(self) -> None:
        """Drop the transaction's messages."""
        self._pool.add(self._user, -sum(entry.memory_bytes for entry in self._uncommitted))
        self._uncommitted.clear()
        self._context.transaction_bytes -= self._uncommitted_bytes
        self._uncommitted_bytes = 0

    def close(self) -> None:
        """Publish and confirm nothing more. Messages that the relay has taken are still stored."""
        self._is_closed = True
        self.rollback()
