"""The interfaces of a `RaftDriver` to its application and its peers, and its messages for operators."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol, assert_never

from logcluster.core.raft.bootstrap_check import BootstrapReport, Obstacle
from logcluster.core.raft.effects import BootstrapChanged, EntriesLost, RefusalReason, Refused, StrangerNoticed
from logcluster.core.raft.messages import (
    AppendRequest,
    AppendResponse,
    CensusRequest,
    CensusResponse,
    Request,
    Response,
    Snapshot,
    SnapshotRequest,
    SnapshotResponse,
    TimeoutNowRequest,
    TimeoutNowResponse,
    VoteRequest,
    VoteResponse,
)
from logcluster.core.raft.node import RaftNode
from logcluster.model.errors import (
    InconsistentVoterSet,
    InvalidRequest,
    LogClusterError,
    NotController,
    Overloaded,
    RequestTimedOut,
)
from logcluster.model.text import list_text
from logcluster.runtime.event_log import get_logger

log = get_logger("raft")

_SNAPSHOT_TIMEOUT_MS: Final = 60_000


@dataclass(frozen=True, slots=True, kw_only=True)
class CommittedEntry:
    """A committed DATA entry."""

    index: int
    term: int
    payload: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Leadership:
    """The leader of the quorum. `is_leader` means that this node leads and its applied state is complete."""

    term: int
    leader_id: int | None
    is_leader: bool


Remainder = Iterator[object]
"""The remaining work of a listener. Each step of the iterator runs in its own turn of the event loop."""


def begin(steps: Remainder) -> Remainder | None:
    """Take the next step, and return what is left; None if nothing is."""
    for _ in steps:
        return steps
    return None


class RaftListener(Protocol):
    """The application of the log. Called synchronously on the event loop, in order; must not block or raise.

    It may call the driver's `propose_nowait` and `compact` from within a call. It may do long work in steps, and
    receives no further notification until they are done; the quorum continues in the meantime.
    """

    def on_committed(self, entries: Sequence[CommittedEntry]) -> Remainder | None:
        """These DATA entries are committed and on the own disk; indexes grow, with gaps where other kinds lie."""
        ...

    def on_applied(self, index: int) -> None:
        """Everything up to `index` was handed over, entries without data included."""
        ...

    def on_snapshot(self, snapshot: Snapshot) -> Remainder | None:
        """Replace the whole state by the snapshot's; at a start, or on a follower that was far behind."""
        ...

    def on_leadership(self, leadership: Leadership) -> None:
        """The term, the leader, or this node's being it has changed."""
        ...


class RaftPeer(Protocol):
    """Calls to one other node.

    Every method raises LogClusterError or OSError if there is no response within `timeout_ms`, whether or not the
    request arrived. Cancellation: the request may have arrived.
    """

    async def vote(self, request: VoteRequest, *, timeout_ms: int) -> VoteResponse: ...

    async def append_entries(self, request: AppendRequest, *, timeout_ms: int) -> AppendResponse: ...

    async def install_snapshot(self, request: SnapshotRequest, *, timeout_ms: int) -> SnapshotResponse: ...

    async def timeout_now(self, request: TimeoutNowRequest, *, timeout_ms: int) -> TimeoutNowResponse: ...

    async def census(self, request: CensusRequest, *, timeout_ms: int) -> CensusResponse: ...


async def ask_peer(peer: RaftPeer, request: Request, *, timeout_ms: int) -> Response:
    """Make the call that a request stands for; raises as `RaftPeer`."""
    match request:
        case AppendRequest():
            return await peer.append_entries(request, timeout_ms=timeout_ms)
        case VoteRequest():
            return await peer.vote(request, timeout_ms=timeout_ms)
        case SnapshotRequest():
            return await peer.install_snapshot(request, timeout_ms=_SNAPSHOT_TIMEOUT_MS)
        case TimeoutNowRequest():
            return await peer.timeout_now(request, timeout_ms=timeout_ms)
        case CensusRequest():
            return await peer.census(request, timeout_ms=timeout_ms)
        case _:
            assert_never(request)


_REFUSAL_ERRORS: dict[RefusalReason, type[LogClusterError]] = {
    RefusalReason.NOT_LEADER: NotController,
    RefusalReason.TRANSFERRING: NotController,
    RefusalReason.OVERLOADED: Overloaded,
    RefusalReason.CHANGE_IN_PROGRESS: InvalidRequest,
    RefusalReason.ALREADY_VOTER: InvalidRequest,
    RefusalReason.UNKNOWN_VOTER: InvalidRequest,
    RefusalReason.LAST_VOTER: InvalidRequest,
    RefusalReason.TOO_MANY_VOTERS: InvalidRequest,
    RefusalReason.NOT_CAUGHT_UP: RequestTimedOut,
    RefusalReason.VOTER_ANSWERS: InvalidRequest,
    RefusalReason.NO_MAJORITY: InvalidRequest,
    RefusalReason.WRONG_DIRECTORY: InconsistentVoterSet,
}


