"""Checks of every Raft run: the properties of figure 3 of the Raft paper, and the driver's additional guarantees.

| finding | violation |
|---|---|
| election-safety | two leaders in one term |
| vote-changed | one disk granted its vote to two candidates of one term |
| voted-twice | a node's votes on two disks counted for two candidates of one term |
| promise-before-disk | a vote, an acknowledgement or a leader's request was sent before its data was on disk |
| log-matching | an (index, term) identifies two entries, or one entry with two predecessors |
| leader-completeness | a new leader lacks a committed entry |
| committed-changed | nodes disagree on the term of a committed entry |
| commit-not-durable | a leader committed an entry that a majority of its voters does not have on disk |
| state-machine-safety | two nodes applied different entries up to one index; a snapshot counts as its entries |
| apply-order, apply-not-durable | entries were skipped, repeated, or applied before they were on the node's disk |
| term-regressed, commit-regressed | the value decreased within an incarnation, or the term is below the stored one |
| acked-lost | a proposal was reported as committed, but another entry was applied at its index |
| core-invariant | an internal invariant of the core failed |
| no-progress | without faults, the quorum did not commit or converge in time |
"""

from __future__ import annotations

import zlib
from typing import Final

from logcluster.core.raft.effects import Persist
from logcluster.core.raft.messages import (
    AppendRequest,
    AppendResponse,
    CensusRequest,
    CensusResponse,
    Entry,
    EntryKind,
    Request,
    Response,
    Snapshot,
    SnapshotRequest,
    SnapshotResponse,
    TimeoutNowRequest,
    Voter,
    VoteRequest,
    VoteResponse,
)
from logcluster.core.raft.node import RaftNode
from logcluster_sim.cores.raft_disk import RaftDisk
from logcluster_sim.cores.raft_member import RaftMember
from logcluster_sim.cores.result import RunRecorder

RAFT_FINDINGS: Final = (
    "election-safety",
    "vote-changed",
    "voted-twice",
    "promise-before-disk",
    "log-matching",
    "leader-completeness",
    "committed-changed",
    "commit-not-durable",
    "state-machine-safety",
    "apply-order",
    "apply-not-durable",
    "term-regressed",
    "commit-regressed",
    "acked-lost",
    "core-invariant",
    "no-progress",
)


def encode_state(index: int, digest: int) -> bytes:
    """A snapshot's payload: the application's state is the digest of all it applied."""
    return b"%d:%d" % (index, digest)


