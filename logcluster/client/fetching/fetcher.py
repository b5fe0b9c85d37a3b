"""Prefetches records within a byte budget, with one request per broker for all of its partitions that need data.

A request that finds no records waits at the broker. It may wait long if it is the only request there. Additional
requests, for partitions that were busy, wait only briefly and are then merged into one again.

`pump` sends requests. A response becomes chunks, in the order of its partitions, and triggers the next request while
the application reads. Transient errors are retried here with fresh metadata. Other errors are queued in place of
records, so the application sees them in order. If the cause can be removed (a revoked permission), the fetch is retried
every second; otherwise the partition waits for a seek. A bug in a task or callback stops all fetching, and is raised
after the records that were already fetched.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from logcluster.client.context import Context
from logcluster.client.fetching.chunk import Chunk, placed
from logcluster.client.fetching.options import FetchOptions
from logcluster.client.fetching.read_replicas import ReadReplicas
from logcluster.client.fetching.stalls import ACCESS_ERRORS, RETRY_MS, Stalls
from logcluster.client.fetching.subscription import UNTIL_SEEK_MS, PartitionState, Subscription
from logcluster.client.long_polls import long_poll
from logcluster.client.metadata_cache import Leader
from logcluster.client.offsets import isolation_to_wire, look_up_each
from logcluster.client.records import Timestamp, normalize_point
from logcluster.client.throttling import Throttling, retry_after_ms
from logcluster.model.error_reasons import POSITION_OUT_OF_RANGE
from logcluster.model.errors import (
    CorruptMessage,
    LeaderNotAvailable,
    LogClusterError,
    OffsetOutOfRange,
    RemoteStorageUnavailable,
    RequestError,
    UnknownServerError,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.probes import probe
from logcluster.record.compression import Buffer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.fetch_answers import FetchAnswer
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

logger = logging.getLogger("logcluster.client")

FETCHES_PER_BROKER_MAX = 3
"""More than one only for partitions that began to want data later than others, which wait already."""
WAIT_BESIDE_OTHERS_MS_MAX = 500
OUT_OF_RANGE_HINT = 'create the consumer with `on_out_of_range="earliest"` or `"latest"`, or call `seek`'


def _may_recover(error: LogClusterError) -> bool:
    """Whether the same request may succeed later, although its error is not retriable."""
    return isinstance(error, ACCESS_ERRORS) or not isinstance(error, RequestError | CorruptMessage)


class _Fetch:
    """A request on its way to a broker."""

    __slots__ = ("asked", "broker_id", "request", "task")

    def __init__(self, broker_id: int, request: data_pb2.FetchRequest) -> None:
        self.broker_id = broker_id
        self.request = request
        self.asked: dict[TopicPartition, tuple[PartitionState, int]] = {}
        """By name, with the generation that was asked for."""
        self.task: asyncio.Task[None] | None = None

    @property
    def current(self) -> list[PartitionState]:
        """Partitions for which the answer still counts."""
        return [state for state, generation in self.asked.values() if state.generation == generation]


class Fetcher:
    """The fetches of one consumer.

    Args:
        discard: lets the consumer forget what it has of a partition beyond what was delivered.
    """

    def __init__(
        self,
        subscription: Subscription,
        *,
        context: Context,
        scope: TaskScope,
        options: FetchOptions,
        discard: Callable[[PartitionState], None],
    ) -> None:
        self._subscription = subscription
        self._context = context
        self._connections = context.connections
        self._metadata = context.metadata
        self._clock = context.clock
        self._generator = context.generator
        self._policy = context.policy
        self._scope = scope
        self._options = options
        self._expiry_clock = None if options.with_expired else context.connections.cluster_clock.expiry_ms
        self._discard = discard
        self._replicas = ReadReplicas(context.metadata, context.clock)
        self._throttling = Throttling(context.clock, doing="reads")
        self._loop = asyncio.get_running_loop()
        self._chunks: deque[Chunk] = deque()
        self._buffered_size_bytes = 0
        self._fetches: dict[int, dict[_Fetch, None]] = {}
        """On their way, by broker."""
        self._waiters: list[asyncio.Future[None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._is_looking_up = False
        self._is_pump_due = False
        self._is_closed = False
        self.failure: LogClusterError | None = None
        """What ended all fetching: a bug."""
        self.interruption: LogClusterError | None = None
        """An error of the whole consumer that is raised once; fetching goes on."""
        self.out_of_range_hint: Callable[[PartitionState], str] = lambda _state: OUT_OF_RANGE_HINT
        self.stalls: Stalls[TopicPartition] = Stalls(context.clock, action="read")
        self._metadata.listen(self._metadata_changed)

    def close(self) -> None:
        """Fetch no more; the scope ends what is on its way."""
        self._is_closed = True
        self._metadata.unlisten(self._metadata_changed)
        if self._timer is not None:
            self._timer.cancel()
        self.tell()

    def spawn(self, work: Coroutine[Any, Any, None], *, name: str) -> asyncio.Task[None]:
        """Run a task of the consumer, whose failure is the consumer's."""
        task = self._scope.spawn(work, name=name)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if self.failure is None:
            hint = "this is a bug in the client; a new consumer can continue from the last position"
            self.failure = UnknownServerError(f"the consumer failed: {error!r}", hint=hint)
            self.failure.__cause__ = error
        self.close()

    def end(self, error: LogClusterError) -> None:
        """Fetch no more, and let whoever reads meet this error."""
        if self.failure is None:
            self.failure = error
        self.close()

    def interrupt(self, error: LogClusterError | None) -> None:
        """Raise this error from the next read that finds no records; None withdraws it."""
        self.interruption = error
        self.tell()

    # For the consumer.

    def take(self) -> Chunk | None:
        """The next chunk that still counts; its bytes are free for other fetches from now on."""
        while self._chunks:
            chunk = self._chunks.popleft()
            self._buffered_size_bytes -= chunk.size_bytes
            if not chunk.is_current:
                continue
            chunk.state.buffered_size_bytes -= chunk.size_bytes
            self._pump_soon()
            return chunk
        return None

    async def wait(self) -> None:
        """Wait until there may be something to take, or everything has ended. Cancellation: atomic.

        What came before the call counts: a `pump` may itself meet an error, and nobody is told of it twice.
        """
        if self._chunks or self.failure is not None or self.interruption is not None:
            return
        waiter = self._loop.create_future()
        self._waiters.append(waiter)
        await waiter

    @property
    def is_awaited(self) -> bool:
        """Whether a task is in `wait`."""
        return not all(waiter.done() for waiter in self._waiters)

    def tell(self) -> None:
        """Wake whoever waits."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def _pump_soon(self) -> None:
        if not self._is_pump_due:
            self._is_pump_due = True
            self._loop.call_soon(self.pump)

    def pump(self) -> None:
        """Launch what fetches the budget and the partitions allow."""
        self._is_pump_due = False
        if self._is_closed:
            return
        try:
            self._launch_all()
        except Exception as error:  # a bug, of which whoever reads must hear
            logger.exception("a consumer failed")
            self._fail(error)

    def _launch_all(self) -> None:
        now_ms = self._clock.monotonic_ms()
        options = self._options
        by_broker: dict[int, list[tuple[PartitionState, int]]] = {}
        due: list[int] = []
        for state in self._subscription.states:
            if state.wants_data(now_ms, buffered_size_bytes_max=options.partition_size_bytes_max):
                leader = self._leader_of(state, now_ms)
                if leader is not None and leader.broker_id is not None:
                    broker_id = self._replicas.broker_for(state, leader.broker_id, leader.leader_epoch)
                    by_broker.setdefault(broker_id, []).append((state, leader.leader_epoch))
            if now_ms < state.not_before_ms:
                due.append(state.not_before_ms)
        for broker_id, states in by_broker.items():
            quiet_until_ms = self._throttling.quiet_until_ms(broker_id)
            if quiet_until_ms > now_ms:
                due.append(quiet_until_ms)
                continue
            has_room = self._buffered_size_bytes < options.buffer_size_bytes
            if has_room and len(self._fetches.get(broker_id, ())) < FETCHES_PER_BROKER_MAX:
                self._launch(broker_id, states)
        if not self._is_looking_up and self._without_position(now_ms):
            self._is_looking_up = True
            self.spawn(self._look_up_positions(), name="positions")
        if due:
            self._arm(min(due) - now_ms)

    def _leader_of(self, state: PartitionState, now_ms: int) -> Leader | None:
        """Whom to ask; None while nobody leads, and then the partition backs off."""
        topic_id = self._metadata.cache.topic_id(state.topic)
        if topic_id and topic_id != state.topic_id:
            if state.is_bound:
                self._created_again(state)
                return None
            state.adopt(topic_id)
        leader = self._metadata.cache.leader(state.topic, state.partition)
        if leader is not None and leader.broker_id is not None:
            return leader
        if self._metadata.cache.is_missing(state.topic):
            self._failed(state, UnknownTopicOrPartition(f"topic {state.topic!r} no longer exists"))
        else:
            self._failed(state, LeaderNotAvailable(f"{state.name} has no leader"))
        return None

    def _created_again(self, state: PartitionState) -> None:
        """The topic was deleted, and another one has its name: the position means nothing there."""
        text = (
            f"topic {state.topic!r} was deleted and recreated; offset {state.fetch_offset} belongs to the deleted topic"
        )
        hint = "seek to a position in the new topic" if state.end_offset is None else "create a new consumer"
        self._show(state, UnknownTopicId(text, hint=hint))

    # Requests.

    def _launch(self, broker_id: int, states: list[tuple[PartitionState, int]]) -> None:
        options = self._options
        others = self._fetches.setdefault(broker_id, {})
        # A stalled partition is known to have recovered only when a response arrives.
        is_brief = bool(others) or (bool(self.stalls) and any(state.name in self.stalls for state, _ in states))
        request = data_pb2.FetchRequest(
            max_wait_ms=min(options.max_wait_ms, WAIT_BESIDE_OTHERS_MS_MAX) if is_brief else options.max_wait_ms,
            min_bytes=options.min_bytes,
            max_bytes=min(options.fetch_size_bytes_max, options.buffer_size_bytes),
            isolation=isolation_to_wire(options.isolation),
            format=data_pb2.FETCH_FORMAT_BATCHES,
            rack_id=options.rack,
        )
        fetch = _Fetch(broker_id, request)
        # Whoever is first gets the most of `max_bytes`, so everybody is first in turn.
        first = self._generator.randrange(len(states))
        for state, leader_epoch in states[first:] + states[:first]:
            item = request.partitions.add(
                topic=state.topic,
                partition=state.partition,
                fetch_offset=state.fetch_offset,
                leader_epoch=leader_epoch,
                max_bytes=options.partition_size_bytes_max,
                topic_id=state.topic_id or None,
            )
            if state.last_epoch is not None:
                item.last_fetched_epoch = state.last_epoch
            if options.rack:
                self._replicas.on_request(state, item)
            state.is_fetching = True
            fetch.asked[state.name] = (state, state.generation)
        others[fetch] = None
        fetch.task = self.spawn(self._fetch(fetch), name=f"fetch-{broker_id}")

    async def _fetch(self, fetch: _Fetch) -> None:
        error: LogClusterError | None = None
        response = FetchAnswer([])
        try:
            stubs = self._connections.stubs(fetch.broker_id)
            # Short at first, because a broker that fell silent may have been replaced; longer if it is only slow.
            attempts = max(state.attempts for state, _ in fetch.asked.values())
            response = await long_poll(
                self._context,
                fetch.broker_id,
                stubs.fetch,
                fetch.request,
                wait_ms=fetch.request.max_wait_ms,
                grace_ms=self._options.grace_ms << min(attempts, 4),
                is_leader=all(state.read_replica is None for state, _ in fetch.asked.values()),
            )
        except LogClusterError as raised:
            error = raised
        finally:
            self._ended_fetch(fetch)
        if error is None:
            for state, _ in fetch.asked.values():
                state.attempts = 0
        else:
            self._connections.note_failure(fetch.broker_id, error)
            self._throttling.slow_down(fetch.broker_id, retry_after_ms(error))
            for state in fetch.current:
                if not self._replicas.fall_back(state, is_unreachable=True):
                    self._failed(state, error)
        self._throttling.slow_down(fetch.broker_id, response.throttle_ms)
        has_news = error is not None
        if self.stalls:
            self._note_recoveries(response)
        for answer, batches in response.partitions:
            known = fetch.asked.get(TopicPartition(answer.topic, answer.partition))
            if known is not None and known[0].generation == known[1]:
                has_news = self._answered(known[0], answer, batches) or has_news
        if not has_news:
            self._call_back(list(self._fetches[fetch.broker_id]))
        self.pump()
        self.tell()

    def _note_recoveries(self, response: FetchAnswer) -> None:
        self.stalls.keep_only(self._subscription.__contains__)
        for answer, batches in response.partitions:
            # An empty answer below the end proves nothing: the broker may still be waiting for the object store.
            if not answer.error.code and (batches or answer.next_offset >= answer.last_stable_offset):
                self.stalls.succeeded(TopicPartition(answer.topic, answer.partition))

    def _ended_fetch(self, fetch: _Fetch) -> None:
        """Nothing more comes of this request: its partitions are free for another one."""
        fetches = self._fetches[fetch.broker_id]
        if fetch in fetches:
            del fetches[fetch]
            for state in fetch.current:
                state.is_fetching = False

    def _call_back(self, fetches: Iterable[_Fetch]) -> None:
        """Give these requests up, so that the next one asks for their partitions, too."""
        for fetch in fetches:
            self._ended_fetch(fetch)
            if fetch.task is not None:
                fetch.task.cancel()

    def _metadata_changed(self) -> None:
        """More is known. Who waits at a broker that does not lead any more, and may not know that, waits in vain."""
        is_misdirected = self._replicas.is_misdirected
        for broker_id, fetches in self._fetches.items():
            self._call_back(
                [fetch for fetch in fetches if any(is_misdirected(state, broker_id) for state in fetch.current)]
            )
        self.pump()

    def _answered(self, state: PartitionState, answer: data_pb2.PartitionFetch, batches: Buffer) -> bool:
        """Take over what is said of a partition; returns whether it is more than that nothing came."""
        if answer.HasField("error") and answer.error.code:
            if answer.HasField("leader"):
                self._metadata.cache.note_leader(
                    state.topic,
                    state.partition,
                    leader_id=answer.leader.leader_id,
                    leader_epoch=answer.leader.leader_epoch,
                    topic_id=state.topic_id,
                )
            if not self._replicas.fall_back(state):
                state.log_start_offset = answer.log_start_offset
                self._failed(state, error_from_detail(answer.error))
            return True
        state.is_bound = True
        state.raised_error, state.error_generation = None, -1
        if answer.HasField("diverging_epoch"):
            probe("client.fetch.moved_back_by_diverging_epoch")
            # Only after an unclean election: what was read from here on is not in the log any more. What was fetched
            # and not delivered is fetched again, as far as it is.
            is_truncated = answer.diverging_epoch.end_offset < state.fetch_offset  # an epoch may just have no records
            self._discard(state)
            offset = min(state.fetch_offset, answer.diverging_epoch.end_offset)
            if is_truncated:
                logger.warning("%s was truncated to offset %d; continuing from there", state.name, offset)
            state.move(offset)
            return True
        if self._replicas.on_response(state, answer):
            return True
        aborted = None
        if self._options.isolation == "read_committed":
            aborted = [(item.producer_id, item.first_offset) for item in answer.aborted_transactions]
        try:
            chunk = Chunk(state, batches, next_offset=answer.next_offset, aborted=aborted, wall_ms=self._expiry_clock)
        except LogClusterError as error:
            if not self._replicas.fall_back(state):
                self._failed(state, placed(error, state, state.fetch_offset, hint="skip the batch with `seek`"))
            return True
        if chunk.next_offset <= state.fetch_offset and not chunk.size_bytes:
            state.attempts = 0
            return False
        self._keep(chunk)
        return True

    def _keep(self, chunk: Chunk) -> None:
        chunk.state.fetched(next_offset=chunk.next_offset, last_epoch=chunk.last_epoch, size_bytes=chunk.size_bytes)
        self._buffered_size_bytes += chunk.size_bytes
        self._chunks.append(chunk)

    # Failures.

    def _failed(self, state: PartitionState, error: LogClusterError) -> None:
        now_ms = self._clock.monotonic_ms()
        self._back_off(state, now_ms)
        is_retried = error.retriable
        is_beyond_end = isinstance(error, OffsetOutOfRange) and state.fetch_offset > (state.log_start_offset or 0)
        if is_beyond_end or isinstance(error, UnknownTopicOrPartition):
            probe("client.fetch.refusal_doubted")
            # A new leader may not know the topic, or the end of its log, for a moment.
            state.refused_since_ms = now_ms if state.refused_since_ms is None else state.refused_since_ms
            is_retried = now_ms - state.refused_since_ms < self._context.options.topic_wait_ms
        if isinstance(error, RemoteStorageUnavailable):  # neither a quick retry nor new metadata helps
            state.not_before_ms = now_ms + RETRY_MS
            self.stalls.failed(state.name, error)
        elif is_retried:
            if error.refresh_metadata:
                probe("client.fetch.metadata_refreshed")
            self._metadata.request_refresh()
            refusal = self._metadata.cache.refusal(state.topic) if error.refresh_metadata else None
            if refusal is not None:  # the new leader cannot be looked up
                self.stall(state, refusal)
            elif error.retriable:  # any other error is raised soon if it persists
                self.stalls.failed(state.name, error)
        elif _may_recover(error):
            self.stall(state, error)
        else:
            self._show(state, error)

    def stall(self, state: PartitionState, error: LogClusterError) -> None:
        """Raise the error once, and keep trying."""
        state.not_before_ms = self._clock.monotonic_ms() + RETRY_MS
        self.stalls.failed(state.name, error)
        if state.raised_error is not type(error) and state.error_generation != state.generation:
            state.error_generation = state.generation
            self._queue_error(state, error)

    def _show(self, state: PartitionState, error: LogClusterError) -> None:
        """Raise the error, and read the partition no more until the user seeks."""
        if isinstance(error, OffsetOutOfRange):
            error = OffsetOutOfRange(error.message, hint=self.out_of_range_hint(state), **error.facts)
            error.facts["reason"] = POSITION_OUT_OF_RANGE
        state.not_before_ms = UNTIL_SEEK_MS
        self.stalls.forget(state.name)
        self._queue_error(state, error)

    def _queue_error(self, state: PartitionState, error: LogClusterError) -> None:
        """Let the user meet the error, after the records that are there already."""
        error.facts = {**error.facts, "topic": state.topic, "partition": state.partition}
        self._chunks.append(Chunk(state, b"", next_offset=0, error=error))
        self.tell()

    def goes_on_elsewhere(self, state: PartitionState, error: LogClusterError) -> bool:
        """The user has met the error of a partition: whether it is read on from a place that was named in advance.

        A partition that starts at `"earliest"` may lose its beginning to retention between look-up and fetch. A range
        of a topic means nothing in another topic of its name.
        """
        policy = self._options.on_out_of_range
        if isinstance(error, OffsetOutOfRange):
            is_untouched = state.last_epoch is None and normalize_point(state.start) == "earliest"
            if policy == "error" and not is_untouched:
                return False
            probe("client.fetch.out_of_range_reset")
        elif not isinstance(error, UnknownTopicId) or policy == "error" or state.end_offset is not None:
            return False
        if policy != "error":
            logger.warning("%s: %s; resetting the position to %s", state.name, error.message, policy)
            state.start = policy
        state.forget_fetched()
        state.position = None
        state.not_before_ms = 0
        return True

    def _back_off(self, state: PartitionState, now_ms: int) -> None:
        state.attempts += 1
        state.not_before_ms = now_ms + self._policy.delay_ms(state.attempts, self._generator)

    def _arm(self, delay_ms: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if delay_ms < 1 << 40:
            self._timer = self._loop.call_later(max(1, delay_ms) / 1000, self.pump)

    # Positions.

    async def _look_up_positions(self) -> None:
        """Find where partitions begin that were added or reset while reading; each that fails backs off by itself."""
        try:
            while not self._is_closed and (states := self._without_position(self._clock.monotonic_ms())):
                failures = await self.resolve(states, timeout_ms=5_000)
                for state, error in failures.items():
                    if state.position is not None:
                        continue  # the user has named another place meanwhile
                    if error.retriable:
                        self._back_off(state, self._clock.monotonic_ms())
                        self.stalls.failed(state.name, error)
                    elif _may_recover(error):
                        self.stall(state, error)
                    else:
                        state.move(0)
                        self._failed(state, error)
                self.pump()
        finally:
            self._is_looking_up = False
            self.pump()
            self.tell()

    def _without_position(self, now_ms: int) -> list[PartitionState]:
        """Partitions whose position is to be looked up, and whose time to do it has come."""
        return [
            state for state in self._subscription.states if state.position is None and state.not_before_ms <= now_ms
        ]

    async def resolve(self, states: list[PartitionState], *, timeout_ms: int) -> dict[PartitionState, LogClusterError]:
        """Give each state its first position, from its `start`; one attempt. Returns why, of those that have none yet.

        One partition without a leader holds up no other.
        """
        points = {state.name: normalize_point(state.start) for state in states}
        topic_ids = {state.topic: self._metadata.cache.topic_id(state.topic) for state in states}
        for state in states:
            state.adopt(topic_ids[state.topic])
        found: dict[TopicPartition, int] = {
            name: int(point)
            for name, point in points.items()
            if isinstance(point, int) and not isinstance(point, Timestamp)
        }
        queries = {
            name: point for name, point in points.items() if isinstance(point, Timestamp) or not isinstance(point, int)
        }
        failures: dict[TopicPartition, LogClusterError] = {}
        if queries:
            looked_up, failures = await look_up_each(
                queries,
                context=self._context,
                isolation=self._options.isolation,
                timeout_ms=timeout_ms,
                topic_ids=topic_ids,
            )
            found |= looked_up
        for state in states:
            if state.name in failures:
                continue
            if state.position is None and normalize_point(state.start) == points[state.name]:  # else a seek came later
                state.move(found[state.name])
            state.is_bound = state.is_bound or state.name in queries
        return {state: failures[state.name] for state in states if state.name in failures}
