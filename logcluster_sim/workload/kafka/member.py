"""A member of a classic group. As with real clients, members join together and the leader assigns the partitions.

Each member tracks its generation and learns of the next one from heartbeat responses. It handles errors as Kafka's own
client does: it finds the coordinator again, rejoins, or joins with a new member id.
"""

from __future__ import annotations

import contextlib
import json
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from kafka.protocol.consumer import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    OffsetCommitRequest,
    OffsetFetchRequest,
    SyncGroupRequest,
)

from logcluster.model.errors import LogClusterError
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.connection import ConnectionEnded, Refused
from logcluster_sim.workload.kafka.fetcher import Partition

GROUP: Final = 0
"""Kind of a coordinator."""
COORDINATOR_MOVED: Final = frozenset({14, 15, 16})
ILLEGAL_GENERATION: Final = 22
UNKNOWN_MEMBER_ID: Final = 25
REBALANCE_IN_PROGRESS: Final = 27
MEMBER_ID_REQUIRED: Final = 79
FENCED_INSTANCE_ID: Final = 82
LOST: Final = frozenset({ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID})
"""The group has gone on without this member."""
LEAVES_TOGETHER: Final = 3
"""First version of LeaveGroup that names its members in a list."""
GROUPS_FROM: Final = 8
"""First version of OffsetFetch that asks about several groups."""
TOPIC_IDS_FROM: Final = 10
"""First version of OffsetCommit and OffsetFetch that names topics by id."""
JOIN_GRACE_MS: Final = 5_000
HEARTBEATS_PER_SESSION: Final = 4
BACKOFF_MS: Final = 50
METADATA_AGE_MS_MAX: Final = 500


