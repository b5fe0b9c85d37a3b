"""What a voter with an empty store knows about the other bootstrap voters, until the first election.

This is only bookkeeping; the rules are in `bootstrap`. Invariant: the check runs only in term 0.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import StrEnum

from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.messages import ANY_DIRECTORY, PersistedState, Voter, VoterId


class Obstacle(StrEnum):
    """Why another voter's response blocks this voter's first election."""

    NOT_A_VOTER = "its cluster is already bootstrapped, and this disk is not one of the voters"
    NOT_ADDED = "its cluster is already bootstrapped, and this node is not one of the voters"
    LOST_STORE = "this disk is a voter of its cluster, but the local quorum store is empty"
    HAS_HISTORY = "its disk is empty, and this node has the data of a cluster but not its metadata"
    OTHER_VOTERS = "it has accepted a different initial voter set"
    OTHER_DISK = "its disk differs from the one in the initial voter set"
    NOT_ACCEPTED = "it rejects this initial voter set; its `quorum.voters` may differ"


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapReport:
    """What still blocks a voter's first election.

    Args:
        silent: the bootstrap voters that this process has not heard from, in ascending order.
        obstacles: the voters whose last response blocks it, in ascending order, with the reason.
    """

    silent: tuple[int, ...]
    obstacles: tuple[tuple[int, Obstacle], ...]


@dataclass(slots=True, kw_only=True)
class Neighbour:
    """The state of another bootstrap voter.

    Args:
        ask_at_ms: when to send the next request, unless one is in flight.
        asked_ms: when the request in flight was sent; None if there is none.
        misses: the number of consecutive requests without a response.
        has_answered: it has responded to a request of this process.
        empty_directory_id: its disk, if its last response said that it has accepted no voters.
        has_accepted: its disk has accepted the same initial voters as this one.
        last_question: its last request, so that only new information triggers a request in return.
    """

    ask_at_ms: int
    asked_ms: int | None = None
    misses: int = 0
    has_answered: bool = False
    empty_directory_id: bytes | None = None
    has_accepted: bool = False
    obstacle: Obstacle | None = None
    last_question: tuple[int, VoterId, tuple[VoterId, ...]] | None = None


@dataclass(slots=True, kw_only=True)
class BootstrapCheck:
    """The other bootstrap voters by ascending node id; empty for a quorum of one.

    Args:
        boot_id: ties responses to the requests of this process.
    """

    boot_id: int
    neighbours: dict[int, Neighbour]

    def deadline_ms(self) -> int | None:
        """When the next question is due; None while all are under way."""
        return min(
            (neighbour.ask_at_ms for neighbour in self.neighbours.values() if neighbour.asked_ms is None), default=None
        )

    def report(self) -> BootstrapReport:
        """What still keeps this voter from the first election."""
        return BootstrapReport(
            silent=tuple(node_id for node_id, neighbour in self.neighbours.items() if not neighbour.has_answered),
            obstacles=tuple(
                (node_id, neighbour.obstacle)
                for node_id, neighbour in self.neighbours.items()
                if neighbour.obstacle is not None
            ),
        )


def census_of(config: RaftConfig, persisted: PersistedState, rng: random.Random) -> BootstrapCheck | None:
    """The census that a process on this store has to hold; None if it took part already, or is no bootstrap voter."""
    if persisted.hard_state.term > 0:
        return None
    accepted = persisted.snapshot.voters if persisted.snapshot is not None else ()
    own = VoterId(config.node_id, config.directory_id)
    voters = accepted or (config.bootstrap_voters if needs_bootstrap_check(config) else ())
    if not any(voter.node_id == own.node_id and voter.accepts_directory(own.directory_id) for voter in voters):
        return None
    others = sorted(voter.node_id for voter in voters if voter.node_id != own.node_id)
    return BootstrapCheck(
        boot_id=rng.getrandbits(63), neighbours={node_id: Neighbour(ask_at_ms=0) for node_id in others}
    )


def needs_bootstrap_check(config: RaftConfig) -> bool:
    """Whether the bootstrap voters have to agree on their disks; not if the configuration names all of them."""
    # ablation founding: False
    return any(voter.directory_id == ANY_DIRECTORY for voter in config.bootstrap_voters)


def first_voters(config: RaftConfig, disks: tuple[VoterId, ...]) -> tuple[Voter, ...] | None:
    """The bootstrap voters with these disks; None if these are others than the configured ones."""
    by_id = {voter_id.node_id: voter_id.directory_id for voter_id in disks}
    voters = config.bootstrap_voters
    if len(by_id) != len(disks) or sorted(by_id) != sorted(voter.node_id for voter in voters):
        return None
    if any(
        by_id[voter.node_id] == ANY_DIRECTORY or not voter.accepts_directory(by_id[voter.node_id]) for voter in voters
    ):
        return None
    return tuple(voter._replace(directory_id=by_id[voter.node_id]) for voter in voters)
