"""Members cannot carry their positions from a deleted topic into a new one of the same name."""

from __future__ import annotations

from struct import pack

import pytest
from support.core.classic_bench import DELAY_MS, ClassicBench, assignment, subscription
from support.core.group_bench import Bench

from logcluster.core.coordinators.groups.consumer_protocol import owned_topics
from logcluster.model.errors import IllegalGeneration, NonEmptyGroup, UnknownTopicOrPartition
from logcluster.model.transactions import TransactionIdentity

PAY = TransactionIdentity("pay", 7, 0)
COOPERATIVE = subscription("t") + assignment("t-0")[2:-4]
"""The subscription of a member that keeps t-0 while it joins."""


@pytest.fixture
def bench():
    bench = ClassicBench(t=2, u=1)
    bench.gather("a", "b")
    assert commit(bench, "a", 10) is None
    return bench


def commit(bench, name, offset, **fields):
    return bench.commit_all(bench.ids[name], [bench.item("t-0", offset)], bench.generations[name], **fields)[0]


def recreate(bench, name="t"):
    bench.topics.delete(name)
    bench.topics.create(name, 2)


def rejoin(bench, **fields):
    assert bench.enter("b") is None
    bench.enter("a", **fields)
    bench.let_time_pass(0)
    for name in "ab":
        bench.outcome(name)


@pytest.mark.parametrize("fails_over", [False, True])
def test_members_lose_their_generation_and_find_the_start(bench, fails_over):
    recreate(bench)
    bench.look_at_topics()
    if fails_over:
        bench.fail_over()
    for refused in (
        lambda: bench.stay("b"),
        lambda: bench.sync("b"),
        lambda: commit(bench, "a", 10),
        lambda: commit(bench, "a", 10, transaction=PAY),
        lambda: bench.commit_all(None, [bench.item("t-0", 10)], -1, transaction=PAY),
    ):
        with pytest.raises(IllegalGeneration, match="created again"):
            refused()
    with pytest.raises(NonEmptyGroup):
        bench.commit_all(None, [bench.item("t-0", 10)], -1)
    rejoin(bench)
    bench.assign("a", "b")
    assert bench.fetch("t-0") == {"t-0": 0}
    assert bench.stay("a") is None
    assert commit(bench, "a", 3) is None


def test_a_cooperative_member_that_rejoins_unaware_gets_no_assignment(bench):
    recreate(bench)
    rejoin(bench, metadata=COOPERATIVE)
    with pytest.raises(IllegalGeneration, match="created again"):
        bench.assign("a", "b")
    rejoin(bench)
    bench.assign("a", "b")
    assert bench.stay("a") is None


def test_a_cooperative_member_that_is_revoking_a_deleted_topic_cannot_commit_to_the_new_one(bench):
    bench.topics.delete("t")
    bench.enter("a", metadata=COOPERATIVE)
    bench.enter("b")
    bench.let_time_pass(0)
    bench.outcome("a")
    bench.sync("a")
    bench.topics.create("t", 2)
    with pytest.raises(IllegalGeneration, match="created again"):
        commit(bench, "a", 10)


def test_a_topic_that_was_assigned_while_it_was_deleted_counts_too():
    bench = ClassicBench(u=1)
    bench.gather("a")
    assert bench.stay("a") is None
    bench.topics.create("t", 1)
    with pytest.raises(IllegalGeneration, match="created again"):
        bench.stay("a")


def test_other_changes_of_topics_disturb_nobody(bench):
    for change in (lambda: recreate(bench, "u"), lambda: bench.topics.grow("t", 3), lambda: bench.topics.delete("t")):
        change()
        bench.look_at_topics()
        assert bench.stay("a") is None


def test_a_new_member_of_an_empty_group_is_not_disturbed(bench):
    bench.go("a", "b")
    recreate(bench)
    bench.enter("c", metadata=COOPERATIVE)
    bench.let_time_pass(DELAY_MS)
    bench.outcome("c")
    bench.assign("c")
    assert bench.stay("c") is None


def test_owned_topics_are_read_only_from_a_whole_subscription_of_version_1_or_later():
    assert owned_topics(COOPERATIVE) == {"t"}
    assert owned_topics(subscription("t", owned=b"user data") + assignment("u-0")[2:-4]) == {"u"}
    assert not owned_topics(pack(">h", 0) + COOPERATIVE[2:])
    assert not any(owned_topics(COOPERATIVE[:length]) for length in range(len(COOPERATIVE)))


def test_a_server_side_member_is_not_told_to_repeat_its_commit_for_the_deleted_topic():
    bench = Bench(t=1)
    bench.join("a", "t")
    bench.settle()
    recreate(bench)
    bench.look_at_topics()
    assert isinstance(bench.commit("a", "t-0", 10), UnknownTopicOrPartition)
    bench.beat("a")
    bench.beat("a", owned="")
    assert bench.fetch("t-0") == {"t-0": 0}
    assert bench.commit("a", "t-0", 3) is None
