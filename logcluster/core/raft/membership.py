"""Voter changes, one at a time, and leadership transfer (Raft dissertation §3.10, §4.1 to §4.2.2).

A change starts only when no other is in progress and the leader has committed an entry of its own term, as the
published correction to single-server changes requires. It is rejected if the reachable voters would not be a
majority afterwards. A new voter first catches up as a non-voting peer.

Replacing a lost disk takes two changes, because a majority with the old disk need not overlap one with the new disk.
The first gives the voter `NO_DIRECTORY`, and the second its new disk. Every majority of the set in between consists of
other voters, so it overlaps both. That set also shows the next leader that a replacement is unfinished.

A leader that removes itself leads until the change is committed, without counting itself, and then transfers
leadership. If it fails before that, its log may be the only one that is recent enough, so it may campaign until it
learns of the commit (`ReplicaState.may_campaign`). The first leader that hears from a bootstrap voter records its
directory id.
"""

from __future__ import annotations

from logcluster.core.raft.effects import Accepted, RefusalReason
from logcluster.core.raft.messages import (
    ANY_DIRECTORY,
    NO_DIRECTORY,
    Entry,
    EntryKind,
    TimeoutNowRequest,
    Voter,
    VoterId,
)
from logcluster.core.raft.progress import Mode, Progress
from logcluster.core.raft.quorum import encode_voters, majority
from logcluster.core.raft.roles import JoiningVoter, Leader, Transfer
from logcluster.core.raft.state import ReplicaState
from logcluster.model.limits import VOTERS_MAX
from logcluster.model.probes import probe

_ROUNDS_MAX = 10
"""So often a new voter may fall behind by more than an election timeout before it is refused (dissertation §4.2.1)."""


def is_change_under_way(state: ReplicaState, leader: Leader) -> bool:
    """Whether another change must wait."""
    return leader.joining is not None or state.voters.current_index > state.commit_index


def start_adding(state: ReplicaState, voter: Voter, causality_id: int) -> Progress | None:
    """Begin to bring a new voter up to date; None if refused."""
    leader = _ready_for_change(state, causality_id)
    if leader is None:
        return None
    reason = _why_not_add(state, leader, voter)
    if reason is not None:
        state.refuse(causality_id, reason)
        return None
    leader.joining = JoiningVoter(
        voter=voter,
        causality_id=causality_id,
        deadline_ms=state.now_ms + state.config.catch_up_ms_max,
        round_end=state.log.last_index,
        round_began_ms=state.now_ms,
    )
    progress = Progress(peer=voter, next_index=state.log.last_index + 1, last_contact_ms=state.now_ms)
    leader.peers[voter.node_id] = progress
    return progress


def _why_not_add(state: ReplicaState, leader: Leader, voter: Voter) -> RefusalReason | None:
    former = state.voters.find(voter.node_id)
    if former is None:
        if len(state.voters.current) >= VOTERS_MAX:
            return RefusalReason.TOO_MANY_VOTERS
    elif former.accepts_directory(voter.directory_id):
        return RefusalReason.ALREADY_VOTER
    elif former.node_id == state.node_id or _answers(state, leader, former):
        return RefusalReason.VOTER_ANSWERS
    return None if _can_admit(state, leader, voter) else RefusalReason.NO_MAJORITY


def _can_admit(state: ReplicaState, leader: Leader, voter: Voter) -> bool:
    """Whether the changes that admit this disk would be committed. It does not count while it replaces another."""
    others = tuple(each for each in state.voters.current if each.node_id != voter.node_id)
    is_new_node = len(others) == len(state.voters.current)
    return _current_count(state, leader, others) + is_new_node >= majority(len(others) + 1)


def on_other_disk(state: ReplicaState, leader: Leader, addressee: VoterId) -> None:
    """A node does not run on the disk that a request named. If that disk was catching up, it is not waited for."""
    if leader.joining is not None and leader.joining.voter.voter_id == addressee:
        leader.joining.deadline_ms = state.now_ms


def start_removing(state: ReplicaState, node_id: int, causality_id: int) -> tuple[Voter, ...] | None:
    """The voter set without the node; None if refused."""
    leader = _ready_for_change(state, causality_id)
    if leader is None:
        return None
    if state.voters.find(node_id) is None:
        state.refuse(causality_id, RefusalReason.UNKNOWN_VOTER)
        return None
    if len(state.voters.current) == 1:
        state.refuse(causality_id, RefusalReason.LAST_VOTER)
        return None
    others = tuple(voter for voter in state.voters.current if voter.node_id != node_id)
    if _current_count(state, leader, others) < majority(len(others)):
        probe("raft.voters.removal_refused")
        state.refuse(causality_id, RefusalReason.NO_MAJORITY)
        return None
    return others


