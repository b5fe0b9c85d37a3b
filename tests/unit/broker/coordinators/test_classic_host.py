"""Members of classic groups at the host: they wait for one another, and nobody waits for those who are gone."""

from __future__ import annotations

import pytest
from support.broker.classic_broker import GROUPS_ID, SESSION_MS, scene
from support.broker.coordinator_bench import in_virtual_time

from logcluster.core.coordinators.groups.records import OffsetRecord, OffsetValue
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import (
    MemberIdRequired,
    NotCoordinator,
    RebalanceInProgress,
    UnknownMemberId,
)
from logcluster.model.ids import TopicIdPartition


@in_virtual_time
async def test_members_wait_for_one_another_and_for_the_assignment() -> None:
    async with scene() as played:
        first, second = await played.gather("a", "b")
        assert (first.generation, first.leader_id, len(first.members)) == (1, first.member_id, 2)
        assert first.member_id.startswith("a-") and second.leader_id == first.member_id
        follower = played.sync(second)
        await played.follow_up()
        assert not follower.done()
        leader = played.sync(first, a=b"1", b=b"2")
        await played.follow_up()
        assert (leader.result().assignment, follower.result().assignment) == (b"1", b"2")


@in_virtual_time
async def test_nobody_hears_of_a_generation_that_is_not_committed() -> None:
    async with scene() as played:
        joining = played.join("a")
        await played.broker.pass_time(1_000)
        assert not joining.done()
        await played.follow_up()
        assert joining.result().generation == 1


@in_virtual_time
async def test_a_newcomer_joins_with_the_member_id_that_it_is_told() -> None:
    async with scene() as played:
        asking = played.join("a", must_know_member_id=True)
        await played.follow_up()
        with pytest.raises(MemberIdRequired) as refusal:
            asking.result()
        joining = played.join("a", refusal.value.facts["member_id"], must_know_member_id=True)
        await played.follow_up()
        assert joining.result().member_id == refusal.value.facts["member_id"]


@in_virtual_time
async def test_a_newcomer_whose_connection_breaks_is_not_waited_for() -> None:
    async with scene() as played:
        joining = [played.join("a"), played.join("b")]
        await played.broker.pass_time(50)
        joining[0].cancel()
        await played.follow_up()
        assert len(joining[1].result().members) == 1


@in_virtual_time
async def test_a_member_whose_connection_breaks_while_it_waits_has_its_session_left() -> None:
    async with scene() as played:
        first, second = await played.gather("a", "b")
        waiting = played.sync(second)
        for _ in range(3):
            await played.stay(first, SESSION_MS // 2)
        assert not waiting.done(), "the connection is its sign of life"
        waiting.cancel()
        await played.stay(first, SESSION_MS // 2)
        with pytest.raises(RebalanceInProgress):
            for _ in range(2):
                await played.stay(first, SESSION_MS // 2)
        asking = played.sync(second)
        await played.follow_up()
        with pytest.raises(UnknownMemberId):
            asking.result()


@in_virtual_time
async def test_whoever_waits_looks_for_the_next_coordinator_when_a_leadership_ends() -> None:
    async with scene() as played:
        _, second = await played.gather("a", "b")
        syncing = played.sync(second)
        await played.follow_up()
        joining = played.join("c")
        await played.follow_up()
        with pytest.raises(RebalanceInProgress):
            syncing.result()
        assert not joining.done()
        played.roles.lead(2)
        await played.follow_up()
        with pytest.raises(NotCoordinator):
            joining.result()


@in_virtual_time
async def test_a_round_is_told_when_everything_before_it_is_committed() -> None:
    async with scene() as played:
        _, second = await played.gather("a", "b")
        syncing = played.sync(second)
        await played.follow_up()
        value = OffsetValue(offset=1, leader_epoch=None, metadata="", commit_time_ms=0, topic="t")
        record = OffsetRecord(group="g", partition=TopicIdPartition(GROUPS_ID, 0), value=value)
        played.runtime.post("g", lambda *_: Result(records=(record,), response=None))
        joining = played.join("c", timeout_ms=50)
        await played.broker.pass_time(500)
        assert joining.exception() is not None
        assert not syncing.done(), "that there is a round is not to be told before the record is committed"
        await played.follow_up()
        with pytest.raises(RebalanceInProgress):
            syncing.result()


@in_virtual_time
async def test_a_heartbeat_tells_a_member_to_join_again() -> None:
    async with scene() as played:
        (first,) = await played.gather("a")
        await played.stay(first, 100)
        joining = played.join("b")
        await played.follow_up()
        with pytest.raises(RebalanceInProgress):
            await played.stay(first, 100)
        joining.cancel()
