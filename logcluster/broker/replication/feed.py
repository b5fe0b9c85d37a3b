"""The leader side of replication: one stream to one follower broker, for all partitions that it follows on this broker.

Unlike in Kafka, a follower does not poll. It subscribes to each partition once, the leader pushes batches, and the
follower reports its progress. Those reports advance the high watermark (`core.replication.leader`). A subscription is
accepted only if the follower's log agrees with the leader's epoch history. Otherwise, the follower is told where the
logs diverge, and must truncate first (`core.replication.follower`).

An append only marks a subscription as ready. Just before the connection writes, all ready subscriptions are collected
into one message, so the cost per partition falls under load. Reports are handled as they are read from the socket, so a
batch needs no task. Data is sent from memory, within the follower's credit (its flow control window). A task reads
older data from disk. Thousands of partitions may subscribe, report or become ready at once, so each turn of the event
loop handles only some of them.

A new high watermark is sent with the next data, and alone only after `HIGH_WATERMARK_DELAY_MS`, because a separate
message costs both brokers as much as one with a batch. Only a follower that has consumers receives it at once.

Invariants: a subscription receives each byte of the log once and in order. A follower's reports count only while its
subscription is open.

Related modules: `node.services.replication_service` owns the stream, `leadership` owns the subscriptions, and `stream`
is the follower's end. The rules are in docs/protocol/replication.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final

from logcluster.broker.replication.copier import Copier
from logcluster.broker.replication.copy_start import copy_start
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.ports import DirectStream
from logcluster.broker.replication.replica import Replica
from logcluster.core.replication.copies import CopyThrottles
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import (
    CorruptLog,
    InvalidRequest,
    LogClusterError,
    NotLeaderOrFollower,
    NotReady,
    OffsetOutOfRange,
    StorageFailure,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import KIB, MIB
from logcluster.model.probes import probe
from logcluster.record.header import CONTROL_FLAG
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget, in_turns, partitions_cost
from logcluster.runtime.scope import TaskScope
from logcluster.storage.batch_scan import OFFSET_MAX, has_batch
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import (
    Buffer,
    PartitionUpdate,
    ProgressReport,
    Reports,
    decode_reports,
    encode_data,
    has_fixed_fields,
)
from logcluster.wire.status import error_detail

PARTITION_SIZE_BYTES_MAX: Final = 1 * MIB
"""The limit for one partition in one message. A single larger batch is sent whole."""
MESSAGE_SIZE_BYTES_MAX: Final = 4 * MIB
MARKERS_SIZE_BYTES_MAX: Final = 64 * KIB
"""The limit for transaction markers that are sent to a follower with a full disk."""
PARTITIONS_PER_MESSAGE_MAX: Final = 100
HIGH_WATERMARK_DELAY_MS: Final = 20
HIGH_WATERMARK_DELAY_MS_PER_PARTITION: Final = 5
"""With many active partitions, each gets data less often, so a longer delay is needed to save their updates."""
HIGH_WATERMARK_DELAY_MS_MAX: Final = 250
DEFERRED_SEND_MS: Final = 2
"""How long a transaction marker may wait to share a message with the data that is expected after it."""
SUBSCRIPTIONS_MAX: Final = 100_000

PartitionLookup = Callable[[TopicId, int], Partition]
"""Finds a hosted partition; raises UnknownTopicId, UnknownTopicOrPartition."""


class FeedSubscription:
    """A follower's subscription to one partition, valid for one stream and one leader epoch."""

    __slots__ = (
        "feed",
        "follower_id",
        "handle",
        "is_copying",
        "is_reading",
        "leadership",
        "next_offset",
        "readers_until_ms",
        "replica",
        "sent_high_watermark",
        "sent_log_start_offset",
        "sent_times_end",
    )

    def __init__(self, feed: ReplicaFeed, handle: int, leadership: Leadership, next_offset: int) -> None:
        self.feed = feed
        self.follower_id = feed.follower_id
        self.handle = handle
        self.leadership = leadership
        self.replica = leadership.replica
        self.next_offset = next_offset
        self.sent_high_watermark = -1
        self.sent_log_start_offset = -1
        self.sent_times_end = OFFSET_MAX
        """The follower knows the append times below this offset."""
        self.readers_until_ms = 0
        self.is_copying = False
        self.is_reading = False
        """Whether a disk read or a move's copy is in progress. No other data may be sent meanwhile."""

    def on_append(self) -> None:
        """Send the new batches with the next write of the connection."""
        feed = self.feed
        feed.ready[self] = None
        feed.stream.write_soon()

    def on_deferred_append(self) -> None:
        """Send the new batches with the next message, at the latest after `DEFERRED_SEND_MS`."""
        self.feed.ready[self] = None
        self.feed.schedule_deferred_send()

    def has_unsent_offsets(self) -> bool:
        """Whether the follower lacks the log start offset, or a high watermark that covers more of its records."""
        replica = self.replica
        sent = self.sent_high_watermark
        return (
            sent < replica.high_watermark and sent < self.next_offset
        ) or self.sent_log_start_offset < replica.log.log_start_offset

    def lacks_only_markers(self) -> bool:
        """Whether only transaction markers remain to be sent. They need almost no disk space."""
        log = self.replica.log
        end_offset = log.log_end_offset
        if self.next_offset == end_offset:
            return False
        read = log.read_tail(self.next_offset, size_bytes_max=MARKERS_SIZE_BYTES_MAX, end_offset=end_offset)
        return (
            read is not None and read.next_offset == end_offset and not has_batch(read.data, CONTROL_FLAG, is_set=False)
        )

    def on_high_watermark(self) -> None:
        """Send the new high watermark: at once if the follower has consumers, and otherwise after a delay."""
        if self.readers_until_ms and self.replica.clock.monotonic_ms() < self.readers_until_ms:
            self.on_append()
            return
        unsent = self.feed.unsent_high_watermarks
        if not unsent:
            self.feed.send_high_watermarks_later()
        unsent[self] = None

    def expect_readers(self, *, until_ms: int) -> None:
        """Send every high watermark without delay until `until_ms`, because consumers read from this follower."""
        self.readers_until_ms = until_ms
        if self.has_unsent_offsets():
            self.on_append()

    def on_move(self) -> None:
        """Update the copy after the partition's move has changed."""
        if self.is_copying:
            self.feed.copier.update(self)

    def on_deletion(self) -> None:
        """Ask the follower to confirm the latest DeleteRecords, if there was one."""
        if deleted_offset := self.leadership.state.deleted_offset:
            self.feed.send_deletion(self, deleted_offset)

    def end(self, error: LogClusterError) -> None:
        """End the subscription, and send the error to the follower."""
        self.feed.end(self, error)


