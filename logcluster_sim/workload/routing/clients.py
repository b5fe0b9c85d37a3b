"""What each kind of client does with one connection. An error ends the connection, and the client opens another."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from logcluster.broker.relay.ports import Confirmation, Consumer, ConsumerOptions, Outcome
from logcluster.model.routing.entries import DEFAULT_EXCHANGE, Binding, Policy, Table
from logcluster_sim.workload.routing.book import Route
from logcluster_sim.workload.routing.connection import Connection, Inbox, Shared, catalog_of
from logcluster_sim.workload.routing.topology import CONSUMED, DEAD, DIRECT, FANOUT, GOVERNED, PURGED, REBOUND, ROUTES

OUTCOMES: Final[tuple[Outcome, ...]] = ("ack", "requeue", "reject")
UNCONFIRMED_MAX: Final = 60
CONNECTION_MS_MAX: Final = 4_000


def _rounds(connection: Connection) -> Iterator[None]:
    """Yield until the connection's random lifetime is over, or the run stops."""
    shared = connection.shared
    end_ms = shared.world.now_ms + connection.rng.randint(1, CONNECTION_MS_MAX)
    while shared.world.now_ms < end_ms and not shared.is_stopping:
        yield


async def publish(connection: Connection) -> None:
    """Publish in bursts, without waiting for each confirmation."""
    rng, book = connection.rng, connection.shared.book
    burst_max, pause_ms = rng.choice(((1, 100), (4, 300), (12, 600)))
    pending: list[Confirmation] = []
    for _ in _rounds(connection):
        pending = [confirmation for confirmation in pending if not confirmation.done()]
        if len(pending) < UNCONFIRMED_MAX:
            pending += await connection.publish(rng.choices(list(book.routes), k=rng.randint(1, burst_max)))
        await connection.sleep(pause_ms)
    if pending:
        await asyncio.wait(dict.fromkeys(pending))


def _readable(connection: Connection) -> list[str]:
    changing = [key for exchange, key in connection.shared.book.routes if exchange == DEFAULT_EXCHANGE]
    return [*CONSUMED, *changing]


async def consume(connection: Connection) -> None:
    """Consume from a few queues with a prefetch window, and end in any of the possible ways."""
    rng = connection.rng
    names = rng.choices(_readable(connection), k=rng.randint(1, 3))
    consumers = [await connection.consume(name, ConsumerOptions(priority=rng.choice((0, 0, 1)))) for name in names]
    prefetch, pause_ms = rng.choice((1, 5, 50)), rng.choice((30, 100, 800))
    weights = (10, rng.choice((0, 1, 5)), rng.choice((0, 1, 3)))
    for _ in _rounds(connection):
        for inbox, consumer in consumers:
            _grant(inbox, consumer, prefetch - len(inbox.held) - inbox.credit)
        await connection.sleep(pause_ms)
        for inbox, _consumer in consumers:
            await _settle_some(connection, inbox, weights)
    for inbox, consumer in consumers:
        if rng.random() < 0.5:
            await consumer.cancel()
            inbox.is_ended = True
            await _settle_some(connection, inbox, weights)


def _grant(inbox: Inbox, consumer: Consumer, count: int) -> None:
    if count > 0:
        inbox.credit += count
        consumer.grant(count)


async def _settle_some(connection: Connection, inbox: Inbox, weights: tuple[int, int, int]) -> None:
    rng = connection.rng
    for _ in range(rng.choice((len(inbox.held), rng.randint(0, len(inbox.held))))):
        inbox.settle(rng.randrange(len(inbox.held)), rng.choices(OUTCOMES, weights)[0])
    if rng.random() < 0.5:
        await inbox.flush()


async def fetch(connection: Connection) -> None:
    """Get single messages."""
    inbox, fetcher = await connection.fetch(connection.rng.choice(_readable(connection)))
    for _ in _rounds(connection):
        await inbox.get(fetcher)
        await connection.sleep(200)
        await _settle_some(connection, inbox, (5, 2, 1))


async def transact(connection: Connection) -> None:
    """Acknowledge and publish in transactions. One message always goes to a queue that delivers all of its own."""
    rng = connection.rng
    inbox, fetcher = await connection.fetch(rng.choice(CONSUMED))
    for _ in _rounds(connection) if connection.session.has_transactions else ():
        for _ in range(rng.randint(0, 3)):
            await inbox.get(fetcher)
        await connection.commit([("", "plain"), *rng.choices(list(ROUTES), k=rng.randint(0, 3))], inbox)
        await connection.sleep(400)


async def purge(connection: Connection) -> None:
    """Purge a queue now and then, and count another."""
    book = connection.shared.book
    await connection.sleep(2_000)
    before = book.purging()
    await connection.session.purge(PURGED)
    book.purged(before)
    await connection.session.check_queue(connection.rng.choice(CONSUMED))


