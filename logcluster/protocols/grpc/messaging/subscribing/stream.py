"""Runs one Subscribe call, from its first message until its member has left the group."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Final, Protocol

from logcluster.broker.requests.access import Operation
from logcluster.core.metadata.image import TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    Disconnected,
    InvalidRequest,
    LeaderNotAvailable,
    LogClusterError,
    PartitionNotAssigned,
    RequestTimedOut,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import KIB
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.core.window import Track
from logcluster.protocols.grpc.messaging.subscribing.leaders import Leaders
from logcluster.protocols.grpc.messaging.subscribing.member import Member
from logcluster.protocols.grpc.messaging.subscribing.options import PARTITIONS_MAX, checked_topics
from logcluster.protocols.grpc.messaging.subscribing.progress import MEMBERSHIP_ERRORS, Progress
from logcluster.protocols.grpc.messaging.subscribing.reader import FAILING_MS_MAX, Reader
from logcluster.protocols.grpc.messaging.subscribing.session import Session, check_memory, pause, topic_recreated
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit
from logcluster.runtime.loop_budget import in_turns
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

STREAM_BYTES: Final = 32 * KIB
TOPIC_BYTES: Final = KIB
TICK_MS: Final = 400
"""Every second tick sends a keepalive."""
TICK_SLOT_MS: Final = 50
"""The ticks of all streams are rounded to this, so that they share turns of the event loop."""
SILENCE_MS: Final = 30_000
COMMIT_INTERVAL_MS: Final = 100
START_WAIT_MS: Final = 2_000
"""How long the first response waits for all partitions to start."""
LAST_COMMIT_WAIT_MS: Final = 500
TAKEOVER_MS: Final = 2_000
"""How long the member of a broken stream keeps its partitions for the subscriber's next stream."""
IDLE_REQUEST_PAUSE_MS: Final = 10


class Call(Protocol):
    """The transport's side of a stream."""

    caller: Caller

    async def read(self) -> pb.SubscribeRequest | None:
        """Return the next request, or None at their end. gRPC also reports a broken stream like this."""
        ...

    async def write(self, response: bytes) -> None: ...

    async def verify(self) -> None:
        """Raise if the credentials are no longer valid, or the server is stopping."""
        ...


async def subscribe(backend: Backend, call: Call, log_limit: KeyedLogRateLimit) -> None:
    """Serve a stream. Cancellation: the acknowledgements are still committed, and the member leaves."""
    backend.admit(call.caller)
    try:
        async with asyncio.timeout(SILENCE_MS / 1000):
            first = await _read(call) or pb.SubscribeRequest()
    except TimeoutError:
        raise _silence() from None
    account, size_bytes = backend.pool.account(), first.ByteSize()
    try:
        check_memory(backend.pool, call.caller.principal, size_bytes)
        account.add(call.caller.principal, size_bytes)
        topics = await checked_topics(backend, call.caller, first.options)
        stream = _Stream(Session(backend, call.caller, first.options, topics, log_limit), call)
        await stream.open(first)
    finally:
        del first  # grpc.aio keeps the frames of an aborted call
        account.close()
    await stream.run()


