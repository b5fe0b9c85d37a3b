"""Offsets of open transactions: who may hand them in, who sees them when, and what becomes of them."""

from __future__ import annotations

import pytest
from support.core.group_bench import Bench

from logcluster.core.coordinators.groups.records import GroupRecord, OffsetRecord, PendingOffsetRecord
from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.model.errors import (
    ConcurrentTransactions,
    FencedMemberEpoch,
    InvalidProducerEpoch,
    InvalidRequest,
    NonEmptyGroup,
    OffsetOutOfRange,
    PartitionNotAssigned,
    StaleMemberEpoch,
    UnknownMemberId,
    UnstableOffsetCommit,
)
from logcluster.model.transactions import TransactionIdentity

DAY_MS = 24 * 60 * 60 * 1000
FIRST, SECOND = TransactionIdentity("pay", 7, 3), TransactionIdentity("pay", 7, 4)
OTHER = TransactionIdentity("ship", 8, 0)


@pytest.fixture
def bench():
    """`a` has t-0 and t-1 since epoch 1, `b` has t-2 and t-3 since epoch 2; t-0 is at 5."""
    bench = Bench(t=4)
    bench.join("a", "t")
    bench.join("b", "t")
    bench.settle()
    assert bench.commit("a", "t-0", 5) is None
    return bench


def hold(bench, member_id, word, offset, transaction=FIRST, epoch=None, **fields):
    """Hand one offset in with a transaction; the partition's error, or None."""
    return bench.commit_all(member_id, [bench.item(word, offset, **fields)], epoch, transaction=transaction)[0]


def stable(bench, *words):
    """What somebody is told who goes on reading from it."""
    found = bench.fetch(*words, require_stable=True)
    return {word: "waits" if isinstance(item, UnstableOffsetCommit) else item for word, item in found.items()}


def test_people_see_what_is_committed_and_whoever_reads_on_waits_for_the_end(bench):
    assert hold(bench, "a", "t-0", 9) is None
    assert bench.fetch("t-0") == {"t-0": 5}
    found = bench.fetch("t-0", "t-1", require_stable=True)
    assert isinstance(found["t-0"], UnstableOffsetCommit) and "'pay'" in str(found["t-0"])
    assert found["t-1"] is None
    assert found["t-0"].retriable and found["t-0"].definite


def test_a_commit_makes_them_the_committed_ones_and_an_abort_leaves_none(bench):
    hold(bench, "a", "t-0", 9, leader_epoch=2, metadata="m")
    bench.pass_time(10)
    assert bench.end(FIRST, "commit") == 1
    value = bench.group.offsets[bench.part("t-0")]
    assert (value.offset, value.leader_epoch, value.metadata, value.commit_time_ms) == (9, 2, "m", bench.wall_ms)
    hold(bench, "a", "t-0", 12, SECOND)
    assert bench.end(SECOND, "abort") == 1
    assert stable(bench, "t-0") == {"t-0": 9}
    assert bench.group.pending == {} and not any(key[0] is PendingOffsetRecord for key in bench.store)


def test_all_offsets_of_a_transaction_end_in_one_decision(bench):
    assert bench.commit_all("a", [bench.item("t-0", 6), bench.item("t-1", 7)], transaction=FIRST) == (None, None)
    assert hold(bench, "b", "t-2", 8) is None
    assert bench.end(FIRST, "commit") == 3
    assert bench.fetch() == {"t-0": 6, "t-1": 7, "t-2": 8}
    assert len(bench.batches[-1]) == 6


@pytest.mark.parametrize("outcome", ["commit", "abort"])
def test_an_end_may_come_again_and_where_nothing_is_held_back(bench, outcome):
    assert bench.end(FIRST, outcome) == 0
    hold(bench, "a", "t-0", 9)
    bench.end(FIRST, outcome)
    before = bench.group.describe()
    assert bench.end(FIRST, outcome) == 0
    assert bench.group.describe() == before
    assert Bench(t=1).end(FIRST, outcome) == 0


