"""`queue-check`: waits until a queue is empty, and records the outcomes of records that were never accepted.

The workers go on meanwhile. Whether each record ended in one way, the checker says.
"""

from __future__ import annotations

from typing import Any, ClassVar

from chaos.workloads.worker import Options, Positive, Worker
from logcluster.client.admin.queue_descriptions import QueueFacts
from logcluster.client.client import Client
from logcluster_sim.recording.records import key_of

LOOK_MS = 200
LEFT_SHOWN = 10


class QueueCheckOptions(Options, frozen=True, kw_only=True):
    """Options of `queue-check`. `records_min`: so many must have ended, so that a run that did nothing is none."""

    group: str = "workers"
    topic: str = "flights"
    failure_count_limit: Positive = 4
    records_min: Positive = 1_000
    timeout_ms: Positive = 120_000


class QueueCheckWorker(Worker):
    """Waits until a queue is empty, and records the outcomes of records that were never accepted."""

    options_type: ClassVar[type[Options]] = QueueCheckOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._voice = self.voice()
        self._deadline_ms = self.clock.monotonic_ms() + self.options.timeout_ms

    @property
    def options(self) -> QueueCheckOptions:
        options = self._common
        assert isinstance(options, QueueCheckOptions)
        return options

    async def work(self, client: Client) -> None:
        options = self.options
        facts = await client.admin.queues.describe(options.group)
        while not self._is_done(facts) and not self.is_over and self.clock.monotonic_ms() < self._deadline_ms:
            await self.rest(LOOK_MS)
            facts = await client.admin.queues.describe(options.group)
        left = await client.admin.queues.peek(options.group, options.topic, limit=LEFT_SHOWN) if facts.depth else []
        value: dict[str, dict[str, list[Any] | int]] = {
            key_of(item.topic, item.partition): {"end": item.end_offset, "left": [], "ended": []}
            for item in facts.partitions
        }
        for queued in left:
            self._add(value, "left", queued.record.partition, queued.record.offset)
        async for letter in client.dead_letters.read(options.group):
            history = letter.history
            self._add(value, "ended", history.partition, [history.offset, history.reason, history.failure_count])
        mark = self._voice.invoke(
            "queue_state", {}, group=options.group, failure_count_limit=options.failure_count_limit
        )
        self._voice.ok(mark, value)
        if not self._is_done(facts):
            self.exit_code = 1
        self.is_complete = True

    def _add(self, value: dict[str, dict[str, Any]], name: str, partition: int, what: object) -> None:
        value[key_of(self.options.topic, partition)][name].append(what)

    def _is_done(self, facts: QueueFacts) -> bool:
        ended = sum(item.end_offset for item in facts.partitions)
        return not facts.failures and not facts.depth and ended >= self.options.records_min
