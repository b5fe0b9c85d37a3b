"""The partitions that a group has assigned to one member: their start offsets, commits and handover.

`member` maintains the membership and reports assigned, revoked and lost partitions; `deliveries` knows what the
application has processed. Only processed records are committed, and a partition is handed over only when no work on it
is running. A partition with pending transactional offsets is read after that transaction ends; the others immediately.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from typing import Final

from logcluster.client.admin.reset_command import reset_command
from logcluster.client.context import Context
from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.fetcher import OUT_OF_RANGE_HINT, Fetcher
from logcluster.client.fetching.partition_source import PartitionSource
from logcluster.client.fetching.stalls import ACCESS_ERRORS, Stalls
from logcluster.client.fetching.subscription import PartitionState, Subscription
from logcluster.client.group.application import LOOK_MS, Application
from logcluster.client.group.background_heartbeat import BackgroundHeartbeat
from logcluster.client.group.commits import COMMIT_TIMEOUT_MS, Commits, Position
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.client.group.finished import Finished, from_metadata, to_metadata
from logcluster.client.group.member import Member
from logcluster.client.group.membership import AssignedPartition, Membership
from logcluster.client.group.options import GroupOptions, Hook
from logcluster.client.group.output_gate import OutputGate
from logcluster.client.group.processing import Processing
from logcluster.client.group.revocations import read_refusal
from logcluster.client.records import RecordsLost, normalize_point
from logcluster.model.error_reasons import PROCESSING_TIMED_OUT
from logcluster.model.errors import (
    FencedMemberEpoch,
    LogClusterError,
    PartitionNotAssigned,
    RequestTimedOut,
    StaleMemberEpoch,
    TopicAuthorizationFailed,
    UnknownMemberId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicPartition, uuid_of
from logcluster.model.rights import AclOperation
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.background_loop import BackgroundLoop
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

logger = logging.getLogger("logcluster.client")

UNSTABLE_PAUSE_MS: Final = 100
"""Between two questions whether a transaction has ended."""
START_WAIT_MS: Final = 1_000
GRACE_MS_MAX: Final = 5_000
"""A handover waits this long, and a quarter of the rebalance timeout at most, for gaps to fill and for outputs."""
is_in_hook: Final = ContextVar("logcluster_hook", default=False)
"""True in `on_assigned` and `on_revoked`, and in the tasks that they start."""


class Assignment(PartitionSource):
    """The assignment of one member while its consumer is open. It is the `Reader` of the membership.

    Attributes:
        partitions: the partitions that are being read.
        unstable: assigned partitions that are not read yet, because their offsets are pending or not stored yet.
        processing: the running call of `process`.
        ends: the offset at which to stop in each partition, or None to read forever. Other partitions are not read.
    """

    def __init__(
        self,
        options: GroupOptions,
        *,
        context: Context,
        subscription: Subscription,
        deliveries: Deliveries,
        scope: TaskScope,
    ) -> None:
        self.partitions: dict[AssignedPartition, PartitionState] = {}
        self.calls = CoordinatorCalls(context, needs=AclOperation.READ)
        self.membership = Membership(options.member, lambda: uuid_of(context.generator.getrandbits(128)))
        self.commits = Commits(self.membership, self.calls)
        self.member = Member(self.membership, self, calls=self.calls, context=context, scope=scope)
        self.application = Application(
            context.clock,
            deliveries,
            group=options.member.group,
            stuck_after_ms=options.stuck_after_ms,
            limit_ms=options.processing_timeout_ms,
            on_slowest=self.member.note_slowest,
        )
        self.gate = OutputGate(
            context.outputs,
            deliveries,
            commits_automatically=options.auto_commit_interval_ms is not None,
            on_failed=self._output_failed,
        )
        self.processing: Processing | None = None
        self._finished: dict[PartitionState, tuple[int, Finished]] = {}
        """What `process` has finished beyond the commit limit, with the partition's `moves` when that was noted."""
        self._options = options
        self._context = context
        self._metadata = context.metadata
        self._clock = context.clock
        self._subscription = subscription
        self._deliveries = deliveries
        self._fetcher: Fetcher | None = None
        self._background_loop: BackgroundLoop | None = None
        self._has_progress = asyncio.Event()
        """The application has processed something."""
        deliveries.on_processed = self._has_progress.set
        self.unstable: set[AssignedPartition] = set()
        self.ends: Mapping[TopicPartition, int] | None = None
        self._refused_topics: Stalls[str] = Stalls(context.clock, action="read topic")
        self._is_latest = normalize_point(options.start) == "latest"
        self._has_fetched = asyncio.Event()
        self._has_left = False
        """It is no member any more, and will be none."""

    # -- for the consumer --------------------------------------------------------------------------------------------

    def _out_of_range_hint(self, state: PartitionState) -> str:
        # Beyond the end, offsets have been reused, and moving to the end would skip the new records.
        to = "+0" if state.fetch_offset < (state.log_start_offset or 0) else "beginning"
        command = reset_command(self._options.member.group, [(state.topic, state.partition)], to=to)
        return f"{OUT_OF_RANGE_HINT}; or stop the members and run {command}"

    async def begin(self, fetcher: Fetcher) -> None:
        """Join the group; partitions come when the coordinator assigns them.

        Raises:
            LogClusterError: the consumer starts at `latest`, and the coordinator has not answered in time.
        """
        self._fetcher = fetcher
        fetcher.out_of_range_hint = self._out_of_range_hint
        if self._context.standby is not None:
            self._background_loop = self._context.standby.loop()
            heartbeat = BackgroundHeartbeat(
                self.application,
                clock=self._clock,
                connect=self._context.standby.connect,
                where=self._background_loop.first_loop_is_at,
            )
            self.member.on_membership = heartbeat.note
            self._background_loop.start(heartbeat.run)
        self.member.start()
        if self._options.auto_commit_interval_ms is not None:
            fetcher.spawn(self._commit_now_and_then(self._options.auto_commit_interval_ms), name="commits")
        fetcher.spawn(self.application.watch(self.leave_overdue), name="application")
        if self._context.options.checks_group_topics:
            for topic in self._options.member.topics:
                fetcher.spawn(self._warn_if_missing(topic), name="topic-check")
        if self._is_latest:
            await self._await_start()

    async def _await_start(self) -> None:
        """Wait for the join, which fixes the start, but never for partitions that other members still hold."""
        try:
            async with time_limit(self._context.options.request_timeout_ms):
                await self.member.answered.wait()
        except TimeoutError:
            raise self.last_error or RequestTimedOut("the group's coordinator did not respond in time") from None
        if self.membership.may_have:
            # A later lookup is as safe, but can include records from just before the join.
            with suppress(TimeoutError):
                async with time_limit(START_WAIT_MS):
                    await self._has_fetched.wait()

    async def _warn_if_missing(self, topic: str) -> None:
        """Log a topic that does not exist or is hidden. The coordinator accepts any name and assigns nothing for it."""
        try:
            await self._metadata.topic(topic)
        except (UnknownTopicOrPartition, TopicAuthorizationFailed) as error:
            self._metadata.add_topics(topic)  # the failed lookup has removed it, but it may be assigned at any time
            is_missing = isinstance(error, UnknownTopicOrPartition)
            awaited = "it to be created" if is_missing else "the permission"
            logger.warning("group %s: %s; waiting for %s", self._options.member.group, error.message, awaited)
        except LogClusterError as error:  # the heartbeats report an unavailable cluster
            logger.debug("cannot look up topic %r: %s", topic, error.message)

    @property
    def is_finished(self) -> bool:
        """Whether the member has all partitions that it will get for now, and has read each to its end."""
        membership = self.membership
        return (
            self.ends is not None
            and membership.is_member
            and membership.is_settled
            and membership.may_have == self.partitions.keys()
            and self._subscription.is_finished
        )

    @property
    def last_error(self) -> LogClusterError | None:
        """The error that prevents heartbeats, or keeps an assigned partition from starting."""
        return self.member.stalls.last_error or (self._refused_topics.last_error if self.unstable else None)

    @property
    def is_overdue(self) -> bool:
        return self.application.is_over_limit

    async def leave_overdue(self) -> None:
        """The application was away for too long: nothing more is delivered, and its partitions go to others."""
        if self._has_left:
            return
        self._has_left = True
        await self.lost(sorted(self.membership.owned))
        await self.member.leave()
        self.membership.lose(is_forgotten=True)
        limit_ms = self._options.processing_timeout_ms
        self.failed(
            RequestTimedOut(
                f"the application did not request records within {limit_ms} ms, so the consumer has left the group",
                hint="increase `processing_timeout_ms`, or do less work per record",
                reason=PROCESSING_TIMED_OUT,
            )
        )

    @property
    def turn_ms(self) -> int:
        return self.application.turn_ms

    @property
    def has_failure(self) -> bool:
        return self.gate.has_failure

    def raise_failure(self) -> None:
        if (lost := self.gate.take_failure()) is not None:
            raise lost

    def _output_failed(self, lost: RecordsLost) -> None:
        if self.processing is not None:
            self.processing.fail(lost)
        elif self._fetcher is not None:
            self._fetcher.tell()

    @property
    def grace_ms(self) -> int:
        return min(self.membership.rebalance_timeout_ms // 4, GRACE_MS_MAX)

    def finished(self, state: PartitionState) -> Finished | None:
        """The records from the commit limit on that `process` need not handle again."""
        moves, finished = self._finished.get(state, (-1, None))
        return finished if moves == state.moves else None

    def note_finished(self, state: PartitionState, processing: Processing) -> None:
        """No handler of the partition runs any more: keep what they have finished for the last commit."""
        start, position = self._deliveries.commit_limit(state), state.position
        if start is None or position is None or self.gate.holds(state):
            return
        end, gaps = min(processing.last_started(state) + 1, position), set(self._deliveries.singly.unprocessed(state))
        if (earlier := self.finished(state)) is not None and earlier.start <= position:
            end = max(end, earlier.end)
            gaps.update(gap for gap in earlier.gaps if gap >= position)
        self._finished[state] = state.moves, Finished(start, end, frozenset(gaps))

    async def stopped(self) -> None:
        """Commit what is processed."""
        await self.commit_by_itself()

    async def leave(self, *, outputs_ms: int | None) -> None:
        """Commit what is processed, hand everything over, and leave the group.

        Args:
            outputs_ms: how long to wait for the outputs of processed records; None: until they have ended.
        """
        try:
            for state in self.partitions.values():
                state.is_paused = True
            with suppress(TimeoutError):
                async with time_limit(outputs_ms):
                    await self.gate.wait_for_all()
            await self.commit_by_itself(is_last=True)
            await _call(self._options.on_revoked, self._names(self.partitions))
            await self.member.leave()
        finally:
            if self._background_loop is not None:
                await self._background_loop.close()

    # -- what the membership asks for --------------------------------------------------------------------------------

    @property
    def processing_since_ms(self) -> int:
        """Since when the application has been with its records (wall clock), if that is long; else 0."""
        return self.application.processing_since_ms

    async def assigned(self, partitions: Collection[AssignedPartition]) -> None:
        """Read these from where the group is, or later, if a transaction may still change that."""
        places = await self._fetch_committed(partitions)
        self._has_fetched.set()
        for topic in dict.fromkeys(item.topic for item in partitions):
            await self._get_to_know(topic)
        self.unstable.update(item for item in partitions if item not in places)
        if self.unstable:
            logger.info(
                "group %s: %d partitions are waiting for a transaction or a leader",
                self._options.member.group,
                len(self.unstable),
            )
        await self._begin_reading(places)

    @property
    def is_waiting(self) -> bool:
        """Is something assigned that cannot be read yet?"""
        return bool(self.unstable)

    async def look_again(self) -> None:
        """Read what had to wait, as far as that is over."""
        await self._clock.sleep_ms(UNSTABLE_PAUSE_MS)
        places = await self._fetch_committed(sorted(self.unstable))
        self.unstable -= places.keys()
        await self._begin_reading(places)

    def read_again(self, states: Collection[PartitionState]) -> None:
        """Treat these partitions as lost and assigned again, so that they continue at the group's stable offsets."""
        items = [item for item, state in self.partitions.items() if state in states]
        for item in items:
            self._deliveries.end(self.partitions[item])
        self._drop(items)
        self.unstable.update(item for item in items if item not in self.membership.to_revoke)
        if items:
            self.member.begin_change()

    async def _begin_reading(self, places: Mapping[AssignedPartition, Position | None]) -> None:
        for item in sorted(places):
            place = places[item]
            self._refused_topics.succeeded(item.topic)
            start = self._options.start if place is None else place.offset
            state = self._subscription.add(item.topic, item.partition, start=start)
            state.adopt(item.topic_id)
            if self.ends is not None:
                state.end_offset = self.ends.get(state.name, 0)
            if place is not None:
                state.move(place.offset)
                state.last_epoch = place.leader_epoch
                self._deliveries.note_committed(state, place.offset)
                if (finished := from_metadata(place.metadata, place.offset, self._log_id(state))) is not None:
                    self._finished[state] = state.moves, finished
            self.partitions[item] = state
        await _call(self._options.on_assigned, self._names(places))
        if self._fetcher is not None:
            self._fetcher.pump()

    async def _get_to_know(self, topic: str) -> None:
        self._metadata.add_topics(topic)
        while True:
            try:
                await self._metadata.topic(topic)
                return
            except LogClusterError as error:
                if isinstance(error, (UnknownTopicOrPartition, *ACCESS_ERRORS)):
                    # Deleted, not known everywhere yet, or refused: the fetcher reports it, and other topics go on.
                    logger.warning("group %s: %s", self._options.member.group, error.message)
                    self._metadata.add_topics(topic)
                    return
                if not error.retriable:
                    raise
                logger.warning(
                    "group %s: cannot fetch metadata, retrying: %s", self._options.member.group, error.message
                )
                await self._clock.sleep_ms(self._context.policy.backoff_ms_max)

    async def _fetch_committed(
        self, partitions: Collection[AssignedPartition]
    ) -> Mapping[AssignedPartition, Position | None]:
        while True:
            try:
                return await self.commits.fetch(
                    partitions, start_at_end=self._is_latest, on_refused=self._topic_refused
                )
            except LogClusterError as error:
                # A membership that is over is noticed by the heartbeats, which end this task.
                logger.warning(
                    "group %s: cannot fetch committed offsets, retrying: %s", self._options.member.group, error.message
                )
                await self._clock.sleep_ms(self._context.policy.backoff_ms_max)

    def _topic_refused(self, topic: str, error: LogClusterError) -> None:
        self._refused_topics.failed(topic, error)
        if not error.retriable and self._refused_topics.is_news(topic, error):
            self.refused(error)

    async def revoked(self, partitions: Collection[AssignedPartition]) -> None:
        """Let the application finish what it has of these, commit it, and read them no more."""
        self.unstable.difference_update(partitions)
        states = [self.partitions[item] for item in partitions if item in self.partitions]
        for state in states:
            self._deliveries.end(state)
            if self.processing is not None:
                self.processing.end(state, fill_ms=self.grace_ms)
        while any(self._deliveries.is_busy(state) for state in states):
            self._has_progress.clear()
            await self._has_progress.wait()
        if self._options.auto_commit_interval_ms is not None:
            with suppress(TimeoutError):
                async with time_limit(self.grace_ms):
                    await self.gate.wait(states)
            for state in states:
                if self.processing is not None:
                    self.note_finished(state, self.processing)
            await self._commit_processed(partitions, is_last=True)
        await _call(self._options.on_revoked, self._names(partitions))
        self._drop(partitions)
        reported = {state.topic: state.raised_error for state in states if state.raised_error is not None}
        kept = {item.topic for item in self.partitions}
        for topic, item in {item.topic: item for item in partitions}.items():
            is_withdrawn = topic in self._options.member.topics and topic not in kept
            if is_withdrawn and topic not in reported and self._fetcher is not None:
                self._fetcher.spawn(self._check_right(item), name="right")
            elif is_withdrawn and reported.get(topic) is TopicAuthorizationFailed:
                self._log_withdrawal(topic, TopicAuthorizationFailed)

    async def wait_until_idle(self) -> None:
        while self.application.is_working:
            await self._clock.sleep_ms(LOOK_MS)

    async def _check_right(self, item: AssignedPartition) -> None:
        refusal = await read_refusal(item, context=self._context)
        if refusal is not None:
            self._topic_refused(item.topic, refusal)
            self._log_withdrawal(item.topic, type(refusal))

    def _log_withdrawal(self, topic: str, cause: type[LogClusterError]) -> None:
        logger.warning(
            "group %s: the partitions of topic %r were revoked, waiting for the permission: %s",
            self._options.member.group,
            topic,
            cause.__name__,
        )

    async def lost(self, partitions: Collection[AssignedPartition]) -> None:
        """Read these no more; nothing of them can be committed.

        What was being assigned goes too: the membership does not own it yet, and never will.
        """
        self.unstable.clear()
        partitions = sorted({*partitions, *self.partitions})
        for item in partitions:
            if item in self.partitions:
                self._deliveries.end(self.partitions[item])
        names = self._names(partitions)
        self._drop(partitions)
        await _call(self._options.on_revoked, names)

    def refused(self, error: LogClusterError | None) -> None:
        """Let the next read raise this error; None withdraws one that was not raised yet."""
        if self._fetcher is not None:
            self._fetcher.interrupt(error)

    def failed(self, error: LogClusterError) -> None:
        """The consumer can be no member: whoever reads meets this error."""
        if self._fetcher is not None:
            self._fetcher.end(error)
        if self.processing is not None:
            self.processing.fail(error)

    def _drop(self, partitions: Collection[AssignedPartition]) -> None:
        for item in partitions:
            state = self.partitions.pop(item, None)
            if state is not None:
                if self.processing is not None:
                    self.processing.forget(state)
                self._finished.pop(state, None)
                self._deliveries.remove(state)
                self._subscription.remove(state.name)

    def _names(self, partitions: Iterable[AssignedPartition]) -> list[TopicPartition]:
        return [TopicPartition(item.topic, item.partition) for item in sorted(partitions) if item in self.partitions]

    # -- commits -----------------------------------------------------------------------------------------------------

    async def commit(self, offsets: Mapping[PartitionState, int], *, metadata: str) -> None:
        """Commit what the application names, when the outputs are stored.

        Raises:
            RecordsLost: an output has failed.
            LogClusterError: the first refusal, while the other partitions are committed; or the outcome is unknown.
        """
        await self.gate.confirm()
        self.gate.committed(offsets)
        for state in self.partitions.values():
            if state in offsets:
                self._deliveries.confirm(state, offsets[state])
        wanted = {
            item: (state, offsets[state], metadata) for item, state in self.partitions.items() if state in offsets
        }
        try:
            refused = await self._commit(wanted, timeout_ms=None)
            if refused:
                raise next(iter(refused.values()))
            if len(wanted) < len(offsets):
                raise PartitionNotAssigned("a partition moved to another member while the commit was waiting for sends")
        except (UnknownMemberId, FencedMemberEpoch, StaleMemberEpoch) as error:
            # The default hints are steps of the protocol, which this client takes by itself.
            hint = "keep reading: the consumer rejoins automatically, and uncommitted records are delivered again"
            raise type(error)(error.message, hint=hint, **error.facts) from None

    async def commit_with(
        self, transaction: TransactionIdentity, offsets: Mapping[PartitionState, int], *, metadata: str
    ) -> None:
        """Commit with a transaction.

        Raises:
            LogClusterError: the transaction has to abort.
        """
        await self.commits.commit_with(
            transaction,
            {
                item: Position(offsets[state], state.epoch_before(offsets[state]), metadata)
                for item, state in self.partitions.items()
                if state in offsets
            },
        )

    def committed(self) -> dict[TopicPartition, int]:
        """What is known to be committed."""
        return {
            state.name: offset
            for _, state in sorted(self.partitions.items(), key=lambda item: item[0])
            if (offset := self._deliveries.committed(state)) is not None
        }

    async def _commit(
        self,
        wanted: Mapping[AssignedPartition, tuple[PartitionState, int, str]],
        *,
        timeout_ms: int | None,
        is_automatic: bool = False,
    ) -> dict[AssignedPartition, LogClusterError]:
        refused = await self.commits.commit(
            {
                item: Position(offset, state.epoch_before(offset), metadata)
                for item, (state, offset, metadata) in wanted.items()
            },
            timeout_ms=timeout_ms,
        )
        for item, (state, offset, _) in wanted.items():
            if item not in refused and self.partitions.get(item) is state:
                self._deliveries.note_committed(state, offset, is_automatic=is_automatic)
        return refused

    async def _commit_processed(self, partitions: Collection[AssignedPartition], *, is_last: bool = False) -> None:
        """Commit what is processed and not committed yet, unless transactions commit it.

        Args:
            is_last: another member continues from these commits, and needs the list of finished records.
        """

        def offset_of(state: PartitionState) -> int | None:
            limit = self.gate.limit(state)
            has_list = is_last and limit is not None and self._metadata_for(state, limit)
            return limit if has_list else self._deliveries.to_commit(state, limit)

        if not self._deliveries.is_for_transaction:
            await self._commit_automatically(partitions, offset_of)

    def _metadata_for(self, state: PartitionState, offset: int) -> str:
        finished = self.finished(state)
        return "" if finished is None or offset >= finished.end else to_metadata(finished, offset, self._log_id(state))

    def _log_id(self, state: PartitionState) -> bytes:
        return (self._context.cache.cluster_id or "").encode() + state.topic_id

    async def undo_automatic_commits(self) -> None:
        """Move the group back to the records of an aborted first transaction, in case this member ends."""
        overcommitted = self._deliveries.overcommitted
        if items := [item for item, state in self.partitions.items() if overcommitted(state) is not None]:
            await self._commit_automatically(items, overcommitted)

    async def _commit_automatically(
        self, partitions: Iterable[AssignedPartition], offset_of: Callable[[PartitionState], int | None]
    ) -> None:
        """Commit, and only log a failure: a partition that is refused is another member's now."""
        wanted: dict[AssignedPartition, tuple[PartitionState, int, str]] = {}
        for item in partitions:
            state = self.partitions.get(item)
            offset = None if state is None else offset_of(state)
            if state is not None and offset is not None:
                wanted[item] = state, offset, self._metadata_for(state, offset)
        group = self._options.member.group
        try:
            refused = await self._commit(wanted, timeout_ms=COMMIT_TIMEOUT_MS, is_automatic=True)
            # The coordinator may have no room for the metadata.
            if bare := {item: (*wanted[item][:2], "") for item in refused if wanted[item][2]}:
                refused = {item: error for item, error in refused.items() if item not in bare}
                refused |= await self._commit(bare, timeout_ms=COMMIT_TIMEOUT_MS, is_automatic=True)
        except LogClusterError as error:
            logger.warning("group %s: offset commit failed: %s", group, error.message)
            return
        for item, refusal in refused.items():
            logger.warning("group %s: %s-%d: %s", group, item.topic, item.partition, refusal)

    async def commit_by_itself(self, *, is_last: bool = False) -> None:
        """Commit what is processed, unless only the application commits."""
        if self.membership.is_member and self._options.auto_commit_interval_ms is not None:
            await self._commit_processed(list(self.partitions), is_last=is_last)

    async def _commit_now_and_then(self, interval_ms: int) -> None:
        while True:
            await self._clock.sleep_ms(interval_ms)
            await self.commit_by_itself()


async def _call(hook: Hook | None, names: list[TopicPartition]) -> None:
    """Call a hook; one that fails is logged, because nothing of what happens can be undone."""
    if hook is None or not names:
        return
    was_in_hook = is_in_hook.get()
    is_in_hook.set(True)
    try:
        result = hook(names)
        if inspect.isawaitable(result):
            await result
    except Exception:
        logger.exception("an on_assigned or on_revoked callback failed")
    finally:
        is_in_hook.set(was_in_hook)
