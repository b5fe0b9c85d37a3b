"""What Kafka's tools see of groups of either kind, and that they can delete them."""

from __future__ import annotations

from typing import Any

import pytest
from kafka.protocol.consumer.metadata import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from kafka_groups import Groups
from kafka_messages import ask
from support.core.classic_bench import assignment, subscription

from logcluster.broker.requests.access import Access, Operation
from logcluster.client.admin.group_descriptions import group_facts
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    GroupIdNotFound,
    InvalidRequest,
    LogClusterError,
    NonEmptyGroup,
    RequestTimedOut,
)
from logcluster.protocols.kafka.groups.admin import DELETE_GROUPS, DESCRIBE_GROUPS, LIST_GROUPS, GroupAdminRequests
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb


class Shares:
    """Share groups, and whether somebody takes records for them."""

    def __init__(self) -> None:
        self.groups: dict[str, bool] = {}
        self.failure: LogClusterError | None = None

    async def list_groups(self, _caller: object, *, timeout_ms: int) -> dict[str, bool]:
        assert timeout_ms > 0
        if self.failure is not None:
            raise self.failure
        return self.groups

    async def delete(self, _caller: object, group: str, *, timeout_ms: int) -> None:
        assert timeout_ms > 0
        if self.groups.pop(group, None) is None:
            raise GroupIdNotFound(group=group)


class World:
    """Three groups: `old` has members that agree among themselves, `new` has others, `idle` has offsets alone."""

    def __init__(self) -> None:
        self.groups = Groups(t=4, u=1)
        self.shares = Shares()
        shares: Any = self.shares
        self.served = GroupAdminRequests(self.groups.requests, shares).served()
        self.groups.group("old").gather("a", "b")
        self.groups.group("new").join("m", "t", regex="u", instance_id="i", client_id="shop", client_host="10.0.0.7")
        self.groups.group("idle").commit(None, "t-0", 5)

    async def listed(self, version: int, **fields: Any) -> list[tuple[str, ...]]:
        answer = await ask(LIST_GROUPS, self.served, version, **fields)
        names = ("group_id", "protocol_type", "group_state", "group_type")[: {4: 3, 5: 4}.get(version, 2)]
        return [tuple(getattr(group, name) for name in names) for group in answer.groups]

    async def described(self, version: int, *groups: str, **fields: Any) -> list[Any]:
        answer = await ask(DESCRIBE_GROUPS, self.served, version, groups=list(groups), **fields)
        assert [group.group_id for group in answer.groups] == list(groups)
        return list(answer.groups)


@pytest.fixture
def world() -> World:
    return World()


@pytest.mark.parametrize("version", range(6))
async def test_groups_of_every_kind_are_listed(world: World, version: int) -> None:
    whole = [
        ("old", "consumer", "Stable", "classic"),
        ("new", "consumer", "Stable", "consumer"),
        ("idle", "consumer", "Empty", "consumer"),
    ]
    assert await world.listed(version) == [group[: {4: 3, 5: 4}.get(version, 2)] for group in whole]


async def test_groups_are_listed_by_state_and_kind(world: World) -> None:
    async def names(**fields: Any) -> list[str]:
        return [group[0] for group in await world.listed(5, **fields)]

    assert await names(states_filter=["empty", "Dead"]) == ["idle"]
    assert await names(types_filter=["Classic"]) == ["old"]
    assert await names(states_filter=["Stable"], types_filter=["consumer"]) == ["new"]
    world.groups.group("old").enter("c")
    assert await names(states_filter=["PreparingRebalance"]) == ["old"]


async def test_a_list_that_lacks_groups_is_asked_for_again(world: World) -> None:
    world.groups.loading = [3]
    assert (await ask(LIST_GROUPS, world.served, 5)).error_code == CoordinatorLoadInProgress.code


@pytest.mark.parametrize("version", range(7))
async def test_classic_members_are_shown_with_what_they_said(world: World, version: int) -> None:
    (group,) = await world.described(version, "old")
    assert (group.error_code, group.group_state, group.protocol_type, group.protocol_data) == (
        0,
        "Stable",
        "consumer",
        "range",
    )
    assert sorted((one.client_id, one.member_metadata, one.member_assignment) for one in group.members) == [
        ("a", subscription("t"), assignment("t-0")),
        ("b", subscription("t"), assignment("t-1")),
    ]


class WithoutU(Access):
    """Hides the topic `u`."""

    def may(self, caller: Caller, operation: Operation, name: str = "") -> bool:
        return name != "u"


async def test_classic_members_are_shown_without_hidden_topics(world: World) -> None:
    world.groups.group("both").gather("c", metadata=subscription("t", "u"))
    world.groups.requests._access = WithoutU()
    (group,) = await world.described(5, "both")
    assert ConsumerProtocolSubscription.decode(group.members[0].member_metadata).topics == ["t"]
    assert group.members[0].member_assignment[2:] == assignment("t-0")[2:], "the same, but for its version"
    answer = await world.groups.service.DescribeGroups(pb.DescribeGroupsRequest(groups=["both"]), world.groups.context)
    facts = group_facts(answer.groups[0])
    assert (facts.members[0].topics, facts.hidden_topic_count) == (("t",), 1)


