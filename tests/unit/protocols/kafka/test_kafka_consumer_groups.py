"""Members of Kafka's newer protocol (KIP-848): they say only what has changed, and know no streams and no versions."""

from __future__ import annotations

from typing import Any
from uuid import UUID

import pytest
from kafka_groups import Groups
from kafka_messages import Connection, ask
from support.core.group_bench import Bench

from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    FencedMemberEpoch,
    GroupIdNotFound,
    InvalidRegularExpression,
    InvalidRequest,
    RequestTimedOut,
    UnknownMemberId,
    UnreleasedInstanceId,
    UnsupportedAssignor,
)
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster.protocols.kafka.groups.consumer import (
    CONSUMER_GROUP_DESCRIBE,
    CONSUMER_GROUP_HEARTBEAT,
    SESSION_TIMEOUT_MS,
    ConsumerGroupRequests,
)


class World:
    def __init__(self, **partitions: int) -> None:
        self.groups = Groups(**(partitions or {"t": 2}))
        self.served = ConsumerGroupRequests(self.groups.requests, new_member_id=lambda: "made-here").served()

    @property
    def bench(self) -> Bench:
        return self.groups.group("g")

    def has(self, member_id: str) -> tuple[str, str]:
        """What the coordinator lets a member read, and what it waits to get back."""
        return self.bench.has(member_id), self.bench.gives_up(member_id)


class Member:
    """A client as Kafka's are: it does at once what it is told, and says what it has only when that has changed."""

    def __init__(self, world: World, member_id: str, *, version: int = 1) -> None:
        self.world = world
        self.member_id = member_id
        self.version = version
        self.epoch = 0
        self.has = ""
        self.said: str | None = None
        self.connection = Connection()

    def owned(self, text: str) -> list[Any]:
        part = CONSUMER_GROUP_HEARTBEAT.request.TopicPartitions
        return [
            part(topic_id=to_uuid(topic_id), partitions=[partition])
            for topic_id, partition in self.world.groups.parts(text)
        ]

    async def send(self, **fields: Any) -> Any:
        """A heartbeat with exactly these fields; the answer is not looked at."""
        fields = {"member_id": self.member_id, "member_epoch": self.epoch, **fields}
        connection = fields.pop("connection", self.connection)
        return await ask(
            CONSUMER_GROUP_HEARTBEAT,
            self.world.served,
            self.version,
            connection=connection,
            group_id="g",
            **fields,
        )

    async def beat(self, **fields: Any) -> int:
        """A heartbeat; does what the answer says. Returns its error."""
        if self.said != self.has:
            fields["topic_partitions"] = self.owned(self.has)
        answer = await self.send(**fields)
        if answer.error_code:
            self.said = None
            return int(answer.error_code)
        self.said = self.has
        self.member_id, self.epoch = answer.member_id, answer.member_epoch
        if answer.assignment is not None:
            topics = self.world.groups.topics
            self.has = " ".join(
                f"{topics.name(part.topic_id.bytes)}-{number}"
                for part in answer.assignment.topic_partitions
                for number in part.partitions
            )
        return 0

    async def join(self, *topics: str, **fields: Any) -> int:
        self.epoch, self.has, self.said = 0, "", None
        return await self.beat(subscribed_topic_names=list(topics), rebalance_timeout_ms=60_000, **fields)


@pytest.fixture
def world() -> World:
    return World()


async def settle(*members: Member) -> None:
    for _ in range(5):
        for member in members:
            assert await member.beat() == 0


async def test_members_share_partitions_that_one_gives_up_before_the_other_reads_them(world: World) -> None:
    a, b = Member(world, "a"), Member(world, "b")
    assert await a.join("t") == 0
    assert a.has == "t-0 t-1"
    assert await b.join("t") == 0
    assert b.has == ""
    await a.beat()
    kept = a.has
    assert len(kept.split()) == 1
    await b.beat()
    assert b.has == ""  # a was told, and has not said yet that it has let go
    await a.beat()
    await b.beat()
    assert sorted([kept, b.has]) == ["t-0", "t-1"]
    assert (a.epoch, b.epoch) == (2, 2)