class Member:
    """One membership, from `join` to `leave`.

    Args:
        instance_id: the instance id of a static member.
    """

    def __init__(
        self,
        cluster: Cluster,
        group: str,
        topics: Iterable[str],
        *,
        instance_id: str | None,
        protocols: Iterable[str],
        session_timeout_ms: int,
        rebalance_timeout_ms: int,
    ) -> None:
        self.group = group
        self.instance_id = instance_id
        self.member_id = ""
        self.generation = -1
        self.committer_id = ""
        """What it was called in this generation, also when that has gone on without it: its commits must be refused."""
        self.assignment: list[Partition] = []
        self.must_join = True
        self.is_lost = False
        """It was a member, and the group has gone on without it."""
        self._cluster = cluster
        self._topics = sorted(topics)
        self._protocols = list(protocols)
        self._protocol = ""
        self._assigned_counts: Counter[str] | None = None
        """How many partitions of each topic this generation reads. Only its leader knows."""
        self._session_timeout_ms = session_timeout_ms
        self._rebalance_timeout_ms = rebalance_timeout_ms

    # -- coming together ------------------------------------------------------------------------------------------

    async def join(self, goes_on: Callable[[], bool]) -> None:
        """Become a member of the next generation, and learn what it is to read.

        Args:
            goes_on: asked before each try; afterwards `must_join` says whether it is a member.

        Raises:
            Refused: the group does not take it.
        """
        while self.must_join and goes_on():
            try:
                plan = await self._join_round()
                if plan is not None:
                    await self._sync(plan)
                    continue
            except ConnectionEnded:
                self._cluster.forget_coordinator(GROUP, self.group)
            except Refused as error:
                self._react(error)
            await self._cluster.process.clock.sleep_ms(BACKOFF_MS)

    def _react(self, error: Refused) -> None:
        """What comes after an error; it is raised when no other try changes it."""
        code = error.error_code
        if code in COORDINATOR_MOVED:
            self._cluster.forget_coordinator(GROUP, self.group)
        elif code in LOST:
            self._lose(code)
        elif code != REBALANCE_IN_PROGRESS and not error.retriable:
            raise error

    def _lose(self, code: int) -> None:
        self.is_lost = self.must_join = True
        if code != ILLEGAL_GENERATION:
            self.member_id = ""

    async def _ask(self, request: Any, *, timeout_ms: int) -> Any:
        connection = await self._cluster.coordinator(GROUP, self.group)
        name = type(request).__name__.removesuffix("Request")
        return await connection.ask(request, self._cluster.version(name), timeout_ms=timeout_ms)

    async def _join_round(self) -> dict[str, list[Partition]] | None:
        """Wait for the others; the plan if this member leads, which otherwise is empty, or None: try again."""
        metadata = ConsumerProtocolSubscription(
            topics=self._topics, user_data=None, owned_partitions=[], generation_id=-1, rack_id=None
        ).encode(version=0)
        request = JoinGroupRequest(
            group_id=self.group,
            session_timeout_ms=self._session_timeout_ms,
            rebalance_timeout_ms=self._rebalance_timeout_ms,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            protocol_type="consumer",
            protocols=[
                JoinGroupRequest.JoinGroupRequestProtocol(name=name, metadata=bytes(metadata))
                for name in self._protocols
            ],
            reason=None,
        )
        answer = await self._ask(request, timeout_ms=self._rebalance_timeout_ms + JOIN_GRACE_MS)
        if answer.error_code == MEMBER_ID_REQUIRED:
            self.member_id = answer.member_id
            return None
        if answer.error_code:
            raise self._cluster.refused(answer.error_code, f"joining {self.group}")
        self.member_id, self.generation, self._protocol = answer.member_id, answer.generation_id, answer.protocol_name
        if answer.leader != answer.member_id or getattr(answer, "skip_assignment", False):
            return {}
        subscribed = {
            member.member_id: set(ConsumerProtocolSubscription.decode(bytes(member.metadata)).topics)
            for member in answer.members
        }
        return await self._plan(subscribed)

    async def _plan(self, subscribed: Mapping[str, set[str]]) -> dict[str, list[Partition]]:
        """Deal the partitions out, one after the other."""
        topics = sorted(set().union(*subscribed.values()))
        await self._cluster.refresh(topics)
        plan: dict[str, list[Partition]] = {member_id: [] for member_id in sorted(subscribed)}
        for topic in topics:
            takers = [member_id for member_id in plan if topic in subscribed[member_id]]
            for index in self._cluster.partitions(topic):
                taker = min(takers, key=lambda member_id: len(plan[member_id]))
                plan[taker].append((topic, index))
        return plan

    async def _sync(self, plan: Mapping[str, list[Partition]]) -> None:
        """Say who reads what, if it leads, and learn what this one reads."""
        # The counts are stored with the leader's assignment, because a static successor takes it over without planning.
        counts = Counter(topic for partitions in plan.values() for topic, _ in partitions)
        user_data = {self.member_id: json.dumps(counts).encode()}
        request = SyncGroupRequest(
            group_id=self.group,
            generation_id=self.generation,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            protocol_type="consumer",
            protocol_name=self._protocol,
            assignments=[
                SyncGroupRequest.SyncGroupRequestAssignment(
                    member_id=member_id, assignment=_encode(partitions, user_data.get(member_id))
                )
                for member_id, partitions in plan.items()
            ],
        )
        answer = await self._ask(request, timeout_ms=self._rebalance_timeout_ms + JOIN_GRACE_MS)
        if answer.error_code:
            raise self._cluster.refused(answer.error_code, f"the assignment of {self.group}")
        self.assignment, self._assigned_counts = _decode(bytes(answer.assignment))
        self.committer_id = self.member_id
        self.must_join = False

    # -- being there ----------------------------------------------------------------------------------------------

    async def keep_alive(self) -> None:
        """Send heartbeats for as long as it is a member, and somebody wants it to be."""
        while True:
            await self._cluster.process.clock.sleep_ms(self._session_timeout_ms // HEARTBEATS_PER_SESSION)
            if not self.must_join:
                with contextlib.suppress(LogClusterError):
                    await self.heartbeat()

    async def watch_partitions(self) -> None:
        """As the leader, rejoin when partitions are added: in the classic protocol, clients start that rebalance."""
        while True:
            await self._cluster.process.clock.sleep_ms(METADATA_AGE_MS_MAX)
            if self.must_join or (counts := self._assigned_counts) is None:
                continue
            topics, generation = sorted({*self._topics, *counts}), self.generation
            with contextlib.suppress(LogClusterError):
                await self._cluster.refresh(topics)
            has_grown = any(len(self._cluster.partitions(topic)) > counts[topic] for topic in topics)
            if has_grown and generation == self.generation:
                self.must_join = True

    async def heartbeat(self) -> None:
        """Say that it is there; `must_join` and `is_lost` say what it has heard.

        Raises:
            ConnectionEnded, Refused: nobody has heard it.
        """
        generation = self.generation
        request = HeartbeatRequest(
            group_id=self.group,
            generation_id=generation,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
        )
        answer = await self._ask(request, timeout_ms=self._session_timeout_ms)
        if generation != self.generation or self.must_join:
            return  # it has joined again meanwhile
        if answer.error_code == REBALANCE_IN_PROGRESS:
            self.must_join = True
        elif answer.error_code:
            self._react(self._cluster.refused(answer.error_code, f"a heartbeat to {self.group}"))

    async def leave(self) -> bool:
        """Go for good; whether it was a member until now.

        Raises:
            ConnectionEnded, Refused: nobody has heard it.
        """
        identity = LeaveGroupRequest.MemberIdentity(
            member_id=self.member_id, group_instance_id=self.instance_id, reason=None
        )
        request = LeaveGroupRequest(group_id=self.group, member_id=self.member_id, members=[identity])
        answer = await self._ask(request, timeout_ms=self._session_timeout_ms)
        code = answer.error_code
        if not code and self._cluster.version("LeaveGroup") >= LEAVES_TOGETHER:
            code = answer.members[0].error_code
        if code and code not in LOST:
            raise self._cluster.refused(code, f"leaving {self.group}")
        return not code

    # -- offsets --------------------------------------------------------------------------------------------------

    async def commit(self, positions: Mapping[Partition, int]) -> dict[Partition, int]:
        """Commit where to go on; gives the error numbers of those that were refused.

        Raises:
            ConnectionEnded, Refused: nobody knows.
        """
        part = OffsetCommitRequest.OffsetCommitRequestTopic.OffsetCommitRequestPartition
        topics: dict[str, list[Any]] = {}
        for (topic, index), offset in positions.items():
            asked = part(
                partition_index=index, committed_offset=offset, committed_leader_epoch=-1, committed_metadata=""
            )
            topics.setdefault(topic, []).append(asked)
        request = OffsetCommitRequest(
            group_id=self.group,
            generation_id_or_member_epoch=self.generation,
            member_id=self.committer_id,
            group_instance_id=self.instance_id,
            topics=[
                OffsetCommitRequest.OffsetCommitRequestTopic(
                    name=topic, topic_id=self._cluster.topic_id(topic), partitions=parts
                )
                for topic, parts in topics.items()
            ],
        )
        answer = await self._ask(request, timeout_ms=self._session_timeout_ms)
        return {
            (topic.name or self._cluster.topic_names[topic.topic_id], part.partition_index): part.error_code
            for topic in answer.topics
            for part in topic.partitions
            if part.error_code
        }

    async def committed(self) -> dict[Partition, int]:
        """Where the group is in the partitions of this member; -1: nowhere.

        Raises:
            ConnectionEnded, Refused: the coordinator does not say.
        """
        named: dict[str, list[int]] = {}
        for topic, index in self.assignment:
            named.setdefault(topic, []).append(index)
        group = OffsetFetchRequest.OffsetFetchRequestGroup
        request = OffsetFetchRequest(
            group_id=self.group,
            topics=[
                OffsetFetchRequest.OffsetFetchRequestTopic(name=topic, partition_indexes=indexes)
                for topic, indexes in named.items()
            ],
            groups=[
                group(
                    group_id=self.group,
                    member_id=None,
                    member_epoch=-1,
                    topics=[
                        group.OffsetFetchRequestTopics(
                            name=topic, topic_id=self._cluster.topic_id(topic), partition_indexes=indexes
                        )
                        for topic, indexes in named.items()
                    ],
                )
            ],
            require_stable=True,
        )
        answer = await self._ask(request, timeout_ms=self._session_timeout_ms)
        found = answer.groups[0] if self._cluster.version("OffsetFetch") >= GROUPS_FROM else answer
        codes = [found.error_code, *(part.error_code for topic in found.topics for part in topic.partitions)]
        if any(codes):
            error = self._cluster.refused(next(filter(None, codes)), f"offsets of {self.group}")
            self._react(error)
            raise error
        return {
            (topic.name or self._cluster.topic_names[topic.topic_id], part.partition_index): part.committed_offset
            for topic in found.topics
            for part in topic.partitions
        }


def _encode(partitions: Iterable[Partition], user_data: bytes | None) -> bytes:
    topics: dict[str, list[int]] = {}
    for topic, index in partitions:
        topics.setdefault(topic, []).append(index)
    named = [
        ConsumerProtocolAssignment.TopicPartition(topic=topic, partitions=indexes) for topic, indexes in topics.items()
    ]
    return bytes(ConsumerProtocolAssignment(assigned_partitions=named, user_data=user_data).encode(version=0))


def _decode(assignment: bytes) -> tuple[list[Partition], Counter[str] | None]:
    """The member's partitions, and for the leader, the number of assigned partitions of each topic."""
    if not assignment:
        return [], None
    decoded = ConsumerProtocolAssignment.decode(assignment)
    partitions = [(topic.topic, index) for topic in decoded.assigned_partitions for index in topic.partitions]
    return partitions, Counter(json.loads(bytes(decoded.user_data))) if decoded.user_data else None