@pytest.mark.parametrize("outcome", ["commit", "abort"])
def test_a_repeated_end_leaves_the_next_transaction_of_the_producer_alone(bench, outcome):
    hold(bench, "a", "t-0", 9)
    bench.end(FIRST, outcome)
    hold(bench, "a", "t-0", 12, SECOND)
    assert bench.end(FIRST, outcome) == 0
    assert stable(bench, "t-0") == {"t-0": "waits"}
    bench.end(SECOND, "commit")
    assert bench.fetch("t-0") == {"t-0": 12}


def test_a_producer_has_one_transaction_at_a_time(bench):
    hold(bench, "a", "t-0", 9, SECOND)
    with pytest.raises(InvalidProducerEpoch):
        hold(bench, "a", "t-1", 9, FIRST)
    with pytest.raises(ConcurrentTransactions):
        hold(bench, "a", "t-1", 9, TransactionIdentity("pay", 7, 5))
    assert hold(bench, "a", "t-1", 9, OTHER) is None
    assert hold(bench, "a", "t-0", 10, SECOND) is None
    bench.end(SECOND, "commit")
    assert stable(bench, "t-0", "t-1") == {"t-0": 10, "t-1": "waits"}


def test_the_member_is_checked_as_for_an_ordinary_commit(bench):
    assert isinstance(hold(bench, "a", "t-2", 1), PartitionNotAssigned)
    assert isinstance(hold(bench, "b", "t-2", 1, epoch=1), StaleMemberEpoch)
    assert isinstance(hold(bench, "b", "t-2", 1, epoch=3), FencedMemberEpoch)
    assert isinstance(hold(bench, "a", "t-0", -1), InvalidRequest)
    assert isinstance(hold(bench, "a", "t-0", 6, end_offset=5), OffsetOutOfRange)
    with pytest.raises(NonEmptyGroup):
        hold(bench, None, "t-0", 1)
    bench.leave("b")
    with pytest.raises(UnknownMemberId):
        hold(bench, "b", "t-2", 1, epoch=2)
    assert bench.group.pending == {}


def test_a_commit_that_was_held_up_undoes_no_later_one_of_a_transaction(bench):
    items = [bench.item("t-0", 9)]
    assert bench.commit_all("a", items, transaction=FIRST, sequence=3) == (None,)
    with pytest.raises(StaleMemberEpoch):
        bench.commit_all("a", [bench.item("t-0", 8)], transaction=FIRST, sequence=2)
    assert bench.commit_all("a", items, transaction=FIRST, sequence=3) == (None,), "a repetition"


def test_who_has_left_has_committed_all_the_same_and_the_next_owner_waits(bench):
    hold(bench, "a", "t-0", 9)
    bench.leave("a")
    bench.settle()
    assert "t-0" in bench.has("b")
    assert stable(bench, "t-0") == {"t-0": "waits"}
    bench.end(FIRST, "commit")
    assert stable(bench, "t-0") == {"t-0": 9}


def test_meanwhile_the_partition_takes_no_other_offset_and_its_own_is_not_deleted(bench):
    hold(bench, "a", "t-0", 9)
    assert isinstance(bench.commit("a", "t-0", 7), UnstableOffsetCommit)
    assert isinstance(hold(bench, "a", "t-0", 7, OTHER), UnstableOffsetCommit)
    assert bench.commit("a", "t-1", 7) is None
    bench.leave("a")
    bench.leave("b")
    (error,) = bench.commit_all(None, [bench.item("t-0", 0)], reason="reset to earliest")
    assert isinstance(error, UnstableOffsetCommit)
    errors = bench.delete_offsets(("t", None, 1), ("t", None, 0))
    assert [type(error) for error in errors] == [type(None), UnstableOffsetCommit]
    bench.end(FIRST, "abort")
    assert bench.delete_offsets(("t", None, 0)) == (None,)