async def test_a_client_that_makes_no_member_id_is_given_one(world: World) -> None:
    old = Member(world, "", version=0)
    assert await old.join("t") == 0
    assert old.member_id == "made-here"
    assert await old.beat() == 0
    assert await Member(world, "", version=1).beat() == InvalidRequest.code


async def late_scene(world: World) -> tuple[Member, Member]:
    """Two members where the second was given t-1 in an epoch in which it had nothing at first, and has to let it go."""
    a, b = Member(world, "a"), Member(world, "b")
    await a.join("t", server_assignor="range")
    await b.join("t", server_assignor="range")
    assert (b.epoch, b.has) == (2, "")
    await settle(a, b)
    assert (b.epoch, b.has) == (2, "t-1")
    world.groups.topics.grow("t", 4)
    world.bench.look_at_topics()
    return a, b


async def test_a_heartbeat_that_was_held_up_frees_nothing_that_its_sender_reads(world: World) -> None:
    _, b = await late_scene(world)
    before = b.connection
    b.connection = Connection()
    assert b.has == "t-1"
    await b.beat()
    assert world.has("b") == ("", "t-1")
    # This one was sent before the partition was given; the client has given its connection up since.
    await b.send(topic_partitions=[], connection=Connection())
    assert world.has("b") == ("", "t-1")
    await b.send(topic_partitions=[], connection=before)
    assert world.has("b") == ("", "t-1")
    assert b.has == ""
    await b.beat()  # now it says so itself
    assert world.has("b") == ("t-2 t-3", "")


async def test_what_is_let_go_in_the_first_heartbeat_over_a_connection_counts_with_the_second(world: World) -> None:
    _, b = await late_scene(world)
    await b.beat()
    assert b.has == ""
    b.connection = Connection()
    await b.beat()
    assert world.has("b") == ("", "t-1")
    assert b.said == b.has  # and it will not say so again
    await b.beat()
    assert world.has("b") == ("t-2 t-3", "")


async def test_members_live_by_their_heartbeats_alone(world: World) -> None:
    a = Member(world, "a")
    await a.join("t")
    world.bench.pass_time(SESSION_TIMEOUT_MS - 1)
    world.bench.expire()
    assert await a.beat() == 0
    world.bench.pass_time(SESSION_TIMEOUT_MS)
    world.bench.expire()
    assert await a.beat() == UnknownMemberId.code


def end(connection: Connection) -> None:
    for tell in connection.on_end:
        tell()


async def test_a_member_whose_connection_ended_has_a_short_session_until_it_is_heard_again(world: World) -> None:
    a, b = Member(world, "a"), Member(world, "b")
    await a.join("t")
    await b.join("t")
    for member in (a, b):
        end(member.connection)
        member.connection = Connection()
    world.bench.pass_time(GroupSettings().session_timeout_ms - 1)
    world.bench.expire()
    assert await a.beat() == 0
    world.bench.pass_time(1)
    world.bench.expire()
    assert list(world.bench.group.members) == ["a"]
    assert world.bench.events("evicted") == ["member b lost its connection and sent no heartbeat for 10000 ms"]


async def test_a_static_member_that_was_killed_is_replaced_at_once(world: World) -> None:
    a, again = Member(world, "a"), Member(world, "b")
    await a.join("t", instance_id="i")
    end(a.connection)
    assert await again.join("t", instance_id="i") == 0
    assert again.has == "t-0 t-1"


async def test_the_end_of_an_earlier_connection_says_nothing(world: World) -> None:
    a = Member(world, "a")
    await a.join("t", instance_id="i")
    before, a.connection = a.connection, Connection()
    await a.beat()
    end(before)
    assert await Member(world, "b").join("t", instance_id="i") == UnreleasedInstanceId.code


async def test_who_has_left_is_not_missed_when_the_connection_ends(world: World) -> None:
    a = Member(world, "a")
    await a.join("t", instance_id="i")
    await a.send(member_epoch=-2)
    end(a.connection)
    session = world.bench.group.sessions.get("a")
    assert session is not None
    assert not session.is_lost


