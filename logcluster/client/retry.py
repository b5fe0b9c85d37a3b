"""Retries with jittered exponential backoff within a deadline, according to the flags of the error.

Producers, consumers and admin calls share one policy. Times are in milliseconds of the monotonic clock.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Final, Self

from logcluster.client.throttling import retry_after_ms
from logcluster.model.backoff import doubled_ms
from logcluster.model.errors import LogClusterError, RequestTimedOut, StorageQuotaExceeded
from logcluster.runtime.clock import Clock

STANDSTILL_MS_MIN: Final = 1_000
"""An attempt that ends so long after its time was not waited for: the event loop stood still."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """Back-off between attempts; short, because a new leader is usually elected within a few hundred ms."""

    backoff_ms: int = 20
    backoff_ms_max: int = 100

    def delay_ms(self, attempt: int, generator: random.Random) -> int:
        """Time to wait after failed attempt number `attempt`, counted from 1; jittered between half and full."""
        full = doubled_ms(self.backoff_ms, self.backoff_ms_max, times=max(attempt, 1) - 1)
        return max(1, full // 2 + generator.randrange(full - full // 2 + 1))


class AfterUnknownOutcome(LogClusterError):
    """A definite error that follows an attempt whose outcome is unknown."""

    code = 1098

    def __init__(self, error: LogClusterError) -> None:
        super().__init__(error.message)
        self.error = error


class Doubt:
    """Remembers whether an earlier attempt of a call may have been applied, although the last was rejected (P9).

    As a context manager, it turns a definite error into `RequestTimedOut` if such an attempt exists.

    Args:
        what: completes the message "it is unknown whether ...".
        hint: what the caller can do.
    """

    def __init__(self, what: str, *, hint: str = "") -> None:
        self.is_there = False
        self._what = what
        self._hint = {"hint": hint} if hint else {}

    def note(self, error: LogClusterError) -> None:
        """An attempt failed; for `on_failure`."""
        self.is_there = self.is_there or not error.definite

    def about(self, error: LogClusterError) -> LogClusterError:
        """What to tell the caller: the refusal, or that the outcome is unknown."""
        if not self.is_there or not error.definite:
            return error
        told = RequestTimedOut(f"it is unknown whether {self._what}; the retry failed: {error.message}", **self._hint)
        told.__cause__ = error
        return told

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if isinstance(error, LogClusterError) and (told := self.about(error)) is not error:
            raise told from error


def is_transient(error: LogClusterError) -> bool:
    """Whether to repeat a call within its timeout. A full limit is retriable, but only after room has been made."""
    return error.retriable and "limit" not in error.facts and not isinstance(error, StorageQuotaExceeded)


async def retry[Result](
    call: Callable[[int], Awaitable[Result]],
    *,
    clock: Clock,
    generator: random.Random,
    policy: RetryPolicy,
    timeout_ms: int,
    on_failure: Callable[[LogClusterError], None] | None = None,
    is_worth_it: Callable[[LogClusterError], bool] = lambda error: error.retriable,
) -> Result:
    """Call until it succeeds, `is_worth_it` says no, or `timeout_ms` is over.

    Time in which the event loop stood still does not count: nobody could hear an answer then.

    Args:
        call: one attempt, given the time that is left in ms; must be idempotent.
        on_failure: told of every failed attempt, before the wait.

    Raises:
        LogClusterError: what the last attempt raised.
    Cancellation: an attempt may have been applied.
    """
    deadline_ms = clock.monotonic_ms() + timeout_ms
    attempt = 0
    has_stood_still = False
    refusal: LogClusterError | None = None
    while True:
        attempt += 1
        started_ms = clock.monotonic_ms()
        left_ms = max(1, deadline_ms - started_ms)
        try:
            return await call(left_ms)
        except LogClusterError as error:
            if on_failure is not None:
                on_failure(error)
            late_ms = clock.monotonic_ms() - started_ms - left_ms
            if late_ms >= STANDSTILL_MS_MIN:
                # The attempt had none of its time, as far as anybody knows: once, it gets it again.
                deadline_ms += late_ms + (0 if has_stood_still else left_ms)
                has_stood_still = True
            delay_ms = max(policy.delay_ms(attempt, generator), retry_after_ms(error))
            if not is_worth_it(error) or clock.monotonic_ms() + delay_ms >= deadline_ms:
                if refusal is not None and left_ms <= policy.backoff_ms_max and isinstance(error, RequestTimedOut):
                    # This attempt had too little time to be refused too, and its error would hide the reason.
                    message = f"{error.message}; the previous attempt failed: {refusal.message}"
                    raise RequestTimedOut(message, hint=refusal.hint, **error.facts) from error
                raise
            refusal = error.with_traceback(None) if error.definite else None
        started_ms = clock.monotonic_ms()
        await clock.sleep_ms(delay_ms)
        late_ms = clock.monotonic_ms() - started_ms - delay_ms
        if late_ms >= STANDSTILL_MS_MIN:
            deadline_ms += late_ms
