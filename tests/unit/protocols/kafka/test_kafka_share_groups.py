"""Members of share groups, and what tools see of them and of our own workers."""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import pytest
from kafka_messages import ask

from logcluster.broker.coordinators.groups.share_members import LocalShareMembers
from logcluster.broker.coordinators.groups.topics import CurrentTopics
from logcluster.broker.queues.all_queues import GroupFacts, GroupTopics, QueuedPartition, Worker
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.coordinators.groups.share_groups import ShareGroups
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import PartitionRecord, TopicRecord
from logcluster.core.rights.pools import Pool
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    GroupIdNotFound,
    InvalidGroupId,
    NotCoordinator,
    ShuttingDown,
    StorageFailure,
    TopicAuthorizationFailed,
    UnknownMemberId,
)
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster.protocols.kafka.share.group_requests import ShareGroupAdmin
from logcluster.protocols.kafka.share.groups import (
    DESCRIBE_SHARE_GROUP_OFFSETS,
    SHARE_GROUP_DESCRIBE,
    SHARE_GROUP_HEARTBEAT,
    ShareGroupRequests,
)
from logcluster.runtime.clock import SystemClock

JOBS = TopicId(b"J" * 16)
JOIN: dict[str, Any] = {
    "group_id": "g",
    "member_id": "m",
    "member_epoch": 0,
    "subscribed_topic_names": ["jobs"],
}


class World:
    """One topic with two partitions, and a broker that coordinates all groups until it is deposed."""

    def __init__(self) -> None:
        records = [
            TopicRecord(name="jobs", topic_id=JOBS),
            *[
                PartitionRecord(
                    topic_id=JOBS,
                    partition=index,
                    replicas=(1,),
                    in_sync_replicas=(1,),
                    leader_id=1,
                    leader_epoch=7,
                    partition_epoch=1,
                )
                for index in range(2)
            ],
        ]
        image = EMPTY.apply(records, offset=1, term=1)[0]
        self.shard = SimpleNamespace(state="active")
        self.facts = GroupFacts({}, [])
        runtime: Any = SimpleNamespace(
            serving_shard_of=lambda _group: self.shard,
            shard_index=lambda group: len(group),
            listen=lambda _listener: None,
        )
        self.members = LocalShareMembers(
            ShareGroups(session_timeout_ms=600_000, members_max=10, pool=Pool("groups", 1 << 20)),
            runtime,
            topics=CurrentTopics(lambda: image),
            now_ms=SystemClock().monotonic_ms,
            heartbeat_interval_ms=2_000,
        )
        queues: Any = self
        self.served = ShareGroupRequests(
            ShareGroupAdmin(self.members, queues, access=Access()),
            KafkaBrokers(lambda: image, broker_id=1),
        ).served()

    async def list_groups(self, *, timeout_ms: int) -> dict[str, GroupTopics]:
        assert timeout_ms > 0
        return {"g": GroupTopics({"jobs"}, has_workers=False)} if self.facts.partitions else {}

    async def find(self, group, *, timeout_ms, **_options):
        return (await self.list_groups(timeout_ms=timeout_ms)).get(group)

    async def describe(self, group: str, topics: Collection[str], *, timeout_ms: int) -> GroupFacts:
        assert timeout_ms > 0
        assert (group, topics) in [("g", {"jobs"}), ("g", ())]
        return self.facts

    async def beat(self, **fields: Any) -> Any:
        return await ask(SHARE_GROUP_HEARTBEAT, self.served, 1, **{**JOIN, **fields})

    async def described(self, group: str = "g") -> Any:
        return (await ask(SHARE_GROUP_DESCRIBE, self.served, 1, group_ids=[group])).groups[0]


async def test_a_member_is_told_its_partitions_once() -> None:
    world = World()
    joined = await world.beat()
    assert (joined.error_code, joined.member_epoch, joined.heartbeat_interval_ms) == (0, 1, 2_000)
    (assigned,) = joined.assignment.topic_partitions
    assert (assigned.topic_id, assigned.partitions) == (to_uuid(JOBS), [0, 1])
    assert (await world.beat(member_epoch=1, subscribed_topic_names=None)).assignment is None


async def test_what_may_pass_has_members_look_for_their_coordinator() -> None:
    """Clients take numbers that they do not expect from a coordinator for final."""
    world = World()

    def refuse(_group: str) -> Any:
        raise ShuttingDown

    world.members._runtime.serving_shard_of = refuse  # type: ignore[method-assign]
    assert (await world.beat()).error_code == CoordinatorNotAvailable.code


