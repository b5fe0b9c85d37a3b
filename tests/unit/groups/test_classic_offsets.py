"""Offsets of a classic group: who may commit, and groups that change from one kind to the other and back."""

from __future__ import annotations

import pytest
from support.core.classic_bench import DELAY_MS, SESSION_MS, ClassicBench, subscription

from logcluster.core.coordinators.groups.requests import FetchOffsets
from logcluster.model.errors import (
    FencedInstanceId,
    GroupSubscribedToTopic,
    IllegalGeneration,
    InconsistentGroupProtocol,
    NonEmptyGroup,
    RebalanceInProgress,
    UnknownMemberId,
    UnstableOffsetCommit,
)
from logcluster.model.transactions import TransactionIdentity

PAY = TransactionIdentity("pay", 7, 0)


@pytest.fixture
def bench():
    bench = ClassicBench(t=4, u=1)
    bench.gather("a", "b")
    return bench


def commit(bench, name, offset=1, generation=1, **fields):
    member_id = None if name is None else bench.ids[name]
    return bench.commit_all(member_id, [bench.item("t-0", offset)], generation, **fields)[0]


def test_a_member_commits_with_its_generation(bench):
    assert commit(bench, "a", 5) is None
    for generation in (0, 2, -1):
        with pytest.raises(IllegalGeneration):
            commit(bench, "a", 6, generation)
    assert bench.fetch("t-0") == {"t-0": 5}


def test_a_member_commits_what_it_has_before_it_joins_again_and_nothing_after_that(bench):
    bench.enter("c")
    assert commit(bench, "a", 5) is None
    for name in "ab":
        bench.enter(name)
    bench.let_time_pass(0)
    with pytest.raises(IllegalGeneration):
        commit(bench, "a", 6)
    with pytest.raises(RebalanceInProgress):
        commit(bench, "a", 6, 2)
    assert commit(bench, "a", 6, 2, transaction=PAY) is None


def test_who_is_no_member_any_more_commits_nothing(bench):
    bench.go("b")
    with pytest.raises(UnknownMemberId):
        commit(bench, "b")


def test_a_static_member_that_was_replaced_commits_nothing():
    bench = ClassicBench()
    bench.gather("a", instance_id="i")
    bench.ids["old"] = bench.ids.pop("a")
    bench.enter("a", instance_id="i")
    with pytest.raises(FencedInstanceId):
        commit(bench, "old", instance_id="i")
    assert commit(bench, "a", instance_id="i") is None


def test_a_commit_is_a_sign_of_life(bench):
    bench.let_time_pass(SESSION_MS - 1)
    commit(bench, "a")
    bench.let_time_pass(1)
    assert sorted(bench.group.classic_members) == [bench.ids["a"]]


def test_somebody_without_a_member_id_commits_while_there_are_no_consumers(bench):
    with pytest.raises(NonEmptyGroup):
        commit(bench, None, generation=-1)
    bench.go("a", "b")
    assert commit(bench, None, 7, -1) is None
    bench.enter("c")
    with pytest.raises(NonEmptyGroup):
        commit(bench, None, generation=-1)
    with pytest.raises(UnknownMemberId):
        commit(bench, None, generation=3)


def test_members_that_are_no_consumers_leave_commits_to_others():
    bench = ClassicBench()
    bench.gather("a", protocol_type="connect", metadata=b"\xff")
    assert commit(bench, None, 7, -1) is None


def test_older_clients_name_no_member_with_their_transactions(bench):
    assert commit(bench, None, 7, -1, transaction=PAY) is None
    assert isinstance(commit(bench, "a", 8), UnstableOffsetCommit)
    assert bench.end(PAY, "commit") == 1
    assert bench.fetch("t-0") == {"t-0": 7}


def test_a_member_may_read_offsets_in_any_generation(bench):
    commit(bench, "a", 5)
    request = FetchOffsets(group="g", partitions=(("t", None, 0),), member_id=bench.ids["a"], member_epoch=9)
    (found,) = bench.accept(bench.coordinator.fetch(bench.group, request))
    assert found.value.offset == 5


