"""Fetches a subscription's records from one leader, which decodes them, and sends them as the window allows.

The size of every fetch is charged to the pool before it is sent. A fetch that waits for records is small, so idle
streams are cheap, and a stream makes progress even if stalled ones have taken the memory for reading ahead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.broker.requests.fetch import STRICT_RECORD_BYTES_MAX
from logcluster.client.admin.reset_command import reset_command
from logcluster.client.retry import is_transient
from logcluster.core.messaging.window import Track
from logcluster.messaging.subscribing.leaders import UNREACHABLE_MS, Leaders
from logcluster.messaging.subscribing.session import Session, check_memory
from logcluster.model.errors import LogClusterError, MessageTooLarge, OffsetOutOfRange
from logcluster.model.limits import KIB, MIB
from logcluster.record.expiry import is_expired, may_expire
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, in_turns
from logcluster.wire.gen.logcluster.v1 import data_pb2, messaging_pb2 as pb
from logcluster.wire.status import error_from_detail

log = get_logger("messaging")

FETCH_BYTES_MIN: Final = 8 * KIB
FETCH_BYTES_MAX: Final = MIB
GROWTH: Final = 8
FREE_MEMORY_DIVISOR: Final = 32
"""A fetch reads ahead by at most this fraction of the user's free memory."""
PARSED_RECORD_BYTES: Final = 64
RECORDS_PER_RESPONSE_MAX: Final = 1_000
IDLE_WAIT_MS: Final = 2_000
BUSY_WAIT_MS: Final = 100
BACKOFF_MS: Final = 50
SLOW_MS: Final = 1_000
"""If the subscriber takes this long for one fetch, the next one is smaller."""
STALLED_MS: Final = 3_000
"""If the subscriber takes nothing for this long while memory is scarce, its fetched records are discarded."""
FAILING_MS_MAX: Final = 30_000
"""A transient error that lasts this long ends the stream, so that the client learns of it."""


@dataclass(slots=True)
class _Part:
    """The fetched records of one partition. Those from `index` on are unsent, and continue at `position`."""

    track: Track
    position: int
    leader_epoch: int
    fetched: data_pb2.PartitionFetch
    size_bytes: int
    may_expire: bool
    index: int = 0


