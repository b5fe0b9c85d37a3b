"""The fault in which a node runs out of open files, and how runs with `--exhaustion` draw it and full disks."""

from __future__ import annotations

import random
from collections.abc import Mapping
from itertools import count
from typing import Final

from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.faults.swarm import RECIPES, log_uniform

PERIOD_MS: Final = 2_500
FULL_DISK_AIMS: Final = ("all", "all", "majority", "leader", "controller", "random")
FULL_DISK_FREE_BYTES: Final = (0, 5_000, 30_000, 100_000, 300_000)


def with_exhaustion(plan: Plan, rng: random.Random) -> Plan:
    """Add disks that stay full from the first half of the plan to its end, and a lack of open files to each period."""
    recipe, faults = RECIPES[FaultKind.FILE_LIMIT], list(plan.faults)
    assert recipe.arguments is not None
    numbers = count(max((fault.number for fault in faults), default=-1) + 1)
    at_ms, aim = rng.randint(0, plan.duration_ms // 2), rng.choice(FULL_DISK_AIMS)
    arguments = {"free_bytes": rng.choice(FULL_DISK_FREE_BYTES)}
    faults.append(Fault(at_ms, FaultKind.DISK_FULL, (aim,), arguments, plan.duration_ms - at_ms, next(numbers)))
    for start_ms in range(0, plan.duration_ms, PERIOD_MS):
        duration_ms = log_uniform(rng, *recipe.duration_ms)
        at_ms = start_ms + rng.randrange(PERIOD_MS - duration_ms)
        [aim] = rng.choices(list(recipe.aims), list(recipe.aims.values()))
        if at_ms + duration_ms < plan.duration_ms:
            faults.append(Fault(at_ms, FaultKind.FILE_LIMIT, (aim,), recipe.arguments(rng), duration_ms, next(numbers)))
    return plan.with_faults(faults)


async def file_limit(active: ActiveFault) -> None:
    """The limit belongs to the running process, so a restart ends the fault for that node."""
    limits = [(node.disk, node.disk.descriptors_max) for node in active.nodes if node.state == "running"]
    if not limits:
        raise Skipped("no target is running")
    try:
        for disk, _ in limits:
            disk.descriptors_max = disk.descriptor_count * active.fault.integer("percent") // 100
        await active.last()
    finally:
        for disk, limit in limits:
            disk.descriptors_max = max(disk.descriptors_max or 0, limit or 0)  # an overlapping fault may have ended


ACTIONS: Final[Mapping[FaultKind, Action]] = {FaultKind.FILE_LIMIT: file_limit}
