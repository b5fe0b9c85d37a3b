"""What a member of a group does behind its application's back, written down: assignments, starts, commits, goodbyes.

The client library is as it is; the parts of a `GroupConsumer` that talk to one another are replaced by ones that write
what passes, and do the same. docs/development/checking.md says which event means what. A member's name is of one life:
after it was fenced or forgotten it is another member. All of it is written in the step in which it happens, so no
answer of the coordinator, no poll and no commit can come in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import Any

from chaos.workloads.doubts import DoubtfulCalls
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.commits import COMMIT_TIMEOUT_MS, Commits, Position
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.membership import LEAVE_EPOCH, AssignedPartition
from logcluster.model.errors import LogClusterError, OffsetOutOfRange
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Operation, Voice


def item_key(item: AssignedPartition) -> str:
    return key_of(item.topic, item.partition)


class MemberRecorder:
    """Writes what one consumer does in its group; a reader of its membership (`member.Reader`) in the consumer's place.

    Args:
        consumer: not entered yet.
        life: names this consumer, in the run.
        marks, commits: voices; commits run beside the rest.
        on_lost: called before anything else when this life of the member is over.
    """

    def __init__(
        self,
        consumer: GroupConsumer,
        *,
        life: str,
        marks: Voice,
        commits: Voice,
        on_lost: Callable[[], None],
    ) -> None:
        self.consumer = consumer
        self._group = consumer._group_options.member.group
        self._life = life
        self._lives = 0
        self._marks = marks
        self._on_lost = on_lost
        self._starting: dict[PartitionState, Operation] = {}
        """Partitions whose first position is being looked up."""
        self._assignment = consumer._assignment
        self._assignment.commits = RecordedCommits(consumer, self, commits=commits, fetches=marks)
        self._assignment.member._reader = self
        self._assignment.member._calls = RecordedCalls(consumer, self)

    @property
    def meta(self) -> dict[str, Any]:
        """Group and member, for the events of the present life."""
        return {"group": self._group, "member": f"{self._life}.{self._lives}"}

    def watch_positions(self) -> None:
        """Hear of positions that are looked up; once the consumer is entered."""
        fetcher = self.consumer._fetcher
        assert fetcher is not None
        resolve, goes_on_elsewhere = fetcher.resolve, fetcher.goes_on_elsewhere

        async def resolve_and_tell(
            states: list[PartitionState], *, timeout_ms: int
        ) -> dict[PartitionState, LogClusterError]:
            failures = await resolve(states, timeout_ms=timeout_ms)
            self._found_positions()
            return failures

        def note_and_go_on(state: PartitionState, error: LogClusterError) -> bool:
            position = state.position
            is_going_on = goes_on_elsewhere(state, error)
            if is_going_on and isinstance(error, OffsetOutOfRange):
                key = key_of(state.topic, state.partition)
                meta: dict[str, Any] = self.meta | {"why": "out_of_range", "from": {key: position}}
                self._starting[state] = self._marks.invoke("resume", [key], **meta)
            return is_going_on

        fetcher.resolve = resolve_and_tell  # type: ignore[method-assign]
        fetcher.goes_on_elsewhere = note_and_go_on  # type: ignore[method-assign]

    def _found_positions(self) -> None:
        for state, resume in list(self._starting.items()):
            if state.position is not None:
                del self._starting[state]
                self._marks.ok(resume, {key_of(state.topic, state.partition): state.position})

    def _end_starts(self, reason: str) -> None:
        """Positions that are still being looked up are nobody's any more."""
        for resume in self._starting.values():
            self._marks.refused(resume, reason)
        self._starting.clear()

    # -- the reader of the membership -------------------------------------------------------------------------------

    @property
    def processing_since_ms(self) -> int:
        return self.consumer.processing_since_ms

    async def assigned(self, partitions: Collection[AssignedPartition]) -> None:
        """As `Assignment.assigned`; one `resume` for each partition, since they may begin for different reasons."""
        assignment, meta = self._assignment, self.meta
        keys = [item_key(item) for item in sorted(partitions)]
        self._marks.mark("assigned", keys, member_epoch=assignment.membership.member_epoch, **meta)
        await self._resume(sorted(partitions), assignment.assigned(partitions))

    @property
    def is_waiting(self) -> bool:
        return self._assignment.is_waiting

    async def wait_until_idle(self) -> None:
        await self._assignment.wait_until_idle()

    async def look_again(self) -> None:
        """As `Assignment.look_again`; another `resume` for each partition that waits."""
        await self._resume(sorted(self._assignment.unstable), self._assignment.look_again())

    async def _resume(self, partitions: Collection[AssignedPartition], reading: Coroutine[Any, Any, None]) -> None:
        assignment, meta = self._assignment, self.meta
        resumes = {item: self._marks.invoke("resume", [item_key(item)], **meta) for item in partitions}
        try:
            await reading
        except BaseException:
            for resume in resumes.values():
                self._marks.refused(resume, "the membership ended meanwhile")
            raise
        for item, resume in resumes.items():
            if item in assignment.unstable:
                self._marks.refused(resume, "a transaction may change it")
                continue
            state = assignment.partitions[item]
            if state.position is not None:
                self._marks.ok(resume, {item_key(item): state.position}, why="committed")
                continue
            resume.meta["why"] = "policy"
            self._starting[state] = resume

    async def revoked(self, partitions: Collection[AssignedPartition]) -> None:
        """As `Assignment.revoked`; the coordinator is told afterwards."""
        meta = self.meta
        await self._assignment.revoked(partitions)
        given_up = {item_key(item) for item in partitions}
        for state in [state for state in self._starting if key_of(state.topic, state.partition) in given_up]:
            self._marks.refused(self._starting.pop(state), "given up before")
        self._marks.mark("revoked", sorted(given_up), **meta)

    async def lost(self, partitions: Collection[AssignedPartition]) -> None:
        """As `Assignment.lost`; from here on it is another member."""
        self._end_starts("lost before")
        self._marks.mark("lost", None, **self.meta)
        self._lives += 1
        self._on_lost()
        await self._assignment.lost(partitions)

    def refused(self, error: LogClusterError | None) -> None:
        self._assignment.refused(error)

    def failed(self, error: LogClusterError) -> None:
        self._assignment.failed(error)

    # -- the goodbye ------------------------------------------------------------------------------------------------

    def leaves(self) -> None:
        """The coordinator is about to be told."""
        self._end_starts("the consumer was closed")
        self._marks.mark("revoked", None, **self.meta)

    def left(self) -> None:
        """The coordinator took the goodbye."""
        self._marks.mark("leave", None, **self.meta)


