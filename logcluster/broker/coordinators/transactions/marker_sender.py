"""Sends the outcome of a transaction to its participants.

Partitions receive markers, groups `EndOffsets`, and queues `EndSettlements`. The decision is already committed, so this
step can be delayed but cannot fail. A participant that does not respond is located again and retried after a pause. If
the transaction's shard moves, its new leader continues the work.

One request to a broker covers many transactions: while it is in flight, further markers accumulate. Those that open a
continued transaction do not wait, because a batch that overtakes its marker must call the coordinator. A partition that
cannot commit its marker gets separate requests from then on, so that it delays only its own transactions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple, Protocol

from logcluster.core.coordinators.transactions.records import OpenValue
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.backoff import doubled_ms
from logcluster.model.errors import (
    GroupIdNotFound,
    LogClusterError,
    NotEnoughReplicasAfterAppend,
    RequestTimedOut,
)
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.probes import probe
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.timeouts import Timeouts

log = get_logger("transactions")

PAUSE_MS_MIN: Final = 50
PAUSE_MS_MAX: Final = 500
TIMEOUT_MS: Final = 1_000
TIMEOUT_MS_MAX: Final = 10_000
OVERLAP_MS: Final = 20
"""A request that takes longer than this no longer holds up the next one to the same broker."""
REQUESTS_PER_BROKER_MAX: Final = 16
MARKERS_PER_REQUEST_MAX: Final = 10_000
LONG_MS: Final = 30_000
"""A participant that cannot be notified for this long is logged."""

WaitResult = Literal["notified", "moved", "late"]
"""How a wait ended: all participants were notified, the shard has another leader, or the timeout expired."""


class Marker(NamedTuple):
    """The marker of one transaction for one partition."""

    pending: PendingMarkers
    partition: TopicIdPartition


class PendingMarkers:
    """One decided transaction. `partitions`, `groups` and `queues` hold the participants that have not been notified
    yet.
    """

    __slots__ = ("began_ms", "continues", "coordinator_epoch", "groups", "is_long", "keeps_epoch", "outcome",
                 "partitions", "pause_count", "producer", "queues", "shard", "transaction", "waiters")  # fmt: skip

    def __init__(
        self, shard: TopicPartition, transaction_id: str, value: OpenValue, *, coordinator_epoch: int, now_ms: int
    ) -> None:
        self.shard = shard
        self.coordinator_epoch = coordinator_epoch
        self.producer = value.producer
        self.transaction = TransactionIdentity(transaction_id, *value.producer)
        self.outcome: Outcome = "commit" if value.state == "committing" else "abort"
        self.continues = value.continues
        self.keeps_epoch = value.keeps_epoch
        self.partitions = dict.fromkeys(value.partitions)
        self.groups = dict.fromkeys(value.groups)
        self.queues = dict.fromkeys(value.queues)
        self.began_ms = now_ms
        self.is_long = False
        self.pause_count = 0
        self.waiters: list[asyncio.Future[WaitResult]] = []

    @property
    def waiting_count(self) -> int:
        """The number of participants that have not been notified yet."""
        return len(self.partitions) + len(self.groups) + len(self.queues)

    def settle(self, wait_result: WaitResult) -> None:
        """Wake all callers that wait for this transaction."""
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(wait_result)


class Participants(Protocol):
    """The transport to the participants of transactions."""

    async def write_markers(
        self, broker_id: int, markers: Sequence[Marker], *, timeout_ms: int
    ) -> Sequence[LogClusterError | None]:
        """Request markers from a broker, with one result each, in order.

        Raises LogClusterError if it does not respond.
        """
        ...

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        """Send the outcome to a group's coordinator. Raises LogClusterError."""
        ...

    async def end_settlements(
        self, transaction: TransactionIdentity, outcome: Outcome, queue: QueuePartitionKey, *, timeout_ms: int
    ) -> None:
        """Send the outcome to the leader of a queue's partition. Raises LogClusterError."""
        ...


_Address = tuple[int, TopicIdPartition | None]
"""A broker, and one of its partitions if that partition gets separate requests."""


class _Broker:
    """The markers that wait for one broker, or for one partition that gets separate requests."""

    __slots__ = ("has_timer", "is_starting", "under_way_count", "waiting")

    def __init__(self) -> None:
        self.waiting: list[Marker] = []
        self.under_way_count = 0
        self.has_timer = False
        self.is_starting = False
        """A task is about to take what waits."""


