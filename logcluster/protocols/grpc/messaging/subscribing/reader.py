"""Fetches a subscription's records from one leader, and sends them as the window allows.

The size of every fetch is charged to the pool before it is sent. A fetch that waits for records is small, so idle
streams are cheap, and a stream makes progress even if stalled ones have taken the memory for reading ahead.

The records of a partition without room are kept while the other partitions are read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import filterfalse, islice
from typing import Final

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.broker.requests.fetch import STRICT_RECORD_BYTES_MAX
from logcluster.client.admin.reset_command import reset_command
from logcluster.client.retry import is_transient
from logcluster.model.errors import LogClusterError, MessageTooLarge, OffsetOutOfRange
from logcluster.model.limits import DECOMPRESSED_BATCH_SIZE_BYTES_MAX, KIB, MIB
from logcluster.protocols.grpc.messaging.core.window import Track
from logcluster.protocols.grpc.messaging.subscribe_responses import partition_field
from logcluster.protocols.grpc.messaging.subscribing.leaders import UNREACHABLE_MS, Leaders
from logcluster.protocols.grpc.messaging.subscribing.parts import EncodedPart, Part, Response, TypedPart
from logcluster.protocols.grpc.messaging.subscribing.session import Session, check_memory
from logcluster.record.compression import Buffer
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, TURN_COST_MAX, in_turns
from logcluster.runtime.scope import TaskScope
from logcluster.wire.fetch_answers import FetchAnswer
from logcluster.wire.gen.logcluster.v1 import data_pb2, messaging_pb2 as pb
from logcluster.wire.status import error_from_detail

log = get_logger("messaging")

FETCH_BYTES_MIN: Final = 8 * KIB
TYPED_FETCH_BYTES_MAX: Final = MIB
ENCODED_FETCH_BYTES_MAX: Final = 4 * MIB
"""A fetch costs as much as passing on about a megabyte."""
GROWTH: Final = 8
FREE_MEMORY_DIVISOR: Final = 16
"""A fetch or a response takes at most this fraction of the user's free memory."""
KEPT_BYTES_MAX: Final = 4 * MIB
"""Nothing is fetched while more than this is unsent. It is less if memory is scarce."""
DECOMPRESSED_ON_LOOP_BYTES_MAX: Final = MIB
IDLE_WAIT_MS: Final = 2_000
BUSY_WAIT_MS: Final = 100
BACKOFF_MS: Final = 50
GATHER_MS: Final = 5
"""The pause after a response that has only topped up the window. Each acknowledgement would otherwise cause one."""
TOP_UP_DIVISOR: Final = 8
SLOW_MS: Final = 1_000
"""If the subscriber takes this long for one fetch, the next one is smaller."""
STALLED_MS: Final = 3_000
"""Records that wait this long are discarded if memory is scarce, or if they keep other partitions from being read."""
FAILING_MS_MAX: Final = 30_000
"""A transient error that lasts this long ends the stream, so that the client learns of it."""


