"""Performs the I/O for the accumulator: requests to leaders, responses, timers and the producer id.

On the lane, a response is handled as soon as it is read from the socket, so a single record needs as few turns of the
event loop as possible. Over gRPC, a task waits for each response.

Small batches for one leader share a request. A lost connection, a stale leader or a timeout triggers an immediate
metadata refresh, and the batches go to the new leader as soon as it is known. A silent broker cannot hold batches back:
when the metadata names a newer leader, the old request is cancelled, and its batches are resent with the same
sequences. A response for a batch that is already finished (its producer failed or closed) is ignored.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from grpc.aio import AioRpcError

from logcluster.client.context import Context
from logcluster.client.fetching.stalls import LOG_INTERVAL_MS, QUIET_MS
from logcluster.client.retry import retry
from logcluster.client.sending.accumulator import Accumulator, PartitionQueue, is_misrouted
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.outages import Outages
from logcluster.client.sending.produce_requests import encode_partition, encode_place, encode_rest
from logcluster.client.throttling import Throttling, retry_after_ms
from logcluster.client.transactions.losses import sequel_error
from logcluster.model.denials import producer_denial
from logcluster.model.errors import (
    Disconnected,
    LogClusterError,
    RequestError,
    UnknownServerError,
)
from logcluster.model.probes import probe
from logcluster.record.compression import Buffer
from logcluster.rpc.lane.calls import UnaryAnswer
from logcluster.rpc.lane.stubs import UnaryUnaryMultiCallable
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail, error_from_rpc

logger = logging.getLogger("logcluster.client")

REQUEST_SIZE_BYTES_MAX = 768 * 1024
"""A larger batch is sent alone. If one request carried all of a partition's batches in flight, the client, the leader
and the followers would take turns instead of working at the same time."""
BATCHES_PER_REQUEST_MAX = 200
"""The broker answers a request when all of it is committed; meanwhile it can begin with the next."""


def _failure(error: AioRpcError) -> LogClusterError:
    failure = error_from_rpc(error)
    failure.__cause__ = error
    return failure


def _log_fault(name: str, error: BaseException) -> None:
    logger.error("%s failed", name, exc_info=error)


def _overtaken() -> LogClusterError:
    return Disconnected("the broker did not respond, and the partition now has another leader")


class _Flight:
    """One request on its way."""

    __slots__ = ("batches", "began_ms", "broker_id", "call")

    def __init__(self, broker_id: int, batches: list[tuple[PartitionQueue, Batch]], began_ms: int) -> None:
        self.broker_id = broker_id
        self.batches = batches
        self.began_ms = began_ms
        self.call: UnaryAnswer | asyncio.Task[None] | None = None

    def cancel(self) -> None:
        """Wait for no answer."""
        if self.call is not None:
            self.call.cancel()


class Sender:
    """Sends the batches of one producer. It runs on the event loop, in `_drain` and in response callbacks.

    Args:
        on_fault: called for a bug in a callback, like the scope's handler for a bug in a task.
        acks: a value of the enum `Acks`.
        timeout_ms: the timeout of one request.
    """

    def __init__(
        self,
        accumulator: Accumulator,
        *,
        context: Context,
        scope: TaskScope,
        on_fault: FaultHandler,
        acks: int,
        timeout_ms: int,
    ) -> None:
        self._accumulator = accumulator
        self._connections = context.connections
        self._metadata = context.metadata
        self._clock = context.clock
        self._generator = context.generator
        self._policy = context.policy
        self._turn_end = context.turn_end
        self._scope = scope
        self._on_fault = on_fault
        self._acks = acks
        self._transactional_id = accumulator.options.transactional_id
        self._timeout_ms = timeout_ms
        self._stall_ms = context.options.stall_ms
        self._outages = Outages(
            self._policy, self._generator, trial_ms=self._stall_ms, broker_epoch=self._metadata.cache.broker_epoch
        )
        self._throttling = Throttling(context.clock, doing="writes")
        self._warnings = LogRateLimit(context.clock, LOG_INTERVAL_MS)
        self._loop = asyncio.get_running_loop()
        self._dirty: dict[PartitionQueue, None] = {}
        self._active: dict[PartitionQueue, None] = {}
        self._timed: dict[PartitionQueue, None] = {}
        """The queues that wait for `_timer`."""
        self._flights: dict[_Flight, None] = {}
        self._is_drain_due = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0
        self._stall_timer: asyncio.TimerHandle | None = None
        self._is_asking_identity = False
        self._is_closed = False
        self._space_waiters: list[asyncio.Future[None]] = []
        self.divert: Callable[[PartitionQueue], None] | None = None
        """If set, takes the unsent batches of a queue before any of them is sent."""
        self._metadata.listen(self._metadata_changed)

    def wake(self, queue: PartitionQueue) -> None:
        """The queue may have something to send: look before the loop's next turn."""
        self._dirty[queue] = None
        self._drain_soon()

    def wake_all(self) -> None:
        """Look at every queue that holds something."""
        self._dirty.update(self._active)
        if self._dirty:
            self._drain_soon()

    def _drain_soon(self) -> None:
        if not self._is_drain_due:
            self._is_drain_due = True
            self._turn_end.add_first(partial(self._run, self._drain))

    def _run(self, step: Callable[..., None], *arguments: object) -> None:
        """Run a callback; a bug in it must not leave anybody waiting."""
        try:
            step(*arguments)
        except Exception as error:  # noqa: BLE001  # whatever the bug is
            self._on_fault(step.__name__, error)

    def start(self) -> None:
        """Ask for a producer id ahead of the first record."""
        if self._accumulator.is_identity_needed:
            self._ask_identity()

    async def wait_for_space(self) -> None:
        """Wait until some batch gives back its bytes. Cancellation: atomic."""
        waiter = self._loop.create_future()
        self._space_waiters.append(waiter)
        await waiter

    def close(self) -> None:
        """Stop looking; what is not written yet is the caller's to abandon."""
        self._is_closed = True
        self._metadata.unlisten(self._metadata_changed)
        for timer in (self._timer, self._stall_timer):
            if timer is not None:
                timer.cancel()
        self._timer = self._stall_timer = None
        for flight in list(self._flights):
            flight.cancel()
        self.free_space()
        self._on_fault = _log_fault  # so that the producer is freed without the garbage collector

    # From queues to requests.

    def _drain(self) -> None:
        self._is_drain_due = False
        if self._is_closed:
            return
        dirty, self._dirty = self._to_look_at(), {}
        if dirty:
            self._send_ready(dirty)
        if self._accumulator.moves:
            for move in list(self._accumulator.moves.values()):
                for queue in move():
                    self.wake(queue)
        if self._accumulator.is_identity_needed and self._active:
            self._ask_identity()
        if self._space_waiters:
            self.free_space()

    def _send_ready(self, queues: Iterable[PartitionQueue]) -> None:
        now_ms = self._clock.monotonic_ms()
        by_leader: defaultdict[int, list[tuple[PartitionQueue, int]]] = defaultdict(list)
        is_refresh_needed = False
        vacant: dict[tuple[str, int], int] = {}
        for queue in queues:
            queue.expire(now_ms)
            if queue.is_idle:
                self._active.pop(queue, None)
                continue
            self._active[queue] = None
            if queue.retired_for is not None:
                continue
            leader = self._metadata.cache.leader(queue.topic, queue.partition, topic_id=queue.topic_id)
            if leader is None or leader.broker_id is None:
                queue.is_avoided = True
                if leader is None:
                    is_refresh_needed = True
                else:
                    vacant[queue.topic, queue.partition] = leader.leader_epoch
                self._arm(queue, now_ms + self._policy.backoff_ms_max, now_ms)
                continue
            by_leader[leader.broker_id].append((queue, leader.leader_epoch))
        for broker_id, led in by_leader.items():
            if batches := self._take(broker_id, led, now_ms):
                self._launch(broker_id, batches, now_ms)
        if is_refresh_needed:
            self._metadata.request_refresh()
        if vacant:
            self._metadata.await_leaders(vacant)

    def _to_look_at(self) -> dict[PartitionQueue, None]:
        """The queues that may have something to send. None has once a transaction has lost a record."""
        if self.divert is not None:
            for queue in {**self._active, **self._dirty}:
                self.divert(queue)
        lost_for = self._accumulator.lost_for
        if lost_for is None:
            return self._dirty
        sequel = sequel_error(lost_for)
        queues = {**self._active, **self._dirty}
        for queue in queues:
            queue.retire(sequel)
        return queues

    def _take(
        self, broker_id: int, led: list[tuple[PartitionQueue, int]], now_ms: int
    ) -> list[tuple[PartitionQueue, Batch]]:
        """The batches to send to a broker now, given its queues with their leader epochs. Only one if it is gone."""
        held_until_ms = self._outages.held_until_ms(broker_id)
        quiet_until_ms = self._throttling.quiet_until_ms(broker_id)
        taken: list[tuple[PartitionQueue, Batch]] = []
        for queue, leader_epoch in led:
            while queue.pending or queue.retries:
                due_ms: int | None
                if held_until_ms > now_ms:
                    queue.hold(self._outages.errors[broker_id])
                    due_ms = held_until_ms
                elif quiet_until_ms > now_ms:
                    queue.hold(self._throttling.error)
                    due_ms = quiet_until_ms
                elif (batch := queue.take(now_ms, leader_epoch=leader_epoch)) is None:
                    due_ms = queue.due_ms(now_ms)
                else:
                    taken.append((queue, batch))
                    if held_until_ms:
                        held_until_ms = self._outages.begin_trial(broker_id, now_ms)
                    continue
                if due_ms is not None:
                    self._arm(queue, due_ms, now_ms)
                break
        return taken

    def _launch(self, broker_id: int, batches: list[tuple[PartitionQueue, Batch]], now_ms: int) -> None:
        """Put the batches into as few requests as the bounds allow."""
        chunk: list[tuple[PartitionQueue, Batch]] = []
        size_bytes = 0
        for queue, batch in batches:
            batch_size_bytes = batch.builder.size_bytes
            if len(chunk) == BATCHES_PER_REQUEST_MAX or (
                chunk and size_bytes + batch_size_bytes > REQUEST_SIZE_BYTES_MAX
            ):
                self._fly(broker_id, chunk, now_ms)
                self._turn_end.run()  # the broker works on this request while the next one is built
                chunk, size_bytes = [], 0
            chunk.append((queue, batch))
            size_bytes += batch_size_bytes
        self._fly(broker_id, chunk, now_ms)

    def _fly(self, broker_id: int, batches: list[tuple[PartitionQueue, Batch]], now_ms: int) -> None:
        flight = _Flight(broker_id, batches, now_ms)
        self._flights[flight] = None
        self._send(flight)
        if self._stall_timer is None and self._flights:
            self._stall_timer = self._loop.call_later(self._stall_ms / 1000, self._run, self._look_for_stalls)

    # One request.

    def _send(self, flight: _Flight) -> None:
        deadline_ms = min([batch.deadline_ms for _, batch in flight.batches])
        timeout_ms = max(1, min(self._timeout_ms, deadline_ms - flight.began_ms))
        try:
            method = self._connections.stubs(flight.broker_id).produce
        except LogClusterError as error:
            self._ended(flight, error)
            return
        produce = partial(method, self._request(flight, timeout_ms), timeout=timeout_ms / 1000)
        if isinstance(method, UnaryUnaryMultiCallable):
            flight.call = pending = produce()
            pending.add_done_callback(partial(self._run, self._call_ended, flight))
        else:
            flight.call = self._scope.spawn(self._wait_for(flight, produce), name="produce")

    def _call_ended(self, flight: _Flight, pending: UnaryAnswer) -> None:
        """The answer is here, in the middle of reading the socket."""
        outcome: data_pb2.ProduceResponse | LogClusterError
        try:
            outcome = pending.result()
        except AioRpcError as error:
            outcome = _failure(error)
        except asyncio.CancelledError:
            outcome = _overtaken()
        self._ended(flight, outcome)

    async def _wait_for(self, flight: _Flight, produce: Callable[[], Awaitable[data_pb2.ProduceResponse]]) -> None:
        outcome: data_pb2.ProduceResponse | LogClusterError
        try:
            outcome = await produce()
        except AioRpcError as error:
            outcome = _failure(error)
        except asyncio.CancelledError:
            if self._is_closed or self._scope.is_closed:
                raise
            outcome = _overtaken()
        self._ended(flight, outcome)

    def _ended(self, flight: _Flight, outcome: data_pb2.ProduceResponse | LogClusterError) -> None:
        del self._flights[flight]
        if self._is_closed:
            return  # what has no outcome gets one from whoever closes
        if isinstance(outcome, LogClusterError):
            self._flight_failed(flight, outcome)
        else:
            self._flight_answered(flight, outcome)
        for queue, _ in flight.batches:
            if queue.is_idle:
                self._active.pop(queue, None)
            else:
                self._dirty[queue] = None
        # Scheduled behind the tasks that were just woken, so their next records leave in the same turn.
        self._drain_soon()

    def _request(self, flight: _Flight, timeout_ms: int) -> bytes:
        transactional_id, is_answered = self._transactional_id, self._acks != data_pb2.ACKS_NONE
        parts: list[Buffer] = [encode_rest(self._acks, timeout_ms, transactional_id or "")]
        for queue, batch in flight.batches:
            count = queue.partition_count if is_answered else 0  # a refusal that nobody hears would lose the batch
            place = encode_place(batch.topic, batch.partition, batch.leader_epoch, queue.topic_id, count)
            parts += encode_partition(place, batch.payload(is_transactional=transactional_id is not None))
        return b"".join(parts)

    def _flight_answered(self, flight: _Flight, response: data_pb2.ProduceResponse) -> None:
        if self._outages.on_answer(flight.broker_id):
            self.wake_all()
        self._throttling.slow_down(flight.broker_id, response.throttle_ms)
        acks = response.partitions
        is_refresh_needed = False
        if self._acks == data_pb2.ACKS_NONE:
            for queue, batch in flight.batches:
                if not batch.is_done:
                    queue.succeed(batch, base_offset=-1)
            return
        if len(acks) != len(flight.batches):
            self._flight_failed(flight, UnknownServerError("the response does not match the request"))
            return
        for (queue, batch), ack in zip(flight.batches, acks, strict=True):
            if ack.topic != batch.topic or ack.partition != batch.partition:
                self._fail(queue, batch, UnknownServerError("the response does not match the request"))
            elif ack.HasField("error") and ack.error.code:
                hinted = ack.HasField("leader") and self._metadata.cache.note_leader(
                    ack.topic,
                    ack.partition,
                    leader_id=ack.leader.leader_id,
                    leader_epoch=ack.leader.leader_epoch,
                    topic_id=queue.topic_id,
                )
                error = error_from_detail(ack.error)
                if hinted:
                    probe("client.metadata.leader_learned_from_refusal")
                is_refresh_needed = is_refresh_needed or (error.refresh_metadata and not hinted) or is_misrouted(error)
                self._fail(queue, batch, error)
            elif not batch.is_done:
                queue.succeed(batch, base_offset=ack.base_offset, log_append_time_ms=ack.log_append_time_ms)
        if is_refresh_needed:
            probe("client.metadata.refreshed_after_refused_write")
            self._metadata.request_refresh()

    def _flight_failed(self, flight: _Flight, error: LogClusterError) -> None:
        if error.refresh_metadata:
            self._connections.note_failure(flight.broker_id, error)
        self._outages.on_failure(flight.broker_id, error, self._clock.monotonic_ms())
        self._throttling.slow_down(flight.broker_id, retry_after_ms(error))
        if error.retriable and not self._is_overtaken(flight):
            if error.refresh_metadata:
                self._metadata.await_leaders(self._led_by(flight.broker_id))
            else:
                self._metadata.request_refresh()
        for queue, batch in flight.batches:
            self._fail(queue, batch, error)

    def _led_by(self, broker_id: int) -> dict[tuple[str, int], int]:
        """Leader epochs of all partitions that something is to be sent to, and that this broker leads."""
        found: dict[tuple[str, int], int] = {}
        for queue in self._active:
            leader = self._metadata.cache.leader(queue.topic, queue.partition, topic_id=queue.topic_id)
            if leader is not None and leader.broker_id == broker_id:
                found[queue.topic, queue.partition] = leader.leader_epoch
        return found

    def _fail(self, queue: PartitionQueue, batch: Batch, error: LogClusterError) -> None:
        if batch.is_done:
            return
        now_ms = self._clock.monotonic_ms()
        if error.retriable and now_ms - batch.created_ms >= QUIET_MS and self._warnings.is_due():
            waited_s = (now_ms - batch.created_ms) // 1000
            text = "cannot write to %s-%d for %d s, retrying: %s: %s"
            logger.warning(text, batch.topic, batch.partition, waited_s, type(error).__name__, error.message)
        backoff_ms = self._policy.delay_ms(batch.attempts, self._generator)
        queue.fail_attempt(batch, error, now_ms=now_ms, backoff_ms=backoff_ms)

    # Time.

    def _arm(self, queue: PartitionQueue, due_ms: int, now_ms: int) -> None:
        self._timed[queue] = None
        if self._timer is not None:
            if self._timer_ms <= due_ms:
                return
            self._timer.cancel()
        self._timer_ms = due_ms
        self._timer = self._loop.call_later(max(1, due_ms - now_ms) / 1000, self._run, self._time_is_up)

    def _time_is_up(self) -> None:
        self._timer = None
        self._dirty.update(self._timed)
        self._timed.clear()
        self._drain_soon()

    def _look_for_stalls(self) -> None:
        self._stall_timer = None
        if not self._flights or self._is_closed:
            return
        limit_ms = self._clock.monotonic_ms() - self._stall_ms
        stalled = [flight for flight in self._flights if flight.began_ms <= limit_ms]
        for broker_id in dict.fromkeys(flight.broker_id for flight in stalled):
            self._connections.note_failure(broker_id)  # ask another one
            self._metadata.await_leaders(self._led_by(broker_id))
        if stalled:
            probe("client.producer.request_stalled")
            self._cancel_overtaken()  # those that were too young when the metadata changed
        self._stall_timer = self._loop.call_later(self._stall_ms / 2000, self._run, self._look_for_stalls)

    def _metadata_changed(self) -> None:
        self._run(self._follow_leaders)

    def _follow_leaders(self) -> None:
        self._cancel_overtaken()
        self.wake_all()

    def _cancel_overtaken(self) -> None:
        if self._accumulator.options.is_idempotent:
            limit_ms = self._clock.monotonic_ms() - self._stall_ms
            for flight in list(self._flights):
                if flight.began_ms <= limit_ms and self._is_overtaken(flight):
                    probe("client.producer.request_overtaken_by_new_leader")
                    flight.cancel()

    def _is_overtaken(self, flight: _Flight) -> bool:
        """Whether some partition of the request is led by somebody else by now, or gone."""
        for queue, batch in flight.batches:
            if queue.retired_for is not None:
                return True
            leader = self._metadata.cache.leader(batch.topic, batch.partition, topic_id=queue.topic_id)
            if leader is not None and leader.leader_epoch > batch.leader_epoch and leader.broker_id is not None:
                return True
        return False

    def free_space(self) -> None:
        """Let whoever waits for space look again."""
        waiters, self._space_waiters = self._space_waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    # Identity.

    def _ask_identity(self) -> None:
        if not self._is_asking_identity:
            self._is_asking_identity = True
            self._scope.spawn(self._init_producer_id(), name="init-producer-id")

    async def _init_producer_id(self) -> None:
        try:
            response = await retry(
                lambda left_ms: self._connections.ask_any(
                    lambda stubs: stubs.data.InitProducerId,
                    data_pb2.InitProducerIdRequest(),
                    timeout_ms=min(left_ms, 5_000),
                ),
                clock=self._clock,
                generator=self._generator,
                policy=self._policy,
                timeout_ms=self._accumulator.options.delivery_timeout_ms,
                is_worth_it=lambda error: error.retriable or not isinstance(error, RequestError),
            )
            self._accumulator.set_identity(response.producer_id, response.producer_epoch)
        except LogClusterError as error:
            if error.retriable:  # any other error fails the records, which report it
                logger.warning("cannot obtain a producer id, retrying: %s", error)
            self._fail_without_identity(error)
        finally:
            self._is_asking_identity = False
        self.wake_all()

    def _fail_without_identity(self, error: LogClusterError) -> None:
        """Nothing can be sent: give up what has waited for its whole time, or everything if it can never succeed."""
        now_ms = self._clock.monotonic_ms()
        for queue in list(self._active):
            if error.retriable:
                queue.expire(now_ms)
            else:
                queue.abandon(producer_denial(error, queue.topic))
