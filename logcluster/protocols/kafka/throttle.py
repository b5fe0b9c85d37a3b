"""Throttles a client that exceeds its quota, as specified by KIP-219.

The request is handled and its response is sent immediately. The response contains the throttle time, and the
broker processes no further requests of the connection for that long, whether or not the client honours it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from logcluster.broker.requests.quotas import PRODUCE_WAIT_MS_MAX, Quotas
from logcluster.model.caller import Caller
from logcluster.model.errors import Overloaded
from logcluster.protocols.kafka.codec.fetch import FETCH
from logcluster.protocols.kafka.requests import Api, Buffer

TIME: Final = Struct(">i")
TIME_MS_MAX: Final = 2**31 - 1


class Throttle:
    """The throttling state of one connection.

    Args:
        resume: called when the throttle time is over.

    Attributes:
        is_on: whether request processing is paused.
    """

    __slots__ = ("_due_ms", "_end_s", "_quotas", "_resume", "_timer", "is_on")

    def __init__(self, quotas: Quotas, resume: Callable[[], None]) -> None:
        self.is_on = False
        self._quotas = quotas
        self._resume = resume
        self._timer: asyncio.TimerHandle | None = None
        self._end_s = 0.0
        self._due_ms = 0

    def slow(self, time_ms: int) -> None:
        """Slow the client from now on, and say so in its next answer."""
        if time_ms <= 0:
            return
        self._due_ms = max(self._due_ms, time_ms)
        loop = asyncio.get_running_loop()
        end_s = loop.time() + time_ms / 1000
        if not self.is_on or end_s > self._end_s:
            self.end()
            self.is_on, self._end_s = True, end_s
            self._timer = loop.call_at(end_s, self._over)

    def received(self, caller: Caller, size_bytes: int) -> tuple[int, Overloaded | None]:
        """Count a Produce request; returns the throttle time for its response, and the error if it must be refused.

        A refused request is not counted.
        """
        try:
            self._quotas.producing(caller)
        except Overloaded as error:
            self.slow(PRODUCE_WAIT_MS_MAX)
            return PRODUCE_WAIT_MS_MAX, error
        time_ms = self._quotas.produced(caller, size_bytes)
        self.slow(time_ms)
        return min(time_ms, TIME_MS_MAX), None

    def worked(self, caller: Caller, seconds: float) -> None:
        """A request has kept the event loop busy for so long."""
        self.slow(self._quotas.requested(caller, seconds))

    def answered(
        self, api: Api, version: int, caller: Caller, answer: Sequence[Buffer], *, size_bytes: int
    ) -> Sequence[Buffer]:
        """An answer is about to leave; returns it with the time for which the client is slowed."""
        if api is FETCH:
            self.slow(self._quotas.fetched(caller, size_bytes))
        due_ms, self._due_ms = self._due_ms, 0
        if not due_ms or version < api.throttled_from:
            return answer
        return (TIME.pack(min(due_ms, TIME_MS_MAX)), memoryview(answer[0])[TIME.size :], *answer[1:])

    def delay(self, time_ms: int) -> None:
        """Delay the first request of a new connection."""
        self.slow(time_ms)
        self._due_ms = 0  # no answer tells of it

    def end(self) -> None:
        """Slow nobody any more."""
        self.is_on = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _over(self) -> None:
        self.end()
        self._resume()