class MarkerSender:
    """Notifies the participants of decided transactions until each has confirmed.

    Args:
        on_notified: called when all participants of a transaction have been notified.
    """

    def __init__(
        self,
        participants: Participants,
        *,
        image: Callable[[], MetadataImage],
        clock: Clock,
        scope: TaskScope,
        on_notified: Callable[[PendingMarkers], None],
    ) -> None:
        self._participants = participants
        self._image = image
        self._clock = clock
        self._scope = scope
        self._timeouts = Timeouts(clock)
        self._on_notified = on_notified
        self._pending: dict[str, PendingMarkers] = {}
        self._brokers: dict[_Address, _Broker] = {}
        self._slow: set[TopicIdPartition] = set()

    @property
    def waiting_count(self) -> int:
        """The number of participants that have not been notified yet."""
        return sum(pending.waiting_count for pending in self._pending.values())

    def of(self, transactional_id: str) -> PendingMarkers | None:
        """The completing transaction of a transactional id, if any."""
        return self._pending.get(transactional_id)

    def begin(self, shard: TopicPartition, transactional_id: str, value: OpenValue, *, coordinator_epoch: int) -> None:
        """Start notifying the participants of a transaction whose outcome is committed."""
        before = self._pending.get(transactional_id)
        if before is not None:
            if before.coordinator_epoch >= coordinator_epoch and before.producer == value.producer:
                return
            before.settle("moved")
        pending = PendingMarkers(
            shard, transactional_id, value, coordinator_epoch=coordinator_epoch, now_ms=self._clock.monotonic_ms()
        )
        self._pending[transactional_id] = pending
        self._send(pending, value.partitions)
        for group in pending.groups:
            self._scope.spawn(self._notify_group(pending, group), name="group")
        for queue in pending.queues:
            self._scope.spawn(self._notify_queue(pending, queue), name="queue")

    def leave(self, shard: TopicPartition) -> None:
        """Stop working for a shard. Its new leader continues."""
        for transactional_id in [key for key, pending in self._pending.items() if pending.shard == shard]:
            self._pending.pop(transactional_id).settle("moved")

    async def wait(self, transactional_id: str, *, timeout_ms: int) -> WaitResult:
        """Wait until every participant of the id's last transaction knows how it ended. Cancellation: atomic."""
        pending = self._pending.get(transactional_id)
        if pending is None:
            return "notified"
        waiter: asyncio.Future[WaitResult] = asyncio.get_running_loop().create_future()
        pending.waiters.append(waiter)
        try:
            return await self._timeouts.wait(waiter, self._clock.monotonic_ms() + timeout_ms)
        except TimeoutError:
            return "late"
        finally:
            pending.waiters.remove(waiter)

    # -- partitions ------------------------------------------------------------------------------------------------

    def _send(self, pending: PendingMarkers, partitions: Sequence[TopicIdPartition]) -> None:
        """Queue each marker for its partition's leader. Retry after a pause if there is no leader."""
        image = self._image()
        again: list[TopicIdPartition] = []
        for partition in partitions:
            marker = Marker(pending, partition)
            registration = image.partition(*partition)
            if registration is None and partition.topic_id in image.deleted_topic_ids:
                probe("transactions.participant.deleted")
                self._on_marker_written(marker)
            elif registration is None or registration.leader_id is None:
                again.append(partition)
            else:
                self._queue(registration.leader_id, marker)
        if again:
            self._scope.spawn(self._send_again(pending, again), name="again")

    async def _send_again(self, pending: PendingMarkers, partitions: Sequence[TopicIdPartition]) -> None:
        await self._pause(pending)
        if self._is_current(pending):
            self._send(pending, partitions)

    async def _pause(self, pending: PendingMarkers) -> None:
        pending.pause_count += 1
        await self._clock.sleep_ms(doubled_ms(PAUSE_MS_MIN, PAUSE_MS_MAX, times=pending.pause_count - 1))

    def _is_current(self, pending: PendingMarkers) -> bool:
        return self._pending.get(pending.transaction.transactional_id) is pending

    def _queue(self, broker_id: int, marker: Marker) -> None:
        key = (broker_id, marker.partition if marker.partition in self._slow else None)
        broker = self._brokers.get(key)
        if broker is None:
            broker = self._brokers[key] = _Broker()
        broker.waiting.append(marker)
        if broker.is_starting:
            return
        if broker.under_way_count < (REQUESTS_PER_BROKER_MAX if marker.pending.continues else 1):
            self._start(key, broker)
        elif not broker.has_timer:
            broker.has_timer = True
            asyncio.get_running_loop().call_later(OVERLAP_MS / 1000, self._overlap, key, broker)

    def _start(self, key: _Address, broker: _Broker) -> None:
        broker.under_way_count += 1
        broker.is_starting = True
        self._scope.spawn(self._serve(key, broker), name="markers")

    def _overlap(self, key: _Address, broker: _Broker) -> None:
        """Stop waiting for the request in flight before sending the next one."""
        broker.has_timer = False
        if broker.waiting and broker.under_way_count < REQUESTS_PER_BROKER_MAX and not self._scope.is_closed:
            self._start(key, broker)

    async def _serve(self, key: _Address, broker: _Broker) -> None:
        """Send a broker's markers until none are left."""
        broker.is_starting = False
        while broker.waiting:
            markers = broker.waiting[:MARKERS_PER_REQUEST_MAX]
            del broker.waiting[:MARKERS_PER_REQUEST_MAX]
            await self._send_markers(key[0], markers)
        broker.under_way_count -= 1
        if not broker.under_way_count and self._brokers.get(key) is broker:
            del self._brokers[key]

    async def _send_markers(self, broker_id: int, markers: list[Marker]) -> None:
        """Request markers from one broker. Those that it did not write are sent again."""
        results: Sequence[LogClusterError | None]
        timeout_ms = self._timeout_ms(markers[0].pending)
        try:
            results = await self._participants.write_markers(broker_id, markers, timeout_ms=timeout_ms)
        except LogClusterError as error:
            results = [error] * len(markers)
        again: dict[PendingMarkers, list[TopicIdPartition]] = {}
        for marker, refusal in zip(markers, results, strict=True):
            if refusal is None:
                self._slow.discard(marker.partition)
                self._on_marker_written(marker)
                continue
            if isinstance(refusal, RequestTimedOut | NotEnoughReplicasAfterAppend):
                self._slow.add(marker.partition)
            again.setdefault(marker.pending, []).append(marker.partition)
            self._warn(marker.pending, str(marker.partition), refusal)
        for pending, partitions in again.items():
            probe("transactions.participant.told_again")
            self._scope.spawn(self._send_again(pending, partitions), name="again")

    def _on_marker_written(self, marker: Marker) -> None:
        pending, partition = marker
        pending.partitions.pop(partition, None)
        if not pending.partitions:
            self._finish(pending)

    # -- groups ----------------------------------------------------------------------------------------------------

    async def _notify_group(self, pending: PendingMarkers, group: str) -> None:
        """Notify a group's coordinator, retrying until it responds."""
        while self._is_current(pending):
            try:
                await self._participants.end_offsets(
                    pending.transaction, pending.outcome, group, timeout_ms=self._timeout_ms(pending)
                )
            except GroupIdNotFound:
                probe("transactions.participant.deleted")
            except LogClusterError as error:
                self._warn(pending, group, error)
                await self._pause(pending)
                continue
            pending.groups.pop(group, None)
            self._finish(pending)
            return

    # -- queues ----------------------------------------------------------------------------------------------------

    async def _notify_queue(self, pending: PendingMarkers, queue: QueuePartitionKey) -> None:
        """Notify the leader of a queue's partition, retrying until it responds or the topic is deleted."""
        while self._is_current(pending):
            image = self._image()
            if image.partition(queue.topic_id, queue.partition) is None and queue.topic_id in image.deleted_topic_ids:
                probe("transactions.participant.deleted")
            else:
                try:
                    await self._participants.end_settlements(
                        pending.transaction, pending.outcome, queue, timeout_ms=self._timeout_ms(pending)
                    )
                except LogClusterError as error:
                    self._warn(pending, f"queue {queue.group}", error)
                    await self._pause(pending)
                    continue
            pending.queues.pop(queue, None)
            self._finish(pending)
            return

    # -- ends ------------------------------------------------------------------------------------------------------

    def _finish(self, pending: PendingMarkers) -> None:
        """Let the next transaction start if all participants have been notified."""
        transactional_id = pending.transaction.transactional_id
        if pending.waiting_count or not self._is_current(pending):
            return
        del self._pending[transactional_id]
        if pending.is_long:
            log.info(
                "transaction_ended_everywhere",
                transactional_id=transactional_id,
                duration_ms=self._clock.monotonic_ms() - pending.began_ms,
            )
        self._on_notified(pending)
        pending.settle("notified")

    def _timeout_ms(self, pending: PendingMarkers) -> int:
        """It grows, because every attempt waits for a commit, which a slow participant would never finish."""
        return min(max(TIMEOUT_MS, (self._clock.monotonic_ms() - pending.began_ms) // 3), TIMEOUT_MS_MAX)

    def _warn(self, pending: PendingMarkers, participant: str, error: LogClusterError) -> None:
        """Log a participant that has been unreachable for a long time, once per transaction."""
        if pending.is_long or self._clock.monotonic_ms() - pending.began_ms < LONG_MS:
            return
        pending.is_long = True
        log.warning(
            "transaction_participant_not_told",
            transactional_id=pending.transaction.transactional_id,
            outcome=pending.outcome,
            participant=participant,
            waiting=pending.waiting_count,
            error=str(error),
        )
