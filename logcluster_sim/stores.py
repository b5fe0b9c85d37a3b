"""A simulated node's disk work, which takes virtual time."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Final, TypeVar

from logcluster_sim.event_loop import CURRENT_PROCESS

Result = TypeVar("Result")

HUNG_POLL_S: Final = 0.5


class SimulatedDiskExecutor:
    """Implements `runtime.disk.DiskExecutor`. The work runs atomically at some point within a random latency.

    Args:
        latency_ms: returns the current bounds of the latency.
        is_hung: returns whether the disk hangs. Work does not start while it does.
    """

    def __init__(
        self,
        rng: random.Random,
        latency_ms: Callable[[], tuple[float, float]],
        is_hung: Callable[[], bool] = lambda: False,
    ) -> None:
        self._rng = rng
        self._latency_ms = latency_ms
        self._is_hung = is_hung

    async def run(self, work: Callable[[], Result]) -> Result:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[Result] = loop.create_future()
        total = self._rng.uniform(*self._latency_ms()) / 1000
        before = total * self._rng.random()

        def start() -> None:
            if self._is_hung():
                loop.call_later(HUNG_POLL_S, start)
                return
            # A caller that was cancelled does not stop the work, as with a real thread.
            process = CURRENT_PROCESS.get()
            process.is_beside_loop = True
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 - handed to the caller, whatever it is
                loop.call_later(total - before, _fail, answer, error)
            else:
                loop.call_later(total - before, _finish, answer, result)
            finally:
                process.is_beside_loop = False

        loop.call_later(before, start)
        return await answer

    def close(self) -> None:
        """Nothing to stop."""


def _finish[Result](answer: asyncio.Future[Result], result: Result) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail[Result](answer: asyncio.Future[Result], error: Exception) -> None:
    if not answer.done():
        answer.set_exception(error)