class Reader:
    """Reads some partitions of one leader. It can be cancelled at any time: positions move only as records are sent."""

    def __init__(self, session: Session, leaders: Leaders, broker_id: int, tracks: Sequence[Track]) -> None:
        self._session = session
        self._clock = session.backend.clock
        self._leaders = leaders
        self._broker_id = broker_id
        self._tracks = dict.fromkeys(tracks)
        """In the order of the next fetch. A partition that has been served goes last."""
        self._large: dict[Track, int] = {}
        """The size of the next record, if it did not fit."""
        self._failing: dict[Track, tuple[int, int]] = {}
        """When a partition began to fail, and when to try it again."""
        self._wanted_bytes = FETCH_BYTES_MIN
        self._held_bytes = 0
        self._is_behind = False

    async def run(self) -> None:
        try:
            while True:
                if not await self._read():
                    self._hold(0)
                    self._wanted_bytes = FETCH_BYTES_MIN
                    await self._session.writable.until(self._can_send)
        finally:
            self._hold(0)

    def _hold(self, size_bytes: int) -> None:
        self._session.charge(size_bytes - self._held_bytes)
        self._held_bytes = size_bytes

    def _can_send(self) -> bool:
        return self._session.window.room > 0 and not self._session.unsent

    async def _read(self) -> bool:
        """Fetch once, and send the records. Returns False if the subscriber must make room first."""
        self._hold(0)
        if self._large and not self._can_send():
            return False
        parts, pause_ms = await self._fetch()
        size_bytes = sum(part.size_bytes for part in parts)
        self._hold(size_bytes)
        is_behind, self._is_behind = self._is_behind, False
        began_ms, session = self._clock.monotonic_ms(), self._session
        while parts:
            if await session.writable.until(self._can_send, STALLED_MS):
                self._send(parts)
                await session.backend.turns.next()
            elif size_bytes > FETCH_BYTES_MIN and not session.fits(FREE_MEMORY_DIVISOR * FETCH_BYTES_MAX):
                return False
        self._hold(0)
        taken_ms = self._clock.monotonic_ms() - began_ms
        if (is_behind or 2 * size_bytes > FETCH_BYTES_MIN) and taken_ms < SLOW_MS:
            self._wanted_bytes = min(
                max(size_bytes, self._wanted_bytes if is_behind else FETCH_BYTES_MIN) * GROWTH, FETCH_BYTES_MAX
            )
        else:
            self._wanted_bytes = max(self._wanted_bytes // GROWTH, FETCH_BYTES_MIN)
        if pause_ms > taken_ms:
            await self._clock.sleep_ms(pause_ms - taken_ms)
        return True

    def _plan(self) -> tuple[list[Track], int]:
        """Return the partitions and the size of the next fetch."""
        session, now_ms, size_bytes = self._session, self._clock.monotonic_ms(), self._wanted_bytes
        while size_bytes > FETCH_BYTES_MIN and not session.fits(FREE_MEMORY_DIVISOR * size_bytes):
            size_bytes //= 2
        pool, user, tracks = session.backend.pool, session.caller.principal, []
        for track in self._tracks:
            since_ms, retry_ms = self._failing.get(track, (now_ms, now_ms))
            if not track.is_readable or retry_ms > now_ms:
                continue
            if (needed := self._large.get(track, 0)) > size_bytes:
                if not pool.fits(user, needed) and needed > pool.overdraft_bytes(user):
                    if now_ms - since_ms >= FAILING_MS_MAX:
                        check_memory(pool, user, needed)
                    self._postpone(track)
                    continue
                size_bytes = needed
            tracks.append(track)
        return tracks, size_bytes

    async def _fetch(self) -> tuple[deque[_Part], int]:
        """Return the fetched records, and how long to wait before the next fetch."""
        tracks, size_bytes = self._plan()
        self._hold(size_bytes)
        is_idle = size_bytes <= FETCH_BYTES_MIN and len(tracks) == len(self._tracks)
        request = data_pb2.FetchRequest(
            max_wait_ms=IDLE_WAIT_MS if is_idle else BUSY_WAIT_MS,
            max_bytes=size_bytes,
            strict_max_bytes=True,
            isolation=data_pb2.ISOLATION_READ_COMMITTED,
            format=data_pb2.FETCH_FORMAT_RECORDS,
        )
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
                    leader_epoch=epoch,
                    last_fetched_epoch=track.leader_epoch,
                )
        parts: deque[_Part] = deque()
        earliest_ms = self._clock.monotonic_ms() + BACKOFF_MS
        response = await self._leaders.call(self._broker_id, "Fetch", request) if tracks else None
        if response is None:
            self._session.rerouted.set()
            return parts, BACKOFF_MS
        failing = {track: self._failing[track] for track in tracks if track in self._failing}
        async for answers in in_turns(response.partitions, self._clock):
            for fetched in answers:
                track, position, epoch = asked[fetched.topic, fetched.partition]
                if track.position == position and self._take(track, epoch, fetched, parts):
                    self._tracks[track] = self._tracks.pop(track)
                    earliest_ms = 0
        for track, times in failing.items():
            if self._failing[track] is times:
                del self._failing[track]
        # A leader that is stopping responds without waiting for records.
        return parts, max(response.throttle_ms, earliest_ms - self._clock.monotonic_ms())

    def _take(self, track: Track, epoch: int, fetched: data_pb2.PartitionFetch, parts: deque[_Part]) -> bool:
        """Handle one partition of a response, and return whether it had anything to report."""
        self._large.pop(track, None)
        self._is_behind |= fetched.next_offset < fetched.last_stable_offset
        if fetched.error.code:
            self._failed(track, error_from_detail(fetched.error), fetched.log_start_offset)
        elif fetched.HasField("diverging_epoch"):
            self._diverged(track, fetched.diverging_epoch)
        elif fetched.records:
            encoded = fetched.SerializeToString()  # `ByteSize` costs the same
            size_bytes = len(encoded) + PARSED_RECORD_BYTES * len(fetched.records)
            parts.append(_Part(track, track.position, epoch, fetched, size_bytes, may_expire(encoded)))
        elif fetched.next_offset > track.position:
            track.position, track.leader_epoch = fetched.next_offset, epoch
            self._session.progressed.set()
        else:
            return False
        return True

    def _send(self, parts: deque[_Part]) -> None:
        session, response = self._session, pb.SubscribeResponse()
        room = min(session.window.room, RECORDS_PER_RESPONSE_MAX)
        while parts and room and len(response.partitions) < PARTITIONS_PER_TURN:
            part = parts.popleft()
            if part.track.position == part.position and part.track.is_readable:
                room -= self._add(response, part, room)
                if part.index < len(part.fetched.records):
                    parts.append(part)
        if response.partitions:
            session.send(response)

    def _add(self, response: pb.SubscribeResponse, part: _Part, count_max: int) -> int:
        """Move records into a response, and return how many were taken, including expired ones."""
        session, track, count = self._session, part.track, len(part.fetched.records)
        records = taken = part.fetched.records[part.index : part.index + count_max]
        if part.may_expire:
            now_ms = expiry_ms(self._clock)
            records = [one for one in taken if not is_expired(((it.key, it.value) for it in one.headers), now_ms)]
            session.progressed.set()
        track.leader_epoch = part.leader_epoch
        if records:
            record_bytes = part.size_bytes // count - PARSED_RECORD_BYTES
            session.window.sent(track, [record.offset for record in records], record_bytes)
            cursor = session.cursor(track).encode()
            response.partitions.add(topic=track.topic, partition=track.partition, cursor=cursor, records=records)
        part.index += len(taken)
        part.position = track.position = taken[-1].offset + 1 if part.index < count else part.fetched.next_offset
        return len(taken)

    def _failed(self, track: Track, error: LogClusterError, log_start_offset: int) -> None:
        size_bytes = int(str(error.facts.get("size_bytes", 0)))
        is_deleted = isinstance(error, OffsetOutOfRange) and track.position < log_start_offset
        if isinstance(error, MessageTooLarge) and self._held_bytes < size_bytes <= STRICT_RECORD_BYTES_MAX:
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