# The values of `RefusalReason` are part of probe names, so the text for operators is kept here.
_REFUSAL_MESSAGES: dict[RefusalReason, str] = {
    RefusalReason.NOT_LEADER: "this node is not the leader of the metadata quorum",
    RefusalReason.TRANSFERRING: "a leadership transfer is in progress",
    RefusalReason.OVERLOADED: "the metadata log has too much uncommitted data",
    RefusalReason.CHANGE_IN_PROGRESS: "another voter change is in progress",
    RefusalReason.ALREADY_VOTER: "the node is already a voter",
    RefusalReason.UNKNOWN_VOTER: "the node is not a voter",
    RefusalReason.LAST_VOTER: "the last voter cannot be removed",
    RefusalReason.TOO_MANY_VOTERS: "the quorum has reached the maximum number of voters",
    RefusalReason.NOT_CAUGHT_UP: "the new voter did not catch up in time",
    RefusalReason.VOTER_ANSWERS: "the voter to be replaced still responds from its old disk",
    RefusalReason.NO_MAJORITY: "after the change, a majority of the voters would not be reachable and up to date",
    RefusalReason.WRONG_DIRECTORY: "the request is addressed to a different disk of this node",
}
_REFUSAL_HINTS: dict[RefusalReason, str] = {
    RefusalReason.CHANGE_IN_PROGRESS: (
        "wait for the change to complete; `logcluster cluster quorum describe` shows its progress"
    ),
    RefusalReason.NOT_CAUGHT_UP: (
        "check that the node is running and that the leader can reach its lane port, then try again"
    ),
    RefusalReason.VOTER_ANSWERS: "two nodes are running with this id; stop the wrong one",
    RefusalReason.NO_MAJORITY: ("first start the unavailable voters; `logcluster cluster quorum describe` lists them"),
}


def refusal_error(refused: Refused) -> LogClusterError:
    """The error that tells a caller of a refusal; names the leader if one is known."""
    error_type = _REFUSAL_ERRORS[refused.reason]
    message = _REFUSAL_MESSAGES[refused.reason]
    hint = _REFUSAL_HINTS.get(refused.reason)
    if refused.leader_id is None:
        return error_type(message, hint=hint)
    return error_type(message, hint=hint, leader_id=refused.leader_id)


def bootstrap_reason(report: BootstrapReport) -> str:
    """Why this voter takes no part in elections yet, for people."""
    if report.obstacles:
        return "; ".join(f"voter {node_id}: {obstacle.value}" for node_id, obstacle in report.obstacles)
    if report.silent:
        return f"waiting for {list_text('voter', report.silent)} to respond before the first election"
    return "waiting for all voters to agree on the initial voter set"


def hindrance(node: RaftNode) -> str | None:
    """What may keep the quorum without a leader, or this node out of it, for people; None if nothing is known."""
    report = node.bootstrap_report
    if report is not None and is_refused(node):
        return f"{bootstrap_reason(report)}; next: {next_steps(report, node.node_id)}"
    if report is not None:
        return bootstrap_reason(report)
    if is_refused(node):
        return f"this disk is not a voter yet; next: {_READMISSION}"
    if node.strangers:
        return f"{list_text('voter', node.strangers)} restarted with another disk and cannot vote; next: {_READMISSION}"
    return None


def is_refused(node: RaftNode) -> bool:
    """Whether the voters know another disk of this node, or not this node."""
    if node.bootstrap_report is not None:
        return not _obstacles(node).isdisjoint({Obstacle.NOT_A_VOTER, Obstacle.NOT_ADDED, Obstacle.HAS_HISTORY})
    return node.is_catching_up or (any(voter.node_id == node.node_id for voter in node.voters) and not node.is_voter)


def waits_to_be_added(node: RaftNode) -> bool:
    """Whether the voters do not know this node at all."""
    return Obstacle.NOT_ADDED in _obstacles(node)


def _obstacles(node: RaftNode) -> set[Obstacle]:
    report = node.bootstrap_report
    return set() if report is None else {obstacle for _, obstacle in report.obstacles}


_READMISSION: Final = (
    "the active controller makes the new disk a voter once it has caught up; if there is none, start a majority of the "
    'voters on the disks that they last voted with, or see "A majority of voters has lost its disks" in '
    "docs/recovery.md"
)
_NEXT_STEPS: dict[Obstacle, str] = {
    Obstacle.NOT_A_VOTER: _READMISSION,
    Obstacle.NOT_ADDED: "run `logcluster cluster quorum add {node_id}` to make this node a voter",
    Obstacle.LOST_STORE: "stop this node, move the `quorum` directory out of `data.dir`, and start it again",
    Obstacle.HAS_HISTORY: _READMISSION,
    Obstacle.OTHER_VOTERS: (
        "check that `quorum.voters` is the same on all voters; if no voter ever had a leader, empty all their disks"
    ),
    Obstacle.OTHER_DISK: (
        "restore the original disk; if no voter ever had a leader, empty all their disks and start again"
    ),
    Obstacle.NOT_ACCEPTED: "check that `quorum.voters` is the same on all voters",
}


def next_steps(report: BootstrapReport, node_id: int) -> str:
    """What an operator can do about the obstacles that this node has found."""
    steps = dict.fromkeys(_NEXT_STEPS[obstacle] for _, obstacle in report.obstacles)
    return "; ".join(steps).format(node_id=node_id)


def stranger_warning(node_id: int) -> str:
    """What to know of a voter that came back with another disk."""
    return f"voter {node_id} restarted with another disk and does not count towards a majority; next: {_READMISSION}"


def log_bootstrap_event(effect: BootstrapChanged | StrangerNoticed | EntriesLost, node_id: int) -> None:
    """Log what an operator should know of a cluster that cannot begin, or of a voter that has lost its history."""
    if isinstance(effect, EntriesLost):
        log.warning("voter_lost_entries", voter_id=effect.node_id, acknowledged_index=effect.match_index)
        return
    if isinstance(effect, StrangerNoticed):
        log.warning("voter_without_history", voter_id=effect.node_id, reason=stranger_warning(effect.node_id))
        return
    report = effect.report
    if report is None:
        log.info("quorum_joined")
    elif report.obstacles:
        log.warning("quorum_not_founded", reason=bootstrap_reason(report), hint=next_steps(report, node_id))
    else:
        log.info("quorum_waits", reason=bootstrap_reason(report))
