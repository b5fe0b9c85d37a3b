"""Presents all queues of the cluster to a broker's listeners, by passing each call to the part for its kind."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import grpc

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.broker.relay.carriers import Carrier, light_name
from logcluster.broker.relay.dead_letters import DeadLetterRouter, MakeLetter
from logcluster.broker.relay.delaying import DelayedPublisher
from logcluster.broker.relay.fenced_owners import FencedOwners
from logcluster.broker.relay.light_queues import LightQueues, light_key, not_found
from logcluster.broker.relay.pacing import Pacing
from logcluster.broker.relay.ports import (
    COPY_OVERHEAD_BYTES,
    Confirmation,
    Consumer,
    ConsumerOptions,
    Consuming,
    Dependents,
    Fetcher,
    Receiver,
    Transaction,
)
from logcluster.broker.relay.publishing import Epochs, Publisher, resolved
from logcluster.broker.relay.transaction_ids import TransactionIds
from logcluster.broker.relay.transactions import RelayTransaction, TransactionEnvironment
from logcluster.broker.requests.pools import Pools
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.named_queues import amqp_standby_source
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.relay.light_queue import LENGTH_LIMIT
from logcluster.core.relay.message_memory import MessageMemory, memory_of
from logcluster.core.relay.reply_names import is_reply_queue, reply_name, reply_queue
from logcluster.model.errors import (
    LogClusterError,
    QueueFull,
    QueueLocked,
    TopicReadOnly,
    TransactionAborted,
)
from logcluster.model.limits import REQUEST_DEADLINE_MS_DEFAULT
from logcluster.model.routing.entries import NamedQueue, Owner, QueueCounts
from logcluster.model.routing.holding import (
    is_holding,
)
from logcluster.model.routing.messages import Message
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd
from logcluster.wire.gen.logcluster.internal.v1 import light_queues_pb2 as pb, light_queues_pb2_grpc
from logcluster.wire.gen.logcluster.v1.schedules_pb2 import ScheduleRecordsRequest
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE, transaction_to_message

COUNT_POLICY: Final = RetryPolicy(backoff_ms=100, attempt_timeout_ms=2_000, unknown_outcome=None)
NOTIFY_TIMEOUT_MS: Final = 5_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayEnvironment:
    """The services of the broker that the relay uses."""

    broker_id: int
    incarnation_id: bytes
    catalog: Catalog
    carrier_for: Callable[[str], Carrier]
    """Returns a carrier for a transactional ID, which may be empty."""
    fenced_owners: FencedOwners
    transaction_ids: TransactionIds
    peers: Peers
    schedule: Callable[[ScheduleRecordsRequest, int], Awaitable[None]]
    metadata: MetadataLoader
    producer_ids: ProducerIds
    make_letter: MakeLetter
    check_dead_letters: Callable[[NamedQueue], str]
    pools: Pools
    clock: Clock
    entropy: Entropy
    turns: LoopBudget
    turn_end: TurnEnd
    scope: TaskScope
    """Owns the background work. Close it right after the relay."""


class BrokerRelay:
    """Implements `Relay`. It must watch the catalog, and be subscribed to the metadata.

    Args:
        durable: the reading side of durable queues.
    """

    def __init__(self, environment: RelayEnvironment, durable: Consuming) -> None:
        catalog, clock, scope = environment.catalog, environment.clock, environment.scope
        self._environment = environment
        self._catalog = catalog
        self._durable = durable
        self._broker_id = environment.broker_id
        self._incarnation_id = environment.incarnation_id
        self._peers = environment.peers
        self._metadata = environment.metadata
        self._entropy = environment.entropy
        self._stored: Confirmation | None = None
        self._checked_image: MetadataImage | None = None
        self._standby_source = ""
        self._pools = pools = environment.pools
        self.users: dict[Owner, str] = {}
        self.pacing = Pacing(pools["unconfirmed_messages"], clock)
        memory = MessageMemory(pools["amqp_messages"])
        self.dead_letters = DeadLetterRouter(
            catalog,
            publish=self._publish_paced,
            schedule=self._schedule_paced,
            user_of=self._user_of,
            memory=memory,
            make_letter=environment.make_letter,
            check_rights=environment.check_dead_letters,
            clock=clock,
            turns=environment.turns,
            scope=scope,
        )
        self.light_queues = LightQueues(
            delete=lambda queue: catalog.delete_queue(queue, queue.owner),
            dead_letter=self.dead_letters.send,
            await_outcome=environment.transaction_ids.await_outcome,
            memory=memory,
            report=pools.report,
            clock=clock,
            scope=scope,
        )
        self.publisher = Publisher(
            environment.carrier_for(""),
            metadata=environment.metadata,
            pool=pools["unconfirmed_messages"],
            take_producer_id=environment.producer_ids.take,
            is_gone=self._is_gone,
            on_refused=self._on_refused,
            clock=clock,
            turn_end=environment.turn_end,
            scope=scope,
        )
        self._delayed = DelayedPublisher(
            environment.schedule,
            pool=pools["unconfirmed_messages"],
            is_gone=self._is_gone,
            clock=clock,
            entropy=environment.entropy,
            scope=scope,
        )
        self._publishers = {self.publisher: None}
        """The shared one, and that of each open transaction."""
        self._transactions = TransactionEnvironment(
            broker_id=environment.broker_id,
            ids=environment.transaction_ids,
            light_queues=self.light_queues,
            pacing=self.pacing,
            open_publisher=self._open_publisher,
            close_publisher=self._close_publisher,
            notify=self._notify,
            clock=clock,
            turns=environment.turns,
            scope=scope,
        )

    def close(self) -> None:
        """Delete the light queues, and fail the unconfirmed messages."""
        self.light_queues.close()
        for publisher in self._publishers:
            publisher.close()
        self._delayed.close()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """See `MetadataPublisher`."""
        self._environment.fenced_owners.follow(image)
        for publisher in self._publishers:
            publisher.on_metadata(image, delta)
        self._transactions.ids.on_metadata(image, delta)

    def queue_added(self, queue: NamedQueue) -> None:
        """See `QueueWatcher`."""
        if queue.owner is not None and self._is_here(queue) and queue.owner.incarnation_id == self._incarnation_id:
            self.light_queues.add(queue, self._user_of(queue))

    def queue_changed(self, queue: NamedQueue) -> None:
        """See `QueueWatcher`."""
        self.light_queues.change(queue)
        for publisher in self._publishers:
            publisher.queue_changed(queue)

    def queue_removed(self, queue: NamedQueue) -> None:
        """See `QueueWatcher`."""
        self.light_queues.remove(queue)
        for publisher in self._publishers:
            publisher.queue_removed(queue)

    def publish(self, queue: NamedQueue, message: Message, user: str = "") -> Confirmation:
        """See `Publishing.publish`."""
        if queue.owner is None or queue.owner.broker_id != self._broker_id:
            return self.publisher.publish(queue, message, user)
        try:
            self.light_queues.publish(queue, message)
        except QueueFull as error:
            return resolved(error)
        if self._stored is None:
            self._stored = resolved(None)
        return self._stored

    def delay(self, queue: NamedQueue, message: Message, user: str, author: str = "") -> Confirmation:
        """See `Publishing.delay`."""
        return self._delayed.publish(queue, message, user, author)

    @property
    def pending_bytes(self) -> int:
        """See `Publishing.pending_bytes`."""
        return sum(publisher.pending_bytes for publisher in self._publishers) + self._delayed.pending_bytes

    def is_congested(self, queue: NamedQueue) -> bool:
        """See `Publishing.is_congested`."""
        if self._delayed.pending_bytes and self._delayed.congestion(queue):
            return True
        return self.publisher.is_congested(queue)

    async def room(self, queue: NamedQueue) -> None:
        """See `Publishing.room`."""
        if confirmations := self._delayed.congestion(queue):
            await asyncio.wait(confirmations)
        await self.publisher.room(queue)

    async def consume(self, queue: NamedQueue, receiver: Receiver, options: ConsumerOptions) -> Consumer:
        """See `Consuming.consume`."""
        if queue.owner is None:
            return await self._durable.consume(queue, receiver, options)
        self._require_here(queue)
        return self.light_queues.consume(queue, receiver, options)

    def fetcher(self, queue: NamedQueue) -> Fetcher:
        """See `Consuming.fetcher`."""
        if queue.owner is None:
            return self._durable.fetcher(queue)
        self._require_here(queue)
        return self.light_queues.fetcher(queue)

    async def count(self, queue: NamedQueue, *, is_use: bool = False) -> QueueCounts:
        """See `Consuming.count`."""
        if queue.owner is None:
            return await self._durable.count(queue, is_use=is_use)
        if self._is_here(queue):
            await self.light_queues.wait_if_ending(queue)
            return self.light_queues.count(light_key(queue), is_use=is_use)
        try:
            return await self._peers.call(
                partial(self._find_owner, queue),
                local=None,
                remote=partial(_count_remotely, pb.CountLightQueueRequest(queue=light_name(queue), is_use=is_use)),
                policy=COUNT_POLICY,
                timeout_ms=REQUEST_DEADLINE_MS_DEFAULT,
                is_retriable=lambda error: error.retriable and not self._is_gone(queue),
            )
        except LogClusterError:
            if self._is_gone(queue):
                raise not_found(queue.virtual_host, queue.name) from None
            raise

    async def dependents(self, queue: NamedQueue, *, checks_brokers: bool) -> Dependents:
        """See `Consuming.dependents`."""
        return (
            await self._durable.dependents(queue, checks_brokers=checks_brokers)
            if queue.owner is None
            else Dependents()
        )

    async def await_transactions(self, queue: NamedQueue, *, refusal: str) -> None:
        """See `Consuming.await_transactions`."""
        if queue.owner is None:
            await self._durable.await_transactions(queue, refusal=refusal)

    async def delete_if(self, queue: NamedQueue, *, empty: bool, unused: bool) -> None:
        """See `Consuming.delete_if`."""
        if queue.owner is None:
            await self._durable.delete_if(queue, empty=empty, unused=unused)

    async def purge(self, queue: NamedQueue) -> int:
        """See `Consuming.purge`."""
        if queue.owner is None:
            return await self._durable.purge(queue)
        self._require_here(queue)
        return self.light_queues.purge(queue)

    @property
    def has_transactions(self) -> bool:
        """See `Relay.has_transactions`."""
        return self._metadata.image.feature_level >= FEATURE_LEVEL_MAX

    async def begin(self, user: str, author: str) -> Transaction:
        """See `Relay.begin`."""
        try:
            identity = await self._transactions.ids.begin()
        except LogClusterError as error:
            raise TransactionAborted(f"its coordinator is not available: {error.message}", hint=error.hint) from error
        return RelayTransaction(self._transactions, identity, user=user, author=author)

    def _open_publisher(self, transactional_id: str, epochs: Epochs) -> Publisher:
        environment = self._environment
        publisher = Publisher(
            environment.carrier_for(transactional_id),
            metadata=self._metadata,
            pool=self._pools["unconfirmed_messages"],
            epochs=epochs,
            is_gone=self._is_gone,
            clock=environment.clock,
            turn_end=environment.turn_end,
            scope=environment.scope,
        )
        self._publishers[publisher] = None
        return publisher

    def _close_publisher(self, publisher: Publisher) -> None:
        del self._publishers[publisher]
        publisher.close()

    async def _notify(self, queue: NamedQueue, transaction: TransactionIdentity, outcome: Outcome) -> None:
        if self._is_here(queue):
            self.light_queues.end_transaction(transaction, outcome)
            return
        request = pb.EndLightTransactionRequest(
            transaction=transaction_to_message(transaction), outcome=OUTCOME_TO_MESSAGE[outcome]
        )
        await self._peers.call(
            partial(self._find_owner, queue),
            local=None,
            remote=partial(_end_remotely, request),
            policy=COUNT_POLICY,
            timeout_ms=NOTIFY_TIMEOUT_MS,
            is_retriable=lambda error: error.retriable and not self._is_gone(queue),
        )

    def open_reply_queue(self, virtual_host: str, user: str = "") -> NamedQueue:
        """See `Relay.open_reply_queue`."""
        queue = reply_queue(virtual_host, reply_name(self._broker_id, self._incarnation_id, self._entropy.random_id()))
        assert queue is not None
        self.light_queues.add(queue, user)
        return queue

    def close_reply_queue(self, queue: NamedQueue) -> None:
        """See `Relay.close_reply_queue`."""
        self.light_queues.remove(queue)

    def find_reply_queue(self, virtual_host: str, name: str) -> NamedQueue | None:
        """See `Relay.find_reply_queue`."""
        return reply_queue(virtual_host, name)

    def check_may_drop(self) -> None:
        """See `Relay.check_may_drop`."""
        if (image := self._metadata.image) is not self._checked_image:
            self._checked_image, self._standby_source = image, amqp_standby_source(image)
        if self._standby_source:
            raise TopicReadOnly(
                f"the message has no queue here, because this is a standby of cluster {self._standby_source}; "
                "publish to the primary"
            )

    async def _publish_paced(self, queue: NamedQueue, message: Message, user: str) -> Confirmation:
        if is_holding(queue.name):
            return await self._schedule_paced(queue, message, user)
        if not self._is_here(queue):
            await self.pacing.wait(user, memory_of(message) + COPY_OVERHEAD_BYTES)
        return self.publish(queue, message, user)

    async def _schedule_paced(self, queue: NamedQueue, message: Message, user: str) -> Confirmation:
        await self.pacing.wait(user, memory_of(message) + COPY_OVERHEAD_BYTES)
        return self.delay(queue, message, user)

    def _user_of(self, queue: NamedQueue) -> str:
        return (queue.owner and self.users.get(queue.owner)) or self._catalog.creator_of(queue)

    def _on_refused(self, queue: NamedQueue, message: Message) -> None:
        self._pools.report(LENGTH_LIMIT, self._user_of(queue))
        self.dead_letters.on_refused(queue, message)

    def _is_here(self, queue: NamedQueue) -> bool:
        return queue.owner is not None and queue.owner.broker_id == self._broker_id

    def _require_here(self, queue: NamedQueue) -> None:
        if not self._is_here(queue):
            raise QueueLocked(f"queue {queue.name!r} is exclusive to a connection to another broker")

    def _is_gone(self, queue: NamedQueue) -> bool:
        image = self._metadata.image
        if queue.owner is not None and is_reply_queue(queue):
            broker_id = queue.owner.broker_id
            return broker_id not in image.brokers or self._environment.fenced_owners.is_overdue(broker_id)
        view = self._catalog.view
        listed = view.queue_of_topic(queue.topic_id) if queue.topic_id else view.queue(queue.virtual_host, queue.name)
        if listed is not None and listed.id == queue.id:
            return False
        # The metadata must agree, so that a view that is incomplete cannot confirm a message that was not stored.
        return queue.owner is not None or queue.topic_id in image.deleted_topic_ids

    async def _find_owner(self, queue: NamedQueue) -> BrokerRegistration:
        assert queue.owner is not None
        broker = self._metadata.image.brokers.get(queue.owner.broker_id)
        if broker is None:
            raise not_found(queue.virtual_host, queue.name)
        return broker


async def _end_remotely(request: pb.EndLightTransactionRequest, channel: grpc.aio.Channel, timeout_ms: int) -> None:
    stub: light_queues_pb2_grpc.LightQueueServiceAsyncStub = light_queues_pb2_grpc.LightQueueServiceStub(channel)
    await stub.EndLightTransaction(request, timeout=timeout_ms / 1000)


async def _count_remotely(
    request: pb.CountLightQueueRequest, channel: grpc.aio.Channel, timeout_ms: int
) -> QueueCounts:
    stub: light_queues_pb2_grpc.LightQueueServiceAsyncStub = light_queues_pb2_grpc.LightQueueServiceStub(channel)
    response = await stub.CountLightQueue(request, timeout=timeout_ms / 1000)
    return QueueCounts(
        ready_count=response.ready_count,
        unacknowledged_count=response.unacknowledged_count,
        consumer_count=response.consumer_count,
    )
