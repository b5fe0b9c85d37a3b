"""Serves the workers of `MessagingService` on any broker. One slow partition does not keep them from the others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar, cast

from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.leases.ports import LeasedQueue, LeasedRecord
from logcluster.broker.leases.router import LeaseRouter, decode_leases, led_partition
from logcluster.core.queues.attempts import attempt_of
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LogClusterError
from logcluster.model.queues import LeaseOutcome
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import ReceiptAction, WorkerInfo
from logcluster.wire.transaction_identity import transaction_to_message

PATIENCE_MS: Final = 1_000
"""A receive turns to the next partition after this time. It doubles while a partition stays slow."""
PATIENCE_MS_MAX: Final = 8_000
SLOW_MS: Final = 10_000
"""How long a partition counts as slow."""
SLOW_COUNT_MAX: Final = 1_000
SEARCH_MS: Final = 2_000
"""Long enough for a failover, because the broker that a client has lost may also have led the partition."""
ASKED_COUNT_MAX: Final = 4
"""A long poll asks this many partitions one after another. Then it watches all of them at once."""
LEADERLESS_WAIT_MS: Final = 250
CALLS_AT_ONCE_MAX: Final = 64
ABANDON_MS: Final = 5_000
ABANDON_SIZE_BYTES: Final = 4_000

Request = TypeVar("Request", pb.StartLeasesRequest, pb.ApplyActionsRequest, pb.AcceptLeasesRequest)
Response = TypeVar("Response")


class Demand(NamedTuple):
    """What one receive asks for."""

    queue: LeasedQueue
    count_max: int
    size_bytes_max: int
    lease_ms: int
    attempt_id: str
    worker: WorkerInfo


class Work(NamedTuple):
    """What one receive has got: at least one record."""

    records: list[LeasedRecord]
    may_prefetch: bool


class _Slow(NamedTuple):
    until_ms: int
    patience_ms: int


class LeaseWorkers:
    """Every call is safe to repeat, also at another broker, and raises what `Leases` raises."""

    def __init__(
        self,
        router: LeaseRouter,
        leader: LeaseLeader,
        *,
        clock: Clock,
        scope: TaskScope,
        pool: Pool,
        new_id: Callable[[], bytes],
    ) -> None:
        self._router = router
        self._leader = leader
        self._clock = clock
        self._scope = scope
        self._pool = pool
        self._new_id = new_id
        self._slow: dict[tuple[LeasedQueue, int], _Slow] = {}

    async def receive(self, demand: Demand, *, wait_ms: int, is_retry: bool) -> Work | None:
        """Lease records of one partition, or wait for some. Cancellation: new leases are given back."""
        router, queue = self._router, demand.queue
        deadline_ms = self._clock.monotonic_ms() + wait_ms
        if is_retry and (work := await self._search(demand)):
            return work
        partitions = router.partitions(queue, attempt_of(demand.attempt_id))
        asked = [partition for partition in partitions if not self._is_slow(queue, partition)]
        if wait_ms >= PATIENCE_MS:
            asked = router.unwatched(queue, asked)[:ASKED_COUNT_MAX]
        while True:
            for partition in asked:
                start = self._start if len(partitions) == 1 else self._start_unless_slow
                if work := await start(demand, partition):
                    return work
            remaining_ms = deadline_ms - self._clock.monotonic_ms()
            if remaining_ms <= 0 or router.is_ending:
                return None if wait_ms else await self._start_slow(demand, partitions)
            partitions = router.partitions(queue, 0)
            if len(partitions) < router.partition_count(queue):
                remaining_ms = min(remaining_ms, LEADERLESS_WAIT_MS)
            woken = await router.wait(queue, partitions, demand.count_max, remaining_ms)
            asked = [] if woken is None else [woken]

    async def _search(self, demand: Demand) -> Work | None:
        """Return the leases of a lost response. New records of another partition would leave them to fail."""
        found: list[Work] = []

        async def search(partition: int) -> None:
            with suppress(LogClusterError):
                work = await self._lease(_request(demand, partition, is_search=True))
                if work and not found:
                    found.append(work)
                    if not timeout.expired():
                        timeout.reschedule(0)

        with suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_MS / 1000) as timeout:
                await fan_out(search, range(self._router.partition_count(demand.queue)), limit=CALLS_AT_ONCE_MAX)
        return found[0] if found else None

    def _is_slow(self, queue: LeasedQueue, partition: int) -> bool:
        slow = self._slow.get((queue, partition))
        return slow is not None and self._clock.monotonic_ms() < slow.until_ms

    async def _start_unless_slow(self, demand: Demand, partition: int) -> Work | None:
        key = demand.queue, partition
        patience_ms = self._slow[key].patience_ms if self._is_slow(*key) else PATIENCE_MS
        try:
            async with asyncio.timeout(patience_ms / 1000):
                return await self._start(demand, partition)
        except TimeoutError:
            self._slow[key] = _Slow(self._clock.monotonic_ms() + SLOW_MS, min(2 * patience_ms, PATIENCE_MS_MAX))
            if len(self._slow) > SLOW_COUNT_MAX:
                del self._slow[next(iter(self._slow))]
            return None

    async def _start_slow(self, demand: Demand, partitions: Sequence[int]) -> Work | None:
        """Ask the partitions that were passed over, because an empty response would say that they have no records."""
        for partition in partitions:
            if (demand.queue, partition) in self._slow and (work := await self._start(demand, partition)):
                return work
        return None

    async def _start(self, demand: Demand, partition: int) -> Work | None:
        request = _request(demand, partition, call_id=self._new_id())
        began_ms = self._clock.monotonic_ms()
        try:
            work = await self._lease(request)
        except asyncio.CancelledError:
            if not self._scope.is_closed:
                self._scope.spawn(self._abandon(request), name="abandon")
            raise
        if self._clock.monotonic_ms() - began_ms < PATIENCE_MS:
            self._slow.pop((demand.queue, partition), None)
        return work

    async def _lease(self, request: pb.StartLeasesRequest) -> Work | None:
        response = await self._call("StartLeases", self._leader.start, request)
        records = decode_leases(request.queue.partition, response.records)
        return Work(records, response.may_prefetch) if records else None

    async def _abandon(self, started: pb.StartLeasesRequest) -> None:
        """If this fails, the leases end by themselves."""
        request = pb.AbandonLeasesRequest(queue=started.queue, attempt=started.attempt, call_id=started.call_id)
        if not self._pool.fits(user := request.queue.user, ABANDON_SIZE_BYTES):
            return
        self._pool.add(user, ABANDON_SIZE_BYTES)
        try:
            with suppress(LogClusterError, TimeoutError):
                async with asyncio.timeout(ABANDON_MS / 1000):
                    await self._router.call(request.queue, "AbandonLeases", self._leader.abandon, request)
        finally:
            self._pool.add(user, -ABANDON_SIZE_BYTES)

    async def settle(
        self, queue: LeasedQueue, actions: Sequence[ReceiptAction], worker: WorkerInfo
    ) -> list[LeaseOutcome]:
        """End or extend leases. Cancellation: it may be done."""
        indexes = self._router.by_partition(queue, [action.receipt for action in actions])
        outcomes: list[LeaseOutcome] = ["invalid"] * len(actions)

        async def settle(partition: int) -> None:
            some = [actions[index] for index in indexes[partition]]
            request = pb.ApplyActionsRequest(queue=led_partition(queue, partition), actions=some, worker=worker)
            response = await self._call("ApplyActions", self._leader.apply, request)
            for index, outcome in zip(indexes[partition], response.outcomes, strict=True):
                outcomes[index] = cast(LeaseOutcome, outcome)

        await fan_out(settle, list(indexes), limit=CALLS_AT_ONCE_MAX)
        return outcomes

    async def accept(self, queue: LeasedQueue, receipts: Sequence[str], transaction: TransactionIdentity) -> bool:
        """See `LeaseRequests.accept_in_transaction`."""
        indexes = self._router.by_partition(queue, receipts)

        async def accept(partition: int) -> bool:
            request = pb.AcceptLeasesRequest(
                queue=led_partition(queue, partition),
                receipts=[receipts[index] for index in indexes[partition]],
                transaction=transaction_to_message(transaction),
            )
            return (await self._call("AcceptLeases", self._leader.accept, request)).is_accepted

        are_well_formed = sum(map(len, indexes.values())) == len(receipts)
        return are_well_formed and all(await fan_out(accept, list(indexes), limit=CALLS_AT_ONCE_MAX))

    async def _call(
        self, method: str, local: Callable[[Request, int], Awaitable[Response]], request: Request
    ) -> Response:
        return await self._router.call(request.queue, method, local, request, is_interruptible=True)


def _request(demand: Demand, partition: int, *, call_id: bytes = b"", is_search: bool = False) -> pb.StartLeasesRequest:
    return pb.StartLeasesRequest(
        queue=led_partition(demand.queue, partition),
        count_max=demand.count_max,
        size_bytes_max=demand.size_bytes_max,
        lease_ms=demand.lease_ms,
        attempt=attempt_of(demand.attempt_id, is_worker=True),
        call_id=call_id,
        is_search=is_search,
        worker=demand.worker,
    )