class RaftChecks:
    """The global state of one Raft run, and the checks against it."""

    def __init__(self, book: RunRecorder, disks: dict[tuple[int, bytes], RaftDisk]) -> None:
        self._book = book
        self._disks = disks
        self._leaders: dict[int, tuple[int, int]] = {}
        self._entries: dict[tuple[int, int], tuple[int | None, Entry]] = {}
        self._votes: dict[tuple[int, bytes, int], int] = {}
        self._counted: dict[tuple[int, int], int] = {}
        self._digests: dict[int, int] = {0: 0}
        self._applied: dict[int, bytes] = {}
        self._committed: dict[int, tuple[int, int]] = {}
        """By index: the entry's term, and the term in which it was committed."""
        self.acked_count = 0

    def on_persist(self, member: RaftMember, write: Persist) -> None:
        """Log matching, on what a node decided to write."""
        for entry in write.entries:
            previous = member.memory.term_at(entry.index - 1)
            known = self._entries.setdefault((entry.index, entry.term), (previous, entry))
            if known[0] != previous or (known[1] is not entry and known[1] != entry):
                self._book.find("log-matching", f"n{member.node_id}: {known} and {(previous, entry)}")

    def on_leave(self, member: RaftMember, message: Request | Response, request: Request | None) -> None:
        """A message leaves: what it promises must be on the disk."""
        disk = member.disk
        hard_state = disk.hard_state
        broken = False
        match message:
            case AppendResponse(success=True, match_index=match_index, term=term):
                broken = hard_state.term < term or disk.last_index < match_index
            case VoteResponse(granted=True, pre_vote=False, term=term):
                assert isinstance(request, VoteRequest)
                vote = hard_state.voted_for
                broken = hard_state.term < term or (hard_state.term == term and vote != request.candidate)
                self._note_vote(member, term, request.candidate.node_id)
            case SnapshotResponse(match_index=match_index, term=term) if match_index > 0:
                broken = hard_state.term < term or disk.last_index < match_index
            case AppendRequest(term=term) | SnapshotRequest(term=term) | TimeoutNowRequest(term=term):
                broken = hard_state.term < term
            case VoteRequest(term=term, pre_vote=False):
                broken = hard_state.term < term
            case CensusRequest(voters=voters) if voters:
                broken = hard_state.term == 0 and disk.snapshot is None
            case CensusResponse(term=term, voters=voters) if voters:
                broken = hard_state.term < term or (hard_state.term == 0 and disk.snapshot is None)
            case _:
                return
        if broken:
            self._book.find(
                "promise-before-disk",
                f"n{member.node_id} sent {message} with {hard_state} and last index {disk.last_index} on disk",
            )

    def _note_vote(self, member: RaftMember, term: int, candidate_id: int) -> None:
        known = self._votes.setdefault((member.node_id, member.directory_id, term), candidate_id)
        if known != candidate_id:
            self._book.find(
                "vote-changed", f"n{member.node_id} term {term}: voted for n{known}, then for n{candidate_id}"
            )

    def on_vote_counted(self, candidate: RaftMember, voter_id: int, vote: VoteResponse) -> None:
        """A vote reaches who asked for it: it counts if the disk that gave it is a voter there."""
        node = candidate.node
        if node is None or node.role_name != "Candidate" or node.term != vote.term:
            return
        voter = Voter(voter_id, vote.voter_directory_id)
        if not any(each.node_id == voter_id and each.accepts_directory(voter.directory_id) for each in node.voters):
            return
        known = self._counted.setdefault((voter_id, vote.term), candidate.node_id)
        if known != candidate.node_id:
            self._book.find(
                "voted-twice", f"n{voter_id} term {vote.term}: voted for both n{known} and n{candidate.node_id}"
            )

    def on_apply(self, member: RaftMember, entry: Entry) -> None:
        """State machine safety, entry by entry."""
        index = entry.index
        if index != member.applied + 1:
            self._book.find("apply-order", f"n{member.node_id} applied {index} after {member.applied}")
        if not member.disk.holds(index, entry.term):
            self._book.find(
                "apply-not-durable", f"n{member.node_id} applied {index}@{entry.term} before it was on disk"
            )
        member.applied = index
        content = b"%d/%d/%s" % (entry.term, entry.kind, entry.payload)
        member.digest = zlib.crc32(content, member.digest)
        self._note_digest(member)
        if entry.kind is EntryKind.DATA:
            self._applied.setdefault(index, entry.payload)

    def on_apply_snapshot(self, member: RaftMember, snapshot: Snapshot) -> None:
        """A snapshot stands for exactly what it replaces."""
        index, digest = (int(word) for word in snapshot.payload.split(b":"))
        if index != snapshot.index or index <= member.applied:
            self._book.find("apply-order", f"n{member.node_id}: snapshot {snapshot.index} after {member.applied}")
        member.applied = index
        member.digest = digest
        self._note_digest(member)

    def _note_digest(self, member: RaftMember) -> None:
        known = self._digests.setdefault(member.applied, member.digest)
        if known != member.digest:
            self._book.find(
                "state-machine-safety", f"n{member.node_id} differs from other nodes at index {member.applied}"
            )

    def on_acked(self, member: RaftMember, index: int, payload: bytes) -> None:
        """The driver tells a caller that its proposal is committed."""
        self.acked_count += 1
        if self._applied.get(index) != payload:
            self._book.find("acked-lost", f"n{member.node_id}: {payload!r} at {index} is {self._applied.get(index)!r}")

    def after_step(self, member: RaftMember, node: RaftNode) -> None:
        """What can be told from a node's public face; cheap, after every step."""
        term = node.term
        if term < member.term_seen:
            self._book.find("term-regressed", f"n{member.node_id}: term {term} after {member.term_seen}")
        member.term_seen = term
        commit_index = node.commit_index
        if commit_index != member.commit_seen:
            self._on_commit(member, node, commit_index)
        member.voters_seen = node.voters
        is_leader = node.role_name == "Leader"
        if is_leader:
            own = (member.node_id, member.incarnation)
            leader = self._leaders.setdefault(term, own)
            if leader != own:
                self._book.find("election-safety", f"term {term}: leaders {leader} and {own}")
            if not member.was_leader:
                self._check_completeness(member, term)
                self._note_vote(member, term, member.node_id)

    def _on_commit(self, member: RaftMember, node: RaftNode, commit_index: int) -> None:
        if commit_index < member.commit_seen:
            self._book.find(
                "commit-regressed", f"n{member.node_id}: commit index {commit_index} after {member.commit_seen}"
            )
        memory = member.memory
        for index in range(max(member.commit_seen, memory.base_index) + 1, commit_index + 1):
            term = memory.term_at(index)
            assert term is not None
            known = self._committed.setdefault(index, (term, node.term))
            if known[0] != term:
                self._book.find(
                    "committed-changed", f"n{member.node_id}: entry {index} has term {term}, but had term {known[0]}"
                )
        member.commit_seen = commit_index
        if node.role_name == "Leader":
            self._check_durable(member, node, commit_index)

    def _check_durable(self, member: RaftMember, node: RaftNode, index: int) -> None:
        """On a majority of the voters, those before the step or after it: a commit may bring their next change at
        once, and a change a commit."""
        term = member.memory.term_at(index)
        if term is None:
            return
        sets = (node.voters, member.voters_seen or node.voters)
        holders = [self._holders_of(voters, index, term) for voters in sets]
        if all(count <= len(voters) // 2 for count, voters in zip(holders, sets, strict=True)):
            self._book.find(
                "commit-not-durable",
                f"n{member.node_id}: {index}@{term} is on {holders[0]} disks of {len(node.voters)} voters",
            )

    def _holders_of(self, voters: tuple[Voter, ...], index: int, term: int) -> int:
        """A disk that was wiped counts with what it held: it answered, and then was lost (one at a time)."""
        holders = 0
        for voter in voters:
            disk = self._disks.get((voter.node_id, voter.directory_id))
            if disk is None:  # its disk's id is not in the log yet: any disk this node ever had
                disks = [each for (node_id, _), each in self._disks.items() if node_id == voter.node_id]
            else:
                disks = [disk]
            holders += any(each.holds(index, term) for each in disks)
        return holders

    def _check_completeness(self, member: RaftMember, leader_term: int) -> None:
        """What was committed in an earlier term is here; a slow winner of an old term may lack what came after."""
        memory = member.memory
        base_index = memory.base_index
        for index, (term, committed_in) in self._committed.items():
            if index > base_index and committed_in < leader_term and memory.term_at(index) != term:
                self._book.find("leader-completeness", f"n{member.node_id} is leader without entry {index}@{term}")
                return

    def check_start(self, member: RaftMember) -> None:
        """After a restart: the term on the disk is at least what the disk ever promised."""
        promised = member.disk.hard_state.term
        if promised < member.disk_term_seen:
            self._book.find("term-regressed", f"n{member.node_id}: disk {promised} after {member.disk_term_seen}")
        member.disk_term_seen = promised

    def check_agreement(self, members: list[RaftMember]) -> str | None:
        """At the end: whoever applied the same index is in the same state; returns what is missing, if anything."""
        applied = {member.applied for member in members}
        digests = {member.digest for member in members}
        if len(applied) == 1 and len(digests) == 1:
            return None
        return f"applied {sorted(applied)}, {len(digests)} states"