async def test_another_coordinator_has_members_join_anew() -> None:
    world = World()
    await world.beat()
    world.shard.state = "standby"
    assert (await world.beat(member_epoch=1)).error_code == NotCoordinator.code
    world.members.on_state(TopicPartition("__consumer_offsets", len("g")), "standby")
    world.shard.state = "active"
    assert (await world.beat(member_epoch=1)).error_code == UnknownMemberId.code
    assert (await world.beat()).member_epoch == 1


async def test_the_end_of_another_shard_takes_no_members_along() -> None:
    world = World()
    await world.beat()
    world.members.on_state(TopicPartition("__consumer_offsets", len("other")), "standby")
    assert (await world.beat(member_epoch=1)).error_code == 0


@pytest.mark.parametrize("group", ["", "a\x00b"])
async def test_a_group_needs_a_name(group: str) -> None:
    assert (await World().beat(group_id=group)).error_code == InvalidGroupId.code


async def test_tools_see_members_and_our_own_workers() -> None:
    world = World()
    await world.beat(rack_id="r1")
    workers = [Worker("m", "shop", "h"), Worker("w", "ours", "10.0.0.1")]
    world.facts = GroupFacts({TopicPartition("jobs", 0): QueuedPartition(5, 3)}, workers)
    described = await world.described()
    assert (described.error_code, described.group_state) == (0, "Stable")
    assert [(member.member_id, member.client_id, member.rack_id) for member in described.members] == [
        ("m", "shop", "r1"),
        ("w", "ours", None),
    ]
    (assigned,) = described.members[0].assignment.topic_partitions
    assert (assigned.topic_name, assigned.partitions) == ("jobs", [0, 1])


async def test_tools_see_groups_without_members_and_hear_of_others_that_there_are_none() -> None:
    world = World()
    assert (await world.described()).error_code == GroupIdNotFound.code
    world.facts = GroupFacts({TopicPartition("jobs", 0): QueuedPartition(5, 3)}, [])
    assert (await world.described()).group_state == "Empty"
    assert (await world.described("other")).error_code == GroupIdNotFound.code


async def test_tools_see_no_topic_that_they_may_not_describe(monkeypatch: pytest.MonkeyPatch) -> None:
    def may(_self: Access, _caller: Caller, _operation: Operation, name: str = "") -> bool:
        return name != "jobs"

    world = World()
    await world.beat()
    world.facts = GroupFacts({TopicPartition("jobs", 0): QueuedPartition(5, 3)}, [])
    monkeypatch.setattr(Access, "may", may)
    described = await world.described()
    assert described.error_code == TopicAuthorizationFailed.code
    assert "jobs" not in str(described)
    asked = DESCRIBE_SHARE_GROUP_OFFSETS.request.DescribeShareGroupOffsetsRequestGroup(group_id="g", topics=None)
    (group,) = (await ask(DESCRIBE_SHARE_GROUP_OFFSETS, world.served, 1, groups=[asked])).groups
    assert (group.error_code, group.topics) == (0, [])


async def test_tools_see_how_far_a_group_is() -> None:
    world = World()
    world.facts = GroupFacts(
        {TopicPartition("jobs", 0): QueuedPartition(5, 3), TopicPartition("jobs", 1): StorageFailure()}, []
    )
    asked = [{"group_id": "g", "topics": None}, {"group_id": "other", "topics": None}]
    kind = DESCRIBE_SHARE_GROUP_OFFSETS.request.DescribeShareGroupOffsetsRequestGroup
    answer = await ask(DESCRIBE_SHARE_GROUP_OFFSETS, world.served, 1, groups=[kind(**fields) for fields in asked])
    assert [group.error_code for group in answer.groups] == [0, GroupIdNotFound.code]
    (topic,) = answer.groups[0].topics
    assert (topic.topic_name, topic.topic_id) == ("jobs", to_uuid(JOBS))
    first, second = topic.partitions
    assert (first.start_offset, first.lag, first.leader_epoch, first.error_code) == (5, 3, 7, 0)
    assert second.error_code == StorageFailure.code
    named = kind(
        group_id="g", topics=[kind.DescribeShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=[0, 9])]
    )
    answer = await ask(DESCRIBE_SHARE_GROUP_OFFSETS, world.served, 0, groups=[named])
    assert [part.start_offset for part in answer.groups[0].topics[0].partitions] == [5, -1]