def _new_route(connection: Connection, exchange: str, prefix: str) -> Route:
    """Replace the route of the client's last connection, whose last change may still take effect at any time."""
    book = connection.shared.book
    for old in [route for route in book.routes if route not in ROUTES and route[0] == exchange]:
        del book.routes[old]
    return exchange, f"{prefix}-{next(book.numbers)}"


def check_route(shared: Shared, route: Route) -> None:
    """Route a message on every broker that would do so now."""
    for machine in shared.world.nodes.values():
        if machine.state == "running" and (catalog := catalog_of(machine)).is_current:
            exchange = catalog.view.exchange("/", route[0])
            queues = () if exchange is None else catalog.view.route(exchange, [route[1]], dict)
            shared.book.routed(route, queues, machine.node_id)


async def _changed(connection: Connection, route: Route, *queues: str) -> None:
    connection.shared.book.routes[route] = frozenset(queues)
    connection.shared.ledger.count("routing.change", "ok")
    check_route(connection.shared, route)
    await connection.publish([route])


async def rebind(connection: Connection) -> None:
    """Add and remove a binding."""
    route, routes = _new_route(connection, DIRECT, "key"), connection.shared.book.routes
    binding = Binding(source=DIRECT, destination=REBOUND, routing_key=route[1])
    for _ in _rounds(connection):
        routes[route] = None
        await connection.session.bind(binding)
        await _changed(connection, route, REBOUND)
        await connection.sleep(400)
        routes[route] = None
        await connection.session.unbind(binding)
        await _changed(connection, route)
        await connection.sleep(200)


async def govern(connection: Connection) -> None:
    """Set, replace and delete a policy."""
    limits: tuple[Table, ...] = ({"max-length": 1}, {"message-ttl": 100}, {})
    for _ in _rounds(connection):
        limit = connection.rng.choice(limits)
        definition = {**limit, "dead-letter-exchange": DEAD, "dead-letter-routing-key": GOVERNED}
        policies = [Policy(name=GOVERNED, pattern=f"^{GOVERNED}$", definition=definition)]
        await connection.catalog.change_policies(policies if limit else [], [] if limit else policies)
        connection.shared.ledger.count("routing.policy", "ok")
        await connection.sleep(1_500)


async def redeclare(connection: Connection) -> None:
    """Declare and delete a queue of the same name."""
    route, routes = _new_route(connection, DEFAULT_EXCHANGE, "transient"), connection.shared.book.routes
    name = route[1]
    for _ in _rounds(connection):
        routes[route] = None
        await connection.session.declare_queue(name, arguments={})
        await _changed(connection, route, name)
        await connection.sleep(1_000)
        routes[route] = None
        await connection.session.delete_queue(name)
        await _changed(connection, route)
        await connection.sleep(100)


async def subscribe(connection: Connection) -> None:
    """Consume from an exclusive queue, which must have everything that was confirmed while it existed."""
    session, book = connection.session, connection.shared.book
    queue, _ = await session.declare_queue("", is_exclusive=True, arguments={})
    await session.bind(Binding(source=FANOUT, destination=queue.name))
    inbox, consumer = await connection.consume(queue.name, ConsumerOptions(is_exclusive=True))
    for _ in _rounds(connection):
        _grant(inbox, consumer, 5 - len(inbox.held) - inbox.credit)
        await connection.sleep(200)
        await _settle_some(connection, inbox, (5, 1, 1))
    await consumer.cancel()
    inbox.acknowledge_all()
    expected = book.missing(queue)
    rest, fetcher = await connection.fetch(queue.name)
    while await rest.get(fetcher):
        rest.acknowledge_all()
    await session.check_queue(queue.name)  # it raises if the queue was deleted because this broker was fenced
    for copy in expected:
        if not copy.is_finished:
            book.report("routing-lost", f"{copy} was confirmed, and its owner did not receive it")


async def stay(connection: Connection) -> None:
    """Keep an auto-delete queue and an exclusive queue until the run stops. No fault outlasts their grace periods."""
    session, shared = connection.session, connection.shared
    name = f"staying-{next(shared.book.numbers)}"
    exclusive, _ = await session.declare_queue("", is_exclusive=True, arguments={})
    await session.declare_queue(name, is_auto_delete=True, arguments={})
    inbox, _ = await connection.consume(name, ConsumerOptions())
    while not shared.is_stopping:
        await connection.sleep(1_000)
    await session.ready()
    for queue in (exclusive, inbox.queue):
        if connection.catalog.view.queue(queue.virtual_host, queue.name) is None:
            shared.book.report("routing-deleted-in-use", f"{queue.name} is gone from broker {connection.broker_id}")
    shared.ledger.count("routing.stay", "ok")
