"""Scripted scenarios: real bugs of other systems, replayed on this one, each with the safeguard that prevents it.

`SCENARIOS` is the catalogue, with one file per kind of damage. `stage` is the API that scripts use. Each scenario must
pass with all safeguards and fail without its own; test_scenarios.py checks both.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from logcluster_sim.scenarios import (
    compaction,
    copies,
    crowds,
    deletions,
    durability,
    elections,
    full_disks,
    groups,
    kafka,
    machines,
    mqtt,
    old_copies,
    open_files,
    producers,
    queues,
    quorum,
    readers,
    returns,
    routing,
    sizes,
    storage,
    transactions,
    truncation,
    upgrades,
    zombies,
)
from logcluster_sim.scenarios.scenario import OFF_SCRIPT, Scenario

__all__ = ["OFF_SCRIPT", "SCENARIOS", "Scenario"]

_KINDS: Final = (
    durability,
    machines,
    elections,
    truncation,
    quorum,
    upgrades,
    crowds,
    open_files,
    sizes,
    storage,
    deletions,
    old_copies,
    compaction,
    full_disks,
    copies,
    returns,
    producers,
    readers,
    groups,
    kafka,
    mqtt,
    transactions,
    zombies,
    queues,
    routing,
)

SCENARIOS: Final[Mapping[str, Scenario]] = MappingProxyType(
    {scenario.name: scenario for kind in _KINDS for scenario in kind.SCENARIOS}
)
"""All scenarios by name, in the order of their kinds."""