class RecordedCalls(DoubtfulCalls):
    """What a member says to its coordinator beside heartbeats: the goodbye."""

    def __init__(self, consumer: GroupConsumer, recorder: MemberRecorder) -> None:
        super().__init__(consumer._context)
        self._broker_ids = consumer._assignment.calls._broker_ids
        self._recorder = recorder

    async def call(self, key: str, method: Any, request: object, **options: Any) -> Any:
        """As `CoordinatorCalls.call`."""
        if not isinstance(request, pb.HeartbeatRequest):
            return await super().call(key, method, request, **options)
        self._recorder.leaves()
        answer = await super().call(key, method, request, **options)
        if request.member_epoch == LEAVE_EPOCH:  # A static member only goes for a while.
            self._recorder.left()
        return answer


class RecordedCommits(Commits):
    """The commits of one member, and what it is told to be committed."""

    def __init__(self, consumer: GroupConsumer, recorder: MemberRecorder, *, commits: Voice, fetches: Voice) -> None:
        self._doubts = DoubtfulCalls(consumer._context)
        self._doubts._broker_ids = consumer._assignment.calls._broker_ids
        super().__init__(consumer._assignment.membership, self._doubts)
        self._recorder = recorder
        self._commit_voice = commits
        self._fetch_voice = fetches

    async def _commit(
        self, request: pb.CommitOffsetsRequest, positions: Mapping[AssignedPartition, Position], timeout_ms: int | None
    ) -> dict[AssignedPartition, LogClusterError]:
        voice = self._commit_voice
        value = {item_key(item): position.offset for item, position in sorted(positions.items())}
        commit = voice.invoke("commit", value, member_epoch=request.member_epoch, **self._recorder.meta)
        self._doubts.begin()
        try:
            refused = await super()._commit(request, positions, timeout_ms)
        except asyncio.CancelledError:
            voice.doubted(commit, "the consumer was closed")
            raise
        except LogClusterError as error:
            voice.failed(commit, error, is_doubtful=self._doubts.has_doubt)
            raise
        outcomes = {
            item_key(item): "fail" if error.definite and not self._doubts.has_doubt else "info"
            for item, error in refused.items()
        }
        voice.ok(commit, value, **({"outcomes": outcomes} if outcomes else {}))
        return refused

    async def fetch(
        self,
        partitions: Collection[AssignedPartition],
        *,
        timeout_ms: int = COMMIT_TIMEOUT_MS,
        start_at_end: bool = False,
        on_refused: Callable[[str, LogClusterError], None] | None = None,
    ) -> dict[AssignedPartition, Position | None]:
        """As `Commits.fetch`."""
        voice = self._fetch_voice
        wanted = sorted(partitions)
        fetch = voice.invoke("fetch_offsets", [item_key(item) for item in wanted], **self._recorder.meta)
        try:
            found = await super().fetch(wanted, timeout_ms=timeout_ms, start_at_end=start_at_end, on_refused=on_refused)
        except asyncio.CancelledError:
            voice.refused(fetch, "the membership ended meanwhile")
            raise
        except LogClusterError as error:
            voice.refused(fetch, error)
            raise
        told = [(item, found[item]) for item in wanted if item in found]
        voice.ok(fetch, {item_key(item): None if place is None else place.offset for item, place in told})
        return found
