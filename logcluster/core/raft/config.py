"""Settings of one voter. Times in milliseconds, sizes in bytes; every bound has a reason."""

from __future__ import annotations

from dataclasses import dataclass

from logcluster.core.raft.messages import ANY_DIRECTORY, Voter
from logcluster.model.invariants import invariant
from logcluster.model.limits import KIB, MIB


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """Settings of one voter.

    Args:
        node_id: the id of this node.
        directory_id: 16 random bytes that identify this node's disk.
        bootstrap_voters: the voters of a cluster that has none stored yet; empty for a node that waits to be added.
            Unless all their disks are specified, they must first agree on the disks (`bootstrap`).
        has_history: the node has been part of a cluster, so it founds no new one even if its store is empty.
        heartbeat_ms: a leader that has sent nothing for this long sends a heartbeat.
        election_timeout_ms_min, election_timeout_ms_max: the silence after which a follower requests pre-votes.
        stickiness_ms: a voter that heard from its leader within this time rejects pre-votes.
        hint_delay_ms_min, hint_delay_ms_max: replace the election timeout after the leader's connection broke.
        restart_wait_ms: for this long after its start, a voter that has heard of no leader needs every pre-vote.
        check_quorum_ms: a leader that has not heard from a majority for this long steps down.
        disk_stall_ms_max: a leader whose oldest write takes longer steps down.
        request_timeout_ms: after this time, a request without a response no longer occupies the window.
        catch_up_ms_max: a new voter that makes no progress for this long is rejected.
        append_size_bytes_max, append_entries_max: the limits of one append request; one entry may exceed the size.
        in_flight_requests_max: the limit of append requests in flight to one peer.
        uncommitted_size_bytes_max: above this size, proposals are rejected as overloaded.
        trailing_entries: entries that are kept behind a snapshot, so that a slightly late follower needs no snapshot.
    """

    node_id: int
    directory_id: bytes
    bootstrap_voters: tuple[Voter, ...] = ()
    has_history: bool = False
    heartbeat_ms: int = 50
    election_timeout_ms_min: int = 600
    election_timeout_ms_max: int = 1_200
    stickiness_ms: int = 200
    hint_delay_ms_min: int = 20
    hint_delay_ms_max: int = 100
    restart_wait_ms: int = 0
    check_quorum_ms: int = 900
    disk_stall_ms_max: int = 3_000
    request_timeout_ms: int = 1_000
    catch_up_ms_max: int = 30_000
    append_size_bytes_max: int = 512 * KIB
    append_entries_max: int = 1_000
    in_flight_requests_max: int = 8
    uncommitted_size_bytes_max: int = 64 * MIB
    trailing_entries: int = 1_000

    def __post_init__(self) -> None:
        invariant(len(self.directory_id) == 16, "a directory id has 16 bytes", size=len(self.directory_id))
        invariant(self.directory_id != ANY_DIRECTORY, "a disk has its own directory id")
        invariant(0 < self.heartbeat_ms < self.stickiness_ms, "a live leader is heard within the stickiness")
        invariant(self.stickiness_ms <= self.election_timeout_ms_min, "stickiness ends before elections begin")
        invariant(self.election_timeout_ms_min < self.election_timeout_ms_max, "election timeouts differ")
        invariant(0 < self.hint_delay_ms_min < self.hint_delay_ms_max, "hint delays differ")
        invariant(self.heartbeat_ms * 2 <= self.check_quorum_ms, "one lost heartbeat does not end a leadership")
        invariant(self.in_flight_requests_max > 0, "a leader may send")
        invariant(self.append_entries_max > 0, "an append request may carry an entry")
