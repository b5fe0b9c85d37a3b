"""The follower side of replication: one stream to one leader broker, for all partitions that this broker follows there.

The follower sends its position, verifies the checksum of every batch that it receives, appends it, and reports
progress. With `flush.mode=async` it reports its log end at once, and with `sync` the flushed offset as soon as that
advances. All of this happens as data is read from the socket, and reports are sent together just before the connection
writes. Only work that spans several turns of the event loop needs the stream's task: a large message, or the messages
that arrive after the turn's budget is spent.

When many logs get their first batch, those batches wait for their files without blocking other partitions. A divergence
or a range error ends a subscription on the leader. The log is then truncated as `core.replication.follower` decides,
and once that is durable, the partition subscribes again with a new handle.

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
from logcluster.core.replication.follower import FollowerDecision, Refuse, Restart, Resubscribe, Truncate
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
"""What the leader may have on the way to this broker; must exceed the largest batch."""
RECONNECT_MS_MAX: Final = 500
RESUBSCRIBE_MS: Final = 50
FULL_PAUSE_MS: Final = 1_000
"""Before resubscribing a partition whose batches found no room or were refused twice, or that refuses to truncate."""
REFUSAL_LOG_INTERVAL_MS: Final = 60_000
REFUSALS_PER_INTERVAL_MAX: Final = 100
PARTITIONS_PER_TURN: Final = 100
"""Of a message of the leader, and of subscriptions in one to it."""
NEW_LOGS_PER_MESSAGE: Final = 4
"""Whose first batches are appended at once, which makes their files; those of others wait for `NewLogs`."""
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
    """The follower's current identity, the leader that it calls, and what creates and truncates its logs."""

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
        identity: StreamHost,
        open_channel: Callable[[int], grpc.aio.Channel | None],
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self.leader_id = leader_id
        self._new_logs = identity.new_logs
        self._turns = identity.turns
        self._identity = identity
        self._open_channel = open_channel
        self._clock = clock
        self._scope = scope
        self._followed: dict[Following, _Subscription | None] = {}
        """Everything followed; None while not subscribed."""
        self._by_handle: dict[int, _Subscription] = {}
        self._next_handle = 1
        self._to_subscribe: dict[Following, None] = {}
        self._to_unsubscribe: list[int] = []
        self._to_report: dict[_Subscription, None] = {}
        self._deletions: list[pb.DeletionReport] = []
        self._put_off: dict[_Subscription, list[PartitionUpdate]] = {}
        """What came for logs whose files are being made."""
        self._new_log_count = 0
        """Logs whose files this message has made."""
        self._credit_to_give = 0
        self._is_room_reported = False
        self._call: ReplicateCall | None = None
        self._leader_broker_epoch: int | None = None
        self._is_taking = False
        """A message of the leader is dealt with in several turns."""
        self._waiter: asyncio.Future[None] | None = None
        self._retry_timers: dict[Following, asyncio.TimerHandle] = {}
        self._refusals = KeyedLogRateLimit(clock, REFUSAL_LOG_INTERVAL_MS, per_interval_max=REFUSALS_PER_INTERVAL_MAX)

    @property
    def partition_count(self) -> int:
        return len(self._followed)

    @property
    def is_connected(self) -> bool:
        return self._call is not None

    # -- from the roles ------------------------------------------------------------------------------------------

    def follow(self, following: Following) -> None:
        """Fetch for it from now on."""
        self._followed[following] = None
        self._to_subscribe[following] = None
        self._wake()

    def unfollow(self, following: Following) -> None:
        """Fetch for it no more."""
        self._drop_subscription(following)
        self._followed.pop(following, None)
        self._to_subscribe.pop(following, None)

    def on_flushed(self, following: Following) -> None:
        """More is on disk than the leader was told."""
        subscription = self._followed.get(following)
        if subscription is not None:
            if not self._to_report:
                self._wake()
            self._to_report[subscription] = None

    def truncate(self, following: Following, truncation: Truncation, complete: Callable[[], None]) -> None:
        """Fetch and report nothing for it until `truncation` has run on a thread, and `complete` on the event loop."""
        self._drop_subscription(following)
        following.refusal = None
        self._identity.log_changes.truncate(truncation, partial(self._end_truncation, following, complete))

    def _end_truncation(self, following: Following, complete: Callable[[], None]) -> None:
        try:
            complete()
        except DiskFull, Overloaded:
            self._subscribe_later(following, delay_ms=FULL_PAUSE_MS)
        except LogClusterError as error:
            _log_failed_truncation(following, error)
        else:
            failpoint("replication.follower.after_cut")
            self._subscribe_now(following)

    def on_disk_space_change(self) -> None:
        """There is room for more, or less, than the leader was told."""
        self._is_room_reported = False
        self._wake()

    def on_leader_registration(self, broker_epoch: int | None) -> None:
        """The leader's registration changed: a connection to an earlier process is given up."""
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
        """There is something to tell the leader, or to follow at all."""
        if self._call is not None:
            self._call.write_soon()
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    # -- the connection ------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep a stream to the leader while anything is followed there; until cancelled."""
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
        """One stream from its opening to its end; returns whether the leader ever answered."""
        identity = self._identity
        broker_epoch = identity.broker_epoch
        channel = None if broker_epoch is None else self._open_channel(self.leader_id)
        if channel is None or broker_epoch is None:
            return False
        open_call: Any = channel.stream_stream(METHOD, pb.ReplicateRequest.SerializeToString, read_response)
        self._reset()
        call = cast(ReplicateCall, open_call())
        self._call = call
        has_answered = False
        self._leader_broker_epoch = identity.known_broker_epoch(self.leader_id)
        hello = pb.ReplicaHello(
            cluster_id=identity.cluster_id,
            broker_id=identity.broker_id,
            broker_epoch=broker_epoch,
            leader_id=self.leader_id,
            leader_broker_epoch=self._leader_broker_epoch or 0,
            reads_fixed_fields=True,  # or a leader of 0.14.0 would send all data as protobuf
        )
        failpoint("replication.follower.before_hello")
        try:
            await call.write(pb.ReplicateRequest(hello=hello, credit_bytes=CREDIT_BYTES))
            call.run_directly(self._take_directly, self._fill)
            async for response in call:
                has_answered = True
                await self._take(response)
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
        """A new stream knows no handles; everything subscribes again."""
        self._by_handle.clear()
        self._to_unsubscribe.clear()
        self._to_report.clear()
        self._deletions.clear()
        self._put_off.clear()
        self._credit_to_give = 0
        self._is_room_reported = False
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
            or self._credit_to_give >= CREDIT_BYTES // 4
            or not self._is_room_reported
        )

    def _fill(self) -> None:
        """Send one message of what there is to say; what is left goes in the next turn."""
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
        credit_bytes, self._credit_to_give = self._credit_to_give, 0
        if self._is_room_reported and not (self._to_subscribe or self._to_unsubscribe or self._deletions):
            call.send_now((encode_reports(reports, credit_bytes),))
            return
        call.send_now((self._build_request(reports, credit_bytes).SerializeToString(),))
        if self._has_outgoing():
            call.write_soon()

    def _build_request(self, reports: Sequence[ProgressReport], credit_bytes: int) -> pb.ReplicateRequest:
        """Reports and everything else."""
        request = pb.ReplicateRequest(credit_bytes=credit_bytes, deletions=self._deletions)
        self._deletions = []
        for handle, reported_offset, log_end_offset, log_start_offset in reports:
            request.reports.add(
                handle=handle,
                reported_offset=reported_offset,
                log_end_offset=log_end_offset,
                log_start_offset=log_start_offset,
            )
        if not self._is_room_reported:
            self._is_room_reported = True
            request.disk_room = self._identity.disk_space_level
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

    def _take_directly(self, payload: Buffer) -> bool:
        """Take in news of a few partitions; what else comes is for `_take`."""
        if self._is_taking or self._turns.is_full or not has_fixed_fields(payload):
            return False
        try:
            news = decode_data(payload)
        except ValueError:
            return False  # who reads the stream ends it
        if len(news) > PARTITIONS_PER_TURN:
            return False
        self._turns.spend(partitions_cost(len(news), PARTITIONS_PER_TURN))
        self._new_log_count = 0
        self._on_news(news)
        return True

    async def _take(self, response: pb.ReplicateResponse | list[PartitionUpdate]) -> None:
        """Take in a message of any kind and size."""
        if isinstance(response, pb.ReplicateResponse):
            partitions: Sequence[pb.PartitionData | PartitionUpdate] = response.partitions
            for times in response.append_times:
                if (subscription := self._by_handle.get(times.handle)) is not None:
                    subscription.following.replica.log.append_times.adopt(times.start_offset, times.periods)
        else:
            partitions = response
        self._is_taking = True
        try:
            async for part in in_turns(partitions, self._clock, size=PARTITIONS_PER_TURN):
                await self._turns.begin(partitions_cost(len(part), PARTITIONS_PER_TURN))
                self._new_log_count = 0
                for item in part:
                    if isinstance(item, tuple):
                        self._on_news([item])
                    else:
                        self._on_data(item)
        finally:
            self._is_taking = False
        if self._has_outgoing() and self._call is not None:
            self._call.write_soon()

    def _on_data(self, data: pb.PartitionData) -> None:
        """Handle the end of a subscription, a deletion, or data that a leader of 0.14.0 sent with a control message."""
        subscription = self._by_handle.get(data.handle)
        if subscription is not None and (data.HasField("error") or data.HasField("diverging_epoch")):
            self._take_put_off(subscription)
            if data.handle in self._by_handle:  # those batches may have ended it already
                self._on_end(subscription, data)
        else:
            self._on_news(
                [(data.handle, data.batches, data.high_watermark, data.log_start_offset, data.log_end_offset)]
            )
            if subscription is not None and data.deleted_offset:
                self._scope.spawn(self._confirm_deletion(subscription, data.deleted_offset), name="deletion")

    async def _confirm_deletion(self, subscription: _Subscription, deleted_offset: int) -> None:
        """Report a deletion once it is durable. A replica that is not that far yet subscribes again."""
        if subscription.handle not in self._by_handle:
            return
        following, replica = subscription.following, subscription.following.replica
        if replica.is_tiered:
            replica.hide_below(deleted_offset)  # the controller has committed it
        is_deleted = replica.start_offset >= deleted_offset
        if is_deleted:
            try:
                await self._identity.sync_log_start(replica)
            except LogClusterError:
                is_deleted = False
        if subscription.handle not in self._by_handle:
            return
        if is_deleted:
            self._deletions.append(pb.DeletionReport(handle=subscription.handle, deleted_offset=deleted_offset))
        else:
            self._drop_subscription(following)
            self._subscribe_later(following, delay_ms=FULL_PAUSE_MS)
        self._wake()

    def _on_news(self, all_news: Sequence[PartitionUpdate], was_put_off: bool = False) -> None:
        clock, by_handle = self._clock, self._by_handle
        times = stamp_ms(clock), clock.monotonic_ms()
        for news in all_news:
            handle, batches, high_watermark, log_start_offset, log_end_offset = news
            subscription = by_handle.get(handle)
            if subscription is None:
                self._credit_to_give += len(batches)
                probe("replication.follower.late_data_dropped")
                continue
            following = subscription.following
            replica = following.replica
            log = replica.log
            if not log.log_end_offset and not was_put_off and self._is_put_off(subscription, news):
                continue
            if batches:
                self._credit_to_give += len(batches)
                try:
                    if not following.append(batches, times):
                        continue
                except LogClusterError as error:
                    self._on_refused(following, error)
                    continue
                failpoint("replication.follower.after_append")
            if replica.is_copying:
                following.on_copied(len(batches), log_end_offset, self._identity.received_copies)
            if batches and not replica.is_synced_before_report and following.report_timer is None:
                self._to_report[subscription] = None
            following.state.leader_end_offset = log_end_offset
            if high_watermark > following.state.high_watermark:
                following.learn_high_watermark(high_watermark)
            if log_start_offset > log.log_start_offset and log.failure is None:
                probe("replication.follower.log_start_advanced")
                log.advance_log_start(min(log_start_offset, log.log_end_offset))
                self._identity.note_trimmed(log.topic_id_partition)
        if self._has_outgoing() and self._call is not None:
            self._call.write_soon()

    def _is_put_off(self, subscription: _Subscription, news: PartitionUpdate) -> bool:
        """Have the files of an empty log made first, unless there are few; others go on meanwhile."""
        earlier = self._put_off.get(subscription)
        if earlier is not None:
            earlier.append(news)
            return True
        log = subscription.following.replica.log
        if not news[1] or log.files.is_there:
            return False
        self._new_log_count += 1
        if self._new_log_count <= NEW_LOGS_PER_MESSAGE and not self._new_logs.is_busy:
            return False
        probe("replication.follower.first_batch_put_off")
        self._put_off[subscription] = [news]
        self._new_logs.make(log).add_done_callback(lambda _: self._take_put_off(subscription))
        return True

    def _take_put_off(self, subscription: _Subscription) -> None:
        self._on_news(self._put_off.pop(subscription, ()), was_put_off=True)

    def _on_refused(self, following: Following, error: LogClusterError) -> None:
        """End the subscription whose batches were not appended. It begins again unless the log has failed."""
        self._drop_subscription(following)
        if isinstance(error, DiskFull):
            # The leader sent them before it learned that the disk is full.
            self._subscribe_later(following, delay_ms=FULL_PAUSE_MS)
            return
        probe("replication.follower.refused_batches")
        replica = following.replica
        is_new = self._refusals.is_due((replica.topic_partition, following.leader_epoch, replica.log.log_end_offset))
        if is_new or replica.log.failure is not None:
            log.warning(
                "replicated_batches_refused",
                partition=str(replica.topic_partition),
                leader_id=self.leader_id,
                leader_epoch=following.leader_epoch,
                error=error.message,
            )
        if replica.log.failure is None:
            self._subscribe_later(following, delay_ms=RESUBSCRIBE_MS if is_new else FULL_PAUSE_MS)

    def _on_end(self, subscription: _Subscription, data: pb.PartitionData) -> None:
        """The leader ended the subscription: cut as told, then ask again."""
        following = subscription.following
        self._drop_subscription(following)
        # ablation deposed-leader-stream: self._by_handle.pop(data.handle, None)
        self._to_unsubscribe.pop()  # the leader has forgotten the handle already
        follower, own = following.state, following.replica.log
        decision: FollowerDecision = Resubscribe()
        failpoint("replication.follower.before_decision")
        if data.HasField("diverging_epoch"):
            point = data.diverging_epoch
            decision = follower.on_diverging_epoch(
                EpochEnd(point.leader_epoch, point.end_offset),
                own.leader_epochs,
                log_start_offset=own.log_start_offset,
                log_end_offset=own.log_end_offset,
            )
        else:
            error = error_from_detail(data.error)
            if isinstance(error, OffsetOutOfRange):
                decision = follower.on_out_of_range(
                    leader_log_start_offset=data.log_start_offset,
                    leader_log_end_offset=data.log_end_offset,
                    log_end_offset=own.log_end_offset,
                )
            else:
                log.debug(
                    "subscription_refused",
                    partition=str(following.replica.topic_partition),
                    leader_id=self.leader_id,
                    leader_epoch=following.leader_epoch,
                    error=error.message,
                )
        self._perform(following, decision, data)

    def _perform(self, following: Following, decision: FollowerDecision, data: pb.PartitionData) -> None:
        identity = self._identity
        try:
            match decision := guard_truncation(following, decision, data, identity.image):
                case Truncate():
                    self._log_truncation(following, decision)
                    failpoint("replication.follower.before_truncate")
                    if truncates_compacted_records(following, decision, data, identity.image, identity.broker_id):
                        following.restart_at(0)
                    else:
                        following.truncate_to(decision.offset)
                case Restart():
                    log.info(
                        "log_restarted",
                        partition=str(following.replica.topic_partition),
                        leader_id=self.leader_id,
                        leader_epoch=following.leader_epoch,
                        from_offset=following.replica.log.log_end_offset,
                        to_offset=decision.offset,
                    )
                    failpoint("replication.follower.before_restart")
                    following.restart_at(decision.offset, data.producers)
                case Refuse():
                    if note_refusal(following, decision):
                        self._identity.note_refusal(following.replica.topic_id_partition)
                    self._subscribe_later(following, delay_ms=FULL_PAUSE_MS)
                case Resubscribe():
                    self._subscribe_later(following)
        except Overloaded:
            self._subscribe_later(following, delay_ms=FULL_PAUSE_MS)
        except LogClusterError as error:
            _log_failed_truncation(following, error)

    def _log_truncation(self, following: Following, decision: Truncate) -> None:
        """Tell what is cut before it is, while the log still knows its end."""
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
        """Ask again after a pause: the leader, or this broker, does not know enough yet."""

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
