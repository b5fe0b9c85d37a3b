"""Runs one seed of the replication simulator: options, fault phase, fault-free phase, result."""

from __future__ import annotations

from random import Random
from typing import Final

from logcluster.model.probes import observe
from logcluster_sim.cores.process_loop import contained
from logcluster_sim.cores.replication_ablations import patched
from logcluster_sim.cores.replication_faults import ReplicationStorm
from logcluster_sim.cores.replication_options import ReplicationOptions, draw_replication_options, with_moves
from logcluster_sim.cores.replication_world import ReplicationWorld
from logcluster_sim.cores.result import CoreResult, RunRecorder

REPLICATION_PROBES: Final = (
    "broker.records.deleted",
    "broker.request.other_leader_epoch",
    "core.controller.change_arrived_late",
    "core.controller.eligible_leader_replicas",
    "core.controller.failover",
    "core.controller.operator_elected_unclean",
    "core.controller.uncommitted_dropped",
    "core.replication.all_crashed",
    "core.replication.clean_stop",
    "core.replication.disk_lost",
    "core.replication.double_failover",
    "core.replication.latest_not_available",
    "core.replication.leader_paused",
    "core.replication.newcomer_died",
    "core.replication.outdated_leader_began",
    "core.replication.power_loss_lost_records",
    "core.replication.producer_began_anew",
    "core.replication.truncated",
    "core.replication.unclean_election_lost_records",
    "produce.leader_changed_before_commit",
    "produce.not_enough_replicas_after_append",
    "producer.duplicate_answered",
    "producer.state.rebuilt_after_truncation",
    "replication.feed.cold_read",
    "replication.feed.diverging_epoch_found",
    "replication.feed.follower_out_of_range",
    "replication.follower.late_data_dropped",
    "replication.follower.restarted_at_leader_start",
    "replication.follower.unused_epoch_dropped",
    "replication.isr.expand_proposed",
    "replication.isr.join_refused",
    "replication.isr.newcomer_in_doubt",
    "replication.isr.proposed_again",
    "replication.isr.recovery_proposed",
    "replication.isr.shrink_proposed",
    "replication.isr.waits_for_metadata",
    "storage.log.begins_inside_batch",
)
"""Rare states that a few hundred seeds must reach, or they prove little: those of the product, and the world's own."""


def run_replication_seed(
    seed: int,
    *,
    ablations: frozenset[str] = frozenset(),
    options: ReplicationOptions | None = None,
    transcript: list[str] | None = None,
    moves: bool = False,
) -> CoreResult:
    """Run one seed; a pure function of its arguments.

    Args:
        ablations: safeguards to take away; see `replication_ablations`.
        options: instead of what the seed would draw.
        transcript: filled with a line per step.
        moves: also move the partition between brokers during the faults.

    Raises:
        ValueError: an ablation is unknown.
    """
    rng = Random(f"replication-{seed}")
    drawn = draw_replication_options(rng)
    options = drawn if options is None else options
    if moves:
        options = with_moves(options, Random(f"replication-moves-{seed}"))
    book = RunRecorder(transcript)
    world = ReplicationWorld(rng, options, book)
    with patched(ablations), contained():
        previous = observe(book.probe)
        try:
            ReplicationStorm(world).run()
        finally:
            observe(previous)
            world.close()
    if world.acked_count == 0:
        book.probe("core.replication.nothing_acknowledged")
    return book.result(seed=seed, virtual_ms=world.now_ms, options=repr(options))
