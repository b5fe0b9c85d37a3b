"""Members of a classic group between two rounds: the assignment, heartbeats, leaving, and another coordinator."""

from __future__ import annotations

import pytest
from support.core.classic_bench import DELAY_MS, REBALANCE_MS, SESSION_MS, ClassicBench, assignment, subscription

from logcluster.core.coordinators.groups.classic_requests import LeavingMember
from logcluster.model.errors import (
    FencedInstanceId,
    GroupIdNotFound,
    IllegalGeneration,
    InconsistentGroupProtocol,
    NonEmptyGroup,
    RebalanceInProgress,
    UnknownMemberId,
)


@pytest.fixture
def bench():
    bench = ClassicBench()
    bench.gather("a", "b", "c")
    return bench


def joined(*names: str) -> ClassicBench:
    """A group whose members have joined, and have no assignment yet."""
    bench = ClassicBench()
    for name in names:
        bench.enter(name)
    bench.let_time_pass(DELAY_MS)
    for name in names:
        bench.outcome(name)
    return bench


# -- the assignment ----------------------------------------------------------------------------------------------------


def test_everybody_waits_for_the_leader_and_gets_its_part():
    bench = joined("a", "b", "c")
    assert bench.sync("b", assignments={"b": b"mine"}) is None, "who does not lead assigns nothing"
    answer = bench.sync("a", assignments={"a": b"1", "b": b"2"})
    assert (answer.assignment, answer.protocol_type, answer.protocol) == (b"1", "consumer", "range")
    assert bench.wake == (bench.ids["b"],)
    assert [bench.sync(name).assignment for name in "abc"] == [b"1", b"2", b""]


def test_an_assignment_is_made_once(bench):
    bench.sync("a", assignments={"b": b"another"})
    assert bench.sync("b").assignment == assignment("t-1")


def test_the_assignment_of_the_last_generation_does_not_count(bench):
    for name in "abc":
        bench.enter(name)
    bench.let_time_pass(0)
    bench.outcome("b")
    assert bench.sync("b") is None


def test_a_member_with_another_generation_or_protocol_gets_nothing(bench):
    for generation in (0, 2, -1):
        with pytest.raises(IllegalGeneration):
            bench.sync("a", generation=generation)
    for fields in ({"protocol": "sticky"}, {"protocol_type": "connect"}):
        with pytest.raises(InconsistentGroupProtocol):
            bench.sync("a", **fields)
    assert bench.sync("a", protocol="range", protocol_type="consumer").assignment


def test_who_waits_for_an_assignment_lives_until_its_connection_breaks():
    bench = joined("a", "b")
    bench.sync("b")
    for _ in range(4):
        bench.stay("a")
        bench.let_time_pass(SESSION_MS - 1)
    assert bench.ids["b"] in bench.group.classic_members
    bench.withdraw("b")
    bench.stay("a")
    bench.let_time_pass(SESSION_MS)
    assert bench.ids["b"] not in bench.group.classic_members


