"""Serves the leases of the partitions that this broker leads. A response leaves only when its decision is stored."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple, cast

from logcluster.broker.queues import waiting
from logcluster.broker.queues.bodies import Reservation, response_size_bytes
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.queues.reported_workers import ReportedWorker
from logcluster.broker.queues.window import Portion
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.leases import Holder, Lease
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.core.queues.receipts import issue_receipt, verify_receipt
from logcluster.model.errors import ConcurrentTransactions, RequestTimedOut
from logcluster.model.limits import MIB
from logcluster.model.queues import LateDelete, LeaseOutcome, SettlementKind
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb
from logcluster.wire.gen.logcluster.v1 import messaging_pb2
from logcluster.wire.transaction_identity import transaction_from_message

RESPONSE_SIZE_BYTES_MAX: Final = 12 * MIB
"""Only the first record of a response may exceed it."""
READ_WAIT_MS: Final = 1_000
"""How long a request waits for the reader to reach the records that were committed before it."""
TRANSACTION_WAIT_MS: Final = 2_000
"""How long a request waits for the end of a transaction, which its client may have learned before the queue."""
SETTLEMENT_KINDS: Final[dict[int, SettlementKind]] = {
    messaging_pb2.SETTLE_ACTION_ACKNOWLEDGE: "accept",
    messaging_pb2.SETTLE_ACTION_RETRY: "release",
    messaging_pb2.SETTLE_ACTION_REJECT: "reject",
    messaging_pb2.SETTLE_ACTION_EXTEND: "renew",
    messaging_pb2.SETTLE_ACTION_RELEASE: "release",
}


class _Action(NamedTuple):
    """An action whose receipt is valid. `delivery` is its offset and delivery count."""

    position: int
    kind: SettlementKind
    delivery: tuple[int, int]
    message: messaging_pb2.ReceiptAction


class LeaseLeader:
    """Every method raises what `LocalQueues.open` and `QueuePartitionDriver.require_core` raise.

    Args:
        new_key: returns a random secret.
    """

    def __init__(self, queues: LocalQueues, *, new_key: Callable[[], bytes]) -> None:
        self._queues = queues
        self._clock = queues.environment.clock
        self._new_key = new_key

    async def start(self, request: pb.StartLeasesRequest, timeout_ms: int) -> pb.StartLeasesResponse:
        """Lease records. Cancellation: they stay leased only if the request has an attempt ID."""
        self._queues.environment.on_lease_request(request.queue.group, 0)
        if request.is_search:
            queue, core = await self._loaded(request.queue, timeout_ms)
            if not core.leases.has_attempt(request.attempt):
                return pb.StartLeasesResponse()
        else:
            queue, _ = await self._caught_up(request.queue, request.count_max, timeout_ms)
        queue.note_receiver()
        # Waiting for memory comes first, so that it does not shorten the leases.
        async with queue.reader.reserve(request.count_max, RESPONSE_SIZE_BYTES_MAX) as reservation:
            return await self._lease(queue, request, reservation, timeout_ms)

    async def _lease(
        self, queue: QueuePartitionDriver, request: pb.StartLeasesRequest, reservation: Reservation, timeout_ms: int
    ) -> pb.StartLeasesResponse:
        core, pools = await queue.require_core(timeout_ms=timeout_ms), self._queues.environment.pools
        size_bytes_max = response_size_bytes(pools["connection_buffers"], request.queue.user, RESPONSE_SIZE_BYTES_MAX)
        size_bytes_max = min(size_bytes_max, request.size_bytes_max or size_bytes_max)
        count = min(request.count_max, max(1, size_bytes_max // queue.record_size_bytes))
        if queue.is_holding_back or request.is_search:
            count = 0
        now_ms, wall_ms = self._clock.monotonic_ms(), self._clock.now_ms()
        leases = core.lease(
            count,
            request.lease_ms,
            request.attempt,
            now_ms,
            wall_ms,
            call_id=request.call_id,
            concurrency=request.worker.concurrency,
        )
        queue.look_again()
        response = pb.StartLeasesResponse()
        if not leases:
            response.is_at_limit = not core.has_in_flight_room
            if response.is_at_limit:
                limit = pools["queue_records"].limit if core.is_throttled else "queue.in.flight.max"
                pools.report(limit, request.queue.user)
            return response
        key = core.leases.key = core.leases.key or self._new_key()
        by_offset = {lease.offset: lease for lease in leases}
        if request.worker.id:
            core.leases.set_holder(leases[0].offset, _holder(request.worker))
        response.may_prefetch = core.may_prefetch(by_offset)
        try:
            portions, _, _ = await queue.reader.take(list(by_offset))
            sent, size_bytes = _fill(response.records, portions, by_offset, core)
            portions.clear()
            reservation.resize(size_bytes)
            if len(sent) < len(leases):
                _give_back(core, request, sorted(set(leases).difference(sent)))
            # ablation sqs-lease-before-answer: skip
            await _keep(queue, timeout_ms)
        except BaseException:
            if not request.attempt:
                core.leases.give_back(leases)
            else:
                core.leases.abandon(request.attempt, request.call_id)
            queue.touch()
            raise
        partition = queue.name.partition
        response.records.receipts.extend([issue_receipt(key, partition, lease[0], lease[1]) for lease in sent])
        response.records.until_ms = wall_ms + request.lease_ms
        return response

    async def await_available(self, request: pb.AwaitAvailableRequest, timeout_ms: int) -> pb.AwaitAvailableResponse:
        """Wait until records can be leased. Cancellation: atomic."""
        self._queues.environment.on_lease_request(request.queue.group, request.wait_ms)
        queue = self._open(request.queue)
        queue.note_receiver(request.wait_ms)
        await queue.require_core(timeout_ms=timeout_ms)
        await queue.changed.until(lambda: queue.is_over or queue.share(1), request.wait_ms)
        await queue.require_core(timeout_ms=timeout_ms)
        return pb.AwaitAvailableResponse(available_count=queue.share(1))

    async def settle(self, request: pb.SettleLeasesRequest, timeout_ms: int) -> pb.SettleLeasesResponse:
        """Delete records, or change their leases. Cancellation: it may be done."""
        self._queues.environment.on_lease_request(request.queue.group, 0)
        queue, core = await self._loaded(request.queue, timeout_ms)
        leases, now_ms, wall_ms = core.leases, self._clock.monotonic_ms(), self._clock.now_ms()
        core.expire(now_ms, wall_ms)
        deliveries = [verify_receipt(leases.key, receipt) for receipt in request.receipts]
        outcomes: list[LeaseOutcome]
        if request.lease_ms:
            outcomes = [
                "invalid" if delivery is None else leases.change(*delivery, lease_ms, now_ms, wall_ms)
                for delivery, lease_ms in zip(deliveries, request.lease_ms, strict=True)
            ]
            core.expire(now_ms, wall_ms)
        elif request.is_release:
            outcomes = ["invalid" if delivery is None else leases.release(*delivery) for delivery in deliveries]
        else:
            deleted = iter(leases.delete(filter(None, deliveries), cast(LateDelete, request.late)))
            outcomes = ["invalid" if delivery is None else next(deleted) for delivery in deliveries]
        core.require_write()  # a leader that has been replaced must not refuse the receipts of its successor
        queue.look_again()
        # ablation sqs-change-before-answer: request.lease_ms or await _keep(queue, timeout_ms)
        # ablation sqs-delete-before-answer: request.lease_ms and await _keep(queue, timeout_ms)
        await _keep(queue, timeout_ms)
        return pb.SettleLeasesResponse(outcomes=outcomes)

    async def apply(self, request: pb.ApplyActionsRequest, timeout_ms: int) -> pb.ApplyActionsResponse:
        """Apply the actions of a worker in order. Cancellation: it may be done."""
        self._queues.environment.on_lease_request(request.queue.group, 0)
        queue, core = await self._loaded(request.queue, timeout_ms)
        key = core.leases.key
        actions = [
            _Action(index, SETTLEMENT_KINDS[message.action], delivery, message)
            for index, message in enumerate(request.actions)
            if (delivery := verify_receipt(key, message.receipt))
        ]
        ending = [action.delivery for action in actions if action.kind != "renew"]
        await queue.changed.until(
            lambda: queue.is_over or not core.transactions.holds_lease(ending), TRANSACTION_WAIT_MS
        )
        await queue.require_core(timeout_ms=timeout_ms)
        times = self._clock.monotonic_ms(), self._clock.now_ms()
        core.expire(*times)
        outcomes: list[LeaseOutcome] = ["invalid"] * len(request.actions)
        for kind, group in groupby(actions, attrgetter("kind")):
            alike = list(group)
            if kind == "accept":
                settled = core.lease_settlements.accept([action.delivery for action in alike])
            else:
                settled = [core.lease_settlements.apply(_settlement(action), *times) for action in alike]
            for action, outcome in zip(alike, settled, strict=True):
                outcomes[action.position] = outcome
                if kind == "renew" and request.worker.id and core.leases.is_current(*action.delivery):
                    core.leases.set_holder(action.delivery[0], _holder(request.worker))
        core.require_write()
        queue.look_again()
        await _keep(queue, timeout_ms)
        return pb.ApplyActionsResponse(outcomes=outcomes)

    async def accept(self, request: pb.AcceptLeasesRequest, timeout_ms: int) -> pb.AcceptLeasesResponse:
        """Hold leased records until a transaction ends. Cancellation: it may be done.

        Raises:
            ConcurrentTransactions: another transaction still holds one of them.
        """
        transaction = transaction_from_message(request.transaction)
        queue, core = await self._loaded(request.queue, timeout_ms)
        deliveries = [one for receipt in request.receipts if (one := verify_receipt(core.leases.key, receipt))]

        def is_free() -> bool:
            return queue.is_over or not core.transactions.holds_lease(deliveries, other_than=transaction)

        await queue.changed.until(is_free, TRANSACTION_WAIT_MS)
        await self._queues.transactions.join(queue, transaction, timeout_ms=timeout_ms)
        await queue.require_core(timeout_ms=timeout_ms)
        # ablation lease-one-transaction: False
        if not is_free():
            raise ConcurrentTransactions("a record was accepted in another transaction, which has not ended")
        core.expire(self._clock.monotonic_ms(), self._clock.now_ms())
        are_valid = len(deliveries) == len(request.receipts)
        is_accepted = are_valid and core.transactions.accept_leases(deliveries, transaction)
        core.require_write()
        queue.touch()
        await _keep(queue, timeout_ms)
        return pb.AcceptLeasesResponse(is_accepted=is_accepted)

    async def abandon(self, request: pb.AbandonLeasesRequest, timeout_ms: int) -> pb.AbandonLeasesResponse:
        """Give back the leases of a call whose response was not passed on. Cancellation: atomic."""
        queue = self._queues.loaded(request.queue.group, self._queues.leadership(request.queue))
        if queue is not None and queue.core is not None:
            queue.core.leases.abandon(request.attempt, request.call_id)
            queue.touch()
        return pb.AbandonLeasesResponse()

    async def note_workers(self, request: pb.ReportWorkersRequest, timeout_ms: int) -> pb.ReportWorkersResponse:
        """List workers for a few seconds. This loads no queue. Cancellation: atomic."""
        name = request.queue
        for one in request.workers:
            worker = ReportedWorker(name.group, name.topic, one.info.id, one.info.process, one.host, name.user)
            self._queues.reported_workers.note(worker)
        return pb.ReportWorkersResponse()

    async def peek(self, request: pb.PeekVisibleRequest, timeout_ms: int) -> pb.PeekVisibleResponse:
        """Return the records that would be leased next. Cancellation: atomic."""
        queue, core = await self._caught_up(request.queue, request.count_max, timeout_ms)
        core.expire(self._clock.monotonic_ms(), self._clock.now_ms())
        queue.touch()
        visible = {lease.offset: lease for lease in core.leases.visible(request.count_max)}
        async with queue.reader.reserve(len(visible), RESPONSE_SIZE_BYTES_MAX):
            portions, _ = await queue.reader.look(sorted(visible), RESPONSE_SIZE_BYTES_MAX)
        response = pb.PeekVisibleResponse(offsets=visible)
        _fill(response.records, portions, visible, core)
        return response

    async def count(self, request: pb.CountUnfinishedRequest, timeout_ms: int) -> pb.CountUnfinishedResponse:
        """Count the unfinished records. Cancellation: atomic."""
        queue, core = await self._loaded(request.queue, timeout_ms)
        queue.reader.follow_delay()
        queue.reader.read_on()
        await queue.changed.until(lambda: not (queue.reader.is_reading or queue.reader.is_delay_pending), READ_WAIT_MS)
        if not queue.reader.is_reading and not core.pressure:
            await queue.reader.delays.scan(core.waiting.unknown_offset, self._queues.environment.disk)
        counts = await waiting.count(queue, self._queues.environment, timeout_ms=timeout_ms)
        core = await queue.require_core(timeout_ms=timeout_ms)
        wall_ms = self._clock.now_ms()
        delayed = core.leases.delayed_count(wall_ms) + queue.reader.delays.count(core.waiting.unknown_offset, wall_ms)
        return pb.CountUnfinishedResponse(
            visible=max(0, counts.ready - delayed), in_flight=counts.in_flight, delayed=delayed
        )

    async def purge(self, request: pb.PurgeUnfinishedRequest, timeout_ms: int) -> pb.PurgeUnfinishedResponse:
        """Finish all records that no worker's session holds. Cancellation: it may be done."""
        queue = self._open(request.queue)
        remaining_ms = await waiting.prepare_purge(queue, self._queues.environment, timeout_ms=timeout_ms)
        # ablation sqs-purge-includes-leases: with includes_leased=False
        await waiting.purge(queue, self._queues.environment, timeout_ms=remaining_ms, includes_leased=True)
        return pb.PurgeUnfinishedResponse()

    def _open(self, name: pb.LedPartition) -> QueuePartitionDriver:
        return self._queues.open(name.group, name, name.user, name.author)

    async def _loaded(self, name: pb.LedPartition, timeout_ms: int) -> tuple[QueuePartitionDriver, QueuePartitionState]:
        queue = self._open(name)
        return queue, await queue.require_core(timeout_ms=timeout_ms)

    async def _caught_up(
        self, name: pb.LedPartition, count: int, timeout_ms: int
    ) -> tuple[QueuePartitionDriver, QueuePartitionState]:
        """Return a queue when it has read enough records for a request, or all that there are."""
        queue = self._open(name)
        core = await queue.require_core(timeout_ms=timeout_ms)
        reader = queue.reader
        reader.follow_delay()
        reader.require_scan()
        reader.read_on()

        def is_ready() -> bool:
            is_idle = not (reader.is_reading or reader.is_delay_pending)
            has_enough = is_idle or (queue.share(1) > 0 and core.waiting.read_count >= count)
            return queue.is_over or (has_enough and not core.is_starting)

        if not is_ready():
            await queue.changed.until(is_ready, min(timeout_ms, 2 * READ_WAIT_MS))
            await queue.require_core(timeout_ms=timeout_ms)
        return queue, core


