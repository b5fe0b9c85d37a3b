"""The follower's rules of docs/protocol/replication.md."""

from __future__ import annotations

import pytest

from logcluster.core.replication.follower import DiscardLog, FollowerState, Refuse, Resubscribe, Truncate
from logcluster.model.epochs import EpochEnd, LeaderEpochHistory
from logcluster.model.invariants import InvariantViolation


def make_follower(high_watermark: int = 0) -> FollowerState:
    return FollowerState(leader_id=2, leader_epoch=7, partition_epoch=1, high_watermark=high_watermark)


def test_high_watermark_is_the_leaders_but_within_the_own_log() -> None:
    follower = make_follower()
    assert follower.on_leader_high_watermark(10, 6)
    assert follower.high_watermark == 6
    assert not follower.on_leader_high_watermark(5, 20)
    assert follower.high_watermark == 6, "it never goes back by itself"
    follower.check(6)


def test_position_names_the_epoch_of_the_last_record_not_of_an_empty_epoch() -> None:
    history = LeaderEpochHistory([(1, 0), (4, 10)])
    position = make_follower().position(history, log_start_offset=0, log_end_offset=10)
    assert (position.fetch_offset, position.last_epoch) == (10, 1)
    assert make_follower().position(history, log_start_offset=10, log_end_offset=10).last_epoch is None


def test_follower_truncates_to_divergence_point() -> None:
    follower = make_follower(high_watermark=3)
    history = LeaderEpochHistory([(1, 0), (2, 5)])
    decision = follower.on_diverging_epoch(EpochEnd(2, 8), history, log_start_offset=0, log_end_offset=12)
    assert decision == Truncate(offset=8, is_below_high_watermark=False)


def test_follower_cuts_an_epoch_the_leader_does_not_know_and_asks_again() -> None:
    """KIP-279: the follower wrote epochs 2 and 3, the leader only knows 1 and 4."""
    follower = make_follower()
    history = LeaderEpochHistory([(1, 0), (2, 5), (3, 9)])
    decision = follower.on_diverging_epoch(EpochEnd(1, 7), history, log_start_offset=0, log_end_offset=12)
    assert decision == Truncate(offset=5, is_below_high_watermark=False)


def test_truncating_below_the_high_watermark_is_told_not_fatal() -> None:
    follower = make_follower(high_watermark=10)
    decision = follower.on_diverging_epoch(
        EpochEnd(1, 6), LeaderEpochHistory([(1, 0)]), log_start_offset=0, log_end_offset=12
    )
    assert decision == Truncate(offset=6, is_below_high_watermark=True)
    follower.on_truncated(6)
    assert follower.high_watermark == 6
    follower.check(6)


def test_divergence_before_the_log_start_starts_over() -> None:
    decision = make_follower().on_diverging_epoch(
        EpochEnd(1, 6), LeaderEpochHistory([(3, 10)]), log_start_offset=10, log_end_offset=12
    )
    assert decision == DiscardLog(offset=6)


@pytest.mark.parametrize(
    ("own_end", "decision"),
    [
        (30, Truncate(offset=20, is_below_high_watermark=False)),
        (3, DiscardLog(offset=10)),
        (15, Resubscribe()),
    ],
)
def test_out_of_range_is_never_fatal(own_end: int, decision: object) -> None:
    assert (
        make_follower().on_out_of_range(leader_log_start_offset=10, leader_log_end_offset=20, log_end_offset=own_end)
        == decision
    )


def test_check_notices_a_high_watermark_beyond_the_log() -> None:
    with pytest.raises(InvariantViolation):
        make_follower(high_watermark=5).check(4)


@pytest.mark.parametrize(
    ("decision", "log_start_offset", "history_epoch", "is_refused"),
    [
        (Truncate(offset=9, is_below_high_watermark=True), 0, 2, True),
        (DiscardLog(offset=3), 5, 0, True),
        (Truncate(offset=10, is_below_high_watermark=False), 0, 0, False),
        (DiscardLog(offset=20), 0, 0, False),
        (DiscardLog(offset=3), 10, 0, False),
        (Truncate(offset=9, is_below_high_watermark=True), 0, 3, False),
    ],
    ids=["truncation", "restart", "uncommitted", "deleted-by-the-leader", "nothing-committed", "unclean-election"],
)
def test_committed_records_are_discarded_only_after_an_unclean_election(
    decision: Truncate | DiscardLog, log_start_offset: int, history_epoch: int, is_refused: bool
) -> None:
    guarded = make_follower(high_watermark=10).guard(
        decision,
        LeaderEpochHistory([(2, log_start_offset)]),
        log_start_offset=log_start_offset,
        leader_log_end_offset=30,
        history_epoch=history_epoch,
    )
    assert guarded == (Refuse(offset=decision.offset, holds_leader_log=False) if is_refused else decision)
