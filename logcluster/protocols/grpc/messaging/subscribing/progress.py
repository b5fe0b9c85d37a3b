"""Keeps a subscription's place: which partitions it has, where they start, and what is committed.

A group stores the pass ID as the metadata of its offset, and each member continues the pass that it finds there. A
reset replaces the metadata, so the acknowledgements that a reconnecting client presents cannot undo it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

from logcluster.client.group.membership import AssignedPartition
from logcluster.model.errors import (
    FencedMemberEpoch,
    InvalidRequest,
    PartitionNotAssigned,
    StaleMemberEpoch,
    UnknownMemberId,
)
from logcluster.model.limits import KIB
from logcluster.protocols.grpc.messaging.core.window import Track
from logcluster.protocols.grpc.messaging.cursors import Cursor, cursor_of
from logcluster.protocols.grpc.messaging.subscribing.leaders import Leaders
from logcluster.protocols.grpc.messaging.subscribing.member import Member
from logcluster.protocols.grpc.messaging.subscribing.options import check_partition_count
from logcluster.protocols.grpc.messaging.subscribing.session import ID_PREFIX, Session, topic_recreated
from logcluster.runtime.loop_budget import in_turns
from logcluster.wire.gen.logcluster.v1 import data_pb2, groups_pb2, messaging_pb2 as pb

PARTITION_BYTES: Final = KIB
PARTITIONS_PER_CALL: Final = 500
PASS_ID_BYTES_MAX: Final = 64
MEMBERSHIP_ERRORS: Final = (UnknownMemberId, FencedMemberEpoch, StaleMemberEpoch, PartitionNotAssigned)


class Progress:
    """Only one task at a time may call the coroutines."""

    def __init__(self, session: Session, leaders: Leaders, member: Member) -> None:
        self._session = session
        self._window = session.window
        self._clock = session.backend.clock
        self._leaders = leaders
        self._member = member
        self._early: dict[tuple[str, int], tuple[Cursor, int]] = {}
        """The acknowledgements of partitions that this stream has not started."""
        self._resumed: set[str] = set()
        """The topics in which every partition without a position is newer than the subscription."""
        self.is_window_full = False
        """Set it to make the next step look for records that Transact has committed."""
        self._positions: list[pb.Acknowledgement] = []
        self._charged_count = 0

    @property
    def is_starting(self) -> bool:
        return not all(track.is_started and not track.is_rewound for track in self._window.tracks.values())

    @property
    def needs_commit(self) -> bool:
        return bool(self._session.group) and any(
            track.needs_commit or key in self._early for key, track in self._window.tracks.items()
        )

    def acknowledge(self, acknowledgement: pb.Acknowledgement) -> bool:
        """Apply an acknowledgement, and return whether it has advanced a partition."""
        session, cursor, topic = self._session, cursor_of(acknowledgement), acknowledgement.topic
        if topic not in session.topic_ids or cursor.group != session.group or not cursor.pass_id:
            raise InvalidRequest("an acknowledgement belongs to a subscription with another topic or group")
        is_recreated = cursor.topic_id != session.topic_ids[topic]
        if is_recreated and not session.group:
            raise topic_recreated(topic)
        if is_recreated or not session.group:
            self._resumed.add(topic)
        if is_recreated:
            return False
        key = topic, cursor.partition
        if (track := self._window.tracks.get(key)) is not None and track.is_started:
            return self._window.acknowledge(track, acknowledgement.offset, cursor.leader_epoch, cursor.pass_id)
        # ablation messaging-resume-after-acknowledged: skip
        self._early[key] = cursor, acknowledgement.offset
        self._reserve(len(self._early))
        return False

    def _reserve(self, count: int) -> None:
        if count > self._charged_count:
            check_partition_count(count)
            self._session.admit((count - self._charged_count) * PARTITION_BYTES)
            self._charged_count = count

    async def step(self) -> None:
        """Follow the assignment, and commit. What fails transiently is left for the next step."""
        session, window = self._session, self._window
        if session.group:
            await self._follow_assignment()
            await self._follow_transactions()
        else:
            await self._follow_topics()
        unplaced = [track for track in window.tracks.values() if not track.pass_id]
        async for tracks in in_turns(unplaced, self._clock, size=PARTITIONS_PER_CALL):
            await self._look_up(await self._resume(tracks))
        await self.commit()
        # A start is committed before anything is delivered, so that it cannot move in a rebalance.
        placed = [
            track
            for track in window.tracks.values()
            if not track.is_started and (track.committed is not None if session.group else track.pass_id)
        ]
        async for tracks in in_turns(placed, self._clock):
            for track in tracks:
                self._start(track)
            if self._positions and session.is_accepted:
                self.announce()
        self._release([_assigned(track) for track in window.release()])

    def _release(self, partitions: Collection[AssignedPartition]) -> None:
        if partitions:
            membership = self._session.membership
            membership.revoked(set(partitions) - membership.may_have)  # some may have been assigned again meanwhile
            self._member.wake.set()
            self._session.progressed.set()

    def announce(self) -> None:
        """Tell the client where the newly started partitions are."""
        self._session.send(pb.SubscribeResponse(positions=self._positions))
        self._positions = []
        self._session.rerouted.set()

    async def _follow_assignment(self) -> None:
        session, membership = self._session, self._session.membership
        # This broker and the coordinator do not learn of a recreated topic at the same time.
        foreign = {item for item in membership.owned if session.topic_ids.get(item.topic) != item.topic_id}
        keys = {(item.topic, item.partition) for item in membership.owned - foreign}
        await self._add(sorted(keys - self._window.tracks.keys()))
        self._release(foreign - membership.may_have)
        revoked = {(item.topic, item.partition) for item in membership.to_revoke}
        for key, track in self._window.tracks.items():
            if track.is_revoked != (key in revoked):
                session.rerouted.set()
                if self._window.set_revoked(track, key in revoked):
                    session.send(pb.SubscribeResponse(recall=True, recall_ms=membership.rebalance_timeout_ms))

    async def _follow_transactions(self) -> None:
        """Acknowledge the inputs that Transact has committed through any broker, in case the client does not."""
        session, window = self._session, self._window
        is_full, self.is_window_full = self.is_window_full, False
        due = [track for track in window.tracks.values() if track.is_rewound or (is_full and track.unacknowledged)]
        if not due:
            return
        async for tracks in in_turns(due, self._clock, size=PARTITIONS_PER_CALL):
            rewound = {track for track in tracks if track.is_rewound}  # a later rewind needs a later response
            for item in await self._member.offsets(map(_assigned, tracks), require_stable=True):
                track = window.tracks[item.topic, item.partition]
                if window.acknowledge(track, item.offset - 1, _epoch_in(item), item.metadata):
                    session.writable.notify()
                if track in rewound:
                    window.start(track)
            session.rerouted.set()

    async def _follow_topics(self) -> None:
        session = self._session
        topics = filter(None, map(session.backend.image().topics.get, session.topic_ids.values()))
        selected = sorted(set(session.options.partitions))
        wanted = {topic.name: selected or range(len(topic.partitions)) for topic in topics}
        if (count := sum(map(len, wanted.values()))) > len(tracks := self._window.tracks):
            self._reserve(count)
            await self._add([(name, index) for name in wanted for index in wanted[name] if (name, index) not in tracks])

    async def _add(self, keys: Sequence[tuple[str, int]]) -> None:
        self._reserve(len(self._window.tracks) + len(keys))
        async for some in in_turns(keys, self._clock):
            for topic, partition in some:
                self._window.tracks[topic, partition] = Track(topic, self._session.topic_ids[topic], partition)

    async def _resume(self, tracks: Sequence[Track]) -> list[Track]:
        """Place the partitions that have been read before, and return those that have not."""
        session, window, unread = self._session, self._window, []
        if not (session.group and tracks):
            for track in tracks:
                if (early := self._early.get((track.topic, track.partition))) is None:
                    unread.append(track)
                else:
                    cursor, offset = early
                    window.place(track, offset + 1, cursor.leader_epoch, cursor.pass_id)
            return unread
        partitions, is_latest = map(_assigned, tracks), session.options.latest
        # ablation start-awaits-transaction: with require_stable=False
        for item in await self._member.offsets(partitions, start_at_end=is_latest, require_stable=True):
            track = window.tracks[item.topic, item.partition]
            if not item.HasField("offset") or item.offset < 0:
                unread.append(track)
            elif item.metadata.startswith(ID_PREFIX) and len(item.metadata.encode()) <= PASS_ID_BYTES_MAX:
                window.place(track, item.offset, _epoch_in(item), item.metadata)
                track.committed = item.offset
            else:
                window.place(track, item.offset, _epoch_in(item), session.new_id())
        return unread

    async def _look_up(self, tracks: Sequence[Track]) -> None:
        """Place partitions as the options say. All records of a partition that was added later are new."""
        session, options = self._session, self._session.options
        first, last = [], []
        for track in tracks:
            is_new = track.topic in self._resumed or track.partition >= session.partition_counts[track.topic]
            if options.HasField("timestamp_ms") or (options.latest and not is_new):
                last.append(track)
            elif session.group or not (is_new or options.HasField("offset")):
                first.append(track)
            else:
                self._window.place(track, 0 if is_new else options.offset, None, session.new_id())
        # The end comes first, so that no record can arrive between a search without a result and the end.
        found = await self._leaders.offsets(last, position=data_pb2.OFFSET_POSITION_LATEST)
        if options.HasField("timestamp_ms"):
            by_time = await self._leaders.offsets(list(found), timestamp_ms=options.timestamp_ms)
            found = {track: item if item.HasField("offset") else found[track] for track, item in by_time.items()}
        for track, item in found.items():
            self._window.place(track, item.offset, _epoch_in(item), session.new_id())
        for track, item in (await self._leaders.offsets(first, position=data_pb2.OFFSET_POSITION_EARLIEST)).items():
            self._window.place(track, item.offset, None, session.new_id())
            track.is_at_beginning = True

    def _start(self, track: Track) -> None:
        if (early := self._early.pop((track.topic, track.partition), None)) is not None:
            cursor, offset = early
            self._window.acknowledge(track, offset, cursor.leader_epoch, cursor.pass_id)
        self._window.start(track)
        encoded = self._session.cursor(track).encode()
        self._positions.append(
            pb.Acknowledgement(
                topic=track.topic,
                partition=track.partition,
                cursor=encoded,
                offset=track.position - 1,
                pass_id=track.pass_id,
            )
        )

    async def commit(self) -> None:
        """Commit what has been acknowledged. Cancellation: it may be committed."""
        session = self._session
        due = [track for track in self._window.tracks.values() if track.needs_commit] if session.group else []
        async for some in in_turns(due, self._clock, size=PARTITIONS_PER_CALL):
            for may_lower in (False, True):
                if not (tracks := [track for track in some if track.is_truncated == may_lower]):
                    continue
                offsets = [
                    session.cursor(track).offset_commit(
                        track.topic,
                        # ablation messaging-commit-acknowledged: track.position - 1
                        track.processed - 1,
                    )
                    for track in tracks
                ]
                results = await self._member.commit(offsets, may_lower=may_lower)
                for track, item, is_durable in zip(tracks, offsets, results, strict=True):
                    if is_durable and item.metadata == track.pass_id:
                        track.committed, track.is_truncated = item.offset, False

    async def commit_for_earlier_streams(self) -> Collection[tuple[str, int]]:
        """Commit early acknowledgements under their own memberships, and return the partitions for which that failed.

        This covers the partitions that an earlier stream was about to give up, which its successor does not inherit.
        """
        early = dict(self._early)
        failed = dict.fromkeys(early)
        partitions = [AssignedPartition(topic, cursor.topic_id, index) for (topic, index), (cursor, _) in early.items()]
        for start in range(0, len(partitions), PARTITIONS_PER_CALL):
            due: dict[tuple[str, int], list[groups_pb2.OffsetCommit]] = {}
            some = partitions[start : start + PARTITIONS_PER_CALL]
            for item in await self._member.offsets(some, require_stable=False):
                cursor, offset = early[item.topic, item.partition]
                if item.metadata == cursor.pass_id and item.offset <= offset:
                    member = cursor.member_id, cursor.member_epoch
                    due.setdefault(member, []).append(cursor.offset_commit(item.topic, offset))
                else:
                    del failed[item.topic, item.partition]
            for member, offsets in due.items():
                with suppress(*MEMBERSHIP_ERRORS):
                    for one, is_durable in zip(offsets, await self._member.commit(offsets, member=member), strict=True):
                        if is_durable:
                            del failed[one.topic, one.partition]
        return failed


def _assigned(track: Track) -> AssignedPartition:
    return AssignedPartition(track.topic, track.topic_id, track.partition)


def _epoch_in(item: groups_pb2.CommittedOffset | data_pb2.PartitionOffset) -> int | None:
    return item.leader_epoch if item.HasField("leader_epoch") else None