def _holder(worker: messaging_pb2.WorkerInfo) -> Holder:
    return Holder(worker.id, worker.process, has_time_limit=worker.time_limit_ms > 0)


def _settlement(action: _Action) -> Settlement:
    (offset, delivery_count), message = action.delivery, action.message
    return Settlement(
        (offset,),
        delivery_count,
        action.kind,
        is_returned=message.action == messaging_pb2.SETTLE_ACTION_RELEASE,
        delay_ms=message.delay_ms if message.HasField("delay_ms") else None,
        error=message.reason.partition(": ")[0],
        reason=message.reason,
        traceback=message.traceback,
    )


def _give_back(core: QueuePartitionState, request: pb.StartLeasesRequest, unsent: Sequence[Lease]) -> None:
    if request.call_id or request.is_search:
        core.leases.abandon(request.attempt, request.call_id, unsent)
    else:
        core.leases.give_back(unsent)


async def _keep(queue: QueuePartitionDriver, timeout_ms: int) -> None:
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            # Stored leases that reach no client would be hidden until they end, and then count as failures.
            await queue.keep(outlasts_end=True)
    except TimeoutError:
        raise RequestTimedOut("the leases were not stored before the timeout; they may still take effect") from None


def _fill(
    records: pb.LeasedBatches, portions: Sequence[Portion], leases: Mapping[int, Lease], core: QueuePartitionState
) -> tuple[list[Lease], int]:
    """Add as many records to a response as fit, and return their leases and their size."""
    added: list[Lease] = []
    size_bytes = 0
    is_small = sum([portion.batch.records_size_bytes for portion in portions]) <= RESPONSE_SIZE_BYTES_MAX
    for portion in portions if is_small else _fitting(portions):
        records.batches.append(batch := portion.encode())
        # A whole batch is sent as it is stored, and the router decompresses it.
        size_bytes += portion.batch.records_size_bytes if batch is portion.batch.data else len(batch)
        added += [leases[offset] for offset in portion.offsets]
    records.delivery_counts.extend([lease.delivery_count for lease in added])
    records.first_delivered_ms.extend([lease.first_delivered_ms for lease in added])
    if any(returned_counts := core.leases.returned_counts(added)):
        records.returned_counts.extend(returned_counts)
    return added, size_bytes


def _fitting(portions: Sequence[Portion]) -> Iterator[Portion]:
    room_bytes, first_offset = RESPONSE_SIZE_BYTES_MAX, portions[0].offsets[0]
    for portion in portions:
        offsets = []
        for offset, size_bytes in portion.sizes():
            room_bytes -= size_bytes
            if room_bytes >= 0 or offset == first_offset:
                offsets.append(offset)
        if offsets:
            yield Portion(portion.batch, offsets)
