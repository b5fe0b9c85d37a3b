"""Committed offsets as Kafka's clients ask for them; ours have the same ones."""

from __future__ import annotations

from typing import Any
from uuid import UUID

import pytest
from kafka_groups import Groups
from kafka_messages import ask
from support.core.group_bench import FakeTopics

from logcluster.client.admin.group_descriptions import committed_offsets
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    Disconnected,
    GroupIdNotFound,
    GroupSubscribedToTopic,
    InvalidRequest,
    NotCoordinator,
    OffsetMetadataTooLarge,
    RequestTimedOut,
    StaleMemberEpoch,
    UnknownMemberId,
    UnknownTopicId,
    UnknownTopicOrPartition,
    UnstableOffsetCommit,
)
from logcluster.model.transactions import TransactionIdentity
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster.protocols.kafka.groups.offsets import OFFSET_COMMIT, OFFSET_DELETE, OFFSET_FETCH, GroupOffsetRequests
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb

TOPIC_IDS_FROM = 10
Found = dict[str, tuple[int, int, str, int]]


class World:
    """One client of Kafka; offsets by partition as text ("t-0")."""

    def __init__(self) -> None:
        self.groups = Groups(t=4, u=1)
        self.topics: FakeTopics = self.groups.topics
        self.served = GroupOffsetRequests(self.groups.requests).served()

    def _identity(self, name: str, version: int) -> dict[str, Any]:
        if version < TOPIC_IDS_FROM:
            return {"name": name}
        size = self.topics.size(name)
        return {"topic_id": UUID(int=9) if size is None else to_uuid(size[0])}

    def _name(self, topic: Any, version: int) -> str:
        if version < TOPIC_IDS_FROM:
            return str(topic.name)
        return self.topics.name(topic.topic_id.bytes) or "?"

    async def commit(self, version: int, offsets: dict[str, int], **fields: Any) -> dict[str, int]:
        """Error codes by partition."""
        topic_class = OFFSET_COMMIT.request.OffsetCommitRequestTopic
        given = {"committed_leader_epoch": 3, "committed_metadata": None, **fields.pop("partition", {})}
        parts = [(*word.rpartition("-")[::2], offset) for word, offset in offsets.items()]
        topics = [
            topic_class(
                **self._identity(name, version),
                partitions=[
                    topic_class.OffsetCommitRequestPartition(
                        partition_index=int(number), committed_offset=offset, **given
                    )
                ],
            )
            for name, number, offset in parts
        ]
        answer = await ask(OFFSET_COMMIT, self.served, version, **{"group_id": "g", "topics": topics, **fields})
        return {
            f"{self._name(topic, version)}-{part.partition_index}": part.error_code
            for topic in answer.topics
            for part in topic.partitions
        }

    async def fetch(self, version: int, *words: str, stable: bool = False, **fields: Any) -> tuple[int, Found]:
        """The group's error, and what there is: offset, leader epoch, text, error. Without words, all."""
        request = OFFSET_FETCH.request
        fields.setdefault("group_id", "g")
        if version >= 7:
            fields["require_stable"] = stable
        topic_class = request.OffsetFetchRequestTopic
        if version >= 8:
            topic_class = request.OffsetFetchRequestGroup.OffsetFetchRequestTopics
        parts = [word.rpartition("-") for word in words]
        topics = [
            topic_class(**self._identity(name, version), partition_indexes=[int(number)]) for name, _, number in parts
        ]
        if version < 8:
            answer = await ask(OFFSET_FETCH, self.served, version, topics=topics or None, **fields)
        else:
            stable_only = {"require_stable": fields.pop("require_stable")}
            group = request.OffsetFetchRequestGroup(topics=topics or None, **fields)
            whole = await ask(OFFSET_FETCH, self.served, version, groups=[group], **stable_only)
            (answer,) = whole.groups
            assert answer.group_id == fields["group_id"]
        found = {
            f"{self._name(topic, version)}-{part.partition_index}": (
                part.committed_offset,
                part.committed_leader_epoch,
                part.metadata,
                part.error_code,
            )
            for topic in answer.topics
            for part in topic.partitions
        }
        return answer.error_code if version >= 2 else 0, found


@pytest.fixture
def world() -> World:
    return World()


@pytest.mark.parametrize("version", range(2, 11))
async def test_what_a_client_of_kafka_commits_is_what_ours_reads(world: World, version: int) -> None:
    text = {"committed_metadata": "half"}
    assert await world.commit(version, {"t-1": 7, "u-0": 2}, partition=text) == {"t-1": 0, "u-0": 0}
    answer = await world.groups.service.FetchOffsets(pb.FetchOffsetsRequest(group="g"), world.groups.context)
    assert [(item.topic, item.partition, item.offset, item.metadata) for item in answer.offsets] == [
        ("t", 1, 7, "half"),
        ("u", 0, 2, "half"),
    ]
    assert [item.HasField("leader_epoch") for item in answer.offsets] == [version >= 6] * 2


