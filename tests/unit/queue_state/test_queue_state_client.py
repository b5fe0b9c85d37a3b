"""Asking whoever keeps the state of a queue, when that is not sure, or another one by now."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from state_bench import change
from support.broker.coordinator_bench import in_virtual_time

from logcluster.broker.coordinators.queues.state_client import QueueStates
from logcluster.core.metadata.image import EMPTY
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    Disconnected,
    FencedQueueState,
    LogClusterError,
    NotCoordinator,
    RequestTimedOut,
)
from logcluster.model.ids import TopicId
from logcluster.model.queues import QueuePartitionKey, StoredQueue
from logcluster_sim.clock import SimulatedClock

QUEUE = QueuePartitionKey("workers", TopicId(b"o" * 16), 0)


class Keeper:
    """This broker keeps the state; it answers as it is told, and at last that all is done.

    Attributes:
        asked: how long each try may take.
    """

    def __init__(self, *answers: LogClusterError) -> None:
        self.answers = list(answers)
        self.asked: list[int] = []

    async def write(self, *_: Any, timeout_ms: int) -> None:
        self.asked.append(timeout_ms)
        if self.answers:
            if isinstance(self.answers[0], RequestTimedOut):
                await asyncio.sleep(0.9 * timeout_ms / 1000)
            raise self.answers.pop(0)

    async def read(self, *_: Any, timeout_ms: int) -> StoredQueue:
        await self.write(timeout_ms=timeout_ms)
        return StoredQueue(version=1)

    async def ensure(self) -> None:
        """The topic is there."""

    def states(self) -> QueueStates:
        clock = SimulatedClock(asyncio.get_running_loop())
        place: Callable[[str], Any] = lambda _: SimpleNamespace(broker_id=1)  # noqa: E731
        topic: Any = SimpleNamespace(coordinator_of=place, ensure=self.ensure, name="__queue_state")
        local: Any = self
        channels: Any = None
        return QueueStates(topic, local=local, image=lambda: EMPTY, broker_id=1, channels=channels, clock=clock)


@in_virtual_time
async def test_it_asks_again_and_allows_more_time_after_a_timeout() -> None:
    keeper = Keeper(RequestTimedOut(), NotCoordinator(), CoordinatorNotAvailable())
    await keeper.states().write(QUEUE, 1, 2, change(1), timeout_ms=10_000)
    assert keeper.asked == [2_000, 4_000, 4_000, 4_000]


@in_virtual_time
async def test_a_refusal_is_definite_only_if_no_earlier_try_may_have_been_carried_out() -> None:
    with pytest.raises(FencedQueueState):
        await Keeper(NotCoordinator(), FencedQueueState()).states().write(QUEUE, 1, 2, change(1), timeout_ms=1_000)
    with pytest.raises(Disconnected) as caught:
        await Keeper(RequestTimedOut(), FencedQueueState()).states().write(QUEUE, 1, 2, change(1), timeout_ms=1_000)
    assert not caught.value.definite
    keeper = Keeper(RequestTimedOut(), *[NotCoordinator() for _ in range(100)])
    with pytest.raises(Disconnected):
        await keeper.states().write(QUEUE, 1, 2, change(1), timeout_ms=1_000)
    keeper = Keeper(*[NotCoordinator() for _ in range(100)])
    with pytest.raises(NotCoordinator):
        await keeper.states().write(QUEUE, 1, 2, change(1), timeout_ms=1_000)


@in_virtual_time
async def test_a_change_that_is_written_in_part_is_no_definite_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    keeper = Keeper()
    refusals = iter([None, NotCoordinator()])

    async def write_ahead(*_: Any, timeout_ms: int) -> None:
        refusal = next(refusals, None)
        if refusal is not None:
            raise refusal

    monkeypatch.setattr("logcluster.core.coordinators.queues.parts.PART_SIZE_BYTES_MAX", 400)
    monkeypatch.setattr(keeper, "write_ahead", write_ahead, raising=False)
    large = change(1, removed=(1, 2, 3))
    await keeper.states().write(QUEUE, 1, 2, large, timeout_ms=1_000)
    refusals = iter([None, NotCoordinator()])
    with pytest.raises(Disconnected):
        await keeper.states().write(QUEUE, 1, 2, large, timeout_ms=1)
    refusals = iter([NotCoordinator()])
    with pytest.raises(NotCoordinator):
        await keeper.states().write(QUEUE, 1, 2, large, timeout_ms=1)
