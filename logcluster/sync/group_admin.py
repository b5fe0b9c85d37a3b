"""The blocking `GroupAdmin`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Mapping, Sequence

from logcluster.client.admin.group_descriptions import (
    CommittedOffset,
    GroupEvent,
    GroupFacts,
    GroupListing,
    OffsetChange,
    ResetPoint,
)
from logcluster.client.admin.group_reset import ResetTopics
from logcluster.client.admin.groups import GroupAdmin as _GroupAdmin
from logcluster.client.admin.lag import PartitionLag
from logcluster.model.ids import TopicPartition
from logcluster.sync.blocking import Blocking


class BlockingGroupAdmin(Blocking, of=_GroupAdmin):
    """Consumer groups: list, describe, delete, offsets, lag, events, reset."""

    _target: _GroupAdmin

    def list(self, *, states: Sequence[str] = ()) -> builtins.list[GroupListing]:
        """All groups in order of name; only those in one of `states`, if any is given.

        A group whose coordinator changes at this moment may be missing.

        Raises:
            InvalidRequest: there is no such state.
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.list(states=states))

    def describe(self, *groups: str) -> builtins.list[GroupFacts]:
        """State, members and committed offsets, in the order of the names.

        Raises:
            GroupIdNotFound: there is no such group.
            TopicAuthorizationFailed: the caller may describe none of its topics; see also `hidden_topic_count`.
        """
        return self._wait(self._target.describe(*groups))

    def delete(self, *groups: str) -> None:
        """Forget groups, their offsets and their events, one after the other.

        Raises:
            GroupIdNotFound: there is no such group.
            NonEmptyGroup: it has members. Groups named before it are deleted, those after it are not.
        Ctrl-C: some may be deleted.
        """
        self._wait(self._target.delete(*groups))

    def events(self, group: str, *, after: int = 0, limit: int = 0) -> builtins.list[GroupEvent]:
        """What happened in a group and why, oldest first.

        Args:
            after: only events with a larger sequence number.
            limit: the newest so many; 0: all that are kept.

        Raises:
            GroupIdNotFound: there is no such group.
        """
        return self._wait(self._target.events(group, after=after, limit=limit))

    def offsets(self, group: str) -> dict[TopicPartition, CommittedOffset]:
        """All committed offsets, except of deleted topics; none for a group that does not exist.

        Never older than what was acknowledged before the call. Topics that the caller may not describe are left out.

        Raises:
            TopicAuthorizationFailed: that would be all of them.
        """
        return self._wait(self._target.offsets(group))

    def alter_offsets(
        self,
        group: str,
        offsets: Mapping[tuple[str, int], int],
        *,
        metadata: str = "",
        allow_out_of_range: bool = False,
    ) -> None:
        """Set committed offsets by topic and partition; a group that does not exist comes into being.

        Args:
            offsets: the next offset to read of each partition.
            metadata: a text kept with each of them.
            allow_out_of_range: take offsets beyond the end of the log, too.

        Raises:
            NonEmptyGroup: the group has members; nothing was changed.
            OffsetOutOfRange, UnknownTopicOrPartition, ...: of the first partition that was refused; says how many
                others were. Those that were not are set.
        Ctrl-C: the offsets may be set.
        """
        self._wait(self._target.alter_offsets(group, offsets, metadata=metadata, allow_out_of_range=allow_out_of_range))

    def delete_offsets(self, group: str, partitions: Iterable[tuple[str, int]]) -> None:
        """Forget committed offsets; one that is not there is no error.

        Raises:
            GroupIdNotFound: there is no such group.
            GroupSubscribedToTopic, UnknownTopicOrPartition: of the first partition that was refused; says how
                many others were. Those that were not are deleted.
        Ctrl-C: the offsets may be deleted.
        """
        self._wait(self._target.delete_offsets(group, partitions))

    def reset(
        self, group: str, *, to: ResetPoint | str, topics: ResetTopics | None = None, dry_run: bool = False
    ) -> builtins.list[OffsetChange]:
        """Set what a group without members reads next; returns what changes, in order of topic and partition.

        Args:
            to: "beginning", "end", an offset, a datetime or `Timestamp` (the first record at or after it; the end,
                if there is none), or a `Shift` ("+10" and "-10" work, too). What lies outside of a log becomes the
                nearest offset in it.
            topics: names, or partitions by name; by default all partitions with a committed offset. A group that
                does not exist comes into being when they are given.
            dry_run: change nothing.

        Raises:
            NonEmptyGroup: the group has members; nothing was changed. With `dry_run`, too.
            GroupIdNotFound: there is no such group, and `topics` names none.
            TopicAuthorizationFailed: `topics` names none, and the group uses some that the caller may not describe.
            UnknownTopicOrPartition, LeaderNotAvailable, InvalidRequest: nothing was changed.
        Ctrl-C: the offsets may be set.
        """
        return self._wait(self._target.reset(group, to=to, topics=topics, dry_run=dry_run))

    def lag(self, group: str) -> builtins.list[PartitionLag]:
        """How far the group is behind, in order of topic and partition: all it has committed or is assigned.

        Topics that the caller may not describe are left out, and counted in `hidden_topic_count`.

        Raises:
            GroupIdNotFound: there is no such group.
            TopicAuthorizationFailed: that would be all of them.
        """
        return self._wait(self._target.lag(group))
