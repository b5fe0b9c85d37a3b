"""Runs the routing clients on random brokers, and empties all queues at the end."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.relay.ports import ConsumerOptions
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import LogClusterError, UnknownServerError
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, ConnectionDescription, NamedQueue, resource_name
from logcluster.node.components.routing import Routing
from logcluster_sim.event_loop import SimulationError
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.faults.kinds import FaultGroup, FaultKind
from logcluster_sim.faults.plan import Plan
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.routing import clients
from logcluster_sim.workload.routing.book import Book
from logcluster_sim.workload.routing.connection import Connection, Inbox, Shared, catalog_of
from logcluster_sim.workload.routing.delays import SHARDS, DelayedMessages
from logcluster_sim.workload.routing.topology import (
    BINDINGS,
    DEAD,
    DEAD_ARGUMENTS,
    EXCHANGES,
    EXPIRING,
    QUEUES,
    ROUTES,
    UNROUTED,
)
from logcluster_sim.world import World

POLL_MS: Final = 25
STOP_TIMEOUT_MS: Final = 45_000
"""Longer than the 30 seconds for which the relay and the catalog retry."""
DRAIN_TIMEOUT_MS: Final = 20_000
DRAIN_CREDIT: Final = 1_000_000
KILLS: Final = frozenset({FaultKind.CRASH, FaultKind.QUICK_RESTART, FaultKind.POWER_LOSS, FaultKind.SHUTDOWN})
"""The faults that do not keep running brokers apart."""
CALLER: Final = Caller(ANONYMOUS, "amqp", "simulator", "routing")

Work = Callable[[Connection], Awaitable[None]]


class Unlisted:
    """A `ClientConnection` for runs in which no operator looks at connections."""

    def describe(self) -> ConnectionDescription:
        raise AssertionError("no client of the simulator lists connections")

    def force_close(self, reason: str) -> None:
        raise AssertionError(f"no client of the simulator closes connections: {reason}")


class RoutingWorkload:
    """The routing clients of one run. All methods are called in the driver's process; findings go to the ledger."""

    def __init__(self, world: World, ledger: Ledger, plan: Plan) -> None:
        self._world = world
        self._ledger = ledger
        self._book = Book(self._find)
        self._shared = Shared(world, ledger, self._book, self._is_connected)
        self._rng = world.stream("workload/routing")
        kinds = {fault.kind for fault in plan.faults}
        self._has_only_kills = kinds <= KILLS
        self._has_wrong_clocks = plan.affects(FaultGroup.CLOCK)
        self._delayed = DelayedMessages(world, self._book.report, has_true_clocks=not self._has_wrong_clocks)
        self._fenced_ms = dict.fromkeys(world.nodes, -1)
        self._clients: dict[str, asyncio.Task[None]] = {}

    def _find(self, name: str, detail: str) -> None:
        self._world.timeline.note("finding", name=name, detail=detail)
        self._ledger.find(name, detail, "liveness" if name == "routing-stuck" else "history")

    async def start(self) -> None:
        """Declare the topology while the cluster is healthy, and start the clients."""
        if (problem := await self._connect(self._rng, self._declare)) is not None:
            raise SimulationError(f"the exchanges and queues could not be declared: {problem}")
        rng = self._rng
        works: list[Work] = [*[clients.publish] * rng.randint(1, 2), *[clients.consume] * rng.randint(2, 3)]
        optional = (clients.fetch, clients.purge, clients.rebind, clients.redeclare, clients.subscribe)
        works += [work for work in optional if rng.random() < 0.7]
        works += [clients.stay, self._delayed.delay, clients.govern, clients.transact]
        for number, work in enumerate(works):
            name = f"routing-{work.__name__}-{number}"
            self._clients[name] = self._world.driver.spawn(self._keep_connecting(name, work), name=name)
        if self._has_only_kills:
            self._world.driver.spawn(self._watch_fencing(), name="routing-fencing")

    async def _declare(self, connection: Connection) -> None:
        await _declare(connection)
        await self._delayed.declare(connection.session)

    async def finish(self) -> None:
        """After the faults: stop the clients, empty the queues, and judge the run."""
        self._shared.is_stopping = True
        await asyncio.wait(self._clients.values(), timeout=STOP_TIMEOUT_MS / 1000)
        for name, task in self._clients.items():
            if task.done():
                task.result()
            else:
                self._book.report("routing-stuck", f"{name} has not finished")
        reading = self._world.driver.spawn(read_parked(self._world, self._book.found_dead), name="routing-parked")
        if (problem := await self._connect(self._rng, self._drain, among=self._members())) is not None:
            self._book.report("routing-stuck", f"the queues could not be emptied: {problem}")
        reading.cancel()
        await self._until(lambda: not self._view_problems())
        for name, detail in self._view_problems():
            self._book.report(name, detail)
        self._book.judge()

    # Connections.

    async def _keep_connecting(self, name: str, work: Work) -> None:
        rng = self._world.stream(f"workload/{name}")
        while not self._shared.is_stopping:
            await self._connect(rng, work)
            await self._world.sleep_ms(rng.randint(1, 200))

    async def _connect(
        self, rng: random.Random, work: Work, among: Sequence[SimulatedNode] | None = None
    ) -> str | None:
        """Run `work` on a random broker. Return why it did not finish, or None."""
        running = [machine for machine in among or self._world.nodes.values() if machine.state == "running"]
        if not running:
            return "no broker runs"
        machine = rng.choice(running)
        assert machine.node is not None and machine.process is not None
        process, routing = machine.process, machine.node.components.require(Routing)
        if routing._scope.is_closed:
            return f"{machine.name} is stopping"
        # In this scope, the work is cancelled before the relay closes, as a listener's is.
        task = process.call(lambda: routing._scope.spawn(self._serve(machine, routing, rng, work), name="connection"))
        while process.is_alive and not task.done():
            await self._world.sleep_ms(POLL_MS)
        return task.result() if task.done() and not task.cancelled() else f"{machine.name} stopped"

    async def _serve(self, machine: SimulatedNode, routing: Routing, rng: random.Random, work: Work) -> str | None:
        assert machine.process is not None
        process, catalog = machine.process, catalog_of(machine)
        try:
            session = await routing.requests.open(CALLER, DEFAULT_VIRTUAL_HOST, Unlisted())
        except LogClusterError as error:
            return self._note(error)
        connection, problem = Connection(self._shared, rng, machine.node_id, process, catalog, session), None
        try:
            await work(connection)
        except LogClusterError as error:
            problem = self._note(error)
        with suppress(LogClusterError):
            await connection.close_holders()
        with suppress(LogClusterError):
            await routing.requests.close(session)
        return problem

    def _note(self, error: LogClusterError) -> str:
        self._ledger.count("routing.connection", type(error).__name__)
        if isinstance(error, UnknownServerError):
            self._ledger.find("internal-error", f"routing: {error!r}", "crash")
        return repr(error)

    async def _watch_fencing(self) -> None:
        while True:
            for machine in self._world.nodes.values():
                if machine.node is not None and machine.is_active:
                    for broker_id, broker in machine.node.loader.image.brokers.items():
                        if broker.is_fenced:
                            self._fenced_ms[broker_id] = self._world.now_ms
                else:
                    self._fenced_ms[machine.node_id] = self._world.now_ms
            await self._world.sleep_ms(POLL_MS // 5)

    def _is_connected(self, broker_id: int, since_ms: int) -> bool:
        is_active = self._world.nodes[broker_id].is_active
        return self._has_only_kills and is_active and self._fenced_ms[broker_id] < since_ms - 10 * POLL_MS

    # The end.

    def _members(self) -> list[SimulatedNode]:
        return [self._world.nodes[node_id] for node_id in ClusterView(self._world).member_ids()]

    async def _until(self, condition: Callable[[], bool]) -> None:
        deadline_ms = self._world.now_ms + DRAIN_TIMEOUT_MS
        while not condition() and self._world.now_ms < deadline_ms:
            await self._world.sleep_ms(POLL_MS)

    async def _drain(self, connection: Connection) -> None:
        """Consume everything that is left. Expired messages must arrive although nobody touches their queue."""
        queues = [queue for queue in connection.catalog.view.definitions().queues if _is_lasting(queue)]
        # A message that was published by a clock in the future expires in the future.
        consumed = [queue for queue in queues if queue.name != EXPIRING or self._has_wrong_clocks]
        for queue in consumed:
            inbox, consumer = await connection.consume(queue.name, ConsumerOptions())
            inbox.credit = DRAIN_CREDIT
            consumer.grant(DRAIN_CREDIT)

        def is_drained() -> bool:
            for inbox in connection.inboxes:
                inbox.acknowledge_all()
            return not any(self._book.missing(queue) for queue in queues)

        def missing_count() -> int:
            return sum(len(self._book.missing(queue)) for queue in queues)

        before = None
        while before != (before := missing_count()):  # letters for a full queue arrive a few at a time
            await self._until(is_drained)
        for inbox in connection.inboxes:
            self._check_order(inbox)
        if is_drained():
            await _publish_everywhere(connection)
            await self._until(is_drained)
        for queue in queues:
            if missing := self._book.missing(queue):
                self._book.report("routing-lost", f"{missing[0]} and {len(missing) - 1} more never arrived")
        for inbox in connection.inboxes:
            await self._check_empty(connection, inbox)
        await self._delayed.drain(connection.session, DRAIN_TIMEOUT_MS)

    def _check_order(self, inbox: Inbox) -> None:
        """A lone consumer receives a backlog by priority, and then by offset."""
        if inbox.queue.name == EXPIRING:
            return
        for earlier, later in pairwise(copy for copy in inbox.first_deliveries if copy.is_confirmed):
            if (-earlier.priority, earlier.offset or 0) > (-later.priority, later.offset or 0):
                self._book.report("routing-order", f"{earlier} was delivered before {later}")

    async def _check_empty(self, connection: Connection, inbox: Inbox) -> None:
        deadline_ms = self._world.now_ms + DRAIN_TIMEOUT_MS
        while True:
            inbox.acknowledge_all()
            await inbox.flush()
            counts = await connection.session.check_queue(inbox.queue.name)
            if (counts.ready_count, counts.unacknowledged_count, counts.consumer_count) == (0, 0, 1):
                return
            if self._world.now_ms >= deadline_ms:
                self._book.report("routing-stuck", f"queue {inbox.queue.name} has one consumer, and remains {counts}")
                return
            await connection.sleep(10 * POLL_MS)

    def _view_problems(self) -> list[tuple[str, str]]:
        catalogs = {machine.name: catalog_of(machine) for machine in self._members() if machine.state == "running"}
        problems = [
            ("routing-views-differ", f"the view of {name} is not current")
            for name, catalog in catalogs.items()
            if not catalog.is_current
        ]
        views = {name: _entries(catalog) for name, catalog in catalogs.items()}
        for (name, entries), (other_name, other) in pairwise(views.items()):
            if entries != other:
                problems.append(
                    ("routing-views-differ", f"{name} and {other_name} differ in {sorted(entries ^ other)}")
                )
        for name, catalog in catalogs.items():
            orphans: list[NamedQueue] = [one for one in catalog.view.definitions().queues if one.owner is not None]
            problems += [("routing-orphaned-queue", f"{name} lists {one.name} of {one.owner}") for one in orphans]
        return problems


async def read_parked(world: World, on_letter: Callable[[str, bytes], None]) -> None:
    """Report the source and body of each parked letter again and again, until cancelled."""
    group = resource_name(DEFAULT_VIRTUAL_HOST, UNROUTED)
    while True:
        with suppress(LogClusterError):
            async with world.connect(world.driver) as client:
                while True:
                    async for letter in client.dead_letters.read(group, topic=DEAD_LETTER_TOPICS + group):
                        on_letter(UNROUTED, letter.record.value or b"")
                    await world.sleep_ms(20 * POLL_MS)
        await world.sleep_ms(20 * POLL_MS)


def _is_lasting(queue: NamedQueue) -> bool:
    return queue.owner is None and not queue.is_auto_delete and queue.name not in SHARDS


def _entries(catalog: Catalog) -> set[str]:
    found = catalog.view.definitions()
    return {repr(entry) for entry in (*found.exchanges, *found.queues, *found.bindings, *found.policies)}


async def _publish_everywhere(connection: Connection) -> None:
    for confirmation in await connection.publish(list(ROUTES)):
        if (error := await asyncio.shield(confirmation)) is not None:
            raise error


async def _declare(connection: Connection) -> None:
    session = connection.session
    for exchange in EXCHANGES:
        await session.declare_exchange(exchange)
    for name, arguments in QUEUES.items():
        await session.declare_queue(name, arguments=arguments)
    await session.declare_queue(DEAD, arguments=connection.rng.choice(DEAD_ARGUMENTS))
    for binding in BINDINGS:
        await session.bind(binding)
