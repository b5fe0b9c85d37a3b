"""Voters change one at a time, with a majority that goes on, and a disk never stands in for another one."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import combinations, pairwise, product

import pytest

from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.effects import Accepted, Effect, Persist, RefusalReason, Refused, Send, SendAfterDurable
from logcluster.core.raft.inputs import (
    AddVoter,
    Persisted,
    Propose,
    RemoveVoter,
    RequestFailed,
    RequestReceived,
    ResponseReceived,
    SnapshotTaken,
    Started,
    Tick,
)
from logcluster.core.raft.messages import (
    NO_DIRECTORY,
    AppendRequest,
    AppendResponse,
    CensusRequest,
    Entry,
    EntryKind,
    HardState,
    PersistedState,
    Request,
    SnapshotRequest,
    SnapshotResponse,
    Voter,
    VoteRequest,
    VoteResponse,
    VoterId,
)
from logcluster.core.raft.node import RaftNode
from logcluster.core.raft.quorum import encode_voters


def disk(node_id: int, generation: int = 0) -> bytes:
    return bytes([node_id, generation]) * 8


def voter(node_id: int, generation: int = 0) -> Voter:
    return Voter(node_id, disk(node_id, generation), f"node-{node_id}", 7071)


class Leading:
    """Node 1, made leader by the others; `disks` says which disk each other node runs on, `away` who says nothing."""

    def __init__(self, count: int = 3, *, is_ready: bool = True, **settings: object) -> None:
        self.disks = {node_id: disk(node_id) for node_id in range(2, 10)}
        self.away: set[int] = set()
        self.now_ms = 0
        self.asked: list[tuple[int, Request]] = []
        self.effects: list[Effect] = []
        self.last_append: dict[int, AppendRequest] = {}
        voters = tuple(voter(node_id) for node_id in range(1, count + 1))
        config = RaftConfig(
            node_id=1,
            directory_id=disk(1),
            bootstrap_voters=voters,
            trailing_entries=0,
            **settings,  # type: ignore[arg-type]
        )
        self.logs: dict[bytes, int] = {disk(node_id): 0 for node_id in range(2, count + 1)}
        self.node = RaftNode(config, PersistedState(), rng=random.Random(1))
        self.step(Started())
        self.now_ms = self.node.next_deadline_ms() or 0
        self.step(Tick())
        self.answer_votes()
        self.answer_votes()
        assert self.node.role_name == "Leader"
        if is_ready:
            self.settle()
            assert self.node.is_leader

    def step(self, event: object) -> list[Effect]:
        effects = self.node.step(event, self.now_ms)  # type: ignore[arg-type]
        self.effects += effects
        for effect in effects:
            if isinstance(effect, Send | SendAfterDurable) and effect.causality_id is None:
                self.asked.append((effect.to, effect.message))  # type: ignore[arg-type]
        for effect in effects:
            if isinstance(effect, Persist):
                effects = [*effects, *self.step(Persisted(write_id=effect.write_id))]
        self.node.check()
        return effects

    def answer_votes(self) -> None:
        asked, self.asked = self.asked, []
        for to, request in asked:
            if isinstance(request, VoteRequest):
                granted = VoteResponse(
                    term=request.term, granted=True, pre_vote=request.pre_vote, voter_directory_id=self.disks[to]
                )
                self.step(ResponseReceived(peer_id=to, request=request, response=granted))
            else:
                self.asked.append((to, request))

    def settle(self) -> None:
        """Answer everything as followers do, until nothing is asked any more."""
        while self.asked:
            to, request = self.asked.pop(0)
            if to not in self.away and request.voter.directory_id == self.disks[to]:
                self.answer(to, request)

    def answer(self, to: int, request: Request) -> None:
        held = self.logs.setdefault(self.disks[to], 0)
        if isinstance(request, SnapshotRequest):
            self.logs[self.disks[to]] = max(held, request.snapshot.index)
            done = SnapshotResponse(term=request.term, match_index=request.snapshot.index)
            self.step(ResponseReceived(peer_id=to, request=request, response=done))
        elif isinstance(request, AppendRequest):
            self.last_append[to] = request
            fits = request.prev_log_index <= held
            match_index = request.prev_log_index + len(request.entries) if fits else 0
            self.logs[self.disks[to]] = max(held, match_index)
            response = AppendResponse(
                term=request.term,
                success=fits,
                match_index=match_index,
                conflict_index=0 if fits else held + 1,
                voter_directory_id=self.disks[to],
            )
            self.step(ResponseReceived(peer_id=to, request=request, response=response))

    def pass_time(self, duration_ms: int) -> None:
        end_ms = self.now_ms + duration_ms
        while self.node.role_name == "Leader" and (self.node.next_deadline_ms() or 0) <= end_ms:
            self.now_ms = self.node.next_deadline_ms() or 0
            self.step(Tick())
            self.settle()
        self.now_ms = end_ms

    def command(self, event: AddVoter | RemoveVoter) -> RefusalReason | None:
        """Why it is refused at once."""
        for effect in self.step(event):
            if isinstance(effect, Refused) and effect.causality_id == event.causality_id:
                return effect.reason
        return None

    @property
    def disks_that_vote(self) -> list[tuple[int, int]]:
        return [(each.node_id, each.directory_id[1]) for each in self.node.voters]

    def lose_disk(self, node_id: int) -> Voter:
        """The node comes back with an empty disk, and the old one is known to be silent."""
        self.disks[node_id] = disk(node_id, 1)
        self.pass_time(1_000)
        return voter(node_id, 1)


def test_a_lost_disk_is_replaced_in_two_changes() -> None:
    leading = Leading()
    new = leading.lose_disk(3)
    assert leading.command(AddVoter(voter=new, causality_id=1)) is None
    assert leading.disks_that_vote == [(1, 0), (2, 0), (3, 0)], "first it catches up"
    sets = []
    while leading.asked:
        to, request = leading.asked.pop(0)
        if request.voter.directory_id == leading.disks[to]:
            leading.answer(to, request)
        if not sets or sets[-1] != leading.disks_that_vote:
            sets.append(leading.disks_that_vote)
    assert sets == [[(1, 0), (2, 0), (3, 0)], [(1, 0), (2, 0), (3, NO_DIRECTORY[1])], [(1, 0), (2, 0), (3, 1)]]
    assert [effect.causality_id for effect in leading.effects if isinstance(effect, Accepted)] == [1]
    leading.away = {2}
    leading.step(Propose(payload=b"a", causality_id=2))
    leading.settle()
    assert leading.node.commit_index == leading.node.last_log_index, "the new disk counts"


def majorities(voters: set[VoterId]) -> list[set[VoterId]]:
    able = [each for each in voters if each.directory_id != NO_DIRECTORY]
    return [set(some) for some in combinations(able, len(voters) // 2 + 1)]


@pytest.mark.fails_without("single-changes")
def test_the_two_disks_of_a_node_do_not_change_places_at_once() -> None:
    """{1, new 3} and {2, old 3} would both be majorities, and share nobody."""
    leading = Leading()
    leading.command(AddVoter(voter=leading.lose_disk(3), causality_id=1))
    seen = [{voter.voter_id for voter in leading.node.voters}]
    while leading.asked:
        to, request = leading.asked.pop(0)
        if request.voter.directory_id == leading.disks[to]:
            leading.answer(to, request)
            seen.append({voter.voter_id for voter in leading.node.voters})
    assert leading.disks_that_vote == [(1, 0), (2, 0), (3, 1)]
    assert all(one & other for sets in pairwise(seen) for one, other in product(*map(majorities, sets)))


def test_the_same_command_finishes_what_a_former_leader_began() -> None:
    """It fell after the lost disk was out: what is left to do is to let the new one in."""
    leading = Leading(2)
    assert leading.command(AddVoter(voter=voter(3, 1), causality_id=1)) is None
    leading.disks[3] = disk(3, 1)
    leading.settle()
    assert leading.disks_that_vote == [(1, 0), (2, 0), (3, 1)]


def test_what_a_new_disk_holds_does_not_count_for_the_lost_one() -> None:
    leading = Leading(3)
    new = leading.lose_disk(3)
    leading.command(AddVoter(voter=new, causality_id=1))
    leading.away = {2}
    leading.step(Propose(payload=b"a", causality_id=2))
    committed = leading.node.commit_index
    leading.settle()
    assert leading.logs[new.directory_id] == leading.node.last_log_index
    assert leading.node.commit_index == committed < leading.node.last_log_index
    leading.pass_time(1_000)
    assert leading.node.role_name == "Resigned", "nor is it heard for it"


def test_a_disk_is_not_replaced_unless_the_other_voters_are_a_majority() -> None:
    leading = Leading(5)
    leading.away = {2, 3}
    leading.pass_time(1_000)
    leading.disks[4] = disk(4, 1)
    leading.pass_time(600)
    leading.now_ms += 400
    leading.answer(5, replace(leading.last_append[5], entries=()))
    assert leading.command(AddVoter(voter=voter(4, 1), causality_id=1)) is RefusalReason.NO_MAJORITY


def test_a_slow_disk_that_has_the_whole_of_an_idle_log_has_caught_up() -> None:
    leading = Leading()
    leading.command(AddVoter(voter=leading.lose_disk(3), causality_id=1))
    leading.away = {3}
    leading.pass_time(2_000)
    leading.away = set()
    leading.pass_time(2_000)
    assert leading.disks_that_vote == [(1, 0), (2, 0), (3, 1)]


def test_a_new_disk_that_is_exchanged_again_is_not_waited_for() -> None:
    leading = Leading()
    new = leading.lose_disk(3)
    leading.command(AddVoter(voter=new, causality_id=1))
    (request,) = [request for _, request in leading.asked if request.voter == new.voter_id]
    leading.disks[3] = disk(3)
    leading.step(RequestFailed(peer_id=3, request=request, has_other_disk=True))
    leading.pass_time(200)
    assert leading.node.joining is None
    assert leading.node.peer_match_indexes()[3] == leading.node.last_log_index


def test_a_disk_that_has_lost_its_vote_does_not_campaign() -> None:
    """Votes are counted by node, so its own would count for the voter without a disk."""
    others = (voter(1), voter(2))
    vacated = encode_voters((*others, voter(3)._replace(directory_id=NO_DIRECTORY)))
    stored = PersistedState(
        hard_state=HardState(term=2), entries=(Entry(index=1, term=2, kind=EntryKind.VOTERS, payload=vacated),)
    )
    config = RaftConfig(node_id=3, directory_id=disk(3), bootstrap_voters=(*others, voter(3)))
    node = RaftNode(config, stored, rng=random.Random(1))
    node.step(Started(), 0)
    assert node.next_deadline_ms() is None


def test_a_disk_that_answers_is_not_replaced() -> None:
    """Perhaps somebody started the node a second time, elsewhere."""
    leading = Leading()
    assert leading.command(AddVoter(voter=voter(3, 1), causality_id=1)) is RefusalReason.VOTER_ANSWERS
    assert leading.command(AddVoter(voter=voter(1, 1), causality_id=2)) is RefusalReason.VOTER_ANSWERS
    assert leading.command(AddVoter(voter=voter(3), causality_id=3)) is RefusalReason.ALREADY_VOTER


def test_a_disk_that_was_put_back_is_lost_no_more() -> None:
    leading = Leading()
    new = leading.lose_disk(3)
    question = CensusRequest(boot_id=1, asker=new.voter_id, voter=VoterId(1, disk(1)), voters=())
    leading.step(RequestReceived(request=question, causality_id=1))
    assert leading.node.strangers == (3,)
    leading.disks[3] = disk(3)
    leading.pass_time(1_000)
    assert leading.node.strangers == ()


def test_a_new_disk_that_gives_up_leaves_the_voters_as_they_were() -> None:
    """And its id, which the leader has learned, is not written into the place of the lost one."""
    leading = Leading(catch_up_ms_max=3_000)
    new = leading.lose_disk(3)
    leading.command(AddVoter(voter=new, causality_id=1))
    (request,) = [request for to, request in leading.asked if to == 3 and request.voter == new.voter_id]
    assert isinstance(request, AppendRequest)
    refusal = AppendResponse(term=request.term, success=False, conflict_index=1, voter_directory_id=new.directory_id)
    leading.step(ResponseReceived(peer_id=3, request=request, response=refusal))
    leading.away = {3}
    leading.pass_time(4_000)
    refused = [effect.reason for effect in leading.effects if isinstance(effect, Refused)]
    assert refused == [RefusalReason.NOT_CAUGHT_UP]
    leading.away = set()
    leading.pass_time(1_000)
    assert leading.disks_that_vote == [(1, 0), (2, 0), (3, 0)]


def test_a_late_word_of_the_lost_disk_says_nothing_about_the_new_one() -> None:
    """A snapshot's answer may come a minute later; taken for the new disk's, it would let in an empty voter."""
    leading = Leading()
    leading.away = {3}
    leading.step(Propose(payload=b"a", causality_id=1))
    leading.settle()
    leading.step(SnapshotTaken(index=leading.node.applied_index, payload=b"state"))
    leading.away = set()
    late = None
    while late is None:
        leading.now_ms = leading.node.next_deadline_ms() or 0
        leading.step(Tick())
        while leading.asked:
            to, request = leading.asked.pop(0)
            if isinstance(request, SnapshotRequest):
                late = request
            else:
                leading.answer(to, request)
    new = leading.lose_disk(3)
    leading.command(AddVoter(voter=new, causality_id=2))
    leading.asked = [(to, request) for to, request in leading.asked if to != 3]
    answer = SnapshotResponse(term=late.term, match_index=late.snapshot.index)
    leading.step(ResponseReceived(peer_id=3, request=late, response=answer))
    assert leading.node.peer_match_indexes()[3] == 0
    assert leading.disks_that_vote == [(1, 0), (2, 0), (3, 0)]


def test_nobody_leaves_whom_the_majority_needs() -> None:
    leading = Leading()
    leading.away = {3}
    leading.pass_time(1_000)
    assert leading.command(RemoveVoter(node_id=2, causality_id=1)) is RefusalReason.NO_MAJORITY
    assert leading.command(RemoveVoter(node_id=1, causality_id=2)) is RefusalReason.NO_MAJORITY
    assert leading.command(RemoveVoter(node_id=3, causality_id=3)) is None
    leading.settle()
    assert leading.disks_that_vote == [(1, 0), (2, 0)]


def test_who_answers_but_lacks_most_of_the_log_is_no_help() -> None:
    leading = Leading(append_entries_max=2)
    leading.away = {3}
    for number in range(5):
        leading.step(Propose(payload=b"a", causality_id=number))
        leading.settle()
    leading.away = set()
    leading.now_ms = leading.node.next_deadline_ms() or 0
    leading.step(Tick())
    heartbeats = [request for to, request in leading.asked if to == 3]
    leading.asked.clear()
    leading.answer(3, heartbeats[0])
    assert leading.node.peer_silences_ms(leading.now_ms)[3] == 0
    assert leading.command(RemoveVoter(node_id=2, causality_id=9)) is RefusalReason.NO_MAJORITY


def test_a_new_voter_joins_under_steady_load() -> None:
    """It never has all that is committed; what it lacks is less than an election timeout's worth."""
    leading = Leading(append_entries_max=1, in_flight_requests_max=1)
    leading.command(AddVoter(voter=voter(4), causality_id=1))
    for number in range(2, 40):
        mine = [asked for asked in leading.asked if asked[0] == 4]
        leading.asked = [asked for asked in leading.asked if asked[0] != 4]
        leading.step(Propose(payload=b"a", causality_id=2 * number))
        leading.step(Propose(payload=b"b", causality_id=2 * number + 1))
        leading.settle()
        for _, request in mine[:1]:
            leading.answer(4, request)
        leading.now_ms += 1
        if len(leading.disks_that_vote) == 4:
            return
    pytest.fail(leading.node.describe())


