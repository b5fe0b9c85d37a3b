"""Each ablation of queues takes its safeguard away: shown on one queue in one partition."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from support.sim.ablations_support import proves

from logcluster.broker.queues.state_writer import StateWriter
from logcluster.core.coordinators.queues.coordinator import QueueCoordinator
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.errors import FencedQueueState
from logcluster.model.queues import QueuePolicy, QueueProgress, QueueStateChange, StoredQueue


class Jobs:
    """Records with one key, and two workers; "a" has the first record."""

    def __init__(self) -> None:
        self.stored = StoredQueue()
        self.queue = self.load()
        self.write()
        self.queue.add([0, 1], [7, 7], next_offset=2)
        assert self.take("a") == [0]

    def load(self) -> QueuePartitionState:
        queue = QueuePartitionState(
            self.stored,
            policy=QueuePolicy(retry_delays_ms=(1_000,)),
            order="key",
            start_offset=0,
            end_offset=2,
            random=lambda: 0.0,
            now_ms=0,
        )
        queue.open_session("a")
        queue.open_session("b")
        return queue

    def write(self) -> QueueStateChange:
        change = self.queue.take_change()
        assert change is not None
        self.queue.on_written()
        return change

    def take(self, session: str) -> list[int]:
        return self.queue.acquire(session, 10, 0, 0).offsets

    def say(self, session: str, kind: Any, **more: Any) -> bool:
        """Settle the first record; whether that was accepted."""
        return not self.queue.settle(session, Settlement([0], 1, kind, **more), 0, 0)


def test_nobody_is_told_before_it_is_kept() -> None:
    def is_kept() -> bool:
        told: list[Any] = []
        parts: dict[str, Any] = dict.fromkeys(("queue", "states", "clock", "scope", "on_kept", "on_lost"))
        core: Any = SimpleNamespace(written_change=0)
        writer: Any = StateWriter(core, StoredQueue(), leader_epoch=1, **parts)
        writer.changed = lambda: None
        writer.when_kept(1, told.append)
        return not told

    proves("queue-answer-when-kept", is_kept)


def test_an_earlier_leader_writes_nothing() -> None:
    coordinator = QueueCoordinator(retention_ms=1_000)
    change = QueueStateChange(progress=QueueProgress(start_offset=1))

    def is_kept() -> bool:
        state = coordinator.new_entity("00-0/g")
        for leader_epoch in (1, 2):
            for record in coordinator.read(state, leader_epoch, 0, 0).records:
                state.replay(record)
        try:
            coordinator.write(state, 1, 2, change, 0, 0)
        except FencedQueueState:
            return True
        return False

    proves("queue-fencing", is_kept)


def test_a_worker_releases_only_what_it_has() -> None:
    proves("queue-lock-of-session", lambda: not Jobs().say("b", "release"))


def test_the_next_leader_refuses_an_accept_after_a_release() -> None:
    def is_kept() -> bool:
        jobs = Jobs()
        jobs.say("a", "release")
        change = jobs.write()
        jobs.stored = StoredQueue(progress=change.progress, records=change.records)
        jobs.queue = jobs.load()
        return not jobs.say("a", "accept")

    proves("queue-first-outcome", is_kept)


def test_a_failed_record_keeps_its_key() -> None:
    def is_kept() -> bool:
        jobs = Jobs()
        jobs.say("a", "release")
        jobs.write()
        return jobs.take("b") == []

    proves("queue-key-held-by-failed", is_kept)


def test_what_the_start_offset_passes_is_kept() -> None:
    def is_kept() -> bool:
        jobs = Jobs()
        jobs.say("a", "release")
        change = jobs.write()
        return change.progress.start_offset == 1 and [record.offset for record in change.records] == [0]

    proves("queue-history-kept", is_kept)


def test_nothing_makes_way_before_it_is_kept() -> None:
    def is_kept() -> bool:
        jobs = Jobs()
        jobs.say("a", "accept")
        assert jobs.queue.take_change() is not None
        return jobs.take("b") == []

    proves("queue-way-when-kept", is_kept)