def change_voters(
    state: ReplicaState, leader: Leader, voters: tuple[Voter, ...], causality_id: int | None = None
) -> None:
    """Append the new set, which takes effect at once; removed voters stay peers until it is committed."""
    probe("raft.voters.changed")
    index = state.log.last_index + 1
    payload = encode_voters(voters)
    state.append((Entry(index=index, term=state.term, kind=EntryKind.VOTERS, payload=payload),))
    leader.uncommitted_size_bytes += len(payload)
    for voter in state.voters.current:
        if voter.directory_id == NO_DIRECTORY:
            continue  # the progress is that of the disk that catches up
        progress = leader.peers.get(voter.node_id)
        if progress is not None:
            progress.peer = voter
        elif voter.node_id != state.node_id:
            leader.peers[voter.node_id] = Progress(peer=voter, next_index=index, last_contact_ms=state.now_ms)
    joining = leader.joining
    if joining is not None and joining.voter in state.voters.current:
        causality_id = joining.causality_id
        leader.joining = None
    if causality_id is not None:
        state.emit(Accepted(causality_id=causality_id, index=index, term=state.term))


def on_progress(state: ReplicaState, leader: Leader, progress: Progress) -> tuple[Voter, ...] | None:
    """A peer got further: tell a transfer's target when it has everything; give the set of voters that is due."""
    notify_target(state, leader)
    joining = leader.joining
    if joining is not None and progress.peer == joining.voter:
        joining.deadline_ms = state.now_ms + state.config.catch_up_ms_max
        _end_round(state, joining, progress)
    return next_voters(state, leader)


def _end_round(state: ReplicaState, joining: JoiningVoter, progress: Progress) -> None:
    """At the end of a round a new voter has caught up, or has to do another one for what came meanwhile."""
    if joining.has_caught_up or progress.match_index < joining.round_end:
        return
    was_quick = state.now_ms - joining.round_began_ms <= state.config.election_timeout_ms_min
    if was_quick or progress.match_index == state.log.last_index:  # only new entries would end another round
        joining.has_caught_up = True
        return
    probe("raft.voters.another_round")
    joining.rounds += 1
    joining.round_end = state.log.last_index
    joining.round_began_ms = state.now_ms


def next_voters(state: ReplicaState, leader: Leader) -> tuple[Voter, ...] | None:
    """The set with a voter that has caught up, or first the one in which the disk that it replaces has no vote."""
    joining = leader.joining
    if joining is None or not joining.has_caught_up or leader.transfer is not None:
        return None
    if state.voters.current_index > state.commit_index or not _answers(state, leader, joining.voter):
        return None
    if not _can_admit(state, leader, joining.voter):
        return None
    former = state.voters.find(joining.voter.node_id)
    others = tuple(voter for voter in state.voters.current if voter is not former)
    # ablation single-changes: False
    if former is not None and former.directory_id != NO_DIRECTORY:
        probe("raft.voters.lost_disk_removed")
        return (*others, former._replace(directory_id=NO_DIRECTORY))
    return (*others, joining.voter)


def _answers(state: ReplicaState, leader: Leader, voter: Voter) -> bool:
    progress = leader.progress_of(voter)
    oldest_ms = state.now_ms - state.config.check_quorum_ms
    return progress is not None and progress.has_answered and progress.last_contact_ms >= oldest_ms


def _current_count(state: ReplicaState, leader: Leader, voters: tuple[Voter, ...]) -> int:
    """How many of these voters respond and lack no more than fits one request."""
    oldest_index = state.log.last_index - state.config.append_entries_max
    return sum(
        voter.node_id == state.node_id
        or (_answers(state, leader, voter) and leader.peers[voter.node_id].match_index >= oldest_index)
        for voter in voters
    )


def after_commit(state: ReplicaState, leader: Leader) -> None:
    """Let go of voters whose removal is committed; a leader that is one of them hands over and resigns."""
    if state.voters.current_index > state.commit_index:
        return
    if not state.is_voter:
        probe("raft.leader.removed_itself")
        target = most_advanced_voter(state, leader)
        if target is not None:
            _send_timeout_now(state, leader.peers[target].peer)
        state.resign()
        return
    joining_id = leader.joining.voter.node_id if leader.joining is not None else None
    for node_id in [node_id for node_id in leader.peers if state.voters.find(node_id) is None]:
        progress = leader.peers[node_id]
        is_silent = progress.last_contact_ms < state.now_ms - state.config.check_quorum_ms
        is_told = min(progress.commit_sent, progress.match_index) >= state.voters.current_index
        if node_id != joining_id and (is_told or is_silent):
            del leader.peers[node_id]


def notify_removed(state: ReplicaState, leader: Leader, candidate: VoterId) -> Progress | None:
    """A node campaigns that is no voter any more, since it was away when it was removed: let it have the log once."""
    if state.voters.find(candidate.node_id) is not None or candidate.node_id in leader.peers:
        return None
    if state.voters.current_index > state.commit_index:
        return None
    probe("raft.voters.removed_one_returned")
    former = next((voter for voter in state.voters.previous if voter.node_id == candidate.node_id), Voter(*candidate))
    peer = former._replace(directory_id=candidate.directory_id)
    progress = Progress(peer=peer, next_index=state.log.last_index + 1, last_contact_ms=state.now_ms)
    leader.peers[candidate.node_id] = progress
    return progress


