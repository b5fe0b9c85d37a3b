"""Members of a classic group come together: who is waited for, what they agree on, and who is refused."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.classic_bench import DELAY_MS, REBALANCE_MS, SESSION_MS, ClassicBench, subscription

from logcluster.core.coordinators.groups.classic_joining import PROMISE_MS
from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.model.errors import (
    GroupMaxSizeReached,
    InconsistentGroupProtocol,
    InvalidGroupId,
    InvalidRequest,
    InvalidSessionTimeout,
    MemberIdRequired,
    UnknownMemberId,
)
from logcluster.model.limits import CLASSIC_METADATA_BYTES_MAX, REBALANCE_TIMEOUT_MS_MAX


@pytest.fixture
def bench():
    return ClassicBench()


def test_members_that_start_together_come_together(bench):
    for name in "abc":
        assert bench.enter(name) is None
        bench.let_time_pass(DELAY_MS - 1)
    assert bench.outcome("a") is None
    assert bench.group.value is None, "nothing is recorded before the end of the round"
    bench.let_time_pass(1)
    first, second = bench.outcome("a"), bench.outcome("b")
    assert (first.generation, first.protocol_type, first.protocol) == (1, "consumer", "range")
    assert first.leader_id == second.leader_id == first.member_id == bench.ids["a"]
    assert [member.member_id for member in first.members] == [bench.ids[name] for name in "abc"]
    assert {member.metadata for member in first.members} == {subscription("t")}
    assert second.members == ()


def test_whoever_waits_is_woken_at_the_end(bench):
    bench.enter("a")
    bench.enter("b")
    bench.let_time_pass(DELAY_MS)
    assert set(bench.wake) == {bench.ids["a"], bench.ids["b"]}


def test_a_newcomer_is_told_its_member_id_first(bench):
    answer = bench.enter("a", must_know_member_id=True)
    assert isinstance(answer, MemberIdRequired)
    assert answer.facts["member_id"] == bench.ids["a"]
    assert bench.group.rounds.round is None
    assert not bench.group.is_at_rest(), "the promise is remembered"
    assert bench.enter("a", must_know_member_id=True) is None
    bench.let_time_pass(DELAY_MS)
    assert bench.outcome("a").member_id == bench.ids["a"]


def test_a_promised_member_is_waited_for_but_not_for_long(bench):
    bench.gather("a")
    bench.enter("b", must_know_member_id=True)
    bench.enter("c")
    bench.enter("a")
    bench.let_time_pass(PROMISE_MS - 1)
    assert bench.outcome("a") is None
    bench.let_time_pass(1)
    assert bench.outcome("a").generation == 2
    with pytest.raises(UnknownMemberId):
        bench.enter("b")


def test_promises_that_nobody_takes_up_leave_nothing_behind(bench):
    bench.enter("a", must_know_member_id=True)
    bench.let_time_pass(PROMISE_MS)
    assert bench.group.is_at_rest()
    assert bench.group.next_deadline_ms() is None


def test_an_unknown_member_id_is_refused(bench):
    bench.ids["ghost"] = "ghost"
    with pytest.raises(UnknownMemberId):
        bench.enter("ghost")


def test_a_newcomer_brings_all_together_again_at_once(bench):
    bench.gather("a", "b")
    assert bench.enter("c") is None
    assert bench.enter("a") is None
    bench.let_time_pass(SESSION_MS - 1)
    assert bench.outcome("c") is None, "b has time"
    bench.stay("b")
    assert bench.enter("b") is None
    bench.let_time_pass(0)
    assert bench.outcome("c").generation == 2
    assert bench.generation.leader_id == bench.ids["a"], "who leads goes on leading"


def test_who_does_not_join_again_in_time_is_evicted(bench):
    bench.gather("a", "b", "c")
    bench.enter("a")
    for _ in range(REBALANCE_MS // SESSION_MS * 2):
        assert bench.outcome("a") is None
        bench.stay("b")  # it lives, and does not join
        bench.let_time_pass(SESSION_MS // 2)
    assert bench.outcome("a").generation == 2
    assert sorted(bench.group.classic_members) == [bench.ids["a"]]
    assert len(bench.events("evicted")) == 2
    assert "sent no heartbeat" in bench.events("evicted")[0]
    assert "did not rejoin" in bench.events("evicted")[1]


def test_a_leader_that_does_not_come_is_replaced(bench):
    bench.gather("a", "b")
    bench.enter("b", metadata=subscription("u"))
    bench.let_time_pass(SESSION_MS)
    assert bench.outcome("b").leader_id == bench.ids["b"]


def test_a_member_may_mean_for_ever_and_is_given_the_longest_time(bench):
    bench.gather("a", rebalance_timeout_ms=2**31 - 1)
    assert bench.group.classic_members[bench.ids["a"]].rebalance_timeout_ms == REBALANCE_TIMEOUT_MS_MAX


# -- joining while nothing has changed ---------------------------------------------------------------------------------


def test_a_follower_that_says_nothing_new_hears_of_the_present_generation(bench):
    bench.gather("a", "b")
    answer = bench.enter("b")
    assert (answer.generation, answer.members) == (1, ())
    assert bench.stay("a") is None


def test_a_follower_with_another_subscription_begins_a_round(bench):
    bench.gather("a", "b")
    assert bench.enter("b", metadata=subscription("t", "u"), reason="more to read") is None
    assert bench.stay("a") is not None
    bench.enter("a")
    bench.let_time_pass(0)
    bench.outcome("a")
    bench.outcome("b")
    bench.assign("a", "b")
    assert bench.events("rebalanced")[-1] == f"member {bench.ids['b']} joined again: more to read"


def test_the_leader_begins_a_round_whenever_it_joins(bench):
    bench.gather("a", "b")
    assert bench.enter("a") is None
    assert bench.stay("b") is not None


def test_a_leader_whose_answer_was_lost_gets_it_again(bench):
    bench.enter("a")
    bench.enter("b")
    bench.let_time_pass(DELAY_MS)
    answer = bench.enter("a")
    assert (answer.generation, len(answer.members)) == (1, 2)


def test_who_joins_twice_is_there_once(bench):
    bench.enter("a")
    first = bench.asked["a"]
    bench.enter("a")
    second, bench.asked["a"] = bench.asked["a"], first
    bench.withdraw("a")  # The older connection ends.
    bench.asked["a"] = second
    bench.let_time_pass(DELAY_MS)
    assert len(bench.outcome("a").members) == 1


# -- connections that break --------------------------------------------------------------------------------------------


def test_a_newcomer_whose_connection_breaks_holds_up_nobody(bench):
    bench.enter("a")
    bench.enter("b")
    bench.withdraw("a")
    bench.let_time_pass(DELAY_MS)
    assert [member.member_id for member in bench.outcome("b").members] == [bench.ids["b"]]
    with pytest.raises(UnknownMemberId):
        bench.outcome("a")


def test_a_round_without_anybody_leaves_nothing_behind(bench):
    bench.enter("a")
    bench.withdraw("a")
    bench.let_time_pass(REBALANCE_MS)
    assert bench.group.is_at_rest()
    assert (bench.group.value, bench.store) == (None, {})


def test_a_member_whose_connection_breaks_has_its_session_left(bench):
    bench.gather("a", "b")
    bench.enter("b", metadata=subscription("u"))
    bench.enter("a")
    bench.withdraw("a")
    bench.withdraw("b")
    bench.let_time_pass(SESSION_MS - 1)
    assert len(bench.group.classic_members) == 2
    bench.let_time_pass(1)
    assert bench.group.state == "empty"


# -- protocols ---------------------------------------------------------------------------------------------------------


def test_the_protocol_is_one_that_all_speak_and_most_prefer(bench):
    bench.enter("a", "one", "two", "three")
    bench.enter("b", "two", "three")
    bench.enter("c", "three", "two")
    bench.enter("d", "three", "two")
    bench.let_time_pass(DELAY_MS)
    assert bench.outcome("a").protocol == "two", "of two with two votes, the leader's"
    bench.enter("e", "one", "three", "two")
    for name, offered in {"a": "one two three", "b": "two three", "c": "three two", "d": "three two"}.items():
        bench.enter(name, *offered.split())
    bench.let_time_pass(0)
    assert bench.outcome("a").protocol == "three"


@pytest.mark.parametrize(
    "fields",
    [
        {"protocols": (("other", b""),)},
        {"protocol_type": "connect"},
        {"protocols": ()},
        {"protocol_type": ""},
    ],
)
def test_whoever_speaks_nothing_that_the_others_speak_is_refused(bench, fields):
    for _ in range(2):  # while they come together, and after it
        request = replace(bench.request("b"), member_id="new", **fields)
        bench.enter("a")
        with pytest.raises(InconsistentGroupProtocol):
            bench.coordinator.join(bench.group, request, bench.now_ms, bench.wall_ms, is_newcomer=True)
        bench.let_time_pass(DELAY_MS)


def test_an_only_member_may_change_everything(bench):
    bench.gather("a")
    bench.ids.clear()
    bench.let_time_pass(SESSION_MS)
    bench.enter("b", "other", protocol_type="connect")
    bench.let_time_pass(DELAY_MS)
    assert (bench.outcome("b").generation, bench.outcome("b").protocol_type) == (3, "connect")


# -- what is refused ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("session_timeout_ms", [0, 999, 300_001, -1])
def test_session_timeouts_have_bounds(bench, session_timeout_ms):
    with pytest.raises(InvalidSessionTimeout):
        bench.enter("a", session_timeout_ms=session_timeout_ms)


@pytest.mark.parametrize("instance_id", ["", "i" * 256])
def test_instance_ids_have_bounds(bench, instance_id):
    with pytest.raises(InvalidRequest):
        bench.enter("a", instance_id=instance_id)


def test_a_group_has_only_so_many_members():
    bench = ClassicBench(GroupSettings(members_max=2))
    bench.enter("a")
    bench.enter("b", must_know_member_id=True)
    with pytest.raises(GroupMaxSizeReached):
        bench.enter("c", must_know_member_id=True)
    bench.enter("b")
    with pytest.raises(GroupMaxSizeReached):
        bench.enter("c")
    bench.enter("a")


def test_members_that_say_more_than_can_be_recorded_are_refused(bench):
    bench.enter("a", metadata=bytes(CLASSIC_METADATA_BYTES_MAX // 2))
    with pytest.raises(GroupMaxSizeReached):
        bench.enter("b", metadata=bytes(CLASSIC_METADATA_BYTES_MAX // 2))
    with pytest.raises(GroupMaxSizeReached):
        bench.enter("b", "range", *(f"{number:0100}" for number in range(CLASSIC_METADATA_BYTES_MAX // 200)))


def test_a_new_group_needs_a_name_that_is_allowed():
    bench = ClassicBench()
    bench.group.name = "a\nb"
    with pytest.raises(InvalidGroupId):
        bench.enter("a")
