"""The follower side of replication: one stream to one leader broker, for all partitions that this broker follows there.

The follower subscribes at its log end offset, verifies the checksum of every batch that it receives, appends it, and
reports its progress. The leader counts that report towards the high watermark. With `flush.mode=sync`, the follower
therefore reports only flushed offsets. With `async`, it reports its log end offset at once.

If the logs diverge, or the offset is out of range, the leader ends the subscription. The follower truncates its log as
`core.replication.follower` decides. Once that is durable, it subscribes again with a new handle.

Data is handled as it is read from the socket, and reports are sent together just before the connection writes. The
stream's task handles only control messages, large messages, and those that arrive after the turn's budget is spent.
When many logs get their first batch, those batches wait for their files without blocking other partitions.

Invariants: a batch is appended only if it continues the log and has a valid checksum (P8). Data for an ended handle or
an older leader epoch is dropped. The credit returned equals the data received.

Related modules: `following` is one partition, `streams` keeps one stream per leader, and `feed` is the leader's end.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, Protocol, cast

import grpc

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.log_changes import LogChanges
from logcluster.broker.replication.new_logs import NewLogs
from logcluster.broker.replication.ports import DirectStream
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.truncation_guard import guard_truncation, note_refusal, truncates_compacted_records
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.replication.copies import CopyThrottles
from logcluster.core.replication.follower import DiscardLog, FollowerDecision, Refuse, Resubscribe, Truncate
from logcluster.model.backoff import doubled_ms
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.epochs import EpochEnd
from logcluster.model.errors import DiskFull, LogClusterError, OffsetOutOfRange, Overloaded
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit
from logcluster.runtime.loop_budget import LoopBudget, in_turns, partitions_cost
from logcluster.runtime.scope import TaskScope
from logcluster.storage.log_truncation import Truncation
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import (
    Buffer,
    PartitionUpdate,
    ProgressReport,
    decode_data,
    encode_reports,
    has_fixed_fields,
    read_response,
)
from logcluster.wire.status import error_from_detail, error_from_rpc

log = get_logger("replica_stream")

CREDIT_BYTES: Final = 16 * MIB
"""The flow control window: the record bytes that the leader may have in flight. It must exceed the largest batch."""
RECONNECT_MS_MAX: Final = 500
RESUBSCRIBE_MS: Final = 50
RESUBSCRIBE_BACKOFF_MS: Final = 1_000
"""The delay after a failure that is likely to last: a full disk, a repeated append error, or a refused truncation."""
APPEND_FAILURE_LOG_INTERVAL_MS: Final = 60_000
APPEND_FAILURES_LOGGED_MAX: Final = 100
PARTITIONS_PER_TURN: Final = 100
"""The limit for the updates that one turn handles, and for the subscriptions in one request."""
NEW_LOGS_PER_MESSAGE: Final = 4
"""The number of logs per message whose files are created on the event loop. `NewLogs` creates the others on threads."""
STREAM_MS_MIN: Final = 100
"""A stream that ends earlier counts as a failed attempt."""

METHOD: Final = "/logcluster.internal.v1.ReplicationService/Replicate"


class ReplicateCall(DirectStream, Protocol):
    """The part of the lane's `StreamStreamCall` that this module uses."""

    async def write(self, request: pb.ReplicateRequest) -> None: ...
    def cancel(self) -> bool: ...
    def cancelled(self) -> bool: ...
    def __aiter__(self) -> AsyncIterator[pb.ReplicateResponse | list[PartitionUpdate]]: ...


class StreamHost(Protocol):
    """What a stream needs from its broker: its identity, its metadata, and the creation and truncation of logs."""

    @property
    def new_logs(self) -> NewLogs: ...

    @property
    def log_changes(self) -> LogChanges: ...

    @property
    def turns(self) -> LoopBudget: ...

    @property
    def broker_id(self) -> int: ...

    @property
    def broker_epoch(self) -> int | None: ...

    @property
    def cluster_id(self) -> str: ...

    @property
    def disk_space_level(self) -> DiskSpaceLevel: ...

    @property
    def received_copies(self) -> CopyThrottles: ...

    @property
    def image(self) -> MetadataImage: ...

    def known_broker_epoch(self, broker_id: int) -> int | None: ...

    def note_trimmed(self, key: TopicIdPartition) -> None: ...

    def note_refusal(self, key: TopicIdPartition) -> None: ...

    async def sync_log_start(self, replica: Replica) -> None: ...