class ReplicaFeed:
    """All subscriptions of one follower broker on one stream.

    Args:
        turns: limits the reports per turn when many messages arrive together.
        throttles, scope: for the copies of moves; see `Copier`.
    """

    def __init__(
        self,
        stream: DirectStream,
        *,
        follower_id: int,
        follower_broker_epoch: int,
        broker_epoch: int,
        find_partition: PartitionLookup,
        clock: Clock,
        disk: DiskExecutor,
        turns: LoopBudget,
        throttles: CopyThrottles,
        scope: TaskScope,
    ) -> None:
        self.copier = Copier(self, throttles=throttles, clock=clock, disk=disk, scope=scope)
        self.stream = stream
        self.follower_id = follower_id
        self.follower_broker_epoch = follower_broker_epoch
        self.ready: dict[FeedSubscription, None] = {}
        """The subscriptions that have something to send, oldest first."""
        self._find_partition = find_partition
        self._clock = clock
        self._disk = disk
        self._turns = turns
        self._loop = asyncio.get_running_loop()
        self._credit_bytes = 0
        self._waiting_for_credit: dict[FeedSubscription, None] = {}
        """Subscriptions with data that cannot be sent until the follower grants more credit."""
        self._follower_disk_space = DiskSpaceLevel.PLENTY
        self._subscriptions: dict[int, FeedSubscription] = {}
        self._responses: list[pb.PartitionData] = []
        self._needing_append_times: dict[FeedSubscription, None] = {}
        """Subscriptions that receive old records, whose append times must be sent first."""
        self._disk_read_updates: list[PartitionUpdate] = []
        """Batches that were read from disk and are not sent yet."""
        self._pending_disk_reads: dict[FeedSubscription, None] = {}
        self._disk_read_waiter: asyncio.Future[None] | None = None
        self.unsent_high_watermarks: dict[FeedSubscription, None] = {}
        self._high_watermark_timer: asyncio.TimerHandle | None = None
        self._high_watermark_delay_ms = HIGH_WATERMARK_DELAY_MS
        self._deferred_send_timer: asyncio.TimerHandle | None = None
        # Without `reads_fixed_fields`, a follower of 0.14.0 would send all its reports as protobuf.
        self._control_message: pb.ReplicateResponse | None = pb.ReplicateResponse(
            broker_epoch=broker_epoch, reads_fixed_fields=True
        )
        """A message that precedes any further data: the handshake, append times, deletions or subscription errors."""
        self._is_handling_request = False
        """Whether `take` is in progress. Later messages must wait for it."""
        stream.run_directly(self._try_handle_inline, self._send_next_message)

    # -- from the follower ---------------------------------------------------------------------------------------

    def _try_handle_inline(self, payload: Buffer) -> bool:
        """Handle a small message of progress reports without a task. Return False to leave the message to `take`."""
        if self._is_handling_request or self._turns.is_full or not has_fixed_fields(payload):
            return False
        try:
            reports, credit_bytes = decode_reports(payload)
        except ValueError:
            return False  # the stream's reader fails on it, and ends the stream
        if len(reports) > PARTITIONS_PER_TURN:
            return False
        self._turns.spend(partitions_cost(len(reports)))
        if credit_bytes:
            self._add_credit(credit_bytes)
        self._on_reports(reports)
        return True

    async def take(self, request: pb.ReplicateRequest | Reports) -> None:
        """Handle any message from the follower, over several turns if it is large. Calls must not overlap."""
        self._is_handling_request = True
        try:
            if isinstance(request, Reports):
                reports, credit_bytes = request
            else:
                credit_bytes = request.credit_bytes
                reports = [
                    (report.handle, report.reported_offset, report.log_end_offset, report.log_start_offset)
                    for report in request.reports
                ]
            if credit_bytes:
                self._add_credit(credit_bytes)
            if isinstance(request, pb.ReplicateRequest):
                await self._handle_control_fields(request)
            async for part in in_turns(reports, self._clock):
                await self._turns.begin(partitions_cost(len(part)))
                self._on_reports(part)
        finally:
            self._is_handling_request = False

    def _add_credit(self, credit_bytes: int) -> None:
        had_no_credit = self._credit_bytes <= 0
        self._credit_bytes += credit_bytes
        if had_no_credit and self._credit_bytes > 0:
            self.ready.update(self._waiting_for_credit)
            self._waiting_for_credit.clear()
            self.stream.write_soon()

    async def _handle_control_fields(self, request: pb.ReplicateRequest) -> None:
        if request.HasField("disk_room"):
            self._on_disk_space_report(request.disk_room)
        subscriptions = self._subscriptions
        for handle in request.unsubscribe:
            subscription = subscriptions.get(handle)
            if subscription is not None:
                self._remove(subscription)
        async for deletions in in_turns(request.deletions, self._clock):
            for deletion in deletions:
                if (subscription := subscriptions.get(deletion.handle)) is not None:
                    subscription.leadership.on_replica_deleted(self.follower_id, deletion.deleted_offset)
        async for subscribes in in_turns(request.subscribe, self._clock, size=PARTITIONS_PER_MESSAGE_MAX):
            for subscribe in subscribes:
                self._subscribe(subscribe)

    def _on_reports(self, reports: Sequence[ProgressReport]) -> None:
        now_ms = self._clock.monotonic_ms()
        for handle, reported_offset, log_end_offset, log_start_offset in reports:
            subscription = self._subscriptions.get(handle)
            if subscription is not None:
                if log_end_offset > subscription.next_offset or reported_offset > log_end_offset:
                    raise InvalidRequest(
                        "the follower reported an offset beyond the records that were sent to it", handle=handle
                    )
                if subscription.is_copying:
                    self.copier.on_report(subscription, reported_offset)
                subscription.leadership.on_replica_report(
                    self.follower_id,
                    broker_epoch=self.follower_broker_epoch,
                    reported_offset=reported_offset,
                    log_end_offset=log_end_offset,
                    log_start_offset=log_start_offset,
                    now_ms=now_ms,
                )

    def has_disk_space_for(self, replica: Replica) -> bool:
        """Whether the follower's disk accepts records of this partition."""
        return self._follower_disk_space.for_topic(is_internal=replica.is_internal) is not DiskSpaceLevel.NONE

    def _on_disk_space_report(self, disk_room: int) -> None:
        """Apply the follower's new disk space level to all its subscriptions."""
        self._follower_disk_space = DiskSpaceLevel(min(max(disk_room, DiskSpaceLevel.PLENTY), DiskSpaceLevel.EXHAUSTED))
        self.copier.on_disk_space_change()
        for subscription in self._subscriptions.values():
            subscription.leadership.on_replica_disk_space(self.follower_id, self._follower_disk_space)
            self.ready[subscription] = None
        self.stream.write_soon()

    def _subscribe(self, request: pb.PartitionSubscribe) -> None:
        """Open a subscription if the follower's log is a prefix of the leader's. Otherwise, respond with the reason."""
        handle = request.handle
        if handle in self._subscriptions or len(self._subscriptions) >= SUBSCRIPTIONS_MAX:
            raise InvalidRequest(
                f"the subscription handle is already in use, or the limit of {SUBSCRIPTIONS_MAX} subscriptions "
                "is reached",
                handle=handle,
            )
        try:
            partition = self._find_partition(TopicId(request.topic_id), request.partition)
            leadership = partition.require_leader(request.leader_epoch)
            if self.follower_id not in leadership.state.remotes:
                raise NotLeaderOrFollower(
                    f"broker {self.follower_id} is not a replica of the partition according to the leader's metadata"
                )
        except LogClusterError as error:
            probe("replication.feed.subscription_refused")
            self._respond(pb.PartitionData(handle=handle, error=error_detail(error)))
            return
        log = partition.log
        fetch_offset = request.fetch_offset
        diverging = log.leader_epochs.divergence(
            last_epoch=request.last_epoch if request.HasField("last_epoch") else None,
            position=fetch_offset,
            log_end_offset=log.log_end_offset,
        )
        # ablation truncation-by-epoch, truncation-before-data: False
        if diverging is not None:
            probe("replication.feed.diverging_epoch_found")
            point = pb.DivergingEpoch(leader_epoch=diverging.leader_epoch, end_offset=diverging.end_offset)
            self._respond(
                pb.PartitionData(
                    handle=handle,
                    diverging_epoch=point,
                    high_watermark=partition.high_watermark,
                    log_end_offset=log.log_end_offset,
                )
            )
            return
        is_empty = not request.HasField("last_epoch")
        start_offset = copy_start(
            leadership, self.follower_id, self.follower_broker_epoch, fetch_offset, is_empty=is_empty
        )
        if start_offset is None:
            waiting = NotReady("the follower has not yet shown that it can read the object store")
            self._respond(pb.PartitionData(handle=handle, error=error_detail(waiting)))
            return
        # Leader epochs cannot verify records below the local log. In a tiered partition, they could still be read.
        is_unverified = not is_empty and fetch_offset == log.log_start_offset and leadership.replica.is_tiered
        if is_unverified or not start_offset <= fetch_offset <= log.log_end_offset:
            probe("replication.feed.follower_out_of_range")
            self._respond(
                _error_response(handle, leadership.replica, OffsetOutOfRange(fetch_offset=fetch_offset), start_offset)
            )
            return
        previous = leadership.subscriptions.get(self.follower_id)
        if previous is not None:
            probe("replication.feed.subscription_replaced")
            previous.end(NotLeaderOrFollower("the subscription was replaced by a newer one from the same follower"))
        failpoint("replication.feed.before_subscription")
        subscription = FeedSubscription(self, handle, leadership, fetch_offset)
        if request.HasField("append_times_end"):
            subscription.sent_times_end = request.append_times_end
            self._queue_append_times(subscription, log.log_end_offset)
        self._subscriptions[handle] = subscription
        leadership.subscriptions[self.follower_id] = subscription
        leadership.state.reset_replica(self.follower_id, broker_epoch=self.follower_broker_epoch)
        leadership.on_replica_disk_space(self.follower_id, self._follower_disk_space)
        self.copier.update(subscription)
        leadership.on_replica_report(
            self.follower_id,
            broker_epoch=self.follower_broker_epoch,
            reported_offset=min(request.reported_offset, fetch_offset),
            log_end_offset=fetch_offset,
            log_start_offset=request.log_start_offset,
        )
        subscription.on_deletion()
        self.ready[subscription] = None
        self.stream.write_soon()

    # -- from the partitions -------------------------------------------------------------------------------------

    def send_deletion(self, subscription: FeedSubscription, deleted_offset: int) -> None:
        """Ask the follower to confirm that it has deleted the records below an offset."""
        replica = subscription.replica
        self._respond(
            pb.PartitionData(
                handle=subscription.handle,
                deleted_offset=deleted_offset,
                high_watermark=replica.high_watermark,
                log_start_offset=replica.log.log_start_offset,
                log_end_offset=replica.log.log_end_offset,
            )
        )

    def send_high_watermarks_later(self) -> None:
        """Start the timer that sends the high watermarks that no data has carried by then."""
        if self._high_watermark_timer is None:
            self._high_watermark_timer = self._loop.call_later(
                self._high_watermark_delay_ms / 1000, self._send_high_watermarks
            )

    def _send_high_watermarks(self) -> None:
        self._high_watermark_timer = None
        unsent, self.unsent_high_watermarks = self.unsent_high_watermarks, {}
        delay_ms = min(len(unsent) * HIGH_WATERMARK_DELAY_MS_PER_PARTITION, HIGH_WATERMARK_DELAY_MS_MAX)
        self._high_watermark_delay_ms = max(delay_ms, HIGH_WATERMARK_DELAY_MS)
        late = [subscription for subscription in unsent if subscription.has_unsent_offsets()]
        if late:
            self.ready.update(dict.fromkeys(late))
            self.stream.write_soon()

    def schedule_deferred_send(self) -> None:
        """Send the ready subscriptions after `DEFERRED_SEND_MS`, unless another message includes them earlier."""
        if self._deferred_send_timer is None:
            self._deferred_send_timer = self._loop.call_later(DEFERRED_SEND_MS / 1000, self._send_deferred)

    def _send_deferred(self) -> None:
        self._deferred_send_timer = None
        if self.ready:
            self.stream.write_soon()

    def end(self, subscription: FeedSubscription, error: LogClusterError) -> None:
        """End a subscription, and send the error to the follower."""
        self._remove(subscription)
        self._respond(_error_response(subscription.handle, subscription.replica, error))

    def close(self) -> None:
        """Remove all subscriptions, because the stream has ended."""
        for timer in (self._high_watermark_timer, self._deferred_send_timer):
            if timer is not None:
                timer.cancel()
        self._high_watermark_timer = self._deferred_send_timer = None
        for subscription in list(self._subscriptions.values()):
            self._remove(subscription)

    def _remove(self, subscription: FeedSubscription) -> None:
        self._subscriptions.pop(subscription.handle, None)
        self.ready.pop(subscription, None)
        self._waiting_for_credit.pop(subscription, None)
        self._pending_disk_reads.pop(subscription, None)
        self._needing_append_times.pop(subscription, None)
        self.copier.remove(subscription)
        self.unsent_high_watermarks.pop(subscription, None)
        leadership = subscription.leadership
        if leadership.subscriptions.get(self.follower_id) is subscription:
            del leadership.subscriptions[self.follower_id]
        if self.follower_id not in leadership.subscriptions:
            leadership.on_replica_unsubscribed(self.follower_id)

    def _respond(self, data: pb.PartitionData) -> None:
        self._responses.append(data)
        self.stream.write_soon()

    # -- to the follower -----------------------------------------------------------------------------------------

    def _send_next_message(self) -> None:
        """Send one message, and request another write if more is pending."""
        updates = []
        if self._needing_append_times and self._control_message is None:
            self._control_message = self._pop_append_times()
        if self._control_message is None:
            updates = self.collect()
            if self._responses:
                self._control_message = pb.ReplicateResponse(partitions=self._pop_responses())
        if updates or self._control_message is not None:
            failpoint("replication.feed.before_message")
        if updates:  # a subscription's data must precede the error that ends it
            self.stream.send_now(encode_data(updates))
        elif self._control_message is not None:
            message, self._control_message = self._control_message, None
            self.stream.send_now((message.SerializeToString(),))
        if (
            self.ready
            or self._responses
            or self._disk_read_updates
            or self._needing_append_times
            or self._control_message is not None
        ):
            self.stream.write_soon()

    def _queue_append_times(self, subscription: FeedSubscription, offset: int) -> None:
        # ablation append-times-replicated: False
        if subscription.sent_times_end < offset:
            self._needing_append_times[subscription] = None

    def _pop_append_times(self) -> pb.ReplicateResponse:
        message = pb.ReplicateResponse()
        for subscription in list(islice(self._needing_append_times, PARTITIONS_PER_MESSAGE_MAX)):
            del self._needing_append_times[subscription]
            log, start_offset = subscription.replica.log, subscription.sent_times_end
            periods = log.append_times.between(start_offset, log.log_end_offset)
            message.append_times.add(handle=subscription.handle, start_offset=start_offset, periods=periods)
            subscription.sent_times_end = log.log_end_offset
        return message

    def _pop_responses(self) -> list[pb.PartitionData]:
        """Remove and return as many responses as fit into a message. Those with producer state can be large."""
        count = size_bytes = 0
        while count < len(self._responses) and size_bytes < MESSAGE_SIZE_BYTES_MAX:
            size_bytes += self._responses[count].ByteSize()
            count += 1
        taken, self._responses = self._responses[:count], self._responses[count:]
        return taken

    def collect(self) -> list[PartitionUpdate]:
        """Build the updates for one message, within the follower's credit and the message limits."""
        updates, self._disk_read_updates = self._disk_read_updates, []
        remaining_bytes = min(MESSAGE_SIZE_BYTES_MAX, self._credit_bytes)
        is_disk_full = self._follower_disk_space >= DiskSpaceLevel.NONE
        for subscription in self._pop_ready():
            if subscription.is_reading or (is_disk_full and self._is_held_back(subscription, updates)):
                continue
            log = subscription.replica.log
            data: bytes | None = b""
            if subscription.next_offset < log.log_end_offset:
                size_bytes_max = min(remaining_bytes, PARTITION_SIZE_BYTES_MAX)
                if data := log.read_to_end(subscription.next_offset, size_bytes_max):
                    subscription.next_offset = log.log_end_offset
                elif (data := self._read_from_cache(subscription, size_bytes_max)) is None:
                    continue
                remaining_bytes -= len(data)
                self._credit_bytes -= len(data)
            updates.append(_build_update(subscription, data or b""))
        return updates

    def _pop_ready(self) -> Iterable[FeedSubscription]:
        """Remove and return the ready subscriptions for one message, oldest first."""
        if len(self.ready) <= PARTITIONS_PER_MESSAGE_MAX:
            ready, self.ready = self.ready, {}
            return ready
        oldest = list(islice(self.ready, PARTITIONS_PER_MESSAGE_MAX))
        for subscription in oldest:
            del self.ready[subscription]
        return oldest

    def _is_held_back(self, subscription: FeedSubscription, updates: list[PartitionUpdate]) -> bool:
        """Whether the follower's disk is too full for the partition's records. If so, add an update without them."""
        if self.has_disk_space_for(subscription.replica) or subscription.lacks_only_markers():
            return False
        if subscription.next_offset < subscription.replica.log.log_end_offset:
            probe("replication.feed.held_back")
            subscription.leadership.on_held_back()
        if subscription.has_unsent_offsets():
            updates.append(_build_update(subscription, b""))
        return True

    def _read_from_cache(self, subscription: FeedSubscription, size_bytes_max: int) -> bytes | None:
        """Return the next batches from the tail cache, and arrange for the rest to be sent later.

        Return empty bytes if only the high watermark can be sent now, and None if nothing can.
        """
        if size_bytes_max <= 0:
            probe("replication.feed.out_of_credit")
            if self._credit_bytes <= 0:
                self._waiting_for_credit[subscription] = None
            else:  # only this message is full
                self.ready[subscription] = None
            return b"" if subscription.sent_high_watermark < subscription.replica.high_watermark else None
        end_offset = subscription.replica.log.log_end_offset
        try:
            read = subscription.replica.log.read_tail(
                subscription.next_offset, size_bytes_max=size_bytes_max, end_offset=end_offset
            )
        except (OffsetOutOfRange, CorruptLog, StorageFailure) as error:
            self.end(subscription, error)
            return None
        if read is None:
            probe("replication.feed.cold_read")
            subscription.is_reading = True
            self._pending_disk_reads[subscription] = None
            if self._disk_read_waiter is not None and not self._disk_read_waiter.done():
                self._disk_read_waiter.set_result(None)
            return None
        subscription.next_offset = read.next_offset
        if read.next_offset < end_offset:
            self.ready[subscription] = None
        return read.data

    async def run_cold_reads(self) -> None:
        """Read batches that are no longer cached from disk, one partition at a time, until cancelled."""
        while True:
            if not self._pending_disk_reads:
                self._disk_read_waiter = self._loop.create_future()
                await self._disk_read_waiter
                continue
            subscription = next(iter(self._pending_disk_reads))
            await self._read_from_disk(subscription)
            self._pending_disk_reads.pop(subscription, None)
            subscription.is_reading = False
            if self._subscriptions.get(subscription.handle) is subscription:
                self.ready[subscription] = None
                self.stream.write_soon()

    async def _read_from_disk(self, subscription: FeedSubscription) -> None:
        log = subscription.replica.log
        start, end = subscription.next_offset, log.log_end_offset
        try:
            read = await self._disk.run(
                lambda: log.read(start, size_bytes_max=PARTITION_SIZE_BYTES_MAX, end_offset=end)
            )
        except LogClusterError as error:
            if self._subscriptions.get(subscription.handle) is subscription:
                self.end(subscription, error)
            return
        if read.data and self._subscriptions.get(subscription.handle) is subscription:
            subscription.next_offset = read.next_offset
            self.send_read(subscription, read.data, log_end_offset=log.log_end_offset)

    def send_read(self, subscription: FeedSubscription, data: bytes, *, log_end_offset: int) -> None:
        """Send batches that were read from disk. A copy ends with the batches that reach `log_end_offset`."""
        self._credit_bytes -= len(data)
        self._queue_append_times(subscription, subscription.next_offset)
        handle, _, high_watermark, log_start_offset, _ = _build_update(subscription, data)
        self._disk_read_updates.append((handle, data, high_watermark, log_start_offset, log_end_offset))
        self.stream.write_soon()


def _build_update(subscription: FeedSubscription, data: bytes) -> PartitionUpdate:
    """Build a partition's update, and record its offsets as sent."""
    replica = subscription.replica
    log = replica.log
    subscription.sent_high_watermark = high_watermark = replica.high_watermark
    subscription.sent_log_start_offset = log_start_offset = log.log_start_offset
    return subscription.handle, data, high_watermark, log_start_offset, log.log_end_offset


def _error_response(handle: int, replica: Replica, error: LogClusterError, start_offset: int = 0) -> pb.PartitionData:
    """Build the response that ends a subscription. A follower that is out of range needs its offsets to recover."""
    start_offset = max(start_offset, replica.log.log_start_offset)
    earlier = replica.producers.below(start_offset) if isinstance(error, OffsetOutOfRange) else None
    return pb.PartitionData(
        handle=handle,
        producers=earlier.encode_snapshot(start_offset) if earlier else b"",
        error=error_detail(error),
        log_start_offset=start_offset,
        log_end_offset=replica.log.log_end_offset,
    )
