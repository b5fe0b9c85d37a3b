"""A worker's session with one broker: a stream that signals liveness, and a long poll for records.

The stream is reopened whenever a response with records may have been lost, and when the broker becomes the leader of a
partition from which the worker holds records. The opening message lists all held records of that broker's partitions,
so no record stays locked for a worker that does not know about it.
"""

from __future__ import annotations

import asyncio
import gc
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol

from grpc.aio import AioRpcError

from logcluster.client.connections import SILENCE_MS
from logcluster.client.context import Context
from logcluster.client.long_polls import long_poll
from logcluster.client.queue.delivery import Delivery, Lease, Owner, Place
from logcluster.client.queue.held_records import HeldRecords, held_ranges
from logcluster.client.queue.inbox import Inbox
from logcluster.client.queue.options import QueueOptions
from logcluster.client.typed.deliveries import DeliveryDecoder
from logcluster.model.errors import LogClusterError, RequestTimedOut
from logcluster.model.queues import QueueStall
from logcluster.record.batch import DecodedRecord, decode_records
from logcluster.record.header import iterate_headers
from logcluster.rpc.lane.calls import ClientCall
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit
from logcluster.wire.gen.logcluster.v1 import data_pb2, queues_pb2 as pb
from logcluster.wire.queue_stalls import stall_from_message
from logcluster.wire.status import error_from_rpc

logger = logging.getLogger("logcluster.client")

OPEN_MS_MAX: Final = 10_000
GRACE_MS: Final = 1_000
_new = tuple.__new__


class Worker(Protocol):
    """The interface through which a session calls its worker."""

    leases: HeldRecords
    inbox: Inbox
    owner: Owner
    decoder: DeliveryDecoder | None
    time_limit_ms: int | None

    @property
    def session_count(self) -> int:
        """How many brokers are asked for records."""
        ...

    def places_at(self, broker_id: int) -> dict[Place, int]:
        """Every partition that the broker leads, as far as is known, with its leader epoch."""
        ...

    def opened(self, session: Session) -> None:
        """The broker has the session, and knows what is held."""
        ...

    def is_stalled(self, session: Session) -> bool:
        """Whether the last attempt to take records from the broker failed."""
        ...

    def resumed(self, session: Session) -> None:
        """The broker hands out records again."""
        ...

    def unreadable(self, lease: Lease, offsets: Sequence[int], error: LogClusterError) -> None:
        """These were delivered, and cannot be read."""
        ...


