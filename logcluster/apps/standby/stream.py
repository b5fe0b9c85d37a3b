"""Moves batches from the source to the standby: one long poll per source broker, with the appends in the background."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from logcluster.apps.standby.head import Seal
from logcluster.apps.standby.history import find_difference, find_newer_batch
from logcluster.apps.standby.journal import BlobWriter
from logcluster.apps.standby.logs import StandbyLog, staged_entry
from logcluster.apps.standby.source import Fetched, Source, SourcePartition, Wanted
from logcluster.apps.standby.tracks import Track
from logcluster.model.errors import CorruptMessage, LeaderNotAvailable, LogClusterError, OffsetNotAvailable
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.window import Window

FETCH_WAIT_MS: Final = 100
"""A partition that a new cut unblocks joins the next fetch, so this adds to the lag."""
SMALL_FETCH_SIZE_BYTES: Final = 256 << 10
GATHER_MS: Final = 20
"""The pause after a small fetch, so that a trickle of records does not cost a request each."""
POLL_MS: Final = 10
RETRY_MS: Final = 200
HOLD_INTERVAL_MS: Final = 2_000
AWAY_MS: Final = 2_000
"""A source that was not heard for this long may have been restarted without causing an error."""
STALL_MS: Final = 1_000
"""A partition that fails for this long may have been deleted, which only a new cut can show."""


@dataclass(slots=True)
class Flow:
    """One partition in the stream.

    Attributes:
        is_busy: it is part of a fetch, whose response has not been passed on yet.
        turn: the partitions that have waited longest for records come first in a fetch.
        heard_ms: a time at which the source had the records that were copied; None after an error.
    """

    track: Track
    log: StandbyLog
    is_busy: bool = False
    turn: int = 0
    error: LogClusterError | None = None
    failed_ms: int = 0
    retry_ms: int = 0
    heard_ms: int | None = None

    @property
    def is_durable(self) -> bool:
        """Whether the log has committed everything below the mark that is not staged."""
        track = self.track
        return track.has_reached_mark and self.log.committed_offset >= min(track.mark, track.direct_offset)


class Stream:
    """The flows of all followed partitions.

    Attributes:
        staged: receives the batches that wait for the next seal.
        seal: the last sealed cut.
    """

    def __init__(self, source: Source, clock: Clock, requests: Window, staged: BlobWriter) -> None:
        self.flows: dict[SourcePartition, Flow] = {}
        self.staged = staged
        self.seal: Seal | None = None
        self._source = source
        self._clock = clock
        self._requests = requests
        self._scope = TaskScope("standby-stream", on_fault=self._fail)
        self._failure: BaseException | None = None
        self._by_leader: dict[int, list[Flow]] = {}
        self._turn = 0
        self._staging_count = 0
        self._scope.spawn(self._run_routing(), name="routing")
        self._scope.spawn(self._run_holds(), name="holds")

    async def close(self) -> None:
        """Stop fetching."""
        await self._scope.close()
        await self._source.hold({})

    def route(self) -> None:
        """Assign each partition to the fetches from its leader."""
        by_leader: dict[int, list[Flow]] = {leader_id: [] for leader_id in self._by_leader}
        for partition, flow in self.flows.items():
            leader_id = self._source.leader_id(partition)
            if leader_id is None:
                self._note(flow, LeaderNotAvailable(f"{partition} has no leader"))
                continue
            if leader_id not in by_leader:
                self._scope.spawn(self._run_fetches(leader_id), name=f"broker-{leader_id}")
            by_leader.setdefault(leader_id, []).append(flow)
        self._by_leader = by_leader

    async def remove(self, partitions: Iterable[SourcePartition]) -> None:
        """Stop following partitions, and wait for their appends."""
        removed = [self.flows.pop(partition) for partition in list(partitions)]
        self.route()
        while any(flow.is_busy or flow.log.committed_offset < flow.log.end_offset for flow in removed):
            await self._pause()

    async def reach_marks(self) -> LogClusterError | None:
        """Wait until logs and `staged` hold everything below the marks; or return why a partition does not advance."""
        started_ms, pending = self._clock.monotonic_ms(), list(self.flows.values())
        while (pending := [flow for flow in pending if not flow.is_durable]) or self._staging_count:
            for flow in pending:
                if flow.track.is_overtaken and not flow.track.has_reached_mark:
                    return OffsetNotAvailable(f"records of {flow.track.partition} were deleted before they were copied")
                is_failing = flow.error is not None and not flow.track.has_reached_mark
                if is_failing and self._clock.monotonic_ms() - max(flow.failed_ms, started_ms) >= STALL_MS:
                    return flow.error
            await self._pause()
        await self.staged.drain()
        return None

    def failing_topics(self) -> dict[str, bytes]:
        """The IDs of the topics that cannot be read up to their marks."""
        failing = (one for one, flow in self.flows.items() if flow.error and not flow.track.has_reached_mark)
        return {one.topic: one.topic_id for one in failing}

    async def reach_logs(self) -> None:
        """Wait until the logs have committed the staged batches, which must have been sent."""
        pending = list(self.flows.values())
        while pending := [flow for flow in pending if flow.log.committed_offset < flow.track.mark]:
            await self._pause()

    async def check(self) -> None:
        """Raise the error that has ended the stream, if there is one."""
        if self._failure is not None:
            raise self._failure
        await self._requests.wait_until(lambda: True)

    async def _pause(self) -> None:
        await self.check()
        await self._clock.sleep_ms(POLL_MS)

    async def _run_routing(self) -> None:
        while True:
            await self._clock.sleep_ms(RETRY_MS)
            self.route()

    async def _run_holds(self) -> None:
        while True:
            await self._clock.sleep_ms(HOLD_INTERVAL_MS)
            await self.hold()

    async def hold(self) -> None:
        """Keep the source from deleting the records and tombstones that are yet to be copied."""
        await self._source.hold({partition: flow.log.committed_offset for partition, flow in self.flows.items()})

    async def _run_fetches(self, leader_id: int) -> None:
        while True:
            now_ms = self._clock.monotonic_ms()
            led = self._by_leader[leader_id]
            ready = [flow for flow in led if not (flow.is_busy or flow.track.is_blocked or flow.retry_ms > now_ms)]
            ready.sort(key=lambda flow: flow.turn)
            if not ready or await self._fetch(leader_id, ready) < SMALL_FETCH_SIZE_BYTES:
                await self._clock.sleep_ms(GATHER_MS if led else RETRY_MS)

    async def _fetch(self, leader_id: int, flows: list[Flow]) -> int:
        asked = {flow.track.partition: flow for flow in flows}
        sent_ms, rechecked = self._clock.monotonic_ms(), []
        for flow in flows:
            if flow.heard_ms is None or sent_ms - flow.heard_ms > AWAY_MS:
                flow.track.recheck()
                rechecked.append(flow)
            flow.is_busy, flow.heard_ms = True, sent_ms
        try:
            responses = await self._source.fetch(
                leader_id, [flow.track.wanted() for flow in flows], wait_ms=FETCH_WAIT_MS
            )
        except LogClusterError as error:
            responses = [Fetched(partition, error=error) for partition in asked]
        responses = [await self._verified(leader_id, asked[one.partition], one) for one in responses]
        for flow in rechecked:  # on a slow link, every fetch would otherwise repeat the last batch
            flow.heard_ms = self._clock.monotonic_ms()
        for fetched in responses:
            if self.flows.get(fetched.partition) is (flow := asked[fetched.partition]):
                await self._take(flow, fetched)
        answered = {fetched.partition for fetched in responses}
        size_bytes = sum(len(fetched.batches) for fetched in responses)
        for partition, flow in asked.items():
            flow.is_busy = False
            if not size_bytes and partition not in answered:
                self._note_silence(flow)
        return size_bytes

    async def _verified(self, leader_id: int, flow: Flow, fetched: Fetched) -> Fetched:
        """Return the response once it is known to continue the standby's log, or the error that leaves that open."""
        track, log = flow.track, flow.log
        if self.flows.get(track.partition) is not flow or not track.needs_search(fetched):
            return fetched
        if log.end_offset < track.end_offset:  # a new copier starts from the log, without the staged batches
            raise OffsetNotAvailable(f"the source has compacted the staged records of {track.partition}")
        while log.committed_offset < track.end_offset:
            await self._pause()

        async def read(offset: int) -> bytes:
            for one in await self._source.fetch(leader_id, [Wanted(track.partition, offset)], wait_ms=FETCH_WAIT_MS):
                if one.error is not None:
                    raise one.error
                if one.batches:
                    track.source_end_offset = max(track.source_end_offset, one.end_offset)
                    return one.batches
            raise OffsetNotAvailable(f"{track.partition} has no record at offset {offset}")

        offset = None
        try:
            if shared := range(max(log.start_offset, fetched.start_offset), track.end_offset):
                offset = await find_difference(log.read, read, shared, lambda: track.source_end_offset)
            elif self.seal is not None and self.seal.end_offset(*log.key) >= track.end_offset:
                offset = await find_newer_batch(read, track.end_offset - 1, self.seal.time_ms)
        except LogClusterError as error:
            return Fetched(track.partition, error=error)
        if offset is not None:
            raise track.other_records(offset)
        return fetched

    async def _take(self, flow: Flow, fetched: Fetched) -> None:
        if fetched.error is not None:
            flow.heard_ms = None
            self._note(flow, fetched.error)
            return
        asked_offset = flow.track.wanted().offset
        flow.track.on_time(self._clock.monotonic_ms())
        try:
            taken = flow.track.take(fetched)
        except CorruptMessage as error:
            self._note(flow, error)
            return
        if fetched.batches:
            self._turn += 1
            flow.error, flow.turn = None, self._turn
        elif fetched.start_offset > asked_offset:
            flow.error = None  # ask again at once, before the log start moves on
        elif fetched.end_offset <= flow.track.wanted().offset:
            self._note_silence(flow)
        if taken.staged:
            self._staging_count += 1
            await self.staged.add(staged_entry(flow.log, taken.staged, taken.start_offset))
            self._staging_count -= 1
        if taken.direct:
            # ablation standby-start-waits: taken.staged
            waits = taken.staged or (flow.track.has_seal and flow.log.has_records)
            await flow.log.append(taken.direct, start_offset=0 if waits else taken.start_offset)

    def _note_silence(self, flow: Flow) -> None:
        """The source has nothing more. That is a fault only below the mark."""
        track = flow.track
        if track.has_reached_mark:
            flow.error = None
        else:
            self._note(flow, OffsetNotAvailable(f"{track.partition} has no record at offset {track.wanted().offset}"))

    def _note(self, flow: Flow, error: LogClusterError) -> None:
        now_ms = self._clock.monotonic_ms()
        if flow.error is None:
            flow.failed_ms = now_ms
        flow.error, flow.retry_ms = error, now_ms + RETRY_MS

    def _fail(self, _name: str, error: BaseException) -> None:
        self._failure = self._failure or error