def test_offsets_of_topics_that_members_read_are_not_deleted(bench):
    commit(bench, "a", 5)
    assert isinstance(bench.delete_offsets(("t", None, 0))[0], GroupSubscribedToTopic)
    assert bench.delete_offsets(("u", None, 0)) == (None,)
    bench.go("a", "b")
    assert bench.delete_offsets(("t", None, 0)) == (None,)


@pytest.mark.parametrize(
    ("member", "event", "count"),
    [
        ({}, None, 1),
        ({"metadata": subscription("u")}, None, 0),
        ({"metadata": b"?"}, None, 0),
        ({"protocol_type": "connect"}, None, 0),
        ({}, lambda bench: bench.enter("b"), 0),
        ({}, lambda bench: bench.commit_all(None, [bench.item("u-0", 3)], transaction=PAY), 0),
    ],
    ids=["left", "subscribed-or-assigned", "unreadable", "no-consumer", "rebalance", "transaction"],
)
def test_offsets_of_a_live_group_expire_only_if_their_topic_is_certainly_unused(member, event, count):
    bench = ClassicBench(t=1, u=1)
    bench.commit_all(None, [bench.item("t-0", 1), bench.item("u-0", 2)])
    bench.gather("a", **member)
    assert bench.sweep() == 0
    if event is not None:
        event(bench)
    bench.pass_time(bench.coordinator.settings.offsets_retention_ms)
    assert bench.sweep() == count


def test_offsets_do_not_grow_old_while_members_come_together(bench):
    commit(bench, "a", 5)
    bench.go("a", "b")
    bench.pass_time(bench.coordinator.settings.offsets_retention_ms)
    bench.enter("c")
    assert bench.sweep() == 0
    bench.withdraw("c")
    bench.let_time_pass(DELAY_MS)
    assert bench.sweep() == 1
    assert bench.store == {}


# -- one kind at a time ------------------------------------------------------------------------------------------------


def test_a_group_changes_its_kind_while_it_is_empty_and_keeps_its_offsets(bench):
    commit(bench, "a", 5)
    with pytest.raises(InconsistentGroupProtocol):
        bench.join("m", "t")
    bench.go("a", "b")
    epoch = bench.group.epoch
    bench.join("m", "t")
    assert (bench.group.kind, bench.group.epoch) == ("consumer", epoch + 1)
    assert bench.has("m") == "t-0 t-1 t-2 t-3"
    bench.ids.clear()
    with pytest.raises(InconsistentGroupProtocol):
        bench.enter("a")
    bench.leave("m")
    bench.gather("a")
    assert (bench.group.kind, bench.group.epoch) == ("classic", epoch + 3)
    assert bench.fetch("t-0") == {"t-0": 5}


def test_newcomers_of_one_kind_keep_the_other_out(bench):
    bench.go("a", "b")
    bench.enter("c")
    with pytest.raises(InconsistentGroupProtocol):
        bench.join("m", "t")


def test_a_member_id_that_was_promised_is_worth_nothing_after_the_group_has_changed():
    bench = ClassicBench()
    bench.enter("a", must_know_member_id=True)
    bench.join("m", "t")
    with pytest.raises(InconsistentGroupProtocol):
        bench.enter("a")
    for _ in range(10):
        bench.let_time_pass(SESSION_MS // 2)
        bench.beat("m")
    bench.leave("m")
    bench.let_time_pass(0)
    assert bench.group.is_at_rest()


def test_topics_that_change_are_the_leaders_matter(bench):
    bench.topics.grow("t", 8)
    epoch = bench.group.epoch
    bench.look_at_topics()
    assert (bench.group.epoch, bench.stay("a")) == (epoch, None)


def test_bytes_that_are_no_subscription_harm_nobody(bench):
    bench.go("a", "b")
    for metadata in (b"", b"\x00\x01", subscription("t")[:-6], b"\x00\x01\x7f\xff\xff\xff"):
        bench.ids.clear()
        bench.gather("x", metadata=metadata)
        bench.sync("x", assignments={"x": metadata})
        assert bench.delete_offsets(("u", None, 0)) == (None,)
        bench.go("x")