class Session:
    """The session of a worker with one broker. `run` runs as a separate task."""

    def __init__(
        self, broker_id: int, worker: Worker, *, context: Context, options: QueueOptions, session_id: str
    ) -> None:
        self.broker_id = broker_id
        self.is_open = False
        self.is_leaving = False
        """The stream is not reopened, which would lock the records that leaving has returned."""
        self.is_paused = False
        self.stalls: tuple[QueueStall, ...] = ()
        self.lock_duration_ms = 0
        self.error: LogClusterError | None = None
        """Why it is not open."""
        self._worker = worker
        self._context = context
        self._clock = context.clock
        self._options = options
        self._session_id = session_id
        self._stream: Any = None
        self._outdated = asyncio.Event()
        self._metadata_offset = 0
        self._has_news = asyncio.Event()

    def open_anew(self) -> None:
        """Name what is held once more."""
        self._outdated.set()

    async def run(self, on_failed: Callable[[Session, LogClusterError], None]) -> None:
        """Keep the session until cancelled, or until it ends while the worker is leaving."""
        failures = 0
        try:
            while not self.is_leaving:
                try:
                    await self._live()
                    failures = 0
                    continue
                except AioRpcError as raised:
                    error = error_from_rpc(raised)
                except LogClusterError as raised:
                    error = raised
                failures = 1 if self.is_open else failures + 1
                self.is_open = False
                self.error = error
                self._context.connections.note_failure(self.broker_id, error)
                on_failed(self, error)
                await self._clock.sleep_ms(self._context.policy.delay_ms(failures, self._context.generator))
        finally:
            self.is_open = False
            self._end_stream(self._stream)

    async def _live(self) -> None:
        """Open the stream, and ask for records until it has to be opened anew.

        Raises:
            LogClusterError, AioRpcError: the broker does not have the session, or cannot be heard.
        """
        self._outdated.clear()
        places = self._worker.places_at(self.broker_id)
        before = self._stream
        stream = self._stream = self._context.connections.stubs(self.broker_id).queues.OpenQueueSession(
            self.opening(places)
        )
        if isinstance(stream, ClientCall):
            stream.expire_in_silence(SILENCE_MS, GRACE_MS)
        messages = aiter(stream)
        try:
            async with time_limit(OPEN_MS_MAX):
                self._on_message(await anext(messages))
        except TimeoutError:
            raise RequestTimedOut(f"broker {self.broker_id} did not open the session in time") from None
        except StopAsyncIteration:
            raise RequestTimedOut(f"broker {self.broker_id} closed the session") from None
        finally:
            self._end_stream(before)  # only now, so that the session goes on
        for place, leader_epoch in places.items():
            place.broker_id, place.listed_epoch = self.broker_id, leader_epoch
        self.is_open = True
        self.error = None
        self._worker.opened(self)
        async with TaskScope(f"client/queue-{self.broker_id}", on_fault=lambda _name, _error: None) as scope:
            tasks = [
                scope.spawn(self._follow(messages), name="follow"),
                scope.spawn(self._follow_leaders(), name="leaders"),
                scope.spawn(self._fetch(), name="fetch"),
                scope.spawn(self._outdated.wait(), name="outdated"),
            ]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()

    @staticmethod
    def _end_stream(stream: Any) -> None:
        if stream is not None:
            stream.cancel()

    def opening(self, places: Iterable[Place] = ()) -> pb.OpenQueueSessionRequest:
        """Open the stream, and name what is held of these partitions."""
        request = pb.OpenQueueSessionRequest(
            group=self._options.group,
            topics=self._options.topics,
            session_id=self._session_id,
            order=self._options.order,
            process=self._context.process_name,
            has_time_limit=self._options.has_own_time_limit or self._options.processing_timeout_ms is not None,
        )
        for place in places:
            held = request.held.add(topic=place.topic, topic_id=place.topic_id, partition=place.partition)
            for first_offset, last_offset, delivery_count in held_ranges(place):
                held.ranges.add(first_offset=first_offset, last_offset=last_offset, delivery_count=delivery_count)
        return request

    def _on_message(self, message: pb.OpenQueueSessionResponse) -> None:
        self.lock_duration_ms = message.lock_duration_ms
        self._worker.time_limit_ms = message.time_limit_ms or None
        self.is_paused = message.is_paused
        self._metadata_offset = message.metadata_offset
        known = {(stall.topic, stall.partition): stall.reason for stall in self.stalls}
        self.stalls = tuple(map(stall_from_message, message.stalls))
        for stall in self.stalls:
            if known.pop((stall.topic, stall.partition), None) != stall.reason:
                logger.warning(
                    "group %s: %s-%d is stalled: %s (%s)",
                    stall.group,
                    stall.topic,
                    stall.partition,
                    stall.message,
                    stall.hint,
                )
        for topic, partition in known:
            logger.info(
                "group %s: broker %d no longer reports a stall of %s-%d",
                self._options.group,
                self.broker_id,
                topic,
                partition,
            )

    async def _follow(self, messages: Any) -> None:
        async for message in messages:
            self._on_message(message)
            self._has_news.set()
        raise RequestTimedOut(f"broker {self.broker_id} closed the session")

    async def _follow_leaders(self) -> None:
        """Refresh the metadata after each message, until it is as new as the broker's: another broker may lag."""
        context, attempts = self._context, 0
        while True:
            if context.cache.metadata_offset >= self._metadata_offset:
                attempts = 0
                await self._has_news.wait()
            self._has_news.clear()
            context.metadata.request_refresh()
            attempts += 1
            await self._clock.sleep_ms(context.policy.delay_ms(attempts, context.generator))

    # Records.

    async def _fetch(self) -> None:
        options, worker = self._options, self._worker
        request = pb.AcquireRecordsRequest(
            group=options.group,
            session_id=self._session_id,
            max_bytes=options.fetch_size_bytes_max,
            max_wait_ms=options.max_wait_ms,
            format=data_pb2.FETCH_FORMAT_BATCHES,
        )
        stub = self._context.connections.stubs(self.broker_id).queues
        is_stalled = worker.is_stalled(self)
        while True:
            asked = request.max_records = await worker.inbox.room(worker.session_count)
            asked_ms = self._clock.monotonic_ms()
            # After an error, the first request does not wait, so that recovery is noticed on an idle queue too.
            request.max_wait_ms = 0 if is_stalled else options.max_wait_ms
            response = await long_poll(
                self._context,
                self.broker_id,
                stub.AcquireRecords,
                request,
                wait_ms=options.max_wait_ms,
                grace_ms=GRACE_MS,
            )
            if is_stalled:
                is_stalled = False
                worker.resumed(self)
            deliveries: list[Delivery] = []
            for acquired in response.partitions:
                deliveries += self._read(acquired, asked_ms)
            if worker.decoder is not None:
                await worker.decoder.receive(deliveries, asked=asked)
            elif deliveries:
                worker.inbox.put(deliveries, asked=asked)

    def _read(self, acquired: pb.AcquiredRecords, asked_ms: int) -> list[Delivery]:
        """The records of one partition; those that cannot be read are released."""
        worker = self._worker
        place = worker.leases.place(acquired.topic, acquired.topic_id, acquired.partition)
        if acquired.leader_epoch < place.leader_epoch:
            return []  # a leader that was replaced and does not know it; the next one hands them out, too
        place.leader_epoch = place.listed_epoch = acquired.leader_epoch
        place.broker_id = self.broker_id
        now_ms = self._clock.monotonic_ms()
        leases = []
        for item in acquired.deliveries:
            lease = Lease(
                place,
                worker.owner,
                delivery_count=item.delivery_count,
                failure_count=item.failure_count,
                last_reason=item.last_reason,
                asked_ms=asked_ms,
                acquired_ms=now_ms,
                leader_epoch=acquired.leader_epoch,
            )
            leases.append((item.first_offset, item.last_offset, lease))
        try:
            records = _decode(acquired.batches)
        except LogClusterError as error:
            logger.exception("records of topic %r, partition %d cannot be read", place.topic, place.partition)
            for first_offset, last_offset, lease in leases:
                worker.unreadable(lease, range(first_offset, last_offset + 1), error)
            return []
        return _deliveries(records, leases, place)


def _decode(data: bytes) -> list[DecodedRecord]:
    """All records of some batches.

    Raises:
        LogClusterError: one is damaged.
    """
    records: list[DecodedRecord] = []
    for position, header in iterate_headers(data):
        is_whole = header.size_bytes == len(data)
        records += decode_records(data if is_whole else data[position : position + header.size_bytes])
    return records


def _deliveries(records: list[DecodedRecord], leases: list[tuple[int, int, Lease]], place: Place) -> list[Delivery]:
    """Give the application's form to records; both in the order of offsets."""
    topic, partition, held = place.topic, place.partition, place.leases
    kind = Delivery
    deliveries = []
    following = iter(leases)
    last_offset = -1
    # As in `client.chunk`: thousands of objects of which none can be garbage.
    was_collecting = gc.isenabled()
    gc.disable()
    try:
        for record in records:
            offset = record.offset
            while offset > last_offset:
                _, last_offset, lease = next(following)
            delivery = _new(
                kind, (topic, partition, offset, record.timestamp, record.key, record.value, record.headers)
            )
            delivery._lease = lease
            held[offset] = lease
            deliveries.append(delivery)
    finally:
        if was_collecting:
            gc.enable()
    return deliveries
