"""Queue workers that take records, process them, and may or may not settle them. They leave, crash and return.

Deliveries and settlements are recorded in the history for the checker. At the end, workers drain the queue without
delays, and the driver records the outcome of each record that was not accepted.
"""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal

from logcluster.client.client import Client
from logcluster.client.queue.delivery import Delivery
from logcluster.client.queue.queue import Queue
from logcluster.node.components.queues import Queues as QueuesComponent
from logcluster.runtime.scope import TaskScope
from logcluster_sim.clock import EPOCH_MS
from logcluster_sim.recording.queueing import JobRecorder
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.queue_options import QueueOptions, QueueWorkerOptions

if TYPE_CHECKING:
    from logcluster.broker.queues.partition_driver import QueuePartitionDriver
    from logcluster.client.redrive.values import DeadLetter
    from logcluster.core.queues.queue_partition import QueuePartitionState
    from logcluster_sim.invariants.queues import Queues
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

POLL_MS: Final = 200
HURRIED_RECORDS_MAX: Final = 500
RELEASE_DELAYS_MS: Final = (None, None, 0, 50, 700)
LATE_MS: Final = 2_000
"""Longer than any delay that workers or the policy ask for."""


@dataclass(slots=True)
class QueueBook:
    """The state that the queue's workers share. `is_configured` is set once the group has its settings."""

    options: QueueOptions
    is_configured: bool = False


class QueueActor(Actor):
    """One worker."""

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        rng: random.Random,
        options: QueueWorkerOptions,
        book: QueueBook,
    ) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options
        self._book = book
        self.is_hurrying = False
        """Nothing fails any more, and nobody idles."""

    def begin(self) -> None:
        self._job_recorder = JobRecorder(
            self.voice(), self._book.options.group, is_ordered=self._book.options.is_ordered
        )

    async def work(self, client: Client, process: Process) -> None:
        book = self._book
        if not book.is_configured:
            await client.admin.alter_group_config(book.options.group, book.options.config)
            book.is_configured = True
        ordered: Literal["key"] | None = "key" if book.options.is_ordered else None
        queue = client.queue(
            book.options.topic, group=book.options.group, ordered=ordered, prefetch=self._options.prefetch
        )
        queue._options = replace(queue._options, max_wait_ms=POLL_MS)
        async with queue:
            try:
                async with TaskScope(self.name, on_fault=self.note_fault) as scope:
                    await self._take(queue, process, scope)
                    while scope.task_count:
                        await process.clock.sleep_ms(5)
            finally:
                self.look_at(queue._scope)

    async def _take(self, queue: Queue, process: Process, scope: TaskScope) -> None:
        rounds = self.rng.randint(1, self._options.reads_max)
        is_last = self.is_hurrying
        # Who begins to hurry leaves first, and so gives back what was kept.
        while not self.is_stopping and (is_last or (rounds > 0 and not self.is_hurrying)):
            rounds -= 1
            count_max = HURRIED_RECORDS_MAX if is_last else self._options.records_per_read_max
            deliveries = await queue.read(count_max, timeout_ms=POLL_MS)
            self._job_recorder.delivered(queue.session_id, deliveries)
            for delivery in deliveries:
                scope.spawn(self._handle(queue.session_id, delivery, process), name=f"job-{delivery.offset}")
            while scope.task_count >= count_max:
                await process.clock.sleep_ms(5)

    async def _handle(self, session: str, delivery: Delivery, process: Process) -> None:
        """Work on one record, and say how that ended."""
        options = self._options
        while True:
            outcome = self.pick_weighted(options.outcomes)
            if self.is_hurrying:
                outcome = "accept"
            else:
                await self.rest(process, self.rng.randint(0, options.handling_ms_max))
            if outcome == "keep":
                return
            delay_ms = self.rng.choice(RELEASE_DELAYS_MS) if outcome == "release" else None
            if not await self._job_recorder.settle(session, delivery, outcome, delay_ms=delay_ms) or outcome != "renew":
                return


class DeadLetterActor(Actor):
    """Reads the dead letters of the queue, once."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, group: str) -> None:
        super().__init__(world, ledger, rng, name)
        self._group = group
        self.letters: list[DeadLetter] = []

    async def work(self, client: Client, process: Process) -> None:
        self.letters = [letter async for letter in client.dead_letters.read(self._group)]
        self.is_stopping = True


class QueueEnd:
    """The unfinished records and final outcomes of the queue, according to the leaders of its partitions."""

    def __init__(self, world: World, ledger: Ledger, options: QueueOptions, queues: Queues) -> None:
        self._world = world
        self._ledger = ledger
        self._options = options
        self._queues = queues

    def remaining(self) -> float:
        """The number of offsets that are unread or unfinished, or infinity while a partition's queue is not loaded."""
        count = 0
        for state in self._ledger.topics[self._options.topic].keys:
            queue = self._leader_of(state.partition)
            if queue is None or queue.core is None:
                return math.inf
            count += max(0, queue.leadership.replica.last_stable_offset - queue.core.read_offset)
            count += len(_unfinished(queue.core))
        return count

    def retry_late(self) -> None:
        """Do as an operator does when clocks were wrong: let records come whose time is far ahead."""
        wall_ms = EPOCH_MS + self._world.now_ms
        for state in self._ledger.topics[self._options.topic].keys:
            queue = self._leader_of(state.partition)
            if queue is None or queue.core is None:
                continue
            late = [offset for offset, time_ms in queue.core._backlog.delayed.items() if time_ms > wall_ms + LATE_MS]
            if late:
                self._ledger.count("queue-retry", "ok")
                queue.decide(late, "retry", lambda _refused, _error: None)

    def note(self, voice: Voice, letters: Sequence[DeadLetter]) -> None:
        """Write down what became of the records: dropped ones as the leaders know, the others as their letters say."""
        value: dict[str, dict[str, object]] = {}
        for state in self._ledger.topics[self._options.topic].keys:
            queue = self._leader_of(state.partition)
            if queue is None or queue.core is None:
                continue
            ended: list[list[object]] = [
                [letter.history.offset, letter.history.reason, letter.history.failure_count]
                for letter in letters
                if (letter.history.topic, letter.history.partition) == (self._options.topic, state.partition)
            ]
            if self._options.is_dropping:
                ended += [[offset, "dropped", 0] for offset in sorted(self._queues.ended(queue.name))]
            value[state.key] = {"end": queue.core.read_offset, "left": _unfinished(queue.core), "ended": ended}
        mark = voice.invoke(
            "queue_state", {}, group=self._options.group, failure_count_limit=self._options.failure_count_limit
        )
        voice.ok(mark, value)

    def _leader_of(self, partition: int) -> QueuePartitionDriver | None:
        """The queue at the newest leader."""
        nodes = [machine.node for machine in self._world.nodes.values() if machine.node is not None]
        components = [node.components.find(QueuesComponent) for node in nodes]
        groups = [component.host.awake(self._options.group) for component in components if component is not None]
        found = [
            queue
            for group in groups
            if group is not None
            for queue in group.queues.values()
            if (queue.topic, queue.name.partition) == (self._options.topic, partition) and not queue.is_over
        ]
        return max(found, key=lambda queue: queue.leadership.leader_epoch, default=None)


def _unfinished(core: QueuePartitionState) -> list[int]:
    """Those on their way to the dead letters, too."""
    return core.unfinished(0, 1 << 30)
