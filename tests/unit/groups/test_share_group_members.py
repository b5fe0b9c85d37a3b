"""Members of share groups: who is there, and which partitions each is told of."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.core.coordinators.groups.share_groups import ShareGroups, ShareHeartbeat, ShareHeartbeatResult
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import (
    FencedMemberEpoch,
    GroupMaxSizeReached,
    InvalidRequest,
    LogClusterError,
    UnknownMemberId,
)
from logcluster.model.ids import TopicId

JOBS, MAILS = TopicId(b"J" * 16), TopicId(b"M" * 16)


class Group:
    """A coordinator of share groups, and the topics that it knows."""

    def __init__(self) -> None:
        self.groups = ShareGroups(session_timeout_ms=1_000, members_max=2, pool=Pool("groups", 1 << 20))
        self.sizes = {"jobs": (JOBS, 2)}
        self.now_ms = 0

    def size(self, name: str) -> tuple[TopicId, int] | None:
        return self.sizes.get(name)

    def beat(self, member_id: str, epoch: int, *topics: str) -> ShareHeartbeatResult:
        known: Any = self
        request = ShareHeartbeat("g", member_id, epoch, topics or None)
        return self.groups.heartbeat(request, known, self.now_ms)

    def assigned(self, result: ShareHeartbeatResult) -> dict[TopicId, int] | None:
        return None if result.assignment is None else {one.topic_id: one.partition_count for one in result.assignment}

    @property
    def members(self) -> list[str]:
        return [member.member_id for member in self.groups.members("g", self.now_ms)]


def test_every_member_may_take_from_every_partition() -> None:
    group = Group()
    for member_id in ("a", "b"):
        joined = group.beat(member_id, 0, "jobs", "mails")
        assert (joined.member_epoch, group.assigned(joined)) == (1, {JOBS: 2})
        assert group.beat(member_id, 1) == (1, None)
    assert group.members == ["a", "b"]


def test_a_member_is_told_of_new_partitions_until_it_knows_them() -> None:
    group = Group()
    group.beat("a", 0, "jobs", "mails")
    group.sizes = {"jobs": (JOBS, 3), "mails": (MAILS, 1)}
    for _ in range(2):  # the first answer may be lost
        told = group.beat("a", 1)
        assert (told.member_epoch, group.assigned(told)) == (2, {JOBS: 3, MAILS: 1})
    assert group.beat("a", 2) == (2, None)
    assert group.assigned(group.beat("a", 2, "mails")) == {MAILS: 1}


def test_who_says_nothing_for_too_long_is_gone() -> None:
    group = Group()
    group.beat("a", 0, "jobs")
    group.now_ms = 600
    group.beat("b", 0, "jobs")
    group.now_ms = 1_000
    assert group.members == ["b"]
    with pytest.raises(UnknownMemberId):
        group.beat("a", 1)
    group.now_ms = 1_600
    assert group.groups.groups(group.now_ms) == []


def test_a_heartbeat_keeps_a_member() -> None:
    group = Group()
    group.beat("a", 0, "jobs")
    group.now_ms = 900
    group.beat("a", 1)
    group.now_ms = 1_800
    assert group.members == ["a"]


def test_leaving_twice_is_leaving() -> None:
    group = Group()
    group.beat("a", 0, "jobs")
    assert group.beat("a", -1) == group.beat("a", -1) == (-1, None)
    assert group.members == []


def test_what_another_broker_coordinates_is_forgotten() -> None:
    group = Group()
    group.beat("a", 0, "jobs")
    group.groups.forget(["g", "other"])
    assert group.members == []
    with pytest.raises(UnknownMemberId):
        group.beat("a", 1)
    assert group.beat("a", 0, "jobs").member_epoch == 1


@pytest.mark.parametrize(
    ("member_id", "epoch", "topics", "error"),
    [
        ("", 0, ["jobs"], InvalidRequest),
        ("x" * 65, 0, ["jobs"], InvalidRequest),
        ("c", -2, ["jobs"], InvalidRequest),
        ("c", 0, [], InvalidRequest),
        ("a", 0, [], InvalidRequest),
        ("c", 0, [f"t{number}" for number in range(1_001)], InvalidRequest),
        ("c", 0, ["jobs"], GroupMaxSizeReached),
        ("c", 1, [], UnknownMemberId),
        ("a", 2, [], FencedMemberEpoch),
    ],
)
def test_who_cannot_be_a_member_is_told_why_and_changes_nothing(
    member_id: str, epoch: int, topics: list[str], error: type[LogClusterError]
) -> None:
    group = Group()
    group.beat("a", 0, "jobs")
    if error is GroupMaxSizeReached:
        group.beat("b", 0, "jobs")
    before = group.members
    with pytest.raises(error):
        group.beat(member_id, epoch, *topics)
    assert group.members == before
