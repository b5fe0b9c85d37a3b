"""Computes how long to throttle callers that exceed their quotas on this broker.

Normally the request is still served, and the response contains the time to wait before the next one (KIP-219). Nodes
are never throttled. In a cluster without quotas, the only cost is checking one flag.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeVar

from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.rights.quotas import Meter, QuotaMeters
from logcluster.model.caller import Caller
from logcluster.model.errors import Overloaded
from logcluster.model.rights import (
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    STORAGE_BYTES,
)
from logcluster.runtime.clock import Clock
from logcluster.runtime.cpu_time import CpuTimer
from logcluster.runtime.processor import IdleProcessor, Processor

Result = TypeVar("Result")
PRODUCE_WAIT_MS_MAX: Final = 30_000
"""A producer with a longer throttle time is refused, because it is not waiting as it was told to."""
HOLD_MS_MAX: Final = 10_000
"""The longest delay of a response to a client that is over quota and does not throttle itself."""
FETCH_HOLD_MS_MAX: Final = 500
"""The longest delay of the empty response to a consumer that fetches while it is throttled."""
REQUEST_WAIT_MS_MAX: Final = 1_000
"""The longest throttle time for request time, as in Kafka, because heartbeats must get through."""
CONNECTION_WAIT_MS_MAX: Final = 10_000
"""A connection that would have to wait longer is refused, because it occupies a slot meanwhile."""


class FetchAllowance(NamedTuple):
    """The limit for a fetch. If `throttle_ms` is set, it returns no records and the caller should wait that long."""

    size_bytes_max: int
    wait_ms_max: int
    throttle_ms: int = 0


class Quotas:
    """Measures the usage of this broker's callers. It is a `MetadataPublisher`, to follow quota changes."""

    def __init__(self, *, clock: Clock, processor: Processor | None = None) -> None:
        self._clock = clock
        self.processor = processor or IdleProcessor()
        self._meters = QuotaMeters()
        self._quotas: object = None
        self.is_on = False
        """There are quotas of what is measured here."""
        self.is_timing = False
        """There are quotas of the event loop's time, too: have requests answered by `answer`."""
        self.is_refusing = False
        """Somebody may have brought far too much: ask `producing` before more is taken."""
        self._refusing_until_ms = 0
        self.throttled_ms: Counter[str] = Counter()
        """What callers were told to wait, by the name of the quota."""

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take the quotas that hold now."""
        quotas = image.rights.quotas
        if quotas is not self._quotas:
            self._quotas = quotas
            self._meters.change(quotas)
            names = {name for values in quotas.values() for name in values}
            self.is_on = bool(names - {STORAGE_BYTES})
            self.is_timing = REQUEST_PERCENTAGE in names

    def producing(self, caller: Caller) -> None:
        """The caller brings records.

        Raises:
            Overloaded: it has brought far too much already; `retry_after_ms` says when to come again.
        """
        if not self.is_refusing:
            return
        now_ms = self._clock.monotonic_ms()
        self.is_refusing = now_ms < self._refusing_until_ms
        meter = self._meters.of(caller, now_ms).produced
        if meter is not None and (wait_ms := meter.wait_ms(now_ms)) > PRODUCE_WAIT_MS_MAX:
            raise Overloaded(
                f"{caller.principal} exceeded the `{PRODUCER_BYTE_RATE}` quota of {meter.rate:g} bytes per second",
                hint=f"try again in {wait_ms} ms",
                retry_after_ms=wait_ms,
            )

    def producer_rate(self, caller: Caller) -> float:
        """Return the caller's `producer_byte_rate`, which is infinite if it has none."""
        meter = self._meters.of(caller, self._clock.monotonic_ms()).produced if self.is_on else None
        return math.inf if meter is None else meter.rate

    def producer_wait_ms(self, caller: Caller) -> int:
        """Return for how long the caller should send no records."""
        now_ms = self._clock.monotonic_ms()
        meter = self._meters.of(caller, now_ms).produced if self.is_on else None
        return 0 if meter is None else meter.wait_ms(now_ms)

    def produced(self, caller: Caller, size_bytes: int) -> int:
        """The caller has brought so many bytes of records, for topics that are not the cluster's own.

        Returns:
            For how many milliseconds it is to bring no more.
        """
        if not self.is_on:
            return 0
        now_ms = self._clock.monotonic_ms()
        meter = (self._meters.known.get(caller) or self._meters.of(caller, now_ms)).produced
        if meter is None or not (wait_ms := meter.take(size_bytes, now_ms)):
            return 0
        self.throttled_ms[PRODUCER_BYTE_RATE] += wait_ms
        if wait_ms > PRODUCE_WAIT_MS_MAX:
            self.is_refusing = True
            self._refusing_until_ms = max(self._refusing_until_ms, now_ms + wait_ms)
        return wait_ms

    def fetched(self, caller: Caller, size_bytes: int) -> int:
        """As `produced`, for records that the caller gets."""
        if not self.is_on:
            return 0
        now_ms = self._clock.monotonic_ms()
        return self._take(CONSUMER_BYTE_RATE, self._meters.of(caller, now_ms).fetched, size_bytes, now_ms)

    async def fetching(self, caller: Caller, size_bytes_max: int, wait_ms_max: int) -> FetchAllowance:
        """Admit a request for records, of any protocol. A caller that is over its quota waits here for a while.

        A response has at most one second's worth, so that records arrive steadily.
        Cancellation: atomic.
        """
        now_ms = self._clock.monotonic_ms()
        meter = self._meters.of(caller, now_ms).fetched if self.is_on else None
        if meter is None:
            return FetchAllowance(size_bytes_max, wait_ms_max)
        size_bytes_max = max(1, min(size_bytes_max, int(meter.rate)))
        if not (wait_ms := meter.wait_ms(now_ms)):
            return FetchAllowance(size_bytes_max, wait_ms_max)
        await self._clock.sleep_ms(min(wait_ms, FETCH_HOLD_MS_MAX))
        return FetchAllowance(size_bytes_max, 0, meter.wait_ms(self._clock.monotonic_ms()))

    def browsing(self, caller: Caller) -> None:
        """The caller asks for records with a request that cannot be throttled by an empty response.

        Raises:
            Overloaded: it is over its quota; `retry_after_ms` says when to retry.
        """
        if not self.is_on:
            return
        now_ms = self._clock.monotonic_ms()
        meter = self._meters.of(caller, now_ms).fetched
        if meter is not None and (wait_ms := meter.wait_ms(now_ms)):
            raise Overloaded(
                f"{caller.principal} exceeded the `{CONSUMER_BYTE_RATE}` quota of {meter.rate:g} bytes per second",
                hint=f"try again in {wait_ms} ms",
                retry_after_ms=wait_ms,
            )

    def requested(self, caller: Caller, seconds: float) -> int:
        """A request of the caller has kept the event loop busy for so long.

        Returns:
            For how many milliseconds it is to ask for nothing, at most `REQUEST_WAIT_MS_MAX`.
        """
        if not self.is_on:
            return 0
        now_ms = self._clock.monotonic_ms()
        meter = self._meters.of(caller, now_ms).requested
        return min(self._take(REQUEST_PERCENTAGE, meter, 100 * seconds, now_ms), REQUEST_WAIT_MS_MAX)

    async def answer(
        self, caller: Caller, work: Awaitable[Result], time_remaining_s: Callable[[], float | None]
    ) -> Result:
        """Do the work of a request and count its time; the answer comes later to who has taken more than his share.

        Args:
            time_remaining_s: until the caller gives up; None: it does not.
        Cancellation: that of the work.
        """
        worked = CpuTimer(work, self.processor)
        result = await worked
        wait_ms = self.requested(caller, worked.seconds)
        if wait_ms:
            await self.hold(wait_ms, time_remaining_s())
        return result

    def hold_ms(self, wait_ms: int, deadline_ms: int) -> int:
        """For how long to hold an answer back that the caller expects before the deadline."""
        return max(0, min(wait_ms, HOLD_MS_MAX, (deadline_ms - self._clock.monotonic_ms()) // 2))

    async def hold(self, wait_ms: int, time_remaining_s: float | None) -> None:
        """Hold an answer back for so long, but not until the caller gives up."""
        if wait_ms:
            patience_ms = HOLD_MS_MAX if time_remaining_s is None else min(HOLD_MS_MAX, int(500 * time_remaining_s))
            await self._clock.sleep_ms(min(wait_ms, patience_ms))

    def changing(self, caller: Caller, count: int) -> None:
        """The caller is about to create or delete so many partitions.

        Raises:
            Overloaded: it has changed too much already; `retry_after_ms` says when to come again. Nothing is counted.
        """
        if not self.is_on:
            return
        now_ms = self._clock.monotonic_ms()
        meter = self._meters.of(caller, now_ms).changed
        if meter is None:
            return
        wait_ms = meter.wait_ms(now_ms)
        if wait_ms:
            self.throttled_ms[CONTROLLER_MUTATION_RATE] += wait_ms
            raise Overloaded(
                f"{caller.principal} exceeded the `{CONTROLLER_MUTATION_RATE}` quota of {meter.rate:g} partitions per "
                "second",
                hint=f"try again in {wait_ms} ms",
                retry_after_ms=wait_ms,
            )
        meter.take(count, now_ms)

    def connected(self, address: str) -> int:
        """Somebody has connected from this address.

        Returns:
            For how many milliseconds nothing is to be read from the connection, at most `CONNECTION_WAIT_MS_MAX`.

        Raises:
            Overloaded: too many wait already: hang up. This one is not counted.
        """
        if not self.is_on:
            return 0
        now_ms = self._clock.monotonic_ms()
        meter = self._meters.of_address(address, now_ms)
        if meter is None:
            return 0
        wait_ms = meter.wait_ms(now_ms)
        if wait_ms > CONNECTION_WAIT_MS_MAX:
            raise Overloaded(
                f"{address} exceeded the `{CONNECTION_CREATION_RATE}` quota of {meter.rate:g} connections per second",
                hint=f"reuse connections; try again in {wait_ms} ms",
                retry_after_ms=wait_ms,
            )
        return min(self._take(CONNECTION_CREATION_RATE, meter, 1, now_ms), CONNECTION_WAIT_MS_MAX)

    def _take(self, name: str, meter: Meter | None, amount: float, now_ms: int) -> int:
        if meter is None:
            return 0
        wait_ms = meter.take(amount, now_ms)
        if wait_ms:
            self.throttled_ms[name] += wait_ms
        return wait_ms