async def test_a_member_changes_what_it_reads_by_saying_what_is_new() -> None:
    world = World(t=1, u=1, v1=1)
    a = Member(world, "a")
    await a.join("t")
    assert a.has == "t-0"
    await a.beat(subscribed_topic_regex="v.*")
    await settle(a)
    assert a.has == "t-0 v1-0"
    await a.beat(subscribed_topic_names=["u"])
    await settle(a)
    assert a.has == "u-0 v1-0"
    await a.beat(subscribed_topic_regex="")
    await settle(a)
    assert a.has == "u-0"
    await a.beat(subscribed_topic_names=[])  # its own pattern matches nothing now
    await settle(a)
    assert (a.has, "a" in world.bench.group.members) == ("", True)
    # A pattern of the client's own may match nothing from the start.
    assert await Member(world, "b").join() == 0


async def test_a_static_member_has_its_place_until_its_session_is_over(world: World) -> None:
    a, twin = Member(world, "a"), Member(world, "b")
    await a.join("t", instance_id="i")
    assert await twin.join("t", instance_id="i") == UnreleasedInstanceId.code
    answer = await a.send(member_epoch=-2, instance_id="i")
    assert (answer.error_code, answer.member_epoch, answer.assignment) == (0, -2, None)
    assert await twin.join("t", instance_id="i") == 0
    assert twin.has == "t-0 t-1"
    assert (await twin.send(member_epoch=-1)).error_code == 0
    assert world.bench.group.members == {}


async def test_clients_are_told_what_they_know_how_to_handle(world: World) -> None:
    a = Member(world, "a")
    assert await a.join("t", server_assignor="sticky") == UnsupportedAssignor.code
    assert await a.join(subscribed_topic_regex="(") == InvalidRegularExpression.code
    await a.join("t")
    assert (await a.send(member_epoch=9)).error_code == FencedMemberEpoch.code
    assert (await a.send(member_id="x", member_epoch=1)).error_code == UnknownMemberId.code
    for raised, told in (
        (CoordinatorLoadInProgress(), CoordinatorLoadInProgress),
        (RequestTimedOut("slow"), CoordinatorNotAvailable),  # the client would take its number for final
    ):
        world.groups.error = raised
        assert await a.beat() == told.code
    assert await a.beat() == 0


@pytest.mark.parametrize("version", [0, 1])
async def test_groups_are_described_with_what_members_have_and_are_to_have(world: World, version: int) -> None:
    a = Member(world, "a")
    await a.join("t", subscribed_topic_regex="u.*", instance_id="i", rack_id="r")
    await Member(world, "b").join("t")
    answer = await ask(CONSUMER_GROUP_DESCRIBE, world.served, version, group_ids=["g", "none"])
    group, missing = answer.groups
    assert (missing.group_id, missing.error_code) == ("none", GroupIdNotFound.code)
    assert (group.group_id, group.group_state, group.group_epoch, group.assignor_name, group.error_code) == (
        "g",
        "Reconciling",
        2,
        "uniform",
        0,
    )
    first, second = group.members
    assert (first.member_id, first.instance_id, first.rack_id, first.client_id) == ("a", "i", "r", "shop")
    assert (first.subscribed_topic_names, first.subscribed_topic_regex) == (["t"], "u.*")
    assert (second.instance_id, second.rack_id, second.subscribed_topic_regex) == (None, None, None)
    (has,) = first.assignment.topic_partitions
    assert (has.topic_name, has.partitions) == ("t", [0, 1])
    assert isinstance(has.topic_id, UUID)
    assert [len(one.target_assignment.topic_partitions[0].partitions) for one in group.members] == [1, 1]
    if version:
        assert first.member_type == 1


async def test_endless_lists_are_refused(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.protocols.kafka.groups.consumer.OFFSETS_PER_REQUEST_MAX", 1)
    monkeypatch.setattr("logcluster.protocols.kafka.groups.consumer.GROUPS_PER_REQUEST_MAX", 1)
    a = Member(world, "a")
    await a.join("t")
    assert (await a.send(topic_partitions=a.owned("t-0 t-1"))).error_code == InvalidRequest.code
    answer = await ask(CONSUMER_GROUP_DESCRIBE, world.served, 1, group_ids=["g", "g"])
    assert [group.error_code for group in answer.groups] == [InvalidRequest.code] * 2