@pytest.mark.parametrize("version", range(1, 11))
async def test_what_ours_commits_is_what_a_client_of_kafka_reads(world: World, version: int) -> None:
    offset = pb.OffsetCommit(topic="t", partition=1, offset=7, leader_epoch=4, metadata="half")
    await world.groups.service.CommitOffsets(pb.CommitOffsetsRequest(group="g", offsets=[offset]), world.groups.context)
    epoch = 4 if version >= 5 else -1
    gone = {"?-3": (-1, -1, "", UnknownTopicId.code)} if version >= 10 else {"gone-3": (-1, -1, "", 0)}
    assert await world.fetch(version, "t-1", "t-0", "gone-3") == (
        0,
        {"t-1": (7, epoch, "half", 0), "t-0": (-1, -1, "", 0), **gone},
    )
    if version >= 2:
        assert await world.fetch(version) == (0, {"t-1": (7, epoch, "half", 0)})


@pytest.mark.parametrize("version", [2, 10])
async def test_errors_are_those_of_single_partitions(world: World, version: int) -> None:
    unknown = UnknownTopicId.code if version >= 10 else UnknownTopicOrPartition.code
    found = await world.commit(version, {"t-0": 1, "t-9": 1, "gone-0": 1})
    assert list(found.values()) == [0, UnknownTopicOrPartition.code, unknown]
    long = {"committed_metadata": "x" * 5_000}
    assert await world.commit(version, {"t-0": 1}, partition=long) == {"t-0": OffsetMetadataTooLarge.code}


@pytest.mark.parametrize("offset", [-1, -2])
async def test_a_negative_offset_is_stored_and_native_clients_see_none(world: World, offset: int) -> None:
    await world.commit(5, {"t-0": 7, "t-1": 3})
    assert await world.commit(5, {"t-0": offset}) == {"t-0": 0}
    assert (await world.fetch(4, "t-0"))[1]["t-0"][0] == offset
    service, context = world.groups.service, world.groups.context
    fetched = await service.FetchOffsets(pb.FetchOffsetsRequest(group="g"), context)
    assert [(item.partition, item.offset) for item in committed_offsets(fetched.offsets)] == [(1, 3)]


async def test_a_consumer_that_never_subscribed_commits_with_its_own_member_id(world: World) -> None:
    standalone = {"member_id": "generated", "generation_id_or_member_epoch": -1}
    for offset in (1, 2):
        assert await world.commit(9, {"t-0": offset}, **standalone) == {"t-0": 0}
    assert (await world.fetch(9, "t-0", member_id="generated", member_epoch=-1))[1]["t-0"][0] == 2
    world.groups.group("g").join("a", "t")
    assert await world.commit(9, {"t-0": 3}, **standalone) == {"t-0": UnknownMemberId.code}


async def test_an_error_of_the_whole_commit_stands_with_every_partition(world: World) -> None:
    world.groups.error = NotCoordinator()
    assert await world.commit(8, {"t-0": 1, "u-0": 1}) == dict.fromkeys(("t-0", "u-0"), NotCoordinator.code)


async def test_a_group_with_members_takes_offsets_of_them_alone(world: World) -> None:
    bench = world.groups.group("g")
    bench.join("a", "t")
    member = {"member_id": "a", "generation_id_or_member_epoch": bench.epochs["a"]}
    assert await world.commit(9, {"t-0": 1}, **member) == {"t-0": 0}
    assert await world.commit(9, {"t-0": 2}) == {"t-0": UnknownMemberId.code}
    assert await world.commit(9, {"t-0": 2}, **{**member, "member_id": "b"}) == {"t-0": UnknownMemberId.code}
    assert await world.commit(9, {"t-0": 2}, **{**member, "member_id": ""}) == {"t-0": UnknownMemberId.code}
    # The clients know one error for epochs that do not fit, and for partitions that are another member's.
    ahead = {**member, "generation_id_or_member_epoch": 99}
    assert await world.commit(9, {"t-0": 2}, **ahead) == {"t-0": StaleMemberEpoch.code}
    bench.join("b", "t")
    bench.settle()
    assert await world.commit(9, {bench.has("b").split()[0]: 2}, **member) == {
        bench.has("b").split()[0]: StaleMemberEpoch.code
    }


@pytest.mark.parametrize("version", [7, 9])
async def test_who_reads_on_from_an_offset_waits_for_transactions_that_may_change_it(
    world: World, version: int
) -> None:
    bench = world.groups.group("g")
    bench.commit(None, "t-0", 5)
    bench.commit_all(None, [bench.item("t-0", 9)], transaction=TransactionIdentity("pay", 7, 0))
    assert await world.fetch(version, "t-0") == (0, {"t-0": (5, -1, "", 0)})
    _, found = await world.fetch(version, "t-0", stable=True)
    assert found == {"t-0": (-1, -1, "", UnstableOffsetCommit.code)}


