"""A voter does not continue its committed entries with those of a leader that has lost them."""

import pytest
from raft_bench import VOTERS, Bench

from logcluster.core.raft.inputs import RequestReceived
from logcluster.core.raft.messages import AppendRequest, Entry, EntryKind, HardState, PersistedState
from logcluster.model.errors import CorruptLog


def entry(index, term):
    return Entry(index=index, term=term, kind=EntryKind.DATA, payload=b"x")


def append(bench, term, after, *entries):
    request = AppendRequest(
        term=term, leader_id=1, prev_log_index=after.index, prev_log_term=after.term, entries=entries,
        commit_index=4, voter=VOTERS[1], round=1,
    )  # fmt: skip
    bench.step(RequestReceived(request=request, causality_id=1))


@pytest.fixture
def bench():
    entries = (entry(1, 1), entry(2, 2), entry(3, 2))
    bench = Bench(2, PersistedState(hard_state=HardState(term=2), entries=entries), VOTERS)
    append(bench, 2, entries[-1])
    return bench


@pytest.mark.fails_without("voter-compares-committed-entries")
@pytest.mark.parametrize(
    "sent",
    [[entry(3, 3), entry(4, 3)], [entry(1, 1), entry(2, 3), entry(3, 3), entry(4, 3)]],
    ids=["before the entries", "among the entries"],
)
def test_a_voter_stops_if_the_leader_contradicts_a_committed_entry(bench, sent):
    with pytest.raises(CorruptLog, match="lost committed metadata"):
        append(bench, 3, *sent)


def test_a_voter_accepts_its_committed_entries_again(bench):
    append(bench, 3, entry(1, 1), entry(2, 2), entry(3, 2), entry(4, 3))
    assert bench.node.commit_index == 4