def test_a_new_voter_that_is_slower_than_the_load_is_refused() -> None:
    """Each round takes longer than an election timeout: with it, every commit might have to wait as long."""
    leading = Leading()
    leading.command(AddVoter(voter=voter(4), causality_id=1))
    for number in range(2, 60):
        mine = [asked for asked in leading.asked if asked[0] == 4]
        leading.asked = [asked for asked in leading.asked if asked[0] != 4]
        leading.step(Propose(payload=b"a", causality_id=number))
        leading.away = {4}
        leading.pass_time(700)
        leading.away = set()
        for _, request in mine[-1:]:
            leading.answer(4, request)
    refused = [effect.reason for effect in leading.effects if isinstance(effect, Refused)]
    assert refused == [RefusalReason.NOT_CAUGHT_UP]
    assert len(leading.disks_that_vote) == 3


@pytest.mark.fails_without("own-term-change")
def test_no_change_before_the_own_term_has_committed() -> None:
    """The bug that was published in 2015: two leaders' first changes may have majorities without a common member."""
    leading = Leading(4, is_ready=False)
    for peer_id in (2, 3, 4):
        (request,) = [request for to, request in leading.asked if to == peer_id]
        old_word = AppendResponse(term=request.term, success=False, conflict_index=1, voter_directory_id=disk(peer_id))
        leading.step(ResponseReceived(peer_id=peer_id, request=request, response=old_word))
    refusal = leading.command(RemoveVoter(node_id=4, causality_id=1))
    assert refusal is RefusalReason.NOT_LEADER


def test_who_was_away_when_it_was_removed_is_told_when_it_campaigns() -> None:
    leading = Leading()
    leading.away = {3}
    leading.pass_time(1_000)
    leading.command(RemoveVoter(node_id=3, causality_id=1))
    leading.settle()
    leading.pass_time(1_000)
    assert 3 not in leading.node.peer_match_indexes()
    leading.away = set()
    question = VoteRequest(
        term=2,
        candidate=VoterId(3, disk(3)),
        voter=VoterId(1, disk(1)),
        last_log_index=1,
        last_log_term=1,
        pre_vote=True,
    )
    leading.step(RequestReceived(request=question, causality_id=7))
    assert leading.node.role_name == "Leader"
    leading.now_ms = leading.node.next_deadline_ms() or 0
    leading.step(Tick())  # it takes its time
    leading.settle()
    leading.pass_time(200)
    assert leading.logs[disk(3)] == leading.node.last_log_index
    assert 3 not in leading.node.peer_match_indexes(), "told once"