@pytest.mark.parametrize("version", [1, 2, 3, 4, 7, 8])
async def test_why_a_group_cannot_be_read_is_said_where_the_client_looks(world: World, version: int) -> None:
    world.groups.error = CoordinatorLoadInProgress()
    code, found = await world.fetch(version, "t-0")
    assert code == (CoordinatorLoadInProgress.code if version >= 2 else 0)
    assert found == ({"t-0": (-1, -1, "", CoordinatorLoadInProgress.code)} if version <= 3 else {})


@pytest.mark.parametrize("version", [5, 8])
async def test_after_an_error_that_may_pass_clients_look_for_the_coordinator_again(world: World, version: int) -> None:
    """Java's consumers before 4.1 take all other numbers for final when they read offsets."""
    for error in (RequestTimedOut(), CoordinatorNotAvailable(), Disconnected()):
        world.groups.error = error
        assert await world.fetch(version, "t-0") == (NotCoordinator.code, {})
        world.groups.error = error
        assert await world.commit(version, {"t-0": 1}) == {"t-0": NotCoordinator.code}


@pytest.mark.parametrize("version", [7, 9, 10])
async def test_a_former_coordinator_also_reports_unstable_offsets(world: World, version: int) -> None:
    world.groups.error = NotCoordinator()
    unstable = {"t-0": (-1, -1, "", UnstableOffsetCommit.code)}
    assert await world.fetch(version, "t-0", stable=True) == (NotCoordinator.code, unstable)


async def test_members_are_checked_when_they_read(world: World) -> None:
    bench = world.groups.group("g")
    bench.join("a", "t")
    assert await world.fetch(9, "t-0", member_id="a", member_epoch=1) == (0, {"t-0": (-1, -1, "", 0)})
    assert await world.fetch(9, "t-0", member_id="a", member_epoch=99) == (StaleMemberEpoch.code, {})
    assert await world.fetch(9, "t-0", member_id="b", member_epoch=1) == (UnknownMemberId.code, {})
    assert await world.fetch(9, "t-0", member_id="") == (0, {"t-0": (-1, -1, "", 0)})


async def test_one_group_that_cannot_be_read_does_not_hide_the_others(world: World) -> None:
    world.groups.group("b").commit(None, "t-0", 5)
    group = OFFSET_FETCH.request.OffsetFetchRequestGroup
    world.groups.error = NotCoordinator()
    answer = await ask(
        OFFSET_FETCH, world.served, 8, groups=[group(group_id="a", topics=None), group(group_id="b", topics=None)]
    )
    assert [(one.group_id, one.error_code, len(one.topics)) for one in answer.groups] == [
        ("a", NotCoordinator.code, 0),
        ("b", 0, 1),
    ]


async def delete(world: World, group: str, *words: str) -> tuple[int, list[int]]:
    topic_class = OFFSET_DELETE.request.OffsetDeleteRequestTopic
    parts = [word.rpartition("-") for word in words]
    topics = [
        topic_class(name=name, partitions=[topic_class.OffsetDeleteRequestPartition(partition_index=int(number))])
        for name, _, number in parts
    ]
    answer = await ask(OFFSET_DELETE, world.served, 0, group_id=group, topics=topics)
    return answer.error_code, [part.error_code for topic in answer.topics for part in topic.partitions]


async def test_offsets_are_deleted_where_nobody_reads(world: World) -> None:
    bench = world.groups.group("g")
    bench.commit(None, "t-0", 5)
    bench.commit(None, "u-0", 6)
    bench.join("a", "u")
    assert await delete(world, "g", "t-0", "u-0", "gone-0") == (
        0,
        [0, GroupSubscribedToTopic.code, UnknownTopicOrPartition.code],
    )
    assert await world.fetch(8) == (0, {"u-0": (6, -1, "", 0)})
    assert await delete(world, "nobody", "t-0") == (GroupIdNotFound.code, [])


async def test_endless_lists_are_refused(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.protocols.kafka.groups.offsets.OFFSETS_PER_REQUEST_MAX", 1)
    monkeypatch.setattr("logcluster.protocols.kafka.groups.offsets.GROUPS_PER_REQUEST_MAX", 0)
    assert await world.commit(8, {"t-0": 1, "t-1": 1}) == dict.fromkeys(("t-0", "t-1"), InvalidRequest.code)
    assert await world.fetch(7, "t-0", "t-1") == (InvalidRequest.code, {})
    assert await world.fetch(8, "t-0") == (InvalidRequest.code, {})
    assert await delete(world, "g", "t-0", "t-1") == (InvalidRequest.code, [])
