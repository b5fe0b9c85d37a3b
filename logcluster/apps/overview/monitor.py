"""Samples a cluster continuously, so that any number of readers get its latest state without a request."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.baseline import Baseline
from logcluster.apps.overview.health import not_responding
from logcluster.apps.overview.history import History
from logcluster.apps.overview.refresh import is_denial
from logcluster.apps.overview.sampling import ANSWER_TIMEOUT_MS_MAX, GROUPS_PER_SAMPLE, Sampler
from logcluster.apps.overview.steps import with_pauses
from logcluster.apps.overview.view import compare_in_steps
from logcluster.model.errors import AuthenticationFailed, LogClusterError, RequestTimedOut
from logcluster.rpc.credentials import is_refused_password
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.apps.overview.cluster_checks import Check
    from logcluster.apps.overview.node_pages import NodePages
    from logcluster.apps.overview.rows import View
    from logcluster.apps.overview.snapshot import GroupSnapshot, Snapshot
    from logcluster.client.client import Client
    from logcluster.runtime.clock import Clock

INTERVAL_MS: Final = 5_000
IDLE_INTERVAL_MS: Final = 30_000
"""Applies when nobody has called `latest` for `WATCHED_MS`."""
INTERVAL_MS_MAX: Final = 60_000
FIRST_INTERVAL_MS: Final = 1_000
"""Rates need a second sample."""
PAUSE_MS_MIN: Final = 100
"""Between samples, however often `invalidate` is called."""
WATCHED_MS: Final = 60_000
REPLICAS_PER_MS: Final = 2
"""The cost of a scrape grows with the number of replicas, and the interval with it."""
WORK_FACTOR: Final = 20
"""Evaluating samples may take one part in this many of the time."""
MS_PER_GROUP: Final = 1_000
"""The lag of a group costs the brokers about 5 ms, so one group a second costs 0.5 % of a core."""
GROUPS_AFTER_CHANGE: Final = 30
COSTLY_EVERY_MS: Final = 14_000
"""Every third sample. A scrape costs a broker about 15 ms."""
METADATA_TIMEOUT_MS: Final = 3_000
QUICK_WAIT_MS: Final = 700
"""How long a sample that somebody is waiting for waits for slow brokers."""
FIRST_WAIT_MS_MAX: Final = 8_000
FRESH_WAIT_MS_MAX: Final = 1_500
RATE_WINDOW_MS: Final = 4_000
GROUP_WINDOW_MS: Final = 14_000
"""Longer than the interval at which consumers usually commit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The latest known state of a cluster."""

    time_ms: int
    """When the snapshot was taken, in milliseconds since 1970."""
    snapshot: Snapshot
    view: View
    checks: tuple[Check, ...]
    """The health of the cluster. If `error` is set, this is the one check that reports it."""
    error: LogClusterError | None = None
    """Why the latest sample failed, which makes this observation stale."""
    earlier_groups: tuple[GroupSnapshot, ...] = ()
    """The readings with which those of the snapshot were compared."""


def interval_ms(*, is_watched: bool, replica_count: int, work_ms: int) -> int:
    """Return the time between samples, given how long the evaluation of the latest one took."""
    base_ms = INTERVAL_MS if is_watched else IDLE_INTERVAL_MS
    return min(INTERVAL_MS_MAX, max(base_ms, replica_count // REPLICAS_PER_MS, WORK_FACTOR * work_ms))


class Monitor:
    """Keeps the latest observation of a cluster, and its history. It sees what the client's user may see.

    Args:
        pages: The HTTP client that fetches the brokers' metrics.
    """

    def __init__(self, client: Client, clock: Clock, *, pages: NodePages | None = None) -> None:
        self._clock = clock
        self._sampler = Sampler(
            client, clock, timeout_ms=ANSWER_TIMEOUT_MS_MAX, pages=pages, costly_every_ms=COSTLY_EVERY_MS
        )
        self._baseline = Baseline(window_ms=RATE_WINDOW_MS, group_window_ms=GROUP_WINDOW_MS)
        self._observation: Observation | None = None
        self._error: LogClusterError | None = None
        self._wanted = 1
        """Counts invalidations."""
        self._sampled = 0
        """The value of `_wanted` at the start of the latest finished sample."""
        self._fresh_by_ms = 0
        self._read_ms = clock.monotonic_ms()
        self._sample_count = 0
        self._work_ms = 0
        self._wake = asyncio.Event()
        self._published = asyncio.Event()
        self.history = History()

    async def run(self) -> None:
        """Take samples until canceled. Call it once."""
        started_ms = self._clock.monotonic_ms()
        async with self._sampler, TaskScope("monitor") as scope:
            while True:
                previous_ms, started_ms, wanted = started_ms, self._clock.monotonic_ms(), self._wanted
                work = self._sample(is_awaited=wanted > self._sampled, elapsed_ms=started_ms - previous_ms)
                await asyncio.wait([task := scope.spawn(work, name="sample")])
                if task.exception() is not None:  # a bug, which the scope logs; old facts must not pass for new ones
                    self._fail(LogClusterError("the sample could not be evaluated", hint="see the console's log"))
                self._sampled = wanted
                self._published.set()
                await self._clock.sleep_ms(PAUSE_MS_MIN)
                while self._wanted == wanted and (left_ms := self._due_ms(started_ms) - self._clock.monotonic_ms()) > 0:
                    self._wake.clear()
                    await _wait(self._wake, left_ms)

    async def latest(self) -> Observation:
        """Return the latest observation. Waits only for the first one, and briefly after `invalidate`.

        Raises:
            LogClusterError: No sample has succeeded yet, or the cluster no longer accepts the user.
        """
        now_ms, wanted = self._clock.monotonic_ms(), self._wanted
        if now_ms - self._read_ms >= WATCHED_MS:
            self._wake.set()
        self._read_ms = now_ms
        await self._until(lambda: self._sampled > 0, now_ms + FIRST_WAIT_MS_MAX)
        await self._until(lambda: self._sampled >= wanted, self._fresh_by_ms)
        if self._observation is None:
            raise copy(self._error) if self._error else RequestTimedOut("the cluster has not responded yet")
        return self._observation

    def invalidate(self) -> None:
        """Take a sample now, because the cluster has been changed."""
        self._wanted += 1
        self._fresh_by_ms = self._clock.monotonic_ms() + FRESH_WAIT_MS_MAX
        self._sampler.invalidate()
        self._wake.set()

    async def _until(self, is_done: Callable[[], bool], deadline_ms: int) -> None:
        while not is_done() and (left_ms := deadline_ms - self._clock.monotonic_ms()) > 0:
            self._published.clear()
            await _wait(self._published, left_ms)

    def _due_ms(self, started_ms: int) -> int:
        if _is_refusal(self._error):
            return started_ms + INTERVAL_MS_MAX  # each attempt is a failed login in the audit log
        if self._sample_count == 1 and self._error is None:
            return started_ms + FIRST_INTERVAL_MS
        return started_ms + interval_ms(
            is_watched=self._clock.monotonic_ms() - self._read_ms < WATCHED_MS,
            replica_count=self._sampler.replica_count,
            work_ms=self._work_ms,
        )

    async def _sample(self, *, is_awaited: bool, elapsed_ms: int) -> None:
        clock = self._clock
        group_count = max(
            GROUPS_AFTER_CHANGE if is_awaited else INTERVAL_MS // MS_PER_GROUP,
            min(GROUPS_PER_SAMPLE, elapsed_ms // MS_PER_GROUP),
        )
        try:
            snapshot = await self._sampler.sample(
                wait_ms=QUICK_WAIT_MS if is_awaited else None,
                metadata_timeout_ms=METADATA_TIMEOUT_MS,
                group_count=group_count,
            )
        except LogClusterError as error:
            self._fail(error)
            return
        except TimeoutError:
            self._fail(RequestTimedOut(f"no broker responded within {METADATA_TIMEOUT_MS // 1000} s"))
            return
        started_ms = clock.monotonic_ms()
        before = await with_pauses(self._baseline.advance(snapshot), clock)
        view = await with_pauses(compare_in_steps(before, snapshot), clock)
        if self._sample_count:  # the first sample has no rates
            await with_pauses(self.history.record(snapshot, view), clock)
        self._work_ms = clock.monotonic_ms() - started_ms
        self._sample_count += 1
        self._error = None
        self._observation = Observation(
            time_ms=snapshot.time_ms, snapshot=snapshot, view=view, checks=view.checks, earlier_groups=before.groups
        )

    def _fail(self, error: LogClusterError) -> None:
        self._error = error
        self.history.record_gap(self._clock.monotonic_ms())
        if _is_refusal(error):
            self._observation = None
        elif self._observation is not None:
            self._observation = replace(self._observation, error=error, checks=(not_responding(error.message),))


def _is_refusal(error: LogClusterError | None) -> bool:
    return isinstance(error, AuthenticationFailed) or is_refused_password(error) or is_denial(error)


async def _wait(event: asyncio.Event, timeout_ms: int) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1000):
            await event.wait()
