"""`client.admin.groups`: the admin calls for consumer groups.

`CoordinatorCalls` sends a call about one group to its coordinator. A listing queries every broker, because each knows
only the groups that it coordinates. See docs/protocol/groups.md.
"""

from __future__ import annotations

import builtins
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from logcluster.client.admin.group_descriptions import (
    CommittedOffset,
    GroupEvent,
    GroupFacts,
    GroupListing,
    Item,
    OffsetChange,
    ResetPoint,
    committed_offsets,
    detail_error,
    group_event,
    group_facts,
    group_listing,
)
from logcluster.client.admin.group_plans import group_lags, plan_reset
from logcluster.client.admin.group_progress import GroupProgress, group_progress
from logcluster.client.admin.group_reset import ResetTopics, check_still_valid, normalize_reset_point, wanted_topics
from logcluster.client.admin.lag import PartitionLag
from logcluster.client.admin.listings import ask_every_coordinator
from logcluster.client.context import Context
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.client.retry import Doubt
from logcluster.model.errors import (
    GroupIdNotFound,
    InvalidRequest,
    LogClusterError,
    NonEmptyGroup,
    TopicAuthorizationFailed,
)
from logcluster.model.ids import TopicPartition
from logcluster.wire.gen.logcluster.v1 import groups_pb2

STATES = ("empty", "assigning", "reconciling", "stable")
_NO_MEMBER_EPOCH = -1


