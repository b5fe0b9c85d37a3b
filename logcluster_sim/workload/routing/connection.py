"""One connection to a broker, with the operations of a listener. Everything that it does is entered in the book."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.relay.consuming.attachment import DurableHolder
from logcluster.broker.relay.ports import Confirmation, Consumer, ConsumerOptions, Fetcher, Holder, Outcome
from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.core.amqp.messages import Publication
from logcluster.core.amqp.properties import PRIORITY, join_properties
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Delivered, Message
from logcluster.node.components.catalog import CatalogComponent
from logcluster_sim.process import Process
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.routing.book import Book, Copy, Route, Stamp, Transaction
from logcluster_sim.workload.routing.topology import DEAD, PRIORITY_MAX
from logcluster_sim.world import World

BODY_SIZES: Final = (8, 8, 8, 100, 1_000)


@dataclass(slots=True)
class Shared:
    """What all connections of a run share.

    Attributes:
        is_connected: whether a broker has been able to reach all others that ran, and was not fenced, since a time.
    """

    world: World
    ledger: Ledger
    book: Book
    is_connected: Callable[[int, int], bool]
    is_stopping: bool = False


def catalog_of(machine: SimulatedNode) -> Catalog:
    """Return the catalog of a running node."""
    assert machine.node is not None
    return machine.node.components.require(CatalogComponent).catalog


@dataclass(slots=True)
class Connection:
    """Lives in its broker's process, and dies with it."""

    shared: Shared
    rng: random.Random
    broker_id: int
    process: Process
    catalog: Catalog
    session: RoutingSession
    inboxes: list[Inbox] = field(default_factory=list)

    async def sleep(self, delay_ms_max: int) -> None:
        await self.process.clock.sleep_ms(self.rng.randint(1, delay_ms_max))

    async def publish(self, routes: Sequence[Route]) -> list[Confirmation]:
        """Publish one message on each route, all in one turn."""
        await self.catalog.ready()
        confirmations = []
        for copy, message in self._route(routes, publisher=self.process.number):
            confirmation = self.session.publish(copy.queue, message)
            confirmation.add_done_callback(partial(self._confirmed, copy))
            confirmations.append(confirmation)
        return confirmations

    async def commit(self, routes: Sequence[Route], inbox: Inbox) -> None:
        """In one transaction, publish one message on each route, and acknowledge all that an inbox holds."""
        await self.catalog.ready()
        book = self.shared.book
        copies = list(self._route(routes, publisher=-next(book.numbers)))
        # An exclusive queue may learn the outcome later than the others, and its owner does not wait.
        durable = [copy for copy, _ in copies if copy.queue.owner is None]
        entry = Transaction(durable, [held.copy for held in inbox.held if held.copy is not None])
        for copy, _ in copies:
            copy.transaction = entry
        try:
            async with await self.session.begin(copy.queue for copy, _ in copies) as transaction:
                for copy, message in copies:
                    await transaction.publish(copy.queue, message)
                await transaction.commit(
                    {(inbox.holder, "ack"): [held.delivered for held in inbox.held]} if inbox.held else {}
                )
        except LogClusterError as error:
            self.shared.ledger.count("routing.commit", type(error).__name__)
            for copy, _ in copies if error.definite else ():
                copy.refusal, copy.transaction = error, None
            raise
        self.shared.ledger.count("routing.commit", "ok")
        entry.committed()
        inbox.acknowledge_all()
        await inbox.flush()

    def _route(self, routes: Sequence[Route], *, publisher: int) -> Iterator[tuple[Copy, Message]]:
        book = self.shared.book
        for route in routes:
            number, priority = next(book.numbers), self.rng.randint(0, PRIORITY_MAX + 1)
            body = str(number).encode().ljust(self.rng.choice(BODY_SIZES))
            properties = join_properties({PRIORITY: bytes([priority])})
            publication = Publication(*route, properties, body, self.process.clock.now_ms())
            queues = self.session.route(route[0], publication.routing_keys, publication.headers)
            book.routed(route, queues, self.broker_id)
            for queue in queues:
                yield book.published(queue, number, publisher=publisher, priority=priority), publication.message

    def _confirmed(self, copy: Copy, confirmation: Confirmation) -> None:
        error = confirmation.result()
        self.shared.book.confirmed(copy, error)
        self.shared.ledger.count("routing.publish", "ok" if error is None else type(error).__name__)

    async def consume(self, name: str, options: ConsumerOptions) -> tuple[Inbox, Consumer]:
        inbox = Inbox(self)
        inbox.queue, consumer = await self.session.consume(name, inbox, options)
        inbox.holder = consumer
        self.inboxes.append(inbox)
        return inbox, consumer

    async def fetch(self, name: str) -> tuple[Inbox, Fetcher]:
        inbox = Inbox(self)
        inbox.queue = await self.session.readable_queue(name)
        inbox.holder = fetcher = self.session.fetcher(inbox.queue)
        self.inboxes.append(inbox)
        return inbox, fetcher

    async def close_holders(self) -> None:
        """Requeue everything that is unsettled."""
        for inbox in self.inboxes:
            inbox.is_ended = True
            inbox.holder.close()
        for inbox in self.inboxes:
            await inbox.flush()