def test_who_never_asks_for_its_assignment_is_evicted():
    bench = joined("a", "b")
    bench.assign("a")
    for _ in range(REBALANCE_MS * 2 // SESSION_MS):
        for name in "ab":
            bench.stay(name)
        bench.let_time_pass(SESSION_MS // 2)
    assert sorted(bench.group.classic_members) == [bench.ids["a"]]
    assert "did not request its assignment" in bench.events("evicted")[0]
    assert isinstance(bench.stay("a"), RebalanceInProgress)


def test_a_round_ends_the_waiting_for_an_assignment():
    bench = joined("a", "b")
    bench.sync("b")
    bench.enter("c")
    assert bench.ids["b"] in bench.wake
    with pytest.raises(RebalanceInProgress):
        bench.sync("b")
    with pytest.raises(RebalanceInProgress):
        bench.sync("a", assignments={"a": b"1"})
    bench.let_time_pass(SESSION_MS)
    assert bench.ids["b"] not in bench.group.classic_members, "its session goes on"


# -- heartbeats --------------------------------------------------------------------------------------------------------


def test_a_member_that_is_silent_is_evicted_and_the_others_hear_of_it(bench):
    bench.let_time_pass(SESSION_MS - 1)
    assert [bench.stay(name) for name in "ab"] == [None, None]
    bench.let_time_pass(1)
    assert isinstance(bench.stay("a"), RebalanceInProgress)
    with pytest.raises(UnknownMemberId):
        bench.stay("c")
    assert bench.events("evicted") == [
        f"member {bench.ids['c']} sent no heartbeat within its session timeout of {SESSION_MS} ms"
    ]


def test_heartbeats_keep_a_member_that_is_slow_to_join_again(bench):
    bench.enter("a")
    for _ in range(4):
        bench.let_time_pass(SESSION_MS - 1)
        assert isinstance(bench.stay("b"), RebalanceInProgress)
    assert bench.ids["b"] in bench.group.classic_members
    bench.stay("a")  # Held up on its way; who waits has no session.
    bench.let_time_pass(SESSION_MS - 1)
    assert bench.ids["a"] in bench.group.rounds.joined


def test_a_heartbeat_of_another_generation_is_refused(bench):
    with pytest.raises(IllegalGeneration):
        bench.stay("a", 2)
    bench.enter("d")
    with pytest.raises(IllegalGeneration):
        bench.stay("d", 1)


def test_a_heartbeat_to_a_group_that_does_not_exist_is_one_of_nobody():
    bench = ClassicBench()
    bench.ids["a"] = "a"
    with pytest.raises(UnknownMemberId):
        bench.stay("a", 1)


# -- leaving -----------------------------------------------------------------------------------------------------------


def test_who_leaves_is_gone_and_the_others_come_together_again(bench):
    assert bench.go("c", reason="the consumer is being closed") == (None,)
    assert isinstance(bench.stay("a"), RebalanceInProgress)
    assert bench.events("left") == [f"member {bench.ids['c']} left: the consumer is being closed"]
    for name in "ab":
        bench.enter(name)
    bench.let_time_pass(0)
    for name in "ab":
        bench.outcome(name)
    bench.assign("a", "b")
    assert bench.events("rebalanced")[-1] == bench.events("left")[0]


def test_the_last_one_leaves_an_empty_group_that_keeps_its_offsets(bench):
    bench.commit(bench.ids["a"], "t-0", 5, 1)
    assert bench.go("a", "b", "c") == (None, None, None)
    assert (bench.group.state, bench.group.kind) == ("empty", "classic")
    assert bench.group.is_at_rest()
    assert bench.fetch("t-0") == {"t-0": 5}
    assert bench.group.value.empty_since_ms == bench.wall_ms


def test_errors_of_leaving_are_each_members_own(bench):
    members = [LeavingMember(member_id=member_id) for member_id in (bench.ids["a"], "ghost", "", bench.ids["a"])]
    errors = bench.go_as(*members, LeavingMember(member_id="", instance_id="i"))
    assert [type(error) for error in errors] == [type(None), *[UnknownMemberId] * 4]


def test_who_has_only_joined_can_leave_too(bench):
    bench.enter("d")
    bench.enter("e", must_know_member_id=True)
    assert bench.go("d", "e") == (None, None)
    assert bench.ids["d"] in bench.wake
    for name in "abc":
        bench.enter(name)
    bench.let_time_pass(0)
    assert len(bench.outcome("a").members) == 3


# -- static members ----------------------------------------------------------------------------------------------------


@pytest.fixture
def static():
    bench = ClassicBench()
    bench.enter("a", instance_id="i")
    bench.enter("b", instance_id="j", metadata=subscription("t", owned=b"t-7"))
    bench.let_time_pass(DELAY_MS)
    for name in "ab":
        bench.outcome(name)
    bench.assign("a", "b")
    return bench


def test_a_static_member_that_comes_back_has_its_assignment_and_nobody_notices(static):
    old_id = static.ids.pop("b")
    answer = static.enter("b", instance_id="j")
    assert (answer.generation, answer.leader_id) == (1, static.ids["a"])
    assert static.ids["b"] != old_id
    assert static.sync("b", instance_id="j").assignment == assignment("t-1")
    assert static.stay("a") is None
    assert static.events("replaced") == [f"member {static.ids['b']} replaced member {old_id}"]
    static.ids["old"] = old_id
    with pytest.raises(FencedInstanceId):
        static.stay("old", 1, instance_id="j")
    with pytest.raises(FencedInstanceId):
        static.sync("old", generation=1, instance_id="j")
    with pytest.raises(FencedInstanceId):
        static.enter("old", instance_id="j")
    with pytest.raises(UnknownMemberId):
        static.stay("old", 1)


@pytest.mark.parametrize("can_skip", [True, False])
def test_a_leader_that_comes_back_leads_without_assigning(static, can_skip):
    old_id = static.ids.pop("a")
    answer = static.enter("a", instance_id="i", can_skip_assignment=can_skip)
    if can_skip:
        assert (answer.leader_id, answer.skips_assignment, len(answer.members)) == (static.ids["a"], True, 2)
    else:
        assert (answer.leader_id, answer.skips_assignment, answer.members) == (old_id, False, ())
    assert static.sync("a", instance_id="i").assignment == assignment("t-0")
    assert static.stay("b") is None


def test_a_static_member_that_wants_something_else_begins_a_round(static):
    del static.ids["b"]
    assert static.enter("b", instance_id="j", metadata=subscription("u")) is None
    assert isinstance(static.stay("a"), RebalanceInProgress)
    # Also when the coordinator fails before the round has ended, and the member asks for the same once more.
    static.fail_over()
    assert isinstance(static.stay("a"), RebalanceInProgress)


def test_a_static_member_that_comes_back_before_the_assignment_is_made_begins_a_round():
    """The leader would assign to the member id that is gone."""
    bench = ClassicBench()
    for name, instance_id in (("a", None), ("b", "j")):
        bench.enter(name, instance_id=instance_id)
    bench.let_time_pass(DELAY_MS)
    bench.outcome("a")
    del bench.ids["b"]
    assert bench.enter("b", instance_id="j") is None
    with pytest.raises(RebalanceInProgress):
        bench.sync("a", assignments={"a": b"1"})


def test_a_static_member_that_is_replaced_while_it_joins_is_told_so(static):
    static.enter("a", instance_id="i")
    static.enter("new", instance_id="k")
    for name, instance_id in (("a", "i"), ("new", "k")):
        old_id, asked = static.ids.pop(name), static.asked[name]
        static.enter(name, instance_id=instance_id)
        assert old_id in static.wake
        with pytest.raises(FencedInstanceId):
            static.coordinator.join_outcome(static.group, asked)
    static.enter("b", instance_id="j")
    static.let_time_pass(0)
    assert len(static.outcome("a").members) == 3


def test_a_static_member_that_is_away_keeps_its_part_while_its_session_lasts():
    bench = ClassicBench()
    bench.gather("a")
    bench.enter("b", instance_id="j", session_timeout_ms=100_000)
    bench.enter("a")
    bench.let_time_pass(0)
    for name in "ab":
        bench.outcome(name)
    bench.assign("a", "b")
    bench.enter("c")
    bench.enter("a")
    bench.let_time_pass(REBALANCE_MS)
    assert [member.instance_id for member in bench.outcome("a").members] == [None, "j", None]
    bench.sync("a", assignments={"b": b"still mine"})
    del bench.ids["b"]
    assert bench.enter("b", instance_id="j").generation == 3
    assert bench.sync("b").assignment == b"still mine"


def test_somebody_else_can_let_a_static_member_go(static):
    assert static.go_as(LeavingMember(member_id="", instance_id="j")) == (None,)
    assert static.ids["b"] not in static.group.classic_members
    (error,) = static.go_as(LeavingMember(member_id=static.ids["b"], instance_id="i"))
    assert isinstance(error, FencedInstanceId)


# -- another coordinator -----------------------------------------------------------------------------------------------


def test_members_go_on_with_a_new_coordinator(bench):
    bench.let_time_pass(SESSION_MS - 1)
    bench.fail_over()
    bench.let_time_pass(SESSION_MS - 1)
    assert [bench.stay(name) for name in "abc"] == [None] * 3
    assert bench.sync("b").assignment == assignment("t-1")


def test_a_new_coordinator_takes_the_assignment_that_is_still_due():
    bench = joined("a", "b")
    bench.fail_over()
    assert bench.sync("b") is None
    bench.sync("a", assignments={"b": b"2"})
    assert bench.sync("b").assignment == b"2"


def test_a_new_coordinator_does_not_wait_for_the_assignment_for_ever():
    bench = joined("a", "b")
    bench.fail_over()
    bench.sync("b")
    for _ in range(REBALANCE_MS * 2 // SESSION_MS):
        bench.let_time_pass(SESSION_MS // 2)
        if bench.ids["a"] in bench.group.classic_members:
            bench.stay("a")
    assert bench.ids["a"] not in bench.group.classic_members


def test_a_new_coordinator_knows_that_members_have_to_come_together(bench):
    bench.go("c")
    bench.fail_over()
    assert isinstance(bench.stay("a"), RebalanceInProgress)
    for name in "ab":
        bench.enter(name)
    bench.let_time_pass(0)
    assert len(bench.outcome("a").members) == 2


# -- what people see ---------------------------------------------------------------------------------------------------


def describe(bench):
    return bench.accept(bench.coordinator.describe(bench.group, bench.now_ms))


def test_a_description_has_what_members_say_to_one_another(bench):
    found = describe(bench)
    assert (found.kind, found.state, found.assignor, found.members) == ("classic", "stable", "range", ())
    assert (found.classic.state, found.classic.generation, found.classic.protocol) == ("stable", 1, "range")
    first = found.classic.members[0]
    assert (first.member_id, first.client_id) == (bench.ids["a"], "a")
    assert (first.metadata, first.assignment) == (subscription("t"), assignment("t-0"))


def test_the_state_says_what_is_waited_for(bench):
    states = [describe(bench).classic.state]
    for name in "abc":
        bench.enter(name)
    states.append(describe(bench).classic.state)
    bench.let_time_pass(0)
    states.append(describe(bench).classic.state)
    bench.go("a", "b", "c")
    listing = bench.coordinator.listing(bench.group)
    states.append(listing.classic_state)
    assert states == ["stable", "preparing-rebalance", "completing-rebalance", "empty"]
    assert (listing.kind, listing.protocol_type, listing.member_count) == ("classic", "consumer", 0)


def test_a_rebalance_says_how_many_partitions_each_has_and_how_many_moved(bench):
    bench.go("c")
    for name in "ab":
        bench.enter(name)
    bench.let_time_pass(0)
    for name in "ab":
        bench.outcome(name)
    bench.sync("a", assignments={"a": assignment("t-0", "t-2"), "b": assignment("t-1", "t-3")})
    event = [event for event in bench.group.events.values() if event.kind == "rebalanced"][-1]
    assert event.partition_counts == {bench.ids["a"]: 2, bench.ids["b"]: 2}
    assert event.moved == 1, "t-2 was the third member's, t-3 nobody's"


def test_a_group_with_members_cannot_be_deleted_and_an_empty_one_can(bench):
    with pytest.raises(NonEmptyGroup):
        bench.coordinator.delete(bench.group)
    bench.go("a", "b", "c")
    bench.enter("d")
    with pytest.raises(NonEmptyGroup):
        bench.coordinator.delete(bench.group)
    bench.go("d")
    bench.accept(bench.coordinator.delete(bench.group))
    assert bench.store == {}
    with pytest.raises(GroupIdNotFound):
        bench.coordinator.delete(bench.group)


def test_a_member_may_leave_as_those_of_the_other_protocol_do(bench):
    """So another broker passes it on, which the member took for the coordinator."""
    bench.leave(bench.ids["b"])
    assert bench.ids["b"] not in bench.group.classic_members
    assert isinstance(bench.stay("a"), RebalanceInProgress), "the others have to share what it had"
    with pytest.raises(UnknownMemberId):
        bench.leave(bench.ids["b"])
