"""Runs one seed of the Raft simulator: options, fault phase, fault-free phase, result."""

from __future__ import annotations

from random import Random
from typing import Final

from logcluster.model.probes import observe
from logcluster_sim.ablations.marks import disabled
from logcluster_sim.cores.raft_faults import RaftStorm
from logcluster_sim.cores.raft_options import RaftOptions, draw_raft_options
from logcluster_sim.cores.raft_world import RaftWorld
from logcluster_sim.cores.result import CoreResult, RunRecorder

RAFT_ABLATIONS: Final = {
    "vote-persistence": "election-safety",
    "log-freshness": "leader-completeness",
    "own-term-commit": "leader-completeness",
    "append-durability": "leader-completeness",
    "resigned-restart": "election-safety",
    "disk-identity": "voted-twice",
}
"""Safeguards of the Raft core, each with the damage that must show when it is off.

Two more, about changes of voters, do damage only after many accidents: `tests/unit/raft/test_raft_voter_changes.py`.
"""

RAFT_PROBES: Final = tuple(
    f"core.raft.{name}"
    for name in (
        "all_lost_power",
        "crash_lost_writes",
        "disk_stalled",
        "disk_wiped",
        "former_leader_truncated",
        "leader_left",
        "leader_paused",
        "leader_resigned_in_its_term",
        "leadership_handed_over",
        "lost_disk_returned",
        "proposal_outcome_unknown",
        "refused: another voter change is not finished",
        "refused: handing leadership over",
        "replacement_finished_by_another_command",
        "request_very_late",
        "restarted_after_own_vote",
        "snapshot_installed",
        "truncated_on_conflict",
        "two_nodes_believe_to_lead",
        "voter_joining",
        "voter_left",
        "wiped_voter_replaced",
        "wrong_directory_refused",
    )
)
"""Rare states that a few hundred seeds must reach, or they prove little."""


def run_raft_seed(
    seed: int,
    *,
    ablations: frozenset[str] = frozenset(),
    options: RaftOptions | None = None,
    transcript: list[str] | None = None,
) -> CoreResult:
    """Run one seed; a pure function of its arguments.

    Args:
        ablations: safeguards to switch off.
        options: instead of what the seed would draw.
        transcript: filled with a line per step.
    """
    rng = Random(f"raft-{seed}")
    drawn = draw_raft_options(rng)
    options = drawn if options is None else options
    book = RunRecorder(transcript)
    previous = observe(book.probe)
    try:
        with disabled(*sorted(ablations)):
            world = RaftWorld(rng, options, book)
            RaftStorm(world).run()
    finally:
        observe(previous)
    return book.result(seed=seed, virtual_ms=world.now_ms, options=repr(options))