def test_a_deleted_group_takes_them_along_and_stays_deleted(bench):
    hold(bench, "a", "t-0", 9)
    bench.leave("a")
    bench.leave("b")
    bench.accept(bench.coordinator.delete(bench.group))
    assert bench.store == {} and bench.group.key_count == 0
    assert bench.end(FIRST, "commit") == 0
    assert bench.group.value is None


def test_all_offsets_include_the_first_one_of_a_partition_for_whoever_reads_on(bench):
    hold(bench, "a", "t-1", 9)
    assert bench.fetch() == {"t-0": 5}
    assert stable(bench) == {"t-0": 5, "t-1": "waits"}
    bench.topics.delete("t")
    assert stable(bench) == {}


def test_a_group_grows_old_only_when_no_transaction_is_open_in_it():
    keeper = Bench(GroupSettings(offsets_retention_ms=7 * DAY_MS), t=2)
    keeper.commit(None, "t-0", 5)
    assert hold(keeper, None, "t-1", 6) is None
    keeper.pass_time(30 * DAY_MS)
    assert keeper.sweep() == 0
    assert keeper.fetch() == {"t-0": 5}
    keeper.end(FIRST, "abort")
    assert keeper.sweep() == 1
    assert keeper.group.value is None


def test_a_group_of_which_only_a_transaction_knows_stays_until_the_end():
    keeper = Bench(GroupSettings(offsets_retention_ms=7 * DAY_MS), t=2)
    hold(keeper, None, "t-1", 6)
    keeper.pass_time(30 * DAY_MS)
    assert keeper.sweep() == 0
    keeper.end(FIRST, "commit")
    assert keeper.sweep() == 0
    assert keeper.fetch() == {"t-1": 6}


def test_the_next_coordinator_knows_what_is_held_back(bench):
    hold(bench, "a", "t-0", 9)
    bench.fail_over()
    assert stable(bench, "t-0") == {"t-0": "waits"}
    assert bench.coordinator.is_part_of(bench.group, FIRST) and not bench.coordinator.is_part_of(bench.group, SECOND)
    assert "pending t-0=9 of pay" in bench.group.describe()
    bench.end(FIRST, "commit")
    assert bench.fetch("t-0") == {"t-0": 9}


def test_offsets_of_a_transaction_leave_no_event_before_they_count():
    empty = Bench(t=1)
    hold(empty, None, "t-0", 1)
    assert empty.events() == []
    assert {type(record) for record in empty.batches[0]} == {PendingOffsetRecord, GroupRecord}
    empty.end(FIRST, "commit")
    assert [type(record) for record in empty.batches[-1]] == [PendingOffsetRecord, OffsetRecord]


def advance(bench, offset, transaction=None):
    return bench.commit_all("a", [bench.item("t-0", offset)], transaction=transaction, advance_only=True)[0]


def test_advance_only_ignores_an_old_offset_even_while_another_is_pending(bench):
    assert (advance(bench, 7), advance(bench, 6)) == (None, None)
    hold(bench, "a", "t-0", 9)
    assert advance(bench, 7) is None
    assert isinstance(advance(bench, 8), UnstableOffsetCommit)
    assert bench.fetch("t-0") == {"t-0": 7}


def test_advance_only_replaces_the_metadata_of_an_equal_offset(bench):
    for offset in (5, 4):
        bench.commit_all("a", [bench.item("t-0", offset, metadata=f"at {offset}")], advance_only=True)
    assert bench.group.offsets[bench.part("t-0")].metadata == "at 5"


def test_advance_only_lets_one_transaction_commit_an_offset(bench):
    assert (advance(bench, 6, FIRST), advance(bench, 6, FIRST)) == (None, None)
    assert isinstance(advance(bench, 6, OTHER), UnstableOffsetCommit)
    bench.end(FIRST, "commit")
    refusal = advance(bench, 6, OTHER)
    assert isinstance(refusal, OffsetOutOfRange) and refusal.definite and not refusal.retriable
    assert bench.group.pending == {}
