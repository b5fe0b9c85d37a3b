"""Runs the clients of MessagingService, lets them finish their work after the faults, and judges the run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from itertools import islice
from typing import Final

from logcluster.protocols.grpc.messaging.component import Messaging
from logcluster.rpc.credentials import PasswordCredentials
from logcluster_sim.faults.kinds import FaultGroup
from logcluster_sim.faults.plan import Plan
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.administering import create_topic
from logcluster_sim.workload.final import DrainingActor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.messaging import users
from logcluster_sim.workload.messaging.actor import BookActor, MessagingActor
from logcluster_sim.workload.messaging.book import EVENTS, QUEUE_PIPELINE, RESULTS, WORKERS, Book
from logcluster_sim.workload.messaging.native import (
    AuditingActor,
    CommitWatchingActor,
    GrowingActor,
    LateMemberActor,
    PythonMemberActor,
)
from logcluster_sim.workload.messaging.revoking import RevokingActor
from logcluster_sim.workload.messaging.sending import BATCH_BYTES_MAX, BatchSendingActor, SendingActor
from logcluster_sim.workload.messaging.subscribing import MemberActor, StreamPipelineActor, TailingActor
from logcluster_sim.workload.messaging.working import QueuePipelineActor, WorkerActor
from logcluster_sim.workload.options import TopicOptions
from logcluster_sim.workload.workload import Pauses
from logcluster_sim.world import World

TICK_MS: Final = 100
TIMEOUT_MS: Final = 45_000
"""Longer than an abandoned transaction or a silent stream lasts."""
REPORTS_PER_ANOMALY_MAX: Final = 3


class MessagingWorkload:
    """The messaging clients of one run. All methods are called in the driver's process; findings go to the ledger.

    Attributes:
        derived: describes what was drawn from the seed.
    """

    def __init__(self, world: World, ledger: Ledger, plan: Plan) -> None:
        self._world = world
        self._rng = rng = world.stream("workload/messaging")
        # The run's other clients use every topic of their ledger, so these topics need a second one.
        self._ledger = Ledger(ledger.recorder, lambda: world.now_ms)
        self._ledger.counts, self._ledger.findings = ledger.counts, ledger.findings
        self._has_users = users.SETTINGS.keys() <= world.options.settings.keys()
        first = rng.randint(1, 3)
        counts = range(first, first + rng.randint(1, 3))
        self._book = Book(has_true_clocks=not plan.affects(FaultGroup.CLOCK), partition_counts=counts)
        self._actors = [
            kind(world, self._ledger, self._book, f"app-{name}-{number}")
            for name, kind, count in self._draw_roles()
            for number in range(count)
        ]
        self.derived = (
            f"messaging clients {', '.join(actor.name for actor in self._actors)}",
            f"{EVENTS} has {counts[0]} to {counts[-1]} partitions",
        )

    def _draw_roles(self) -> Iterator[tuple[str, type[BookActor], int]]:
        rng = self._rng
        yield "sender", SendingActor, 1
        yield "batcher", BatchSendingActor, 2
        yield "grower", GrowingActor, 1
        yield "guest", users.GuestActor, self._has_users
        yield "tail", TailingActor, rng.choice((0, 1))
        if rng.random() < 0.6:
            yield "member", MemberActor, rng.randint(1, 3)
            yield "python", PythonMemberActor, rng.choice((0, 1))
            yield "offsets", CommitWatchingActor, 1
        yield "worker", WorkerActor, rng.choice((0, 2))
        yield "stream", StreamPipelineActor, rng.choice((0, 0, 1, 2, 3))
        yield "jobs", QueuePipelineActor, rng.choice((0, 2))
        yield "late", LateMemberActor, self._world.stream("workload/messaging/late").choice((0, 1))
        yield "revoker", RevokingActor, self._has_users

    def lowered(self) -> AbstractContextManager[object]:
        """Return the block in which the world must run."""
        return users.simulated_secrets(self._world.seed) if self._has_users else nullcontext()

    def clients(self) -> list[str]:
        """Return the names of the clients on the network."""
        return [actor.process_name for actor in self._actors]

    async def start(self) -> None:
        """Create the topics and users while the cluster is healthy, and start the clients."""
        await self._create()
        if self._has_users:
            await users.create_users(self._world)
        app, guest = (PasswordCredentials(name, users.PASSWORD) for name in ("app", "guest"))
        for actor in self._actors:
            if self._has_users and isinstance(actor, MessagingActor):
                actor.identity = guest if isinstance(actor, users.GuestActor) else app
            actor.start()
        self._world.driver.spawn(self._kill_and_pause(), name="messaging")

    async def _create(self) -> None:
        world, ledger = self._world, self._ledger
        replicas = min(3, len(world.nodes))
        config = {"min.insync.replicas": str(min(2, replicas)), "max.message.bytes": str(BATCH_BYTES_MAX)}
        queue_config = {
            "queue.record.lock.duration.ms": "1000",
            "queue.retry.backoff.ms": "20" if self._book.has_true_clocks else "0",
            "queue.retry.backoff.max.ms": "100",
            "queue.delivery.count.limit": "10000",
            "queue.order.by.key": self._rng.choice(("true", "false")),
        }
        async with world.connect(world.driver) as client:
            for name, count in ((EVENTS, self._book.partition_counts[0]), (RESULTS, 2)):
                options = TopicOptions(name=name, partitions=count, replication_factor=replicas, config=config)
                await create_topic(client, ledger.voice("app-setup"), ledger.add_topic(options), exist_ok=True)
            for group in (WORKERS, QUEUE_PIPELINE):
                await client.admin.alter_group_config(group, queue_config)

    async def _kill_and_pause(self) -> None:
        rng = self._rng
        pauses, kill_probability = Pauses(rng, rng.choice((0, 0.005))), rng.choice((0, 0.005, 0.02))
        actors = [actor for actor in self._actors if isinstance(actor, MessagingActor)]
        while not self._book.is_calm:
            pauses.tick([actor.process for actor in actors if actor.process is not None], self._world.now_ms)
            for actor in actors:
                if rng.random() < kill_probability:
                    actor.kill("the client was killed")
                    actor.start()
            await self._world.sleep_ms(TICK_MS)
        pauses.end()

    def calm(self) -> None:
        """The faults are over. The clients that have lived through them must finish the work."""
        self._book.is_calm = True

    async def finish(self) -> None:
        """Wait until all records are processed, stop the clients, and read everything for the checker."""
        world, ledger, book = self._world, self._ledger, self._book
        await self._join([actor for actor in self._actors if isinstance(actor, SendingActor | GrowingActor)])
        auditor = AuditingActor(world, ledger, book, "app-auditor")
        auditor.start()
        groups = sorted({actor.group for actor in self._actors if actor.group})
        await self._wait("messaging-stuck", lambda: () if any(book.violations()) else book.unfinished(groups))
        for actor in self._actors:
            actor.is_stopping = True
        await self._join(self._actors)
        drainer = DrainingActor(world, ledger, self._rng, "app-drain")
        drainer.start()
        await self._join([drainer])
        await self._wait("messaging-leak", self._held_memory)
        auditor.is_stopping = True
        await self._join([auditor])
        counts: Counter[str] = Counter()
        for name, detail in book.violations():
            counts[name] += 1
            if counts[name] <= REPORTS_PER_ANOMALY_MAX:
                ledger.find(name, detail, "history")

    def _held_memory(self) -> Iterator[str]:
        for machine in self._world.nodes.values():
            messaging = None if machine.node is None else machine.node.components.find(Messaging)
            if messaging is not None and messaging.backend.pool.used_bytes:
                yield f"{machine.name} holds {messaging.backend.pool.used_bytes} bytes"

    async def _join(self, actors: Iterable[Actor]) -> None:
        await self._wait("messaging-stuck", lambda: (f"{one.name} still runs" for one in actors if not one.is_finished))
        for actor in actors:
            actor.kill("the run ended before the outcome was known")

    async def _wait(self, anomaly: str, obstacles: Callable[[], Iterable[str]]) -> None:
        deadline_ms = self._world.now_ms + TIMEOUT_MS
        while any(obstacles()) and self._world.now_ms < deadline_ms:
            await self._world.sleep_ms(TICK_MS)
        for detail in islice(obstacles(), REPORTS_PER_ANOMALY_MAX):
            self._ledger.find(anomaly, detail, "liveness")
