"""What a seed decides about a run with a standby: how the primary's term ends, and the faults of both clusters."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.standby.traps import FOLLOWER_CALLS

SECOND_CLUSTER: Final = 1_000
"""Faults with this number or a higher one strike the second cluster."""
LOSS: Final = SECOND_CLUSTER - 1
"""The number of the fault that takes the first primary away."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Story:
    """The course of one run.

    Attributes:
        is_forced: the first promotion is forced. The second one is always planned.
        loses_primary: the primary loses power before a forced promotion. Otherwise it continues beside the new one.
        switch_ms: when the first promotion starts, counted from the start of the faults.
        waits_for_first_copy: the faults start only when the standby is following.
        interval_ms: the time between two cuts of the follower.
        mishaps_per_s: how often a follower is killed, paused, cut off or started twice.
        interruptions: how many attempts of each promotion are stopped halfway.
        stale_calls: for each promotion, the call at which the follower is paused until it is over. Empty for none.
        moves_early: applications start on the new primary as soon as its first topic is open.
        repeats_faults: the faults strike again during the second promotion, each on the other cluster.
    """

    is_forced: bool
    loses_primary: bool
    switch_ms: int
    waits_for_first_copy: bool
    interval_ms: int
    mishaps_per_s: float
    interruptions: int
    stale_calls: tuple[str, ...]
    moves_early: bool
    repeats_faults: bool

    @staticmethod
    def draw(seed: int, duration_ms: int) -> Story:
        """Draw the story of a seed."""
        rng = random.Random(f"{seed}/story")
        is_forced = rng.random() < 0.5
        return Story(
            is_forced=is_forced,
            loses_primary=rng.random() < 0.6 and is_forced,
            switch_ms=int(duration_ms * rng.uniform(0.2, 0.9)),
            waits_for_first_copy=rng.random() < 0.8,
            interval_ms=rng.choice((100, 500, 1_500)),
            mishaps_per_s=rng.choice((0, 0.3, 1)),
            interruptions=rng.choice((0, 1, 1, 3)),
            stale_calls=tuple(rng.choice(FOLLOWER_CALLS) if rng.random() < 0.6 else "" for _ in range(2)),
            moves_early=rng.random() < 0.5,
            repeats_faults=rng.random() < 0.4,
        )

    def plan(self, draw: Callable[[str], Plan]) -> Plan:
        """Return one plan for both clusters, so that it can be replayed and shrunk like any other.

        Args:
            draw: returns a plan for one cluster from the random stream with this name.
        """
        first, second = draw("plan"), draw("plan/standby")
        faults = [*first.faults, *(replace(fault, number=SECOND_CLUSTER + fault.number) for fault in second.faults)]
        if self.loses_primary:
            lasts_ms = first.duration_ms - self.switch_ms
            faults.append(Fault(self.switch_ms, FaultKind.POWER_LOSS, ("all",), {}, lasts_ms, LOSS))
        return first.with_faults(faults)


def split(plan: Plan) -> tuple[Plan, Plan]:
    """Return the faults of the first cluster, and those of the second."""
    return (
        plan.with_faults(fault for fault in plan.faults if fault.number < SECOND_CLUSTER),
        plan.with_faults(fault for fault in plan.faults if fault.number >= SECOND_CLUSTER),
    )


def swapped(plan: Plan) -> tuple[Plan, Plan]:
    """Return the faults of each cluster for the other one, without the loss of the primary."""
    first, second = split(plan.with_faults(fault for fault in plan.faults if fault.number != LOSS))
    return second, first
