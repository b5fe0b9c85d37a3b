"""The depths and rates of queues, as one user's requests have sampled them. Nothing is sampled in the background."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.apps.console.failures import is_denial
from logcluster.apps.routing.entries import key_of
from logcluster.model.errors import BrokerNotAvailable, LogClusterError, QueueNotFound
from logcluster.model.routing.entries import NamedQueue, QueueCounts

if TYPE_CHECKING:
    from logcluster.client.admin.routing import RoutingAdmin
    from logcluster.runtime.clock import Clock

REUSE_MS_PER_QUEUE: Final = 5
"""A request for more queues accepts older samples, so that polling a list counts about 200 queues per second."""
REUSE_MS_MAX: Final = 15_000
CONCURRENT_QUEUES_MAX: Final = 100
"""Requests for more queues take turns, and so share their samples."""
WINDOW_MS_MIN: Final = 500
WINDOW_MS: Final = 5_000
WINDOW_MS_MAX: Final = 120_000
_DEPTHS: Final = ("messages", "messages_ready", "messages_unacknowledged")
_TOTALS: Final = ("publish", "deliver_get", "redeliver", "ack")


class Sample(NamedTuple):
    """A queue's figures by RabbitMQ's names, and the monotonic time at which they were requested."""

    at_ms: int
    broker_id: int
    figures: Mapping[str, int]


class Reading(NamedTuple):
    """The latest sample of a queue, the one that rates are measured from, and the one that will replace that."""

    latest: Sample
    base: Sample
    next_base: Sample

    def after(self, sample: Sample) -> Reading:
        """Add a sample. Rates start again if its totals do not continue the earlier ones."""
        latest = self.latest
        if sample.at_ms < latest.at_ms:  # a concurrent request has overtaken it
            return self
        if (
            sample.broker_id != latest.broker_id
            or sample.at_ms - latest.at_ms > WINDOW_MS_MAX
            or any(sample.figures.get(name, 0) < latest.figures.get(name, 0) for name in _TOTALS)
        ):
            return Reading(sample, sample, sample)
        if sample.at_ms - self.next_base.at_ms >= WINDOW_MS:
            return Reading(sample, self.next_base, sample)
        return self._replace(latest=sample)

    @property
    def has_rates(self) -> bool:
        """Whether the samples are far enough apart. A queue that never had a message needs only one."""
        return self.latest.at_ms - self.base.at_ms >= WINDOW_MS_MIN or not self.latest.figures.get("publish")

    def rate(self, name: str) -> float:
        """The change of a figure per second."""
        change = self.latest.figures.get(name, 0) - self.base.figures.get(name, 0)
        return 1000 * change / max(WINDOW_MS_MIN, self.latest.at_ms - self.base.at_ms)


def summary(readings: Collection[Reading]) -> dict[str, Any]:
    """The sums of the queues' figures, with the rates that are known."""
    sums: Counter[str] = Counter()
    for reading in readings:
        sums.update(reading.latest.figures)
    has_rates = all(reading.has_rates for reading in readings)

    def fields(names: Sequence[str]) -> dict[str, Any]:
        row: dict[str, Any] = {name: sums[name] for name in names}
        for name in names if has_rates else ():
            row[f"{name}_details"] = {"rate": round(sum((reading.rate(name) for reading in readings), 0.0), 3)}
        return row

    totals = fields(_TOTALS) if "publish" in sums else {}
    return {**fields(_DEPTHS), "consumers": sums["consumers"], "message_stats": totals}


class Statistics:
    """Samples queues on demand. Callers pass queues that they have just listed, so deletions and ACLs apply at once."""

    def __init__(self, routing: RoutingAdmin, clock: Clock) -> None:
        self._routing = routing
        self._clock = clock
        self._readings: dict[int, Reading] = {}
        self._turn = asyncio.Lock()
        self._changed_ms = self._pruned_ms = clock.monotonic_ms()

    def invalidate(self) -> None:
        """Make the next request reflect a change that this user has just made."""
        self._changed_ms = self._clock.monotonic_ms()

    async def read(self, queues: Sequence[NamedQueue], *, with_rates: bool) -> dict[int, Reading]:
        """Return the readings by queue ID, without the queues that have just been deleted.

        Raises:
            LogClusterError: A figure is unknown. It cannot be left out, because tools read a missing one as zero.
        """
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._pruned_ms > WINDOW_MS_MAX:
            self._readings = {key: one for key, one in self._readings.items() if one.latest.at_ms >= self._pruned_ms}
            self._pruned_ms = now_ms
        stale_ms = max(self._changed_ms, now_ms - min(REUSE_MS_MAX, REUSE_MS_PER_QUEUE * len(queues)))
        async with self._turn if len(queues) > CONCURRENT_QUEUES_MAX else nullcontext():
            found = {queue.id: self._readings[queue.id] for queue in queues if queue.id in self._readings}
            stale = [queue for queue in queues if queue.id not in found or found[queue.id].latest.at_ms <= stale_ms]
            await self._sample(stale, found)
            while with_rates and (new := [one for one in queues if one.id in found and not found[one.id].has_rates]):
                due_ms = max(found[queue.id].base.at_ms for queue in new) + WINDOW_MS_MIN
                await self._clock.sleep_ms(max(0, due_ms - self._clock.monotonic_ms()) + 1)
                await self._sample(new, found)
        return found

    async def _sample(self, queues: Sequence[NamedQueue], found: dict[int, Reading]) -> None:
        at_ms = self._clock.monotonic_ms()
        failure: LogClusterError | None = None
        for queue, counts in zip(queues, await self._routing.count(queues), strict=True):
            sample = _sample_of(queue, counts, at_ms)
            if isinstance(sample, Sample):
                reading = self._readings.get(queue.id, Reading(sample, sample, sample))
                found[queue.id] = self._readings[queue.id] = reading.after(sample)
            else:
                found.pop(queue.id, None)
                self._readings.pop(queue.id, None)
                failure = failure if isinstance(sample, QueueNotFound) else sample
        if failure is not None:
            raise failure


def _sample_of(queue: NamedQueue, counts: QueueCounts | LogClusterError, at_ms: int) -> Sample | LogClusterError:
    if isinstance(counts, LogClusterError):
        return counts if isinstance(counts, QueueNotFound) or is_denial(counts) else _unknown(queue, counts.message)
    figures = {
        "messages": counts.ready_count + counts.unacknowledged_count,
        "messages_ready": counts.ready_count,
        "messages_unacknowledged": counts.unacknowledged_count,
        "consumers": counts.consumer_count,
    }
    if queue.owner is not None:
        return Sample(at_ms, queue.owner.broker_id, figures)
    if (totals := counts.totals) is None:
        return _unknown(queue, "the cluster is a standby")
    figures |= {
        "publish": totals.published_count,
        "deliver_get": totals.delivered_count,
        "redeliver": totals.redelivered_count,
        "ack": totals.acknowledged_count,
    }
    return Sample(at_ms, totals.broker_id, figures)


def _unknown(queue: NamedQueue, reason: str) -> LogClusterError:
    return BrokerNotAvailable(
        f"{key_of(queue)} cannot be counted: {reason}", hint="`disable_stats=true` leaves the counts out"
    )