class _Held(NamedTuple):
    delivered: Delivered
    copy: Copy | None
    stamp: Stamp
    attachment: int
    received_ms: int


class Inbox:
    """The messages that one consumer or fetcher holds. Implements `Receiver`.

    Attributes:
        credit: the deliveries that may still arrive.
        is_ended: no delivery may arrive.
        first_deliveries: the messages that were not marked as redelivered, in the order of their arrival.
    """

    queue: NamedQueue
    holder: Holder

    def __init__(self, connection: Connection) -> None:
        self.held: list[_Held] = []
        self.credit = 0
        self.is_ended = False
        self.first_deliveries: list[Copy] = []
        self._shared = connection.shared
        self._broker_id = connection.broker_id
        self._acknowledged: list[_Held] = []

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        shared = self._shared
        self.credit -= len(deliveries)
        if self.credit < 0 or self.is_ended:
            detail = f"a consumer of {self.queue.name} has credit {self.credit}; cancelled: {self.is_ended}"
            shared.book.report("routing-beyond-credit", detail)
        leader_epoch, attachment = self._attachment()
        for delivered in deliveries:
            shared.ledger.count("routing.delivery", "repeat" if delivered.is_redelivered else "first")
            stamp, copy = Stamp(leader_epoch, delivered.delivery_count), None
            if self.queue.name == DEAD:
                shared.book.dead_lettered(delivered)
            else:
                copy = shared.book.delivered(self.queue, delivered, stamp)
            if copy is not None and not delivered.is_redelivered:
                self.first_deliveries.append(copy)
            self.held.append(_Held(delivered, copy, stamp, attachment, shared.world.now_ms))

    def cancelled(self, error: LogClusterError) -> None:
        self.is_ended = True
        self._shared.ledger.count("routing.cancelled", type(error).__name__)

    async def get(self, fetcher: Fetcher) -> bool:
        """Fetch one message, and return whether there was one."""
        delivered, _ = await fetcher.get()
        if delivered is not None:
            self.credit += 1
            self.receive([delivered])
        return delivered is not None

    def settle(self, index: int, outcome: Outcome) -> None:
        held = self.held.pop(index)
        self.holder.settle([held.delivered], outcome)
        self._shared.ledger.count("routing.settle", outcome)
        if held.copy is not None:
            self._shared.book.settled(held.copy, outcome)
        if outcome == "ack":
            self._acknowledged.append(held)

    def acknowledge_all(self) -> int:
        count = len(self.held)
        while self.held:
            self.settle(-1, "ack")
        return count

    async def flush(self) -> None:
        """Wait until the outcomes are stored.

        A broker that is cut off loses its messages, and its acknowledgements then have no effect. That cannot have
        happened if it is still attached as it was at the delivery, or if the only faults were those of other brokers.
        """
        acknowledged, self._acknowledged = self._acknowledged, []
        await self.holder.flush()
        _, attachment = self._attachment()
        for held in acknowledged:
            is_kept = attachment == held.attachment or self._shared.is_connected(self._broker_id, held.received_ms)
            if held.copy is not None and is_kept:
                held.copy.acknowledged = held.stamp
                self._shared.ledger.count("routing.flushed", "same" if attachment == held.attachment else "failover")

    def _attachment(self) -> tuple[int, int]:
        """Return the leader epoch and the handle of the queue's attachment. A light queue has neither."""
        if not isinstance(self.holder, DurableHolder):
            return 0, 0
        attachment = self.holder._attachment
        return attachment._leader_epoch, attachment._handle
