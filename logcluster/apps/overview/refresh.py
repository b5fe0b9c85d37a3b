"""Keeps the latest answers to recurring requests, and decides when to repeat them.

Requests run in the background, so a slow or unresponsive broker delays only the facts that depend on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from logcluster.model.errors import LogClusterError, RequestTimedOut
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.runtime.clock import Clock


DENIED_PAUSE_MS: Final = 15 * 60 * 1000
"""How long a denied request is not repeated. Each denial is an event in the broker's audit log."""
FAILED_PAUSE_MS_MAX: Final = 10_000
CONCURRENT_REQUESTS: Final = 8
UNKNOWN_PER_ROUND: Final = 100
"""How many names that were never asked about are added to one round."""
BUSY_WEIGHT: Final = 4
"""How much more often a busy group or queue is asked about than an idle one."""


def is_denial(error: BaseException | None) -> bool:
    """Return whether the caller lacks a permission."""
    return type(error).__name__.endswith("AuthorizationFailed")


@dataclass(frozen=True, slots=True)
class Reading[Value]:
    """The outcome of a request: a value or an error, and the monotonic time at which it arrived."""

    at_ms: int
    value: Value | None = None
    error: LogClusterError | None = None


async def read[Value](ask: Callable[[], Awaitable[Value]], clock: Clock, *, timeout_ms: int) -> Reading[Value]:
    """Make a request, and return its result or its failure."""
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            value = await ask()
    except LogClusterError as error:
        return Reading(clock.monotonic_ms(), error=error)
    except TimeoutError:
        return Reading(clock.monotonic_ms(), error=RequestTimedOut(f"no response within {timeout_ms / 1000:g} s"))
    return Reading(clock.monotonic_ms(), value)


class Fact[Value]:
    """The latest answer to one request.

    Attributes:
        value: The latest successful answer. It is kept after a failure, except after a denial.
        error: Why the latest request failed, or None.
        cost_ms: How long the latest successful request took.
        task: The request in progress, or the last one.
    """

    def __init__(self, scope: TaskScope, clock: Clock, *, timeout_ms: int) -> None:
        self._scope = scope
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._finished_ms: int | None = None
        self._version: object = None
        self._is_expired = False
        self.value: Value | None = None
        self.error: LogClusterError | None = None
        self.cost_ms = 0
        self.task: asyncio.Task[None] | None = None

    @property
    def current(self) -> Value | None:
        """The value, unless the latest request failed."""
        return self.value if self.error is None else None

    async def settled(self) -> None:
        """Wait for the request in progress, if any."""
        if self.task is not None:
            await asyncio.wait([self.task])

    def expire(self) -> None:
        """Make the request due. One that is in progress is repeated, because its answer may predate a change."""
        self._is_expired = True

    def forget(self) -> None:
        """Drop the answer, also a denial."""
        self.value = self.error = self._finished_ms = None

    def refresh(
        self, ask: Callable[[], Awaitable[Value]], *, every_ms: int = 0, version: object = None, changed_ms: int = 0
    ) -> None:
        """Start the request if it is due and not in progress.

        Args:
            every_ms: The age at which the answer is due.
            version: A value on which the answer depends.
            changed_ms: The age at which the answer is due if `version` has changed.
        """
        if self.task is not None and not self.task.done():
            return
        if self._is_due(every_ms if version == self._version else min(every_ms, changed_ms)):
            self._version = version
            self.task = self._scope.spawn(self._ask(ask), name="fact")

    def _is_due(self, every_ms: int) -> bool:
        if self._finished_ms is None:
            return True
        age_ms = self._clock.monotonic_ms() - self._finished_ms
        if is_denial(self.error):
            return age_ms >= DENIED_PAUSE_MS
        return self._is_expired or age_ms >= (every_ms if self.error is None else min(every_ms, FAILED_PAUSE_MS_MAX))

    async def _ask(self, ask: Callable[[], Awaitable[Value]]) -> None:
        while True:
            self._is_expired = False
            started_ms = self._clock.monotonic_ms()
            reading = await read(ask, self._clock, timeout_ms=self._timeout_ms)
            self.error, self._finished_ms = reading.error, reading.at_ms
            if reading.error is None:
                self.value, self.cost_ms = reading.value, reading.at_ms - started_ms
            elif is_denial(reading.error):
                self.value = None
            if not self._is_expired or reading.error is not None:
                return


class Rotation[Value]:
    """The latest answers to one request for each of many names. A round asks about those that have waited longest.

    Args:
        is_busy: Whether an answer is likely to change soon.
    """

    def __init__(
        self,
        ask: Callable[[str], Awaitable[Value]],
        clock: Clock,
        *,
        timeout_ms: int,
        is_busy: Callable[[Value], bool] = lambda _value: False,
    ) -> None:
        self._ask = ask
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._is_busy = is_busy
        self._readings: dict[str, Reading[Value]] = {}

    @property
    def readings(self) -> Mapping[str, Reading[Value]]:
        """The latest outcome for each name that has been asked about."""
        return self._readings

    def forget_denials(self) -> None:
        """Ask again about the names that were denied."""
        self._readings = {name: one for name, one in self._readings.items() if not is_denial(one.error)}

    async def run_round(self, names: Collection[str], count: int, *, every_ms: int = 0) -> None:
        """Forget all other names, and ask about new ones and about `count` whose answers are `every_ms` old."""
        self._readings = {name: self._readings[name] for name in names if name in self._readings}
        chosen = self._choose(names, count, every_ms)
        pending = iter(chosen)

        async def work() -> None:
            for name in pending:
                reading = await read(lambda: self._ask(name), self._clock, timeout_ms=self._timeout_ms)  # noqa: B023
                self._readings[name] = reading

        async with TaskScope("rotation") as scope:
            for task in [scope.spawn(work(), name="ask") for _ in chosen[:CONCURRENT_REQUESTS]]:
                await task

    def _choose(self, names: Collection[str], count: int, every_ms: int) -> list[str]:
        now_ms = self._clock.monotonic_ms()
        urgency = {}
        for name, reading in self._readings.items():
            age_ms = now_ms - reading.at_ms
            if age_ms >= (DENIED_PAUSE_MS if is_denial(reading.error) else every_ms):
                is_busy = reading.value is None or self._is_busy(reading.value)
                urgency[name] = age_ms * (BUSY_WEIGHT if is_busy else 1)
        unknown = [name for name in names if name not in self._readings]
        return unknown[:UNKNOWN_PER_ROUND] + sorted(urgency, key=urgency.__getitem__, reverse=True)[:count]
