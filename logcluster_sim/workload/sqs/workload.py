"""Runs the SQS clients, empties the queues after the faults, and judges the run."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from logcluster.core.queues import lease_runs
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster_sim.check.sqs_book import ANOMALIES, Queue
from logcluster_sim.check.sqs_rules import Judge
from logcluster_sim.event_loop import SimulationError
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.faults.kinds import FaultGroup
from logcluster_sim.faults.plan import Plan
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.sqs import roles
from logcluster_sim.workload.sqs.ambush import Ambush
from logcluster_sim.workload.sqs.client import Shared, SqsClient
from logcluster_sim.workload.sqs.clocks import ClockErrors
from logcluster_sim.workload.sqs.waking import Waking
from logcluster_sim.world import World

TIMEOUT_MS: Final = 45_000
"""Longer than the 30 seconds for which a broker retries."""
POLL_MS: Final = 500
LATE_DUPLICATES_MS: Final = 75_000
"""After this time, the log of an ordinary queue no longer has its finished records."""
LATE_DUPLICATES_SHARE: Final = 0.05
REPORTS_PER_ANOMALY_MAX: Final = 3

Role = Callable[[SqsClient], Coroutine[Any, Any, None]]


class SqsWorkload:
    """The SQS clients of one run. All methods are called in the driver's process; findings go to the ledger.

    Attributes:
        derived: describes what was drawn from the seed.
    """

    def __init__(self, world: World, ledger: Ledger, plan: Plan) -> None:
        self._world = world
        self._shared = Shared(world, ledger, self._report)
        self._rng = world.stream("workload/sqs")
        self._clocks = ClockErrors(world)
        world.observers.append(self._clocks)
        self._reported: Counter[str] = Counter()
        # A delay that was set by a clock in the future ends in the future.
        self._delays_s = (0,) if plan.affects(FaultGroup.CLOCK) else (0, 1, 3)
        self._runs_max = self._rng.choice((2, 8, lease_runs.RUNS_MAX))
        self._queues: dict[Queue, dict[str, int]] = {}
        self._fifo = Queue("orders.fifo")
        drawn = self._draw_roles()
        self._roles = [(SqsClient(self._shared, name), role) for name, role in drawn.items()]
        self._operator = SqsClient(self._shared, "operator")
        self._tasks: list[asyncio.Task[None]] = []
        queues = (f"SQS queue {queue.name} {values}" for queue, values in self._queues.items())
        self.derived = (*queues, f"SQS clients {', '.join(drawn)}", f"at most {self._runs_max} lease runs")

    def _add(self, queue: Queue, dead_letters: Queue | None = None) -> Queue:
        """A dead-letter queue precedes its source, because it must be created first."""
        values = {"DelaySeconds": 0, "VisibilityTimeout": self._rng.choice((1, 3))}
        if dead_letters is not None:
            queue.dead_letters = self._add(dead_letters)
            values["maxReceiveCount"] = 1 if queue.is_moved else self._rng.choice((1, 2, 4))
        self._queues[queue] = values
        return queue

    def _draw_roles(self) -> dict[str, Role]:
        rng = self._rng
        standard = self._add(Queue("jobs"), Queue("dead") if rng.random() < 0.7 else None)
        self._add(self._fifo, Queue("dead.fifo") if rng.random() < 0.4 else None)
        written = [standard, self._fifo]
        drawn: dict[str, Role] = {}
        if rng.random() < 0.5:
            written.append(self._add(Queue(rng.choice(("purged", "purged.fifo")))))
            drawn["purger"] = partial(roles.purge, queue=written[-1])
        if rng.random() < 0.4:
            written.append(self._add(Queue("retried", is_moved=True), Queue("parked", is_moved=True)))
            drawn["mover"] = partial(roles.move, destination=written[-1])
        if rng.random() < 0.6:
            values = {"VisibilityTimeout": (0, 1, 5), "DelaySeconds": self._delays_s[:2], "maxReceiveCount": (1, 3, 5)}
            choices = [(queue, name, values[name]) for queue in written for name in self._queues[queue]]
            drawn["changer"] = partial(roles.alter, choices=choices)
        read = written * 2 + [queue.dead_letters for queue in (standard, self._fifo) if queue.dead_letters is not None]
        for number in range(2):
            drawn[f"producer-{number}"] = partial(roles.produce, queues=written, delays_s=self._delays_s)
        for number in range(rng.randint(2, 4)):
            drawn[f"consumer-{number}"] = partial(roles.consume, queues=read, keep_share=rng.choice((0.1, 0.3, 0.9)))
        return drawn

    def _report(self, name: str, detail: str) -> None:
        assert name in ANOMALIES
        self._reported[name] += 1
        if self._reported[name] <= REPORTS_PER_ANOMALY_MAX:
            self._world.timeline.note("finding", name=name, detail=detail)
            self._shared.ledger.find(name, detail, "liveness" if name in {"sqs-stuck", "sqs-not-woken"} else "history")

    def lowered(self) -> AbstractContextManager[object]:
        """Limit the lease runs in the whole interpreter, so that a few leases become tracked records."""
        return patch.object(lease_runs, "RUNS_MAX", self._runs_max)

    def clients(self) -> list[str]:
        """Return the names of the clients on the network."""
        return [client.process.name for client, _ in self._roles]

    async def start(self) -> None:
        """Create the queues while the cluster is healthy, and start the clients."""
        if not await self._operate("creating the queues", self._create):
            raise SimulationError("the SQS queues could not be created")
        self._tasks = [self._spawn(client, role) for client, role in self._roles]

    def calm(self) -> None:
        """The faults are over. Each client finishes its step."""
        self._shared.is_calm = True

    async def finish(self) -> None:
        """Empty the queues and test the wake-ups. Then empty them again after a scripted failover."""
        if not await self._join(self._tasks, "its last request"):
            return
        waking = Waking(SqsClient(self._shared, "poller"), Queue(self._rng.choice(("woken", "woken.fifo"))))
        task = self._spawn(SqsClient(self._shared, "waker"), waking.run)
        is_drained = await self._drain(list(self._queues))
        self._judge(is_drained=await self._join([task], "waking polls") and is_drained)
        if self._reported:
            return
        if self._rng.random() < LATE_DUPLICATES_SHARE:
            await self._world.sleep_ms(LATE_DUPLICATES_MS)
        await self._fail_over()
        if not self._reported:
            self._judge(is_drained=await self._drain([one for one in (self._fifo, self._fifo.dead_letters) if one]))

    async def _fail_over(self) -> None:
        world, ambush = self._world, Ambush(self._fifo)
        if not await self._operate("preparing a failover", ambush.prepare):
            return
        leader_id = dict(ClusterView(world).partitions())[f"{TOPIC_PREFIX}{self._fifo.name}-0"].leader_id
        if leader_id is not None:
            leader = world.nodes[leader_id]
            for other in world.nodes.values():
                if other is not leader:
                    world.cut(leader.name, other.name)
            await self._operate("its requests to a doomed leader", partial(ambush.strike, leader=leader))
            leader.crash()
            world.heal_all()
        await self._operate("its requests to a new leader", ambush.recover)

    def _judge(self, *, is_drained: bool) -> None:
        judge = Judge(self._shared.messages, self._clocks.spread_ms)
        losses = judge.losses() if is_drained and not self._reported["sqs-not-woken"] else ()
        for name, detail, _ in (*judge.violations(), *losses):
            self._report(name, detail)

    def _spawn(self, client: SqsClient, role: Role) -> asyncio.Task[None]:
        async def play() -> None:
            await role(client)
            client.hang_up()

        return client.process.spawn(play(), name="sqs")

    async def _join(self, tasks: Sequence[asyncio.Task[None]], what: str, timeout_ms: int = TIMEOUT_MS) -> bool:
        done, pending = await asyncio.wait(tasks, timeout=timeout_ms / 1000)
        for task in tasks:
            if task in done:
                task.result()
            else:
                self._report("sqs-stuck", f"{task.get_name()} has not finished {what}")
        return not pending

    async def _operate(self, what: str, role: Role, timeout_ms: int = TIMEOUT_MS) -> bool:
        return await self._join([self._spawn(self._operator, role)], what, timeout_ms)

    async def _create(self, client: SqsClient) -> None:
        for queue, values in self._queues.items():
            await client.create(queue, values)

    async def _drain(self, queues: Sequence[Queue]) -> bool:
        self._shared.is_draining = True
        drainers = [
            self._spawn(SqsClient(self._shared, f"drainer-{queue.name}"), partial(roles.drain, queue=queue))
            for queue in queues
        ]
        await self._operate("counting messages", partial(self._wait_until_empty, queues=queues), 2 * TIMEOUT_MS)
        self._shared.is_draining = False
        return await self._join(drainers, "draining") and not self._reported["sqs-stuck"]

    async def _wait_until_empty(self, client: SqsClient, queues: Sequence[Queue]) -> None:
        """A message may be on its way from one queue to another, so all must be empty twice in a row."""
        deadline_ms, empty_count = client.now_ms + TIMEOUT_MS, 0
        while empty_count < 2:
            await client.process.clock.sleep_ms(POLL_MS)
            found = [one for queue in queues for one in await roles.leftovers(client, queue)]
            empty_count = 0 if found else empty_count + 1
            if found and client.now_ms > deadline_ms:
                for detail in found:
                    self._report("sqs-stuck", detail)
                return