class Reader:
    """Reads some partitions of one leader. It can be cancelled at any time: positions move only as records are sent."""

    def __init__(
        self, session: Session, leaders: Leaders, scope: TaskScope, broker_id: int, tracks: Sequence[Track]
    ) -> None:
        self._session = session
        self._window = session.window
        self._clock = session.backend.clock
        self._leaders = leaders
        self._scope = scope
        self._broker_id = broker_id
        self._tracks = dict.fromkeys(tracks)
        """In the order of the next fetch. A partition that has been served goes last."""
        self._parts: dict[Track, Part] = {}
        """In the order of the next response."""
        self._large: dict[Track, int] = {}
        """The size of the next record or batch, if it did not fit."""
        self._failing: dict[Track, tuple[int, int]] = {}
        """When a partition began to fail, and when to try it again."""
        self._behind: set[Track] = set()
        self._wanted_bytes = FETCH_BYTES_MIN
        self._fetch_bytes_max = ENCODED_FETCH_BYTES_MAX if session.options.encoded else TYPED_FETCH_BYTES_MAX
        self._kept_bytes = self._fetch_bytes = 0
        self._is_slow = False

    async def run(self) -> None:
        try:
            while True:
                await self._send_until(self._can_fetch)
                pause_ms = await self._fetch()
                if pause_ms > 0:
                    await self._pause(pause_ms)
        finally:
            self._reserve(0)
            self._keep(-self._kept_bytes)
            self._parts.clear()

    def _reserve(self, size_bytes: int) -> None:
        self._session.charge(size_bytes - self._fetch_bytes)
        self._fetch_bytes = size_bytes

    def _keep(self, added_bytes: int) -> None:
        self._session.charge(added_bytes)
        self._kept_bytes += added_bytes

    def _spare_bytes(self, size_bytes: int) -> int:
        return self._session.spare_bytes(size_bytes, FETCH_BYTES_MIN, divisor=FREE_MEMORY_DIVISOR)

    def _is_crowded(self) -> bool:
        return bool(self._parts) and self._kept_bytes > self._spare_bytes(KEPT_BYTES_MAX)

    def _has_sendable(self) -> bool:
        return not self._window.is_full and any(map(self._window.has_room, self._parts))

    def _needs_records(self, track: Track) -> bool:
        return track not in self._parts and self._window.has_room(track)

    def _can_fetch(self) -> bool:
        if self._window.is_full or self._has_sendable() or self._is_crowded():
            return False
        may_read_ahead = not (self._large or self._is_slow)
        return (may_read_ahead or not self._session.unsent) and any(map(self._needs_records, self._tracks))

    async def _pause(self, duration_ms: int) -> None:
        until_ms = self._clock.monotonic_ms() + duration_ms
        await self._send_until(lambda: not self._parts or self._clock.monotonic_ms() >= until_ms, wait_ms=BACKOFF_MS)
        await self._clock.sleep_ms(max(0, until_ms - self._clock.monotonic_ms()))

    async def _send_until(self, condition: Callable[[], bool], *, wait_ms: int = SLOW_MS) -> None:
        session = self._session
        while True:
            self._discard_stalled()
            if condition():
                return
            if not session.unsent and self._has_sendable():
                await self._send()
            else:
                await session.writable.wait(wait_ms if self._parts else None)

    def _discard_stalled(self) -> None:
        if self._kept_bytes <= FETCH_BYTES_MIN:
            return
        is_in_the_way = len(self._parts) < len(self._tracks) and self._is_crowded()
        if is_in_the_way or self._spare_bytes(MIB) < MIB:
            stalled_ms = self._clock.monotonic_ms() - STALLED_MS
            for part in [part for part in self._parts.values() if part.fetched_ms <= stalled_ms]:
                self._discard(part)

    def _discard(self, part: Part) -> None:
        del self._parts[part.track]
        self._keep(-part.size_bytes)
        self._is_slow |= self._clock.monotonic_ms() - part.fetched_ms >= SLOW_MS

    async def _send(self) -> None:
        """Send one response, and let other work run."""
        session, window = self._session, self._window
        size_bytes = self._spare_bytes(self._fetch_bytes_max)
        response = Response(
            size_bytes_max=size_bytes,
            decompressed_bytes_max=min(GROWTH * size_bytes, DECOMPRESSED_ON_LOOP_BYTES_MAX),
            now_ms=expiry_ms(self._clock),
        )
        held_bytes, large = window.size_bytes, None
        for track in list(islice(filter(window.has_room, self._parts), PARTITIONS_PER_TURN)):
            if window.has_room(track):
                self._add(self._parts[track], response)
            if isinstance(part := self._parts.get(track), EncodedPart) and part.large:
                large = part
            if large or response.is_full:
                break
        if response.fields:
            session.send_encoded(b"".join(response.fields))
        added_bytes = window.size_bytes - held_bytes
        session.backend.turns.spend(min(response.cost, TURN_COST_MAX))
        del response
        if large is not None:
            await self._decompress(large)
        elif self._parts and TOP_UP_DIVISOR * added_bytes < held_bytes and not self._has_sendable():
            await self._clock.sleep_ms(GATHER_MS)
        else:
            await session.backend.turns.next()

    def _add(self, part: Part, response: Response) -> None:
        session, track, first_offset, size_bytes = self._session, part.track, part.position, part.size_bytes
        if track.position != first_offset or not track.is_readable:
            return self._discard(part)
        try:
            fields = part.take(response)
        except LogClusterError as error:
            self._discard(part)
            return self._failed(track, error)
        finally:
            self._keep(part.size_bytes - size_bytes)
        self._parts[track] = self._parts.pop(track)
        if track.position > first_offset:
            self._failing.pop(track, None)
        if part.is_done:
            self._discard(part)
        if not fields:
            return session.progressed.set()  # the commit passes what was skipped
        head = pb.PartitionRecords(
            topic=track.topic,
            partition=track.partition,
            cursor=session.cursor(track).encode(),
            first_offset=first_offset,
            pass_id=track.pass_id,
        )
        response.fields += partition_field(head, fields)
        return None

    async def _decompress(self, part: EncodedPart) -> None:
        """Decompress a large batch on a thread, and keep as much of it as the memory allows."""
        session, backend, track, size_bytes = self._session, self._session.backend, part.track, part.size_bytes
        async with backend.large_batches:
            kept_bytes_max = session.spare_bytes(DECOMPRESSED_BATCH_SIZE_BYTES_MAX, FETCH_BYTES_MIN, divisor=2)
            try:
                cutter = await backend.disk.run(partial(part.decompress_large, kept_bytes_max))
            except LogClusterError as error:
                self._discard(part)
                return self._failed(track, error)
        if len(cutter.data) > FETCH_BYTES_MIN and not session.may_hold(len(cutter.data)):
            self._large[track] = len(cutter.data)  # the next fetch waits for this much memory
            return self._discard(part)
        part.open(cutter)
        return self._keep(part.size_bytes - size_bytes)

    def _plan(self) -> tuple[list[Track], int]:
        """Return the partitions and the size of the next fetch."""
        session, now_ms = self._session, self._clock.monotonic_ms()
        if self._is_slow or any(now_ms - part.fetched_ms >= SLOW_MS for part in self._parts.values()):
            self._wanted_bytes, self._is_slow = FETCH_BYTES_MIN, False
        size_bytes, tracks = self._spare_bytes(self._wanted_bytes), []
        for track in filter(self._needs_records, self._tracks):
            since_ms, retry_ms = self._failing.get(track, (now_ms, now_ms))
            if not track.is_readable or retry_ms > now_ms:
                continue
            if (needed := self._large.get(track, 0)) > size_bytes:
                if not session.may_hold(needed):
                    if now_ms - since_ms >= FAILING_MS_MAX:
                        check_memory(session.backend.pool, session.caller.principal, needed)
                    self._postpone(track)
                    continue
                size_bytes = needed
            tracks.append(track)
        return tracks, size_bytes

    async def _fetch(self) -> int:
        """Fetch once, and return how long to wait before the next fetch."""
        tracks, size_bytes = self._plan()
        if not tracks:
            self._session.rerouted.set()
            return BACKOFF_MS
        self._reserve(size_bytes)
        blocked = list(filterfalse(self._needs_records, self._tracks))
        is_behind = not self._behind.isdisjoint(tracks)
        is_idle = size_bytes <= FETCH_BYTES_MIN and not (self._failing or is_behind)
        is_encoded = self._session.options.encoded
        request = data_pb2.FetchRequest(
            max_wait_ms=IDLE_WAIT_MS if is_idle else BUSY_WAIT_MS,
            max_bytes=size_bytes,
            strict_max_bytes=True,
            isolation=data_pb2.ISOLATION_READ_COMMITTED,
            format=data_pb2.FETCH_FORMAT_BATCHES if is_encoded else data_pb2.FETCH_FORMAT_RECORDS,
        )
        share_bytes = max(size_bytes // max(1, len(self._behind)), MIB)
        asked: dict[tuple[str, int], tuple[Track, int, int]] = {}
        async for some in in_turns(tracks, self._clock):
            for track in some:
                epoch = self._leaders.epoch_of(track)
                asked[track.topic, track.partition] = track, track.position, epoch
                request.partitions.add(
                    topic=track.topic,
                    topic_id=track.topic_id,
                    partition=track.partition,
                    fetch_offset=track.position,
                    max_bytes=share_bytes,
                    leader_epoch=epoch,
                    last_fetched_epoch=track.leader_epoch,
                )
        earliest_ms = self._clock.monotonic_ms() + BACKOFF_MS
        is_abandoned, response = await self._call(request, blocked, is_poll=not is_behind)
        if response is None:
            self._reserve(0)
            if is_abandoned:
                return 0
            self._session.rerouted.set()
            return BACKOFF_MS
        failing = {track: self._failing[track] for track in tracks if track in self._failing}
        kept_bytes = self._kept_bytes
        async for answers in in_turns(response.partitions, self._clock):
            for fetched, batches in answers:
                track, position, epoch = asked[fetched.topic, fetched.partition]
                if track.position == position and self._take(track, epoch, fetched, batches):
                    self._tracks[track] = self._tracks.pop(track)
                    earliest_ms = 0
        self._reserve(0)
        for track, times in failing.items():
            if self._failing[track] is times and track not in self._parts:
                del self._failing[track]
        self._adapt(self._kept_bytes - kept_bytes, is_behind=not self._behind.isdisjoint(tracks))
        # A leader that is stopping responds without waiting for records.
        return max(response.throttle_ms, earliest_ms - self._clock.monotonic_ms())

    async def _call(
        self, request: data_pb2.FetchRequest, blocked: Sequence[Track], *, is_poll: bool
    ) -> tuple[bool, FetchAnswer | None]:
        """Make a fetch, and meanwhile serve the partitions that had no room.

        Args:
            is_poll: it only waits for new records, so it is abandoned when a blocked partition needs a fetch.

        Returns:
            Whether the fetch was abandoned, and its response unless it has failed transiently.
        """
        fetch = partial(self._leaders.fetch, self._broker_id, request)
        if not blocked:
            return False, await fetch()
        task = self._scope.spawn(fetch(), name="fetch")
        task.add_done_callback(lambda _: self._session.writable.notify())
        try:
            await self._send_until(lambda: task.done() or (is_poll and any(map(self._needs_records, blocked))))
            return (False, task.result()) if task.done() else (True, None)
        finally:
            task.cancel()

    def _adapt(self, fetched_bytes: int, *, is_behind: bool) -> None:
        if is_behind or 2 * fetched_bytes > FETCH_BYTES_MIN:
            size_bytes = max(fetched_bytes, self._wanted_bytes if is_behind else FETCH_BYTES_MIN)
            self._wanted_bytes = min(size_bytes * GROWTH, self._fetch_bytes_max)
        else:
            self._wanted_bytes = max(self._wanted_bytes // GROWTH, FETCH_BYTES_MIN)

    def _take(self, track: Track, epoch: int, fetched: data_pb2.PartitionFetch, batches: Buffer) -> bool:
        """Handle one partition of a response, and return whether it had anything to report."""
        self._large.pop(track, None)
        if fetched.next_offset < fetched.last_stable_offset:
            self._behind.add(track)
        else:
            self._behind.discard(track)
        if fetched.error.code:
            self._failed(track, error_from_detail(fetched.error), fetched.log_start_offset)
        elif fetched.HasField("diverging_epoch"):
            self._diverged(track, fetched.diverging_epoch)
        elif fetched.next_offset <= track.position:
            return False
        elif batches or fetched.records:
            kind = partial(EncodedPart, batches=batches) if batches else TypedPart
            part = self._parts[track] = kind(self._window, track, epoch, fetched, now_ms=self._clock.monotonic_ms())
            self._keep(part.size_bytes)
        else:
            track.position, track.leader_epoch = fetched.next_offset, epoch
            self._session.progressed.set()
        return True

    def _failed(self, track: Track, error: LogClusterError, log_start_offset: int = 0) -> None:
        size_bytes = int(str(error.facts.get("size_bytes", 0)))
        is_deleted = isinstance(error, OffsetOutOfRange) and track.position < log_start_offset
        if isinstance(error, MessageTooLarge) and 0 < self._fetch_bytes < size_bytes <= STRICT_RECORD_BYTES_MAX:
            self._large[track] = size_bytes + KIB  # the leader's first estimate omits the envelope
        elif is_deleted and (track.is_at_beginning or self._session.options.skip_deleted):
            if not track.is_at_beginning:
                self._log_move(track, log_start_offset)
            track.position, track.leader_epoch = log_start_offset, None
            self._session.progressed.set()
        elif is_transient(error):
            self._session.rerouted.set()
            failing_ms = self._postpone(track)
            if failing_ms >= UNREACHABLE_MS:
                self._session.backend.check_current()
            if failing_ms >= FAILING_MS_MAX:
                raise _placed(error, track)
        elif track.unacknowledged:
            self._postpone(track)  # the client would discard the records before the faulty one
        elif is_deleted:
            raise _deleted(track, log_start_offset, self._session.group)
        else:
            raise _placed(error, track)

    def _diverged(self, track: Track, end: data_pb2.EpochEndOffset) -> None:
        session = self._session
        if end.end_offset >= track.position:
            track.leader_epoch = end.leader_epoch  # the leader that served the records wrote none of them
        elif track.unacknowledged:
            self._postpone(track)  # a new pass would void their acknowledgements
        else:
            self._log_move(track, end.end_offset)
            session.window.place(track, end.end_offset, None, session.new_id())
            track.is_truncated = True
            session.progressed.set()

    def _postpone(self, track: Track) -> int:
        """Leave a partition out of the next fetches, and return how long it has been failing."""
        now_ms = self._clock.monotonic_ms()
        since_ms, _ = self._failing.get(track, (now_ms, now_ms))
        self._failing[track] = since_ms, now_ms + min(BACKOFF_MS + (now_ms - since_ms) // 4, SLOW_MS)
        return now_ms - since_ms

    def _log_move(self, track: Track, offset: int) -> None:
        if not self._session.log_limit.is_due((self._session.group, track.topic, track.partition)):
            return
        log.warning(
            "subscription_moved",
            group=self._session.group,
            topic=track.topic,
            partition=track.partition,
            from_offset=track.position,
            to_offset=offset,
        )


def _placed(error: LogClusterError, track: Track) -> LogClusterError:
    facts = {**error.facts, "topic": track.topic, "partition": track.partition}
    hint = "read this record with the Python client, or start after it" if isinstance(error, MessageTooLarge) else None
    place = f"{track.topic}-{track.partition} at offset {track.position}"
    return type(error)(f"cannot read {place}: {error.message}", hint=hint or error.hint, **facts)


def _deleted(track: Track, log_start_offset: int, group: str) -> OffsetOutOfRange:
    hint = "to continue with the remaining records, subscribe with the option to skip deleted ones"
    if group:
        hint += f", or stop the members and run {reset_command(group, [(track.topic, track.partition)])}"
    return OffsetOutOfRange(
        f"offsets {track.position} to {log_start_offset - 1} of {track.topic}-{track.partition} were deleted before "
        "they were read",
        hint=hint,
        topic=track.topic,
        partition=track.partition,
        offset=track.position,
        log_start_offset=log_start_offset,
    )
