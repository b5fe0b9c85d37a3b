"""The operations of one caller in one virtual host, with their ACLs, quotas and audit events.

Exchanges and queues share one namespace of permissions, as in RabbitMQ: the topic ACLs of their `resource_name`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from typing import Final

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.metadata.pauses import PauseDetector, late_request
from logcluster.broker.relay.consuming.deletion import check_none_delayed
from logcluster.broker.relay.ports import Confirmation, Consumer, ConsumerOptions, Fetcher, Receiver, Relay, Transaction
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import AuditRecord, audited, log_change, log_failed_change
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.route_rights import authors_with, permissions_of
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.catalog.records import Authored, key_of, with_author
from logcluster.model.authors import by_name
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    ExchangeNotFound,
    LogClusterError,
    PreconditionFailed,
    QueueLocked,
    QueueNotFound,
    ReservedName,
    StorageQuotaExceeded,
)
from logcluster.model.routing.entries import (
    DEFAULT_EXCHANGE,
    DELAYED_MESSAGE,
    REPLY_QUEUE,
    RESERVED_PREFIX,
    Binding,
    Exchange,
    NamedQueue,
    Owner,
    QueueCounts,
    Table,
    resource_name,
)
from logcluster.model.routing.holding import (
    is_holding,
)
from logcluster.model.routing.messages import Delivered, Message
from logcluster.runtime.scope import TaskScope

_REPLY_PREFIX: Final = REPLY_QUEUE + "."


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingEnvironment:
    """What all sessions of a broker share."""

    catalog: Catalog
    relay: Relay
    access: Access
    quotas: Quotas
    storage: StorageQuotas
    count_delayed: Callable[[str, bytes], Awaitable[int]]
    """Counts the delayed records that other protocols have sent to a queue, given its topic and topic ID."""
    is_fenced: Callable[[int], bool]
    """Whether a broker is fenced or unknown."""
    scope: TaskScope
    pauses: PauseDetector
    random_id: Callable[[], bytes]


class RoutingSession:
    """Every method raises what `Access.check`, the catalog and the relay raise.

    If a coroutine is cancelled, its change may have been made.

    Attributes:
        owner: the connection, or None for an operator.
    """

    def __init__(self, environment: RoutingEnvironment, caller: Caller, virtual_host: str, owner: Owner | None) -> None:
        self.caller = caller
        self.virtual_host = virtual_host
        self.owner = owner
        self._environment = environment
        self._access = environment.access
        # An import or a restore declares the entries of all users, so an administrator's have no share.
        is_exempt = owner is None and environment.access.may(caller, Operation.ALTER_CLUSTER)
        self._catalog = environment.catalog if is_exempt else environment.catalog.for_user(caller.principal)
        self.pacing = environment.relay.pacing
        self.is_congested = environment.relay.is_congested
        """Whether the listener must wait for `room` before it publishes more to a queue."""
        self._relay = environment.relay
        self._lapse_count = environment.catalog.lapse_count

    @property
    def has_virtual_host(self) -> bool:
        """Whether the catalog lists the virtual host. If this changes to False, it was deleted."""
        return self._catalog.view.has_virtual_host(self.virtual_host)

    def _check(self, operation: Operation, name: str) -> None:
        self._access.check(self.caller, operation, resource_name(self.virtual_host, name))

    async def _check_timely(self) -> None:
        """Refuse a removal that may have waited out a pause. Its client may have reconnected and declared anew."""
        await self._catalog.ready()
        if self._catalog.is_recovering and self._catalog.lapse_count != self._lapse_count:
            raise PreconditionFailed(
                "nothing was removed, because the broker was out of contact and the request may be outdated",
                hint="repeat it on a new connection, or in a few seconds",
            )

    def _audited(
        self, action: str, *names: str, is_skipped: bool = False, **change: object
    ) -> AbstractContextManager[None]:
        if is_skipped:
            return nullcontext()
        return audited(self.caller, action, *names, virtual_host=self.virtual_host, **change)

    # Exchanges

    def exchange(self, name: str) -> Exchange:
        """Look up an exchange, as a passive declaration does."""
        if name != DEFAULT_EXCHANGE:
            self._check(Operation.DESCRIBE_TOPIC, name)
        return self._find_exchange(name)

    def _find_exchange(self, name: str) -> Exchange:
        found = self._catalog.view.exchange(self.virtual_host, name)
        if found is None:
            raise ExchangeNotFound(f"no exchange '{name}' in vhost '{self.virtual_host}'")
        return found

    async def declare_exchange(self, exchange: Exchange) -> None:
        """Create an exchange. Repeating a declaration requires only the describe permission."""
        await self._catalog.ready()
        exists = self._catalog.view.exchange(self.virtual_host, exchange.name) is not None
        self._check(Operation.DESCRIBE_TOPIC if exists else Operation.CREATE_TOPIC, exchange.name)
        exchange = replace(exchange, virtual_host=self.virtual_host)
        exchange = self._signed(exchange, is_checked=not exists)
        if not exists and exchange.type == DELAYED_MESSAGE:
            self._environment.quotas.changing(self.caller, 1)
        with self._audited("declare_exchange", exchange.name, is_skipped=exists, type=exchange.type):
            await self._catalog.declare_exchange(exchange, self.owner)
        await self._add_author(exchange)

    async def delete_exchange(self, name: str, *, if_unused: bool = False) -> None:
        """Delete an exchange and its bindings."""
        self._check(Operation.DELETE_TOPIC, name)
        await self._check_timely()
        exchange = self._catalog.view.exchange(self.virtual_host, name)
        with self._audited("delete_exchange", name, is_skipped=exchange is None):
            await self._catalog.delete_exchange(self.virtual_host, name, if_unused=if_unused)

    # Queues

    def _find_queue(self, name: str) -> NamedQueue:
        found = self._catalog.view.queue(self.virtual_host, name)
        if found is None:
            raise QueueNotFound(f"no queue '{name}' in vhost '{self.virtual_host}'", hint="declare the queue first")
        return found

    def _find_usable_queue(self, name: str) -> NamedQueue:
        found = self._find_queue(name)
        if found.owner not in (None, self.owner):
            raise QueueLocked(f"cannot obtain exclusive access to locked queue '{name}' in vhost '{self.virtual_host}'")
        return found

    async def check_queue(self, name: str) -> QueueCounts:
        """Count a queue, as a passive declaration does. A reply address is found while its consumer exists."""
        if name == REPLY_QUEUE:
            return QueueCounts(consumer_count=1)
        if (reply := self._relay.find_reply_queue(self.virtual_host, name)) is not None:
            return await self._relay.count(reply)
        self._check(Operation.DESCRIBE_TOPIC, name)
        await self._catalog.ready()
        return await self._relay.count(self._find_usable_queue(name), is_use=True)

    async def count_queue(self, name: str) -> QueueCounts:
        """Count a queue for an operator, even an exclusive one. This does not postpone its expiry."""
        self._check(Operation.DESCRIBE_TOPIC, name)
        return await self._relay.count(self._find_queue(name))

    async def declare_queue(
        self,
        name: str,
        *,
        is_durable: bool = True,
        is_exclusive: bool = False,
        is_auto_delete: bool = False,
        arguments: Table,
    ) -> tuple[NamedQueue, QueueCounts]:
        """Create a queue; an empty name is generated. Repeating a declaration requires only the describe permission."""
        await self._catalog.ready()
        exists = self._catalog.view.queue(self.virtual_host, name) is not None
        # An operator may recreate a queue that had a generated name, from a backup or a definitions file.
        if name.startswith(RESERVED_PREFIX) and not exists and (self.owner or name.startswith(REPLY_QUEUE)):
            raise ReservedName(f"queue name '{name}' contains reserved prefix '{RESERVED_PREFIX}*'")
        if is_exclusive and self.owner is None:
            raise PreconditionFailed("only a connection can declare an exclusive queue", hint="")
        if is_exclusive and arguments.get("x-queue-type") == "quorum":
            raise PreconditionFailed(
                f"invalid property 'exclusive-owner' for quorum queue '{name}': an exclusive queue is not replicated",
                hint="",
            )
        name = name or f"{RESERVED_PREFIX}gen-{self._environment.random_id().hex()}"
        self._check(Operation.DESCRIBE_TOPIC if exists else Operation.CREATE_TOPIC, name)
        wanted = NamedQueue(
            virtual_host=self.virtual_host,
            name=name,
            is_durable=is_durable,
            is_auto_delete=is_auto_delete,
            arguments=arguments,
            owner=self.owner if is_exclusive else None,
        )
        wanted = self._signed(wanted, is_checked=not exists)
        if not exists and not is_exclusive:
            self._environment.quotas.changing(self.caller, 1)
        with self._audited("declare_queue", name, is_skipped=exists or is_exclusive, arguments=sorted(arguments)):
            queue = await self._catalog.declare_queue(wanted, self.owner)
        await self._add_author(wanted)
        if self.owner is None:  # counting loads the queue, which a restore must not do while its topic is closed
            return queue, QueueCounts()
        try:
            return queue, await self._relay.count(queue, is_use=True)
        except QueueNotFound:  # it expired or was deleted in the meantime, so the declaration creates it again
            self._check(Operation.CREATE_TOPIC, name)
            wanted = self._signed(wanted)
            return await self._catalog.declare_queue(wanted, self.owner), QueueCounts()

    def _signed(self, entry: Authored, *, is_checked: bool = True) -> Authored:
        """Make the caller the author of an entry, if it passes messages on."""
        permissions = permissions_of(entry)
        for operation, name in permissions if is_checked else ():
            self._access.check(self.caller, operation, name)
        return with_author(entry, self._author(entry) if permissions else "")

    def _author(self, entry: Exchange | NamedQueue | Binding) -> str:
        """An administrator's own links end with its permissions too. Those that it restores keep their authors."""
        if isinstance(entry, NamedQueue):
            return self._access.author_of_definition(self.caller)
        if self.owner is None and self._access.may(self.caller, Operation.ALTER_CLUSTER):
            return by_name(entry.author)
        return self._access.author_of(self.caller)

    async def _add_author(self, declared: Exchange | NamedQueue | Binding) -> None:
        """Add the author of a repeated declaration to the stored entry, if the caller has its permissions."""
        access = self._access
        stored = self._catalog.view.entry(key_of(declared))
        if not isinstance(stored, Exchange | NamedQueue | Binding) or stored.author in ("", declared.author):
            return
        if all(access.may(self.caller, *one) for one in permissions_of(stored)):
            authors = authors_with(access, stored, declared.author)
            if authors != stored.author:
                await self._catalog.take_over(stored, authors)

    async def delete_queue(self, name: str, *, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue if it exists, and return the number of its ready messages."""
        self._check(Operation.DELETE_TOPIC, name)
        await self._check_timely()
        is_late = self._environment.pauses.watch()
        try:
            queue = self._find_usable_queue(name)
            if if_empty and queue.topic_id is not None:
                await check_none_delayed(queue, self._environment.count_delayed)
                await self._relay.await_transactions(queue, refusal=f"queue '{name}' was not deleted")
            dependents = await self._relay.dependents(queue, checks_brokers=if_unused)
            counts = await self._relay.count(queue)
        except QueueNotFound:
            return 0
        await self._catalog.ready()
        if is_late():
            raise late_request(PreconditionFailed)
        if if_unused and counts.consumer_count:
            raise PreconditionFailed(f"queue '{name}' in vhost '{self.virtual_host}' in use", hint="")
        if if_unused and dependents.may_have_consumers:
            raise PreconditionFailed(
                f"queue '{name}' in vhost '{self.virtual_host}' may be in use through a broker that does not respond",
                hint="check the brokers with `logcluster cluster health`",
            )
        if if_empty and (counts.ready_count or counts.unacknowledged_count or dependents.letter_count):
            hint = (
                "" if counts.ready_count else "it has unacknowledged messages, or dead letters that wait for a target"
            )
            raise PreconditionFailed(f"queue '{name}' in vhost '{self.virtual_host}' not empty", hint=hint)
        if queue.owner is None:
            self._environment.quotas.changing(self.caller, 1)
        with self._audited("delete_named_queue", name, is_skipped=queue.owner is not None, messages=counts.ready_count):
            if if_empty or if_unused:  # the counts may be outdated already
                await self._relay.delete_if(queue, empty=if_empty, unused=if_unused)
            await self._catalog.delete_queue(queue, self.owner)
        return counts.ready_count

    async def purge(self, name: str) -> int:
        """Remove a queue's ready messages, and return their number. Whoever may consume them may do this."""
        queue = await self.readable_queue(name)
        await self._check_timely()
        with self._audited("purge_named_queue", name, is_skipped=queue.owner is not None):
            return await self._relay.purge(queue)

    # Bindings

    async def bind(self, binding: Binding) -> None:
        """Add a binding. This requires the read permission on its source and write on its destination."""
        await self._change_binding("bind", self._catalog.bind, binding)

    async def unbind(self, binding: Binding) -> None:
        """Remove a binding, with the same permissions as `bind`."""
        await self._change_binding("unbind", self._catalog.unbind, binding)

    async def _change_binding(
        self, action: str, change: Callable[[Binding, Owner | None], Awaitable[None]], binding: Binding
    ) -> None:
        binding = self._signed(replace(binding, virtual_host=self.virtual_host))
        await (self._check_timely() if action == "unbind" else self._catalog.ready())
        view = self._catalog.view
        queue = view.queue(self.virtual_host, binding.destination) if binding.destination_type == "queue" else None
        record = AuditRecord(
            action,
            (binding.source, binding.destination),
            {"virtual_host": self.virtual_host, "routing_key": binding.routing_key},
        )
        is_audited = queue is None or queue.owner is None
        version = view.version
        try:
            await change(binding, self.owner)
            if action == "bind":
                await self._add_author(binding)
        except BaseException as error:
            if is_audited:
                log_failed_change(self.caller, record, error)
            raise
        if is_audited and self._catalog.view.version != version:  # some clients repeat their bindings for every message
            log_change(self.caller, record)

    # Publishing

    @property
    def can_route(self) -> bool:
        """Whether the view is current. If it is not, the listener must await `ready` before it calls `route`."""
        return self._catalog.is_current

    @property
    def rules(self) -> object:
        """What `route` has authorized holds for as long as this is the same object."""
        return self._access.rules

    async def ready(self) -> None:
        """Wait until the view is current."""
        await self._catalog.ready()

    def check_sender(self, user_id: str, user_name: str) -> None:
        """Refuse a message whose `user_id` is not the name with which its connection logged in."""
        if user_id != user_name:
            self._access.audit_refusal(self.caller, "publish_as", user_id)
            raise PreconditionFailed(
                f"user_id property set to '{user_id}' but authenticated user was '{user_name}'", hint=""
            )

    def route(
        self,
        exchange: str,
        routing_keys: Sequence[str],
        headers: Callable[[], Table],
        properties: Callable[[], Table] = dict,
    ) -> Sequence[NamedQueue]:
        """Authorize a publication and return its queues.

        It requires the write permission on the exchange, or on each queue if that is the default exchange. A reply
        address cannot be guessed, so it requires none. A standby refuses a publication without queues.
        """
        view = self._catalog.view
        if exchange != DEFAULT_EXCHANGE:
            self._check(Operation.WRITE_TOPIC, exchange)
            try:
                found = self._find_exchange(exchange)
            except ExchangeNotFound:
                self._relay.check_may_drop()  # a standby receives its exchanges at promotion
                raise
            if found.is_internal:
                raise ReservedName(
                    f"cannot publish to internal exchange '{exchange}' in vhost '{self.virtual_host}'", hint=""
                )
            return view.route(found, routing_keys, headers, self.caller.principal, properties) or self._unroutable()
        queues = []
        for key in routing_keys if len(routing_keys) == 1 else dict.fromkeys(routing_keys):
            if key.startswith(_REPLY_PREFIX):
                queue = self._relay.find_reply_queue(self.virtual_host, key)
            else:
                self._check(Operation.WRITE_TOPIC, key)
                queue = view.queue(self.virtual_host, key)
            if queue is not None:
                queues.append(queue)
        return queues or self._unroutable()

    def _unroutable(self) -> Sequence[NamedQueue]:
        self._relay.check_may_drop()
        return ()

    def publish(self, queue: NamedQueue, message: Message) -> Confirmation:
        """Append a message to a queue that `route` returned. An exhausted storage quota is the confirmation's error."""
        storage = self._environment.storage
        if storage.has_exhausted_prefixes and queue.owner is None:
            try:
                storage.check(queue.topic)
            except StorageQuotaExceeded as error:
                refused: Confirmation = asyncio.get_running_loop().create_future()
                refused.set_result(error)
                return refused
        if queue.options.message_ttl_ms == 0 and is_holding(queue.name):  # the first test is faster
            return self._relay.delay(queue, message, self.caller.principal, self._access.author_of(self.caller))
        return self._relay.publish(queue, message, self.caller.principal)

    @property
    def has_transactions(self) -> bool:
        """Whether `begin` can be used."""
        return self._relay.has_transactions

    async def begin(self, queues: Iterable[NamedQueue]) -> Transaction:
        """Begin a transaction that publishes to queues that `route` returned."""
        storage = self._environment.storage
        for queue in queues if storage.has_exhausted_prefixes else ():
            if queue.owner is None:
                storage.check(queue.topic)
        return await self._relay.begin(self.caller.principal, self._access.author_of(self.caller))

    def is_deleted(self, queue: NamedQueue) -> bool:
        """Whether a durable queue that `route` returned has been deleted since."""
        return queue.topic_id is not None and self._catalog.view.queue_of_topic(queue.topic_id) is None

    def may_have_dropped(self, queue: NamedQueue) -> bool:
        """Whether the relay confirms a queue's messages without storing them, because the queue counts as gone."""
        return self.is_deleted(queue) or (
            queue.owner is not None and self._environment.is_fenced(queue.owner.broker_id)
        )

    def is_local(self, queue: NamedQueue) -> bool:
        """Whether a queue is in this broker's memory, so that its messages need no pacing."""
        return queue.owner is not None and self.owner is not None and queue.owner.broker_id == self.owner.broker_id

    async def room(self, queue: NamedQueue) -> None:
        """Wait until a queue is not congested."""
        await self._relay.room(queue)

    def published(self, size_bytes: int) -> int:
        """Count published bytes, and return for how many milliseconds the listener must stop reading."""
        return self._environment.quotas.produced(self.caller, size_bytes)

    # Consuming

    def delivered(self, size_bytes: int) -> int:
        """Count delivered bytes, and return for how many milliseconds the listener must grant no credit."""
        return self._environment.quotas.fetched(self.caller, size_bytes)

    def _check_reading(self, queue: NamedQueue) -> None:
        self._check(Operation.READ_TOPIC, queue.name)
        if queue.owner is None:  # as for native workers: a reader of the log must not be able to empty the queue
            self._check(Operation.READ_GROUP, queue.name)

    async def readable_queue(self, name: str) -> NamedQueue:
        """Return the queue that has this name now, if the caller may take its messages. Call it for every get."""
        self._check(Operation.READ_TOPIC, name)
        await self._catalog.ready()
        queue = self._find_usable_queue(name)
        self._check_reading(queue)
        return queue

    async def consume(self, name: str, receiver: Receiver, options: ConsumerOptions) -> tuple[NamedQueue, Consumer]:
        """Add a consumer. It is cancelled at the first delivery after the caller has lost its permissions."""
        queue = await self.readable_queue(name)
        guard = _GuardedReceiver(receiver, lambda: self._check_reading(queue), self._environment.scope)
        guard.consumer = await self._relay.consume(queue, guard, options)
        return queue, guard.consumer

    def fetcher(self, queue: NamedQueue) -> Fetcher:
        """Return a fetcher for a queue that `readable_queue` returned."""
        return self._relay.fetcher(queue)

    async def consume_replies(self, receiver: Receiver) -> tuple[NamedQueue, Consumer]:
        """Open a reply queue, whose name is the reply address. The listener must call `close_replies`."""
        queue = self._relay.open_reply_queue(self.virtual_host, self.caller.principal)
        return queue, await self._relay.consume(queue, receiver, ConsumerOptions())

    def close_replies(self, queue: NamedQueue) -> None:
        """Delete a reply queue."""
        self._relay.close_reply_queue(queue)


class _GuardedReceiver:
    """Passes deliveries on while the caller may read them."""

    consumer: Consumer

    def __init__(self, receiver: Receiver, check: Callable[[], None], scope: TaskScope) -> None:
        self._receiver = receiver
        self._check = check
        self._scope = scope
        self._is_cancelled = False

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        if self._is_cancelled:
            self.consumer.give_back(deliveries)
            return
        try:
            self._check()
        except LogClusterError as error:
            self.consumer.withdraw()
            self.consumer.give_back(deliveries)  # first, because the listener may close the consumer at once
            self._scope.spawn(self._cancel(), name="cancel")
            self.cancelled(error)
        else:
            self._receiver.receive(deliveries)

    async def _cancel(self) -> None:
        with suppress(LogClusterError):
            await self.consumer.cancel()

    def cancelled(self, error: LogClusterError) -> None:
        if not self._is_cancelled:
            self._is_cancelled = True
            self._receiver.cancelled(error)