class GroupAdmin:
    """The admin calls for consumer groups. Available as `Admin.groups`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._coordinators = CoordinatorCalls(context)

    # Groups.

    async def list(self, *, states: Sequence[str] = (), allow_partial: bool = False) -> builtins.list[GroupListing]:
        """Return the groups, sorted by name.

        Args:
            states: Return only groups in these states: `"empty"`, `"assigning"`, `"reconciling"` or `"stable"`.
                Defaults to all states.
            allow_partial: Omit groups whose coordinator is offline, instead of failing.

        Raises:
            InvalidRequest: A state is unknown.
            CoordinatorNotAvailable: A coordinator stayed offline for half of the client's request timeout.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        unknown = [state for state in states if state not in STATES]
        if unknown:
            raise InvalidRequest(f"state {unknown[0]!r} is unknown", hint=f"use one of {', '.join(STATES)}")
        answers = await ask_every_coordinator(
            self._context,
            lambda stubs: stubs.groups.ListGroups,
            groups_pb2.ListGroupsRequest(states=states),
            what="groups",
            allow_partial=allow_partial,
        )
        found: dict[str, GroupListing] = {}
        for broker_id, answer in answers:
            for item in answer.groups:
                listing, other = group_listing(broker_id, item), found.get(item.group)
                # Two brokers name it when it moves between two answers.
                if other is None or listing.group_epoch >= other.group_epoch:
                    found[item.group] = listing
        return [found[name] for name in sorted(found)]

    async def describe(self, *groups: str) -> builtins.list[GroupFacts]:
        """Return the state, members and committed offsets of groups, in the order of the arguments.

        Args:
            *groups: The group names.

        Raises:
            GroupIdNotFound: The group does not exist.
            TopicAuthorizationFailed: The caller is not authorized to describe any topic of the group.
        """
        found = []
        for group in groups:
            request = groups_pb2.DescribeGroupsRequest(groups=[group])
            response = await self._ask(group, "DescribeGroups", request, lambda answer: answer.groups)
            found.append(group_facts(response.groups[0]))
        return found

    async def delete(self, *groups: str) -> None:
        """Delete groups with their offsets and events, in order. An error stops the deletion at that group.

        Args:
            *groups: The group names.

        Raises:
            GroupIdNotFound: The group does not exist.
            NonEmptyGroup: The group has members.

        Cancellation:
            Some of the groups may have been deleted.
        """
        for group in groups:
            request = groups_pb2.DeleteGroupsRequest(groups=[group])
            with Doubt(f"group {group!r} was deleted") as doubt:
                try:
                    await self._ask(
                        group, "DeleteGroups", request, lambda answer: answer.results, on_failure=doubt.note
                    )
                except GroupIdNotFound:
                    if not doubt.is_there:  # else an earlier attempt did it
                        raise

    async def events(self, group: str, *, after: int = 0, limit: int = 0) -> builtins.list[GroupEvent]:
        """Return the recent events of a group, such as joins and rebalances, oldest first.

        Args:
            group: The group name.
            after: Return only events with a higher sequence number.
            limit: Return only this many of the newest events. 0 returns all retained events.

        Raises:
            GroupIdNotFound: The group does not exist.
        """
        request = groups_pb2.ListGroupEventsRequest(group=group, after_sequence=after, count_max=limit)
        response = await self._ask(group, "ListGroupEvents", request)
        return [group_event(event) for event in response.events]

    # Offsets.

    async def offsets(self, group: str) -> dict[TopicPartition, CommittedOffset]:
        """Return the committed offsets of a group, including every commit acknowledged before the call.

        Deleted topics and topics that the caller is not authorized to describe are omitted. The result is empty if the
        group does not exist.

        Args:
            group: The group name.

        Raises:
            TopicAuthorizationFailed: The caller is not authorized to describe any topic of the group.
        """
        request = groups_pb2.FetchOffsetsRequest(group=group, member_epoch=_NO_MEMBER_EPOCH)
        response = await self._ask(group, "FetchOffsets", request, lambda answer: answer.offsets)
        return {
            TopicPartition(offset.topic, offset.partition): offset for offset in committed_offsets(response.offsets)
        }

    async def alter_offsets(
        self,
        group: str,
        offsets: Mapping[tuple[str, int], int],
        *,
        metadata: str = "",
        allow_out_of_range: bool = False,
    ) -> None:
        """Set committed offsets of a group that has no members. The group is created if it does not exist.

        If some partitions are rejected, the others are still set, and the first error is raised.

        Args:
            group: The group name.
            offsets: The next offset to read, by `(topic, partition)`.
            metadata: A string to store with each offset.
            allow_out_of_range: Also accept offsets beyond the end of the log.

        Raises:
            NonEmptyGroup: The group has members. Nothing was changed.
            OffsetOutOfRange: An offset is beyond the end of the log.
            UnknownTopicOrPartition: A partition does not exist.

        Cancellation:
            The offsets may or may not have been set.
        """
        await self._commit(
            group,
            [
                groups_pb2.OffsetCommit(topic=topic, partition=partition, offset=offset, metadata=metadata)
                for (topic, partition), offset in offsets.items()
            ],
            allow_out_of_range=allow_out_of_range,
        )

    async def _commit(
        self, group: str, commits: builtins.list[groups_pb2.OffsetCommit], *, allow_out_of_range: bool = False
    ) -> None:
        if not commits:
            return
        request = groups_pb2.CommitOffsetsRequest(
            group=group, member_epoch=_NO_MEMBER_EPOCH, offsets=commits, allow_out_of_range=allow_out_of_range
        )
        hint = f"see `logcluster group describe {shlex.quote(group)}`"
        with Doubt(f"the offsets of group {group!r} were set", hint=hint) as doubt:
            response = await self._ask(group, "CommitOffsets", request, on_failure=doubt.note)
            _raise_first(response.results, "set")

    async def delete_offsets(self, group: str, partitions: Iterable[tuple[str, int]]) -> None:
        """Delete committed offsets. A partition without a committed offset is not an error.

        If some partitions are rejected, the others are still deleted, and the first error is raised.

        Args:
            group: The group name.
            partitions: `(topic, partition)` pairs.

        Raises:
            GroupIdNotFound: The group does not exist.
            GroupSubscribedToTopic: Members of the group are subscribed to a topic.
            UnknownTopicOrPartition: A partition does not exist.

        Cancellation:
            The offsets may or may not have been deleted.
        """
        by_topic: dict[str, builtins.list[int]] = {}
        for topic, partition in partitions:
            by_topic.setdefault(topic, []).append(partition)
        if not by_topic:
            return
        request = groups_pb2.DeleteOffsetsRequest(
            group=group,
            topics=[groups_pb2.TopicPartitions(topic=topic, partitions=numbers) for topic, numbers in by_topic.items()],
        )
        with Doubt(f"the offsets of group {group!r} were deleted") as doubt:
            response = await self._ask(group, "DeleteOffsets", request, on_failure=doubt.note)
            _raise_first(response.results, "deleted")

    async def reset(
        self, group: str, *, to: ResetPoint | str, topics: ResetTopics | None = None, dry_run: bool = False
    ) -> builtins.list[OffsetChange]:
        """Reset the committed offsets of a group that has no members.

        Args:
            group: The group name.
            to: `"beginning"`, `"end"`, an offset, a `datetime`, a `Timestamp`, a `Shift` (also written as `"+10"` or
                `"-10"`) or `LastRecords`. A time selects the first record at or after it, or the end if there is none.
                A target outside the log is moved to the nearest valid offset.
            topics: Topic names, or a mapping from topic name to partition numbers. Defaults to all partitions with a
                committed offset. If topics are given, a group that does not exist is created.
            dry_run: Return the changes without applying them.

        Returns:
            The change for each partition, sorted by topic and partition.

        Raises:
            NonEmptyGroup: The group has members. This is also raised in a dry run.
            GroupIdNotFound: The group does not exist, and no topics are given.
            TopicAuthorizationFailed: No topics are given, and the group uses a topic that the caller is not authorized
                to describe.
            UnknownTopicOrPartition: A topic or partition does not exist.
            LeaderNotAvailable: A partition has no leader. Nothing was changed.
            InvalidRequest: The target is invalid, or a partition has no committed offset to shift.

        Cancellation:
            The offsets may or may not have been set.
        """
        point, wanted = normalize_reset_point(to), wanted_topics(topics)
        offsets = await self._offsets_to_reset(group, must_exist=wanted is None)
        changes = await plan_reset(self._context, offsets, point, wanted)
        if not dry_run:
            await self._commit_changes(group, changes)
        return changes

    async def plan_reset(
        self, group: str, *, to: ResetPoint | str, topics: ResetTopics | None = None
    ) -> builtins.list[OffsetChange]:
        """Return the changes of a reset without applying them. Unlike a dry run, this allows members.

        Args:
            group: The group name.
            to: The target, as for `reset`.
            topics: The partitions, as for `reset`.

        Raises:
            LogClusterError: As for `reset`, except `NonEmptyGroup`.
        """
        point, wanted = normalize_reset_point(to), wanted_topics(topics)
        offsets = await self._offsets_to_reset(group, must_exist=wanted is None, must_be_empty=False)
        return await plan_reset(self._context, offsets, point, wanted)

    async def apply_reset(self, group: str, changes: Sequence[OffsetChange]) -> None:
        """Set exactly the offsets that `plan_reset` returned, unless the plan is out of date.

        The check and the commit are separate requests, so they do not exclude a reset at the same moment.

        Args:
            group: The group name.
            changes: The planned changes.

        Raises:
            NonEmptyGroup: The group has members. Nothing was changed.
            InvalidRequest: A committed offset has changed, a topic was recreated, or a new offset is no longer in its
                log. Nothing was changed.
            UnknownTopicOrPartition: A topic or partition does not exist. Nothing was changed.
            LeaderNotAvailable: A partition has no leader. Nothing was changed.

        Cancellation:
            The offsets may or may not have been set.
        """
        wanted: dict[str, builtins.list[int]] = {}
        for change in changes:
            wanted.setdefault(change.topic, []).append(change.partition)
        offsets = await self._offsets_to_reset(group, must_exist=False)
        current = {
            (now.topic, now.partition): now for now in await plan_reset(self._context, offsets, "latest", wanted)
        }
        for change in changes:
            check_still_valid(change, current[change.topic, change.partition])
        await self._commit_changes(group, changes)

    async def _commit_changes(self, group: str, changes: Iterable[OffsetChange]) -> None:
        commits = [
            groups_pb2.OffsetCommit(
                topic=item.topic, topic_id=item.topic_id, partition=item.partition, offset=item.after
            )
            for item in changes
        ]
        await self._commit(group, commits)

    async def _offsets_to_reset(
        self, group: str, *, must_exist: bool, must_be_empty: bool = True
    ) -> Sequence[CommittedOffset]:
        try:
            (facts,) = await self.describe(group)
        except GroupIdNotFound, TopicAuthorizationFailed:  # it has no offsets of topics that the caller could name
            if must_exist:
                raise
            return ()
        if facts.members and must_be_empty:
            raise NonEmptyGroup(
                f"group {group!r} has {len(facts.members)} members and must be empty for a reset; nothing was changed",
                group=group,
                member_count=len(facts.members),
            )
        if must_exist and facts.hidden_topic_count:
            raise TopicAuthorizationFailed(
                f"group {group!r} also uses topics that you are not authorized to describe; nothing was changed",
                hint="specify the topics to reset",
                group=group,
            )
        return facts.offsets

    async def lag(self, group: str) -> builtins.list[PartitionLag]:
        """Return the lag of every partition that is assigned or has a committed offset, sorted by topic and partition.

        Topics that the caller is not authorized to describe are omitted, and counted in `hidden_topic_count`.

        Args:
            group: The group name.

        Raises:
            GroupIdNotFound: The group does not exist.
            TopicAuthorizationFailed: The caller is not authorized to describe any topic of the group.
        """
        (facts,) = await self.describe(group)
        return await group_lags(self._context, facts)

    async def progress(self, group: str) -> GroupProgress:
        """Return a group's description with its lag, last commit and next record in each partition.

        Unlike `lag`, this does not wait for a leader that is unavailable, and fetches the next record of at most 64
        partitions: those with the oldest commits.

        Args:
            group: The group name.

        Raises:
            GroupIdNotFound: The group does not exist.
            TopicAuthorizationFailed: The caller is not authorized to describe any topic of the group.
        """
        (facts,) = await self.describe(group)
        return await group_progress(self._context, facts)

    async def _ask(
        self,
        group: str,
        method: str,
        request: Any,
        items: Callable[[Any], Iterable[Item]] = lambda answer: (),
        *,
        on_failure: Callable[[LogClusterError], None] | None = None,
    ) -> Any:
        """Ask the coordinator.

        Args:
            items: gives the parts of an answer that may carry an error of their own, which is then the answer's.
            on_failure: told of every failed attempt.
        """
        return await self._coordinators.call(
            group,
            lambda stub: getattr(stub, method),
            request,
            first_error=lambda answer: first_error(items(answer)),
            on_failure=on_failure,
        )


def _raise_first(results: Sequence[groups_pb2.OffsetCommitResult], verb: str) -> None:
    errors = [error for error in map(detail_error, results) if error is not None]
    if not errors:
        return
    first = errors[0]
    if len(results) == 1:
        raise first
    rest = f"the other {len(results) - len(errors)} were {verb}" if len(errors) < len(results) else f"none was {verb}"
    message = f"{first.message}; {len(errors)} of {len(results)} partitions were rejected, {rest}"
    raise type(first)(message, hint=first.hint, **first.facts) from first


def first_error(items: Iterable[Any]) -> LogClusterError | None:
    """The first error that items of an answer carry."""
    return next((error for error in map(detail_error, items) if error is not None), None)