def forget_late_changes(state: ReplicaState, leader: Leader) -> None:
    """Give up a hand-over or a joining voter whose time is over, and peers that were told of their removal."""
    after_commit(state, leader)
    if leader.transfer is not None and leader.transfer.deadline_ms <= state.now_ms:
        probe("raft.transfer.expired")
        leader.transfer = None
    joining = leader.joining
    if joining is not None and (_is_silent(state, leader, joining) or joining.rounds > _ROUNDS_MAX):
        probe("raft.voters.joiner_gave_up")
        leader.joining = None
        del leader.peers[joining.voter.node_id]
        former = state.voters.find(joining.voter.node_id)
        if former is not None:
            silent_since_ms = state.now_ms - state.config.check_quorum_ms - 1
            leader.peers[former.node_id] = Progress(
                peer=former, next_index=state.log.last_index + 1, last_contact_ms=silent_since_ms
            )
        state.refuse(joining.causality_id, RefusalReason.NOT_CAUGHT_UP)


def _is_silent(state: ReplicaState, leader: Leader, joining: JoiningVoter) -> bool:
    """Whether a new voter took nothing for too long; a snapshot on its way has a deadline of its own."""
    return joining.deadline_ms <= state.now_ms and leader.peers[joining.voter.node_id].mode is not Mode.SNAPSHOT


def pin_directories(state: ReplicaState, leader: Leader) -> tuple[Voter, ...] | None:
    """The voter set with the disks' ids learned so far, if that is news and no change is under way.

    A disk that is known stays: another one of the same node takes its place by `next_voters` only.
    """
    if not state.is_ready_leader or is_change_under_way(state, leader):
        return None
    learned = {**leader.learned_directories, state.node_id: state.config.directory_id}
    pinned = tuple(
        voter._replace(directory_id=learned[voter.node_id])
        if voter.node_id in learned and voter.directory_id == ANY_DIRECTORY
        else voter
        for voter in state.voters.current
    )
    return pinned if pinned != state.voters.current else None


def start_transfer(state: ReplicaState, to: int | None, causality_id: int) -> None:
    """Begin to hand over; the target campaigns once it has the whole log."""
    leader = state.role
    if not isinstance(leader, Leader) or not state.is_ready_leader:
        state.refuse(causality_id, RefusalReason.NOT_LEADER)
        return
    if leader.transfer is not None:
        state.refuse(causality_id, RefusalReason.TRANSFERRING)
        return
    target_id = most_advanced_voter(state, leader) if to is None else to
    if target_id is None or state.voters.find(target_id) is None:
        state.refuse(causality_id, RefusalReason.UNKNOWN_VOTER)
        return
    if target_id != state.node_id:
        leader.transfer = Transfer(target_id=target_id, deadline_ms=state.now_ms + state.config.election_timeout_ms_max)
    state.emit(Accepted(causality_id=causality_id, index=state.log.last_index, term=state.term))
    notify_target(state, leader)


def notify_target(state: ReplicaState, leader: Leader) -> None:
    """Tell the target of a hand-over to campaign once it holds everything."""
    transfer = leader.transfer
    if transfer is None or transfer.is_told:
        return
    progress = leader.peers.get(transfer.target_id)
    if progress is not None and progress.match_index == state.log.last_index:
        probe("raft.transfer.target_told")
        transfer.is_told = True
        _send_timeout_now(state, progress.peer)


def most_advanced_voter(state: ReplicaState, leader: Leader) -> int | None:
    """The other voter that holds most of the log, among those heard from lately; None if there is none."""
    oldest_ms = state.now_ms - state.config.check_quorum_ms
    best: Progress | None = None
    for progress in leader.peers.values():
        if progress.peer not in state.voters.current or progress.last_contact_ms < oldest_ms:
            continue
        if best is None or progress.match_index > best.match_index:
            best = progress
    return None if best is None else best.peer.node_id


def _ready_for_change(state: ReplicaState, causality_id: int) -> Leader | None:
    leader = state.role
    # ablation own-term-change: not isinstance(leader, Leader)
    if not isinstance(leader, Leader) or not state.is_ready_leader:
        state.refuse(causality_id, RefusalReason.NOT_LEADER)
        return None
    if leader.transfer is not None:
        state.refuse(causality_id, RefusalReason.TRANSFERRING)
        return None
    if is_change_under_way(state, leader):
        state.refuse(causality_id, RefusalReason.CHANGE_IN_PROGRESS)
        return None
    return leader


def _send_timeout_now(state: ReplicaState, voter: Voter) -> None:
    request = TimeoutNowRequest(term=state.term, leader_id=state.node_id, voter=voter.voter_id)
    state.send(voter.node_id, request)
