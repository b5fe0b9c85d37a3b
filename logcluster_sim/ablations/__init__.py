"""Ablations: the simulator disables one safeguard at a time to prove that its absence is detected.

A simulator that finds nothing may be unable to detect anything. Runs with an ablation must therefore find the anomaly
that the safeguard prevents. Other anomalies do not count. `ABLATIONS` is the catalogue, with one file per area. `marks`
changes the code as the comments beside it say, and `profiles` draws suitable faults. Production code contains no
switches for this. `DORMANT` lists the ablations that seeded runs do not detect, but a scenario does.

    with ablations.disabled("fsync-before-ack"):
        run_seed(...)

Sources: simloop's ablation tests; etcd's scripts that reproduce old bugs.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from logcluster_sim.ablations import (
    commit,
    connection_slots,
    deletions,
    elections,
    groups,
    history,
    jobs,
    kafka,
    messaging,
    moves,
    mqtt,
    producers,
    queues,
    quorum,
    reads,
    restores,
    routing,
    schedules,
    sqs,
    standby,
    storage,
    tiering,
    transactions,
    turns,
    upgrades,
)
from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.marks import AblationDoesNotFit, disabled
from logcluster_sim.ablations.profiles import PROFILES, draw_profile_plan
from logcluster_sim.faults.plan import Plan

__all__ = ["ABLATIONS", "DORMANT", "PROFILES", "Ablation", "AblationDoesNotFit", "disabled", "draw_plan"]

_AREAS: Final = (
    commit,
    history,
    elections,
    quorum,
    producers,
    storage,
    deletions,
    reads,
    groups,
    transactions,
    schedules,
    queues,
    jobs,
    kafka,
    upgrades,
    turns,
    connection_slots,
    moves,
    routing,
    mqtt,
    sqs,
    tiering,
    standby,
    restores,
    messaging,
)

_ALL: Final[dict[str, Ablation]] = {ablation.name: ablation for area in _AREAS for ablation in area.ABLATIONS}
ABLATIONS: Final[Mapping[str, Ablation]] = MappingProxyType(
    {name: ablation for name, ablation in _ALL.items() if ablation.dormant is None}
)
"""All ablations that must be caught, by name, in the order of their areas."""
DORMANT: Final[Mapping[str, Ablation]] = MappingProxyType(
    {name: ablation for name, ablation in _ALL.items() if ablation.dormant is not None}
)
"""The ablations that only a scenario detects, by name; each says why."""


def draw_plan(name: str, rng: random.Random, *, brokers: int, duration_ms: int) -> Plan | None:
    """A plan of faults in which the safeguard of this name matters; None where any plan does.

    Raises:
        KeyError: there is no such ablation.
    """
    profile = _ALL[name].profile
    return None if profile is None else draw_profile_plan(profile, rng, brokers=brokers, duration_ms=duration_ms)