class _Subscription:
    __slots__ = ("following", "handle")

    def __init__(self, handle: int, following: Following) -> None:
        self.handle = handle
        self.following = following


class ReplicaStream:
    """The stream to one leader broker. Call `run` in a task scope.

    Args:
        open_channel: returns a channel to the leader's registered address, or None if the address is unknown.
    """

    def __init__(
        self,
        leader_id: int,
        *,
        host: StreamHost,
        open_channel: Callable[[int], grpc.aio.Channel | None],
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self.leader_id = leader_id
        self._new_logs = host.new_logs
        self._turns = host.turns
        self._host = host
        self._open_channel = open_channel
        self._clock = clock
        self._scope = scope
        self._followed: dict[Following, _Subscription | None] = {}
        """The subscription of each followed partition, or None while it has none."""
        self._by_handle: dict[int, _Subscription] = {}
        self._next_handle = 1
        self._to_subscribe: dict[Following, None] = {}
        self._to_unsubscribe: list[int] = []
        self._to_report: dict[_Subscription, None] = {}
        self._deletions: list[pb.DeletionReport] = []
        self._waiting_for_files: dict[_Subscription, list[PartitionUpdate]] = {}
        """The updates for logs whose first segment is being created."""
        self._new_log_count = 0
        """The number of logs without files that the current message has had data for."""
        self._credit_to_return = 0
        self._is_disk_space_reported = False
        self._call: ReplicateCall | None = None
        self._leader_broker_epoch: int | None = None
        self._is_handling_response = False
        """Whether `_handle_response` is in progress. Later messages must wait for it."""
        self._waiter: asyncio.Future[None] | None = None
        self._retry_timers: dict[Following, asyncio.TimerHandle] = {}
        self._append_failure_log_limit = KeyedLogRateLimit(
            clock, APPEND_FAILURE_LOG_INTERVAL_MS, per_interval_max=APPEND_FAILURES_LOGGED_MAX
        )

    @property
    def partition_count(self) -> int:
        return len(self._followed)

    @property
    def is_connected(self) -> bool:
        return self._call is not None

    # -- from the roles ------------------------------------------------------------------------------------------

    def follow(self, following: Following) -> None:
        """Start replicating a partition."""
        self._followed[following] = None
        self._to_subscribe[following] = None
        self._wake()

    def unfollow(self, following: Following) -> None:
        """Stop replicating a partition."""
        self._drop_subscription(following)
        self._followed.pop(following, None)
        self._to_subscribe.pop(following, None)

    def report_progress(self, following: Following) -> None:
        """Report the partition's offsets to the leader in the next message."""
        subscription = self._followed.get(following)
        if subscription is not None:
            if not self._to_report:
                self._wake()
            self._to_report[subscription] = None

    def truncate(self, following: Following, truncation: Truncation, complete: Callable[[], None]) -> None:
        """Unsubscribe, run `truncation` on a thread, call `complete` on the event loop, and subscribe again."""
        self._drop_subscription(following)
        following.refusal = None
        self._host.log_changes.truncate(truncation, partial(self._end_truncation, following, complete))

    def _end_truncation(self, following: Following, complete: Callable[[], None]) -> None:
        try:
            complete()
        except DiskFull, Overloaded:
            self._subscribe_later(following, delay_ms=RESUBSCRIBE_BACKOFF_MS)
        except LogClusterError as error:
            _log_failed_truncation(following, error)
        else:
            failpoint("replication.follower.after_cut")
            self._subscribe_now(following)

    def on_disk_space_change(self) -> None:
        """Send the new disk space level to the leader."""
        self._is_disk_space_reported = False
        self._wake()

    def on_leader_registration(self, broker_epoch: int | None) -> None:
        """Close the stream if the leader has a new broker epoch, because it is connected to the previous process."""
        if self._call is not None and broker_epoch != self._leader_broker_epoch:
            probe("replication.follower.leader_registered_again")
            self._call.cancel()

    def _drop_subscription(self, following: Following) -> None:
        timer = self._retry_timers.pop(following, None)
        if timer is not None:
            timer.cancel()
        subscription = self._followed.get(following)
        if subscription is not None:
            # ablation deposed-leader-stream, leader-epoch-check: skip
            self._by_handle.pop(subscription.handle, None)
            self._to_report.pop(subscription, None)
            # ablation deposed-leader-stream: skip
            self._to_unsubscribe.append(subscription.handle)
            self._followed[following] = None

    def _wake(self) -> None:
        """Request a write on the open stream, or wake `run` to open one."""
        if self._call is not None:
            self._call.write_soon()
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    # -- the connection ------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep a stream open while any partition follows this leader, until cancelled."""
        failures = 0
        try:
            while True:
                if not self._followed:
                    await self._wait()
                    continue
                started_ms = self._clock.monotonic_ms()
                if await self._run_once() and self._clock.monotonic_ms() - started_ms >= STREAM_MS_MIN:
                    failures = 0
                delay_ms = 0 if failures == 0 else doubled_ms(10, RECONNECT_MS_MAX, times=failures)
                failures += 1
                await self._clock.sleep_ms(delay_ms)
        finally:
            for timer in self._retry_timers.values():
                timer.cancel()

    async def _run_once(self) -> bool:
        """Open a stream and handle its responses until it ends. Return whether the leader ever responded."""
        host = self._host
        broker_epoch = host.broker_epoch
        channel = None if broker_epoch is None else self._open_channel(self.leader_id)
        if channel is None or broker_epoch is None:
            return False
        open_call: Any = channel.stream_stream(METHOD, pb.ReplicateRequest.SerializeToString, read_response)
        self._reset()
        call = cast(ReplicateCall, open_call())
        self._call = call
        has_answered = False
        self._leader_broker_epoch = host.known_broker_epoch(self.leader_id)
        hello = pb.ReplicaHello(
            cluster_id=host.cluster_id,
            broker_id=host.broker_id,
            broker_epoch=broker_epoch,
            leader_id=self.leader_id,
            leader_broker_epoch=self._leader_broker_epoch or 0,
            reads_fixed_fields=True,  # or a leader of 0.14.0 would send all data as protobuf
        )
        failpoint("replication.follower.before_hello")
        try:
            await call.write(pb.ReplicateRequest(hello=hello, credit_bytes=CREDIT_BYTES))
            call.run_directly(self._try_handle_inline, self._send_next_message)
            async for response in call:
                has_answered = True
                await self._handle_response(response)
        except grpc.aio.AioRpcError as error:
            log.info("replica_stream_ended", leader_id=self.leader_id, error=error_from_rpc(error).message)
        except asyncio.InvalidStateError:
            pass  # the call ended before anything was written
        except asyncio.CancelledError:
            if not call.cancelled() or _is_being_cancelled():
                raise
        finally:
            self._call = None
            call.cancel()
        return has_answered

    def _reset(self) -> None:
        """Prepare for a new stream. Handles are valid on one stream only, so every partition subscribes again."""
        self._by_handle.clear()
        self._to_unsubscribe.clear()
        self._to_report.clear()
        self._deletions.clear()
        self._waiting_for_files.clear()
        self._credit_to_return = 0
        self._is_disk_space_reported = False
        for timer in self._retry_timers.values():
            timer.cancel()
        self._retry_timers.clear()
        for following in self._followed:
            self._followed[following] = None
            self._to_subscribe[following] = None

    async def _wait(self) -> None:
        self._waiter = asyncio.get_running_loop().create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    # -- to the leader -------------------------------------------------------------------------------------------

    def _has_outgoing(self) -> bool:
        return bool(
            self._to_report
            or self._to_subscribe
            or self._to_unsubscribe
            or self._deletions
            or self._credit_to_return >= CREDIT_BYTES // 4
            or not self._is_disk_space_reported
        )

    def _send_next_message(self) -> None:
        """Send one message, and request another write if more is pending."""
        call = self._call
        if call is None or not self._has_outgoing():
            return
        reports: list[ProgressReport] = []
        if self._to_report:
            failpoint("replication.follower.before_report")
            to_report, self._to_report = self._to_report, {}
            for subscription in to_report:
                replica = subscription.following.replica
                log = replica.log
                reports.append((subscription.handle, replica.reported_offset, log.log_end_offset, log.log_start_offset))
        credit_bytes, self._credit_to_return = self._credit_to_return, 0
        if self._is_disk_space_reported and not (self._to_subscribe or self._to_unsubscribe or self._deletions):
            call.send_now((encode_reports(reports, credit_bytes),))
            return
        call.send_now((self._build_request(reports, credit_bytes).SerializeToString(),))
        if self._has_outgoing():
            call.write_soon()

    def _build_request(self, reports: Sequence[ProgressReport], credit_bytes: int) -> pb.ReplicateRequest:
        """Build a protobuf request, which can also carry subscriptions, deletions and the disk space level."""
        request = pb.ReplicateRequest(credit_bytes=credit_bytes, deletions=self._deletions)
        self._deletions = []
        for handle, reported_offset, log_end_offset, log_start_offset in reports:
            request.reports.add(
                handle=handle,
                reported_offset=reported_offset,
                log_end_offset=log_end_offset,
                log_start_offset=log_start_offset,
            )
        if not self._is_disk_space_reported:
            self._is_disk_space_reported = True
            request.disk_room = self._host.disk_space_level
        if self._to_unsubscribe:
            request.unsubscribe.extend(self._to_unsubscribe)
            self._to_unsubscribe = []
        if self._to_subscribe:
            for following in list(islice(self._to_subscribe, PARTITIONS_PER_TURN)):
                del self._to_subscribe[following]
                self._subscribe(request, following)
        return request

    def _subscribe(self, request: pb.ReplicateRequest, following: Following) -> None:
        replica = following.replica
        log = replica.log
        if following not in self._followed or log.failure is not None:
            return
        # ablation subscription-after-truncation: False
        if log.files.is_truncating:
            return
        position = following.state.position(
            log.leader_epochs, log_start_offset=log.log_start_offset, log_end_offset=log.log_end_offset
        )
        failpoint("replication.follower.before_subscribe")
        following.on_subscribe()
        subscription = _Subscription(self._next_handle, following)
        self._next_handle += 1
        self._followed[following] = subscription
        self._by_handle[subscription.handle] = subscription
        request.subscribe.add(
            handle=subscription.handle,
            topic_id=replica.topic_id,
            partition=replica.index,
            leader_epoch=following.leader_epoch,
            fetch_offset=position.fetch_offset,
            last_epoch=position.last_epoch,
            log_start_offset=position.log_start_offset,
            reported_offset=replica.reported_offset,
            append_times_end=log.append_times.end_offset,
        )

    # -- from the leader -----------------------------------------------------------------------------------------

    def _try_handle_inline(self, payload: Buffer) -> bool:
        """Handle a small data message without a task. Return False to leave the message to `_handle_response`."""
        if self._is_handling_response or self._turns.is_full or not has_fixed_fields(payload):
            return False
        try:
            updates = decode_data(payload)
        except ValueError:
            return False  # the stream's reader fails on it, and ends the stream
        if len(updates) > PARTITIONS_PER_TURN:
            return False
        self._turns.spend(partitions_cost(len(updates), PARTITIONS_PER_TURN))
        self._new_log_count = 0
        self._apply_updates(updates)
        return True

    async def _handle_response(self, response: pb.ReplicateResponse | list[PartitionUpdate]) -> None:
        """Handle any message from the leader, over several turns if it is large."""
        if isinstance(response, pb.ReplicateResponse):
            partitions: Sequence[pb.PartitionData | PartitionUpdate] = response.partitions
            for times in response.append_times:
                if (subscription := self._by_handle.get(times.handle)) is not None:
                    subscription.following.replica.log.append_times.adopt(times.start_offset, times.periods)
        else:
            partitions = response
        self._is_handling_response = True
        try:
            async for part in in_turns(partitions, self._clock, size=PARTITIONS_PER_TURN):
                await self._turns.begin(partitions_cost(len(part), PARTITIONS_PER_TURN))
                self._new_log_count = 0
                for item in part:
                    if isinstance(item, tuple):
                        self._apply_updates([item])
                    else:
                        self._handle_partition_data(item)
        finally:
            self._is_handling_response = False
        if self._has_outgoing() and self._call is not None:
            self._call.write_soon()

    def _handle_partition_data(self, data: pb.PartitionData) -> None:
        """Handle the end of a subscription, a deletion, or data that a leader of 0.14.0 sent with a control message."""
        subscription = self._by_handle.get(data.handle)
        if subscription is not None and (data.HasField("error") or data.HasField("diverging_epoch")):
            self._apply_deferred_updates(subscription)
            if data.handle in self._by_handle:  # those batches may have ended it already
                self._on_subscription_ended(subscription, data)
        else:
            self._apply_updates(
                [(data.handle, data.batches, data.high_watermark, data.log_start_offset, data.log_end_offset)]
            )
            if subscription is not None and data.deleted_offset:
                self._scope.spawn(self._confirm_deletion(subscription, data.deleted_offset), name="deletion")

    async def _confirm_deletion(self, subscription: _Subscription, deleted_offset: int) -> None:
        """Confirm a deletion once it is durable. A replica that cannot confirm it yet subscribes again."""
        if subscription.handle not in self._by_handle:
            return
        following, replica = subscription.following, subscription.following.replica
        if replica.is_tiered:
            replica.hide_below(deleted_offset)  # the controller has committed it
        is_deleted = replica.start_offset >= deleted_offset
        if is_deleted:
            try:
                await self._host.sync_log_start(replica)
            except LogClusterError:
                is_deleted = False
        if subscription.handle not in self._by_handle:
            return
        if is_deleted:
            self._deletions.append(pb.DeletionReport(handle=subscription.handle, deleted_offset=deleted_offset))
        else:
            self._drop_subscription(following)
            self._subscribe_later(following, delay_ms=RESUBSCRIBE_BACKOFF_MS)
        self._wake()

    def _apply_updates(self, updates: Sequence[PartitionUpdate], *, was_deferred: bool = False) -> None:
        """Append each update's batches, and adopt the leader's high watermark and log start offset."""
        times = stamp_ms(self._clock), self._clock.monotonic_ms()
        for update in updates:
            handle, batches, high_watermark, log_start_offset, log_end_offset = update
            subscription = self._by_handle.get(handle)
            if subscription is None:
                self._credit_to_return += len(batches)
                probe("replication.follower.late_data_dropped")
                continue
            following = subscription.following
            replica = following.replica
            log = replica.log
            if not log.log_end_offset and not was_deferred and self._defer_until_files_exist(subscription, update):
                continue
            if batches:
                self._credit_to_return += len(batches)
                try:
                    if not following.append(batches, times):
                        continue
                except LogClusterError as error:
                    self._on_append_failed(following, error)
                    continue
                failpoint("replication.follower.after_append")
            if replica.is_copying:
                following.on_copied(len(batches), log_end_offset, self._host.received_copies)
            # With `flush.mode=sync`, the report waits for `Following.on_flushed`.
            if batches and not replica.is_synced_before_report and following.report_timer is None:
                self._to_report[subscription] = None
            following.state.leader_end_offset = log_end_offset
            if high_watermark > following.state.high_watermark:
                following.learn_high_watermark(high_watermark)
            if log_start_offset > log.log_start_offset and log.failure is None:
                probe("replication.follower.log_start_advanced")
                log.advance_log_start(min(log_start_offset, log.log_end_offset))
                self._host.note_trimmed(log.topic_id_partition)
        if self._has_outgoing() and self._call is not None:
            self._call.write_soon()

    def _defer_until_files_exist(self, subscription: _Subscription, update: PartitionUpdate) -> bool:
        """Queue an update for an empty log while a thread creates its files. Return whether it was queued.

        The first few logs of a message are not deferred: their append creates the files.
        """
        earlier = self._waiting_for_files.get(subscription)
        if earlier is not None:
            earlier.append(update)
            return True
        log = subscription.following.replica.log
        _, batches, _, _, _ = update
        if not batches or log.files.is_there:
            return False
        self._new_log_count += 1
        if self._new_log_count <= NEW_LOGS_PER_MESSAGE and not self._new_logs.is_busy:
            return False
        probe("replication.follower.first_batch_put_off")
        self._waiting_for_files[subscription] = [update]
        self._new_logs.make(log).add_done_callback(lambda _: self._apply_deferred_updates(subscription))
        return True

    def _apply_deferred_updates(self, subscription: _Subscription) -> None:
        self._apply_updates(self._waiting_for_files.pop(subscription, ()), was_deferred=True)

    def _on_append_failed(self, following: Following, error: LogClusterError) -> None:
        """End the subscription after a failed append, and subscribe again later unless the log has failed."""
        self._drop_subscription(following)
        if isinstance(error, DiskFull):
            # The leader sent them before it learned that the disk is full.
            self._subscribe_later(following, delay_ms=RESUBSCRIBE_BACKOFF_MS)
            return
        probe("replication.follower.refused_batches")
        replica = following.replica
        is_new = self._append_failure_log_limit.is_due(
            (replica.topic_partition, following.leader_epoch, replica.log.log_end_offset)
        )
        if is_new or replica.log.failure is not None:
            log.warning(
                "replicated_batches_refused",
                partition=str(replica.topic_partition),
                leader_id=self.leader_id,
                leader_epoch=following.leader_epoch,
                error=error.message,
            )
        if replica.log.failure is None:
            self._subscribe_later(following, delay_ms=RESUBSCRIBE_MS if is_new else RESUBSCRIBE_BACKOFF_MS)

    def _on_subscription_ended(self, subscription: _Subscription, data: pb.PartitionData) -> None:
        """Decide whether to truncate, after the leader ended a subscription with a diverging epoch or an error."""
        following = subscription.following
        self._drop_subscription(following)
        # ablation deposed-leader-stream: self._by_handle.pop(data.handle, None)
        self._to_unsubscribe.pop()  # the leader has already closed the handle
        follower, local_log = following.state, following.replica.log
        decision: FollowerDecision = Resubscribe()
        failpoint("replication.follower.before_decision")
        if data.HasField("diverging_epoch"):
            point = data.diverging_epoch
            decision = follower.on_diverging_epoch(
                EpochEnd(point.leader_epoch, point.end_offset),
                local_log.leader_epochs,
                log_start_offset=local_log.log_start_offset,
                log_end_offset=local_log.log_end_offset,
            )
        else:
            error = error_from_detail(data.error)
            if isinstance(error, OffsetOutOfRange):
                decision = follower.on_out_of_range(
                    leader_log_start_offset=data.log_start_offset,
                    leader_log_end_offset=data.log_end_offset,
                    log_end_offset=local_log.log_end_offset,
                )
            else:
                log.debug(
                    "subscription_refused",
                    partition=str(following.replica.topic_partition),
                    leader_id=self.leader_id,
                    leader_epoch=following.leader_epoch,
                    error=error.message,
                )
        self._apply_decision(following, decision, data)

    def _apply_decision(self, following: Following, decision: FollowerDecision, data: pb.PartitionData) -> None:
        host = self._host
        try:
            match decision := guard_truncation(following, decision, data, host.image):
                case Truncate():
                    self._log_truncation(following, decision)
                    failpoint("replication.follower.before_truncate")
                    if truncates_compacted_records(following, decision, data, host.image, host.broker_id):
                        following.discard_log(0)
                    else:
                        following.truncate_to(decision.offset)
                case DiscardLog():
                    log.info(
                        "log_restarted",
                        partition=str(following.replica.topic_partition),
                        leader_id=self.leader_id,
                        leader_epoch=following.leader_epoch,
                        from_offset=following.replica.log.log_end_offset,
                        to_offset=decision.offset,
                    )
                    failpoint("replication.follower.before_restart")
                    following.discard_log(decision.offset, data.producers)
                case Refuse():
                    if note_refusal(following, decision):
                        self._host.note_refusal(following.replica.topic_id_partition)
                    self._subscribe_later(following, delay_ms=RESUBSCRIBE_BACKOFF_MS)
                case Resubscribe():
                    self._subscribe_later(following)
        except Overloaded:
            self._subscribe_later(following, delay_ms=RESUBSCRIBE_BACKOFF_MS)
        except LogClusterError as error:
            _log_failed_truncation(following, error)

    def _log_truncation(self, following: Following, decision: Truncate) -> None:
        """Log a truncation before it starts, while the old log end offset is still known."""
        log.info(
            "log_truncated",
            partition=str(following.replica.topic_partition),
            leader_id=self.leader_id,
            leader_epoch=following.leader_epoch,
            from_offset=following.replica.log.log_end_offset,
            to_offset=decision.offset,
        )
        if decision.is_below_high_watermark:
            log.warning(
                "truncated_below_high_watermark",
                partition=str(following.replica.topic_partition),
                high_watermark=following.replica.high_watermark,
                to_offset=decision.offset,
            )

    def _subscribe_later(self, following: Following, *, delay_ms: int = RESUBSCRIBE_MS) -> None:
        """Subscribe again after a delay, in which either broker's metadata or disk may recover."""

        def subscribe() -> None:
            self._retry_timers.pop(following, None)
            self._subscribe_now(following)

        if following not in self._retry_timers:
            self._retry_timers[following] = asyncio.get_running_loop().call_later(delay_ms / 1000, subscribe)

    def _subscribe_now(self, following: Following) -> None:
        if following in self._followed and self._followed[following] is None:
            self._to_subscribe[following] = None
            self._wake()


def _log_failed_truncation(following: Following, error: LogClusterError) -> None:
    log.error("truncation_failed", partition=str(following.replica.topic_partition), error=error.message)


def _is_being_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