class _Stream:
    """The call's task writes. Everything else runs in `_serve`, which a client that does not read cannot block."""

    def __init__(self, session: Session, call: Call) -> None:
        self._session = session
        self._backend = session.backend
        self._clock = session.backend.clock
        self._call = call
        self._leaders = Leaders(session)
        self._member = Member(session)
        self._progress = Progress(session, self._leaders, self._member)
        self._scope = TaskScope("subscription", on_fault=self._on_fault)
        self._readers: dict[int, tuple[list[Track], asyncio.Task[Any]]] = {}
        self._topics: list[TopicImage] = []
        self._routed_version = -1
        self._leaderless: Track | None = None
        self._silent_ms = self._leaderless_ms = 0
        """Counted in ticks, so that a pause of this process does not count."""
        self._is_closing = self._is_keepalive_due = False
        self._is_busy = True
        """Until a request says otherwise."""
        self._ended = asyncio.Event()
        self._error: BaseException | None = None

    async def open(self, first: pb.SubscribeRequest) -> None:
        session = self._session
        try:
            session.admit(STREAM_BYTES + TOPIC_BYTES * len(first.options.topics) + session.window.memory_bytes)
            await self._apply(first)
            self._backend.admit(session.caller)
        except BaseException:
            session.account.close()
            raise

    async def run(self) -> None:
        session = self._session
        serving = self._backend.scope.spawn(self._serve(), name="subscription")
        serving.add_done_callback(lambda _: session.finish())
        try:
            await session.write_all(self._call.write)
        finally:
            self._end(Disconnected("the stream has ended"))
            session.charge(-sum(map(len, session.unsent)))
            session.unsent.clear()
            serving.add_done_callback(lambda _: session.account.close())
        if self._error is not None:
            raise self._error

    def _on_fault(self, _task: str, error: BaseException) -> None:
        if isinstance(error, MEMBERSHIP_ERRORS):
            error = Disconnected(f"the subscription must rejoin its group: {error.message}")
        self._end(error)

    def _end(self, error: BaseException | None) -> None:
        if not self._ended.is_set():
            # A traceback would keep fetched records in memory.
            self._error = error.with_traceback(None) if isinstance(error, LogClusterError) else error
            self._ended.set()

    async def _serve(self) -> None:
        async with self._scope:
            self._scope.spawn(self._read_requests(), name="requests")
            self._scope.spawn(self._keep_place(), name="progress")
            self._scope.spawn(self._supervise(), name="supervisor")
            await self._ended.wait()
        self._readers.clear()
        if not self._session.group:
            return
        if self._error is not None:
            with suppress(LogClusterError, TimeoutError):
                async with asyncio.timeout(LAST_COMMIT_WAIT_MS / 1000):
                    await self._progress.commit()
            self._session.finish()
            await self._clock.sleep_ms(TAKEOVER_MS)
            with suppress(LogClusterError):
                await self._progress.commit()
            # Another member would repeat the work in progress, so such a client gets the whole session timeout.
            has_records = any(track.unacknowledged for track in self._session.window.tracks.values())
            if not has_records or self._silent_ms > SILENCE_MS:
                await self._member.leave()
        else:
            # The client waits for the status, and gets no keepalives any more.
            timer = asyncio.get_running_loop().call_later(LAST_COMMIT_WAIT_MS / 1000, self._session.finish)
            await self._member.leave()
            timer.cancel()

    async def _read_requests(self) -> None:
        while (request := await _read(self._call)) is not None:
            if request.HasField("options"):
                raise InvalidRequest("only the first message of a stream may have options")
            self._silent_ms = 0
            # Quotas limit the records, and so the useful requests. The others are limited here.
            useful_count = await self._apply(request)
            pause_ms = max(0, request.ByteSize() // KIB - useful_count) + (0 if useful_count else IDLE_REQUEST_PAUSE_MS)
            request = None
            await self._clock.sleep_ms(pause_ms)
        self._is_closing = True
        self._session.progressed.set()
        self._session.rerouted.set()

    async def _apply(self, request: pb.SubscribeRequest) -> int:
        """Apply a request, and return how many of its parts had an effect."""
        session, count = self._session, 0
        if request.slowest_ms < 0:
            raise InvalidRequest("slowest_ms must not be negative")
        if request.slowest_ms:
            self._member.note_slowest(request.slowest_ms)
        async for some in in_turns(request.acknowledgements, self._clock):
            count += sum(map(self._progress.acknowledge, some))
        count += request.recalled and session.window.recalled()
        if self._is_busy and not request.is_busy:
            self._is_busy = False
            count += 1
        if count:
            session.writable.notify()
            session.progressed.set()
            if session.window.version != self._routed_version:
                session.rerouted.set()
        return count

    async def _keep_place(self) -> None:
        session, progress = self._session, self._progress
        accept_ms = self._clock.monotonic_ms() + START_WAIT_MS
        if session.group:
            if not await self._join():
                return await self._close()
            self._scope.spawn(self._member.send_heartbeats(), name="heartbeats")
            self._scope.spawn(self._member.watch(), name="watch")
        while True:
            session.progressed.clear()
            await progress.step()
            if not session.is_accepted and (not progress.is_starting or self._clock.monotonic_ms() >= accept_ms):
                if progress.is_starting and not session.group:
                    self._backend.check_current()
                    raise LeaderNotAvailable("a partition is unavailable, so the subscription's start is unknown")
                progress.announce()
            if self._is_closing and not progress.needs_commit:
                return await self._close()
            await self._clock.sleep_ms(COMMIT_INTERVAL_MS)
            if not (progress.is_starting or progress.needs_commit or self._is_closing):
                await session.progressed.wait()

    async def _join(self) -> bool:
        """Returns False if the client closes the stream first. A busy one, which may hang, gets no new membership."""
        session = self._session
        while True:
            await self._progress.commit_for_earlier_streams()
            if await self._member.join(replace_only=self._is_busy):
                return True
            self._progress.announce()
            while self._is_busy and not self._is_closing:
                session.progressed.clear()
                await session.progressed.wait()
            if self._is_closing:
                return False

    async def _close(self) -> None:
        session, error = self._session, None
        if session.group:
            if failed := await self._progress.commit_for_earlier_streams():
                topic, partition = next(iter(failed))
                error = PartitionNotAssigned(
                    f"the last acknowledgements of {topic}-{partition} were not committed, because the partition moved "
                    "to another member while the subscriber was disconnected",
                    hint="that member receives these records again",
                )
            # Only a write tells a half-closed stream from a broken one, whose member must wait for a takeover.
            self._progress.announce()
            await session.writable.until(lambda: not session.unsent)
        self._end(error)

    async def _supervise(self) -> None:
        tick_ms = self._clock.monotonic_ms() + TICK_MS
        while True:
            await pause(self._session.rerouted, max(1, tick_ms - self._clock.monotonic_ms()))
            self._backend.admit(self._session.caller)
            self._route()
            if self._clock.monotonic_ms() >= tick_ms:
                tick_ms = self._clock.monotonic_ms() // TICK_SLOT_MS * TICK_SLOT_MS + TICK_MS
                await self._tick()

    async def _tick(self) -> None:
        session = self._session
        await self._call.verify()
        for name in session.topic_ids:  # the leaders check this too, but records may have been read ahead
            self._backend.access.check(session.caller, Operation.READ_TOPIC, name)
        self._silent_ms += TICK_MS
        if self._silent_ms > SILENCE_MS:
            raise RequestTimedOut("the last acknowledgements are not committed yet") if self._is_closing else _silence()
        self._leaderless_ms = 0 if self._leaderless is None else self._leaderless_ms + TICK_MS
        if (track := self._leaderless) is not None and self._leaderless_ms >= FAILING_MS_MAX:
            self._backend.check_current()
            raise LeaderNotAvailable(f"{track.topic}-{track.partition} has no leader")
        self._is_keepalive_due = not self._is_keepalive_due
        window = session.window
        if self._is_keepalive_due and session.group and not all(map(window.has_room, window.tracks.values())):
            self._progress.is_window_full = True
            session.progressed.set()
        if self._is_keepalive_due and session.is_accepted and not session.unsent:
            session.send(pb.SubscribeResponse())

    def _route(self) -> None:
        """Keep one reader for each leader."""
        session, window = self._session, self._session.window
        topics = [self._topic(name) for name in session.topic_ids]
        is_current = window.version == self._routed_version and not self._is_closing
        if not session.is_accepted or (is_current and list(map(id, topics)) == list(map(id, self._topics))):
            return
        self._topics, self._routed_version = topics, window.version
        session.progressed.set()  # a topic may have more partitions
        readable = [track for track in window.tracks.values() if track.is_readable and not self._is_closing]
        plan = self._leaders.group(readable)
        led = {track for tracks in plan.values() for track in tracks}
        self._leaderless = next((track for track in readable if track not in led), None)
        for broker_id, (tracks, task) in list(self._readers.items()):
            if not is_current or plan.get(broker_id) != tracks:
                task.cancel()
                del self._readers[broker_id]
        for broker_id, tracks in plan.items():
            if broker_id not in self._readers:
                reader = Reader(session, self._leaders, self._scope, broker_id, tracks)
                self._readers[broker_id] = tracks, self._scope.spawn(reader.run(), name="reader")

    def _topic(self, name: str) -> TopicImage:
        topic = self._backend.image().topic_by_name(name)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {name!r} was deleted", topic=name)
        if topic.topic_id != self._session.topic_ids[name]:
            raise topic_recreated(name)
        return topic


async def _read(call: Call) -> pb.SubscribeRequest | None:
    request = await call.read()
    if request is not None and len(request.acknowledgements) > PARTITIONS_MAX:
        del request  # as in `subscribe`
        raise InvalidRequest(
            f"a message can have at most {PARTITIONS_MAX:,} acknowledgements",
            hint="send only the latest one of each partition",
        )
    return request


def _silence() -> Disconnected:
    return Disconnected(f"the client has sent nothing for {SILENCE_MS // 1000} s")