async def test_our_own_tools_see_what_classic_members_read(world: World) -> None:
    world.groups.group("workers").gather("w", protocol_type="connect", metadata=b"\x01url")
    names = ["old", "workers"]
    answer = await world.groups.service.DescribeGroups(pb.DescribeGroupsRequest(groups=names), world.groups.context)
    old, workers = map(group_facts, answer.groups)
    assert (old.kind, old.protocol_type, old.assignor) == ("classic", "consumer", "range")
    assert [(one.client_id, one.topics, one.assignment, one.protocol_assignment) for one in old.members] == [
        ("a", ("t",), (("t", 0),), b""),
        ("b", ("t",), (("t", 1),), b""),
    ]
    # What is no consumer's is shown as it is.
    (worker,) = workers.members
    assert (workers.protocol_type, worker.topics, worker.assignment) == ("connect", (), ())
    assert (worker.protocol_metadata, worker.protocol_assignment) == (b"\x01url", assignment("t-0"))


async def test_tools_that_know_only_classic_groups_see_what_members_of_others_read(world: World) -> None:
    (group,) = await world.described(5, "new")
    (member,) = group.members
    assert (group.group_state, group.protocol_type, group.protocol_data) == ("Stable", "consumer", "uniform")
    assert (member.member_id, member.group_instance_id, member.client_id, member.client_host) == (
        "m",
        "i",
        "shop",
        "10.0.0.7",
    )
    assert ConsumerProtocolSubscription.decode(member.member_metadata).topics == ["t", "u"]
    read = ConsumerProtocolAssignment.decode(member.member_assignment).assigned_partitions
    assert {part.topic: part.partitions for part in read} == {"t": [0, 1, 2, 3], "u": [0]}
    world.groups.group("new").join("n", "t")
    (group,) = await world.described(5, "new")
    assert group.group_state == "PreparingRebalance"


@pytest.mark.parametrize("version", [0, 5, 6])
async def test_a_group_that_is_not_there_is_dead(world: World, version: int) -> None:
    idle, missing = await world.described(version, "idle", "none")
    assert (idle.error_code, idle.group_state, idle.members) == (0, "Empty", [])
    assert (missing.error_code, missing.group_state) == (GroupIdNotFound.code if version >= 6 else 0, "Dead")


async def test_rights_are_told_where_they_are_asked_for(world: World) -> None:
    (group,) = await world.described(5, "old", include_authorized_operations=True)
    assert {int(operation) for operation in group.authorized_operations} == {3, 6, 8, 10, 11}
    (group,) = await world.described(5, "old")
    assert group.authorized_operations is None


@pytest.mark.parametrize("version", range(4))
async def test_groups_without_members_are_deleted(world: World, version: int) -> None:
    world.groups.group("old").go("a", "b")
    answer = await ask(DELETE_GROUPS, world.served, version, groups_names=["idle", "new", "old", "none"])
    assert {one.group_id: one.error_code for one in answer.results} == {
        "idle": 0,
        "new": NonEmptyGroup.code,
        "old": 0,
        "none": GroupIdNotFound.code,
    }
    assert [group for group, _ in await world.listed(0)] == ["new"]


async def test_errors_that_pass_have_clients_ask_again(world: World) -> None:
    world.groups.error = RequestTimedOut("slow")
    (group,) = await world.described(6, "old")
    assert group.error_code == CoordinatorNotAvailable.code
    world.groups.error = RequestTimedOut("slow")
    answer = await ask(DELETE_GROUPS, world.served, 3, groups_names=["idle"])
    assert [(one.error_code, one.error_message) for one in answer.results] == [(CoordinatorNotAvailable.code, "slow")]


async def test_endless_lists_are_refused(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.protocols.kafka.groups.admin.GROUPS_PER_REQUEST_MAX", 1)
    assert [group.error_code for group in await world.described(6, "old", "new")] == [InvalidRequest.code] * 2
    answer = await ask(DELETE_GROUPS, world.served, 2, groups_names=["idle", "idle"])
    assert [one.error_code for one in answer.results] == [InvalidRequest.code] * 2


async def test_share_groups_are_listed_and_deleted_like_others(world: World) -> None:
    world.shares.groups = {"workers": True, "ours": False}
    assert await world.listed(5, types_filter=["share"]) == [
        ("workers", "share", "Stable", "share"),
        ("ours", "share", "Empty", "share"),
    ]
    assert [group[0] for group in await world.listed(5, states_filter=["stable"])] == ["old", "new", "workers"]
    assert [group[0] for group in await world.listed(5, types_filter=["classic"])] == ["old"]
    answer = await ask(DELETE_GROUPS, world.served, 2, groups_names=["workers", "idle", "nowhere"])
    assert [result.error_code for result in answer.results] == [0, 0, GroupIdNotFound.code]
    assert world.shares.groups == {"ours": False}


async def test_a_broker_that_is_silent_hides_no_other_groups(world: World) -> None:
    world.shares.failure = RequestTimedOut()
    answer = await ask(LIST_GROUPS, world.served, 5)
    assert answer.error_code == CoordinatorLoadInProgress.code
    assert len(answer.groups) == 3
