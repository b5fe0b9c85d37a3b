"""The messages of named queues that a restored cluster owes."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.broker.relay.ports import Consumer, ConsumerOptions
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST
from logcluster.model.routing.messages import Delivered
from logcluster.node.components.routing import Routing
from logcluster_sim.backup.waiting import until_none_missing
from logcluster_sim.workload.routing.book import Book, Copy
from logcluster_sim.workload.routing.topology import DEAD, QUEUES
from logcluster_sim.workload.routing.workload import CALLER, DRAIN_CREDIT, Unlisted, read_parked
from logcluster_sim.world import World


class _Drain:
    """Acknowledges everything in a queue. Implements `Receiver`."""

    consumer: Consumer

    def __init__(self, queue: str, found: set[tuple[str, int]]) -> None:
        self._queue, self._found = queue, found

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        for message in (delivered.message for delivered in deliveries):
            source = (message.key or b"").decode() if self._queue == DEAD else self._queue
            self._found.add((source, int(message.value)))
        self.consumer.settle(deliveries, "ack")

    def cancelled(self, error: LogClusterError) -> None:
        """The messages that did not arrive are reported."""


class AmqpMessages:
    """Implements `Messages` for the queues that last the whole run. A message may arrive as a dead letter."""

    name = "amqp"

    def __init__(self, book: Book) -> None:
        self._book = book
        self._owed: list[Copy] = []

    def _unfinished(self) -> list[Copy]:
        queues = [next(iter(copies.values())).queue for copies in self._book.copies.values()]
        return [copy for queue in queues if queue.name in QUEUES for copy in self._book.missing(queue)]

    def begin(self) -> None:
        self._owed = self._unfinished()

    def end(self) -> None:
        unfinished = set(self._unfinished())
        self._owed = [copy for copy in self._owed if copy in unfinished]

    async def check(self, restored: World) -> tuple[int, list[str]]:
        machine, found = restored.nodes[0], set[tuple[str, int]]()
        assert machine.node is not None and machine.process is not None
        requests = machine.node.components.require(Routing).requests

        def missing() -> list[str]:
            return [str(copy) for copy in self._owed if (copy.queue.name, copy.number) not in found]

        async def consume() -> list[str]:
            session = await requests.open(CALLER, DEFAULT_VIRTUAL_HOST, Unlisted())
            drains = {name: _Drain(name, found) for name in (*QUEUES, DEAD)}
            for name, drain in drains.items():
                _, drain.consumer = await session.consume(name, drain, ConsumerOptions())
                drain.consumer.grant(DRAIN_CREDIT)
            lost = await until_none_missing(restored, missing)
            for drain in drains.values():
                drain.consumer.close()
                await drain.consumer.flush()
            await requests.close(session)
            return lost

        parked = read_parked(restored, lambda source, body: found.add((source, int(body))))
        reading = restored.driver.spawn(parked, name="parked")
        try:
            return len(self._owed), await machine.process.spawn(consume(), name="consume")
        finally:
            reading.cancel()
