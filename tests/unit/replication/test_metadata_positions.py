"""What shows that a leader has not been replaced."""

from __future__ import annotations

from logcluster.core.replication.metadata_positions import MetadataPosition, covers_all_commits, possible_successors

VOTERS = frozenset({0, 1, 2})


def test_a_majority_of_the_voters_must_have_nothing_newer():
    behind, level, ahead = (MetadataPosition(log_offset=offset, voters=VOTERS) for offset in (9, 10, 11))
    assert covers_all_commits(10, [behind, level, ahead])
    assert not covers_all_commits(10, [level, ahead, ahead])
    assert not covers_all_commits(10, [level, MetadataPosition(applied_offset=10, voters=VOTERS)])


def test_voters_that_disagree_about_the_quorum_are_no_majority():
    assert not covers_all_commits(10, [MetadataPosition(None, 10, VOTERS), MetadataPosition(None, 9, VOTERS | {3})])


def test_a_follower_may_lead_unless_it_has_shown_that_it_knows_nothing_newer():
    positions = {
        1: MetadataPosition(applied_offset=10),
        2: MetadataPosition(applied_offset=11),
        3: MetadataPosition(applied_offset=None),
    }
    assert possible_successors(10, [1, 2, 3, 4], positions) == [2, 3, 4]
