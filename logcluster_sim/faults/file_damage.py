"""The fault in which a node restarts with one damaged file of any kind, and how runs with `--damaged-files` draw it.

The kinds are whatever the disk holds, so a new file is covered without a change here. Jepsen did the same to NATS 2.12.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping
from itertools import count
from typing import Final

from logcluster.storage.checkpoints import QUORUM_DIRECTORY
from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped
from logcluster_sim.faults.allowed_damage import DamageClass
from logcluster_sim.faults.damage import damage_file
from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.faults.ports import FaultNode
from logcluster_sim.faults.swarm import RECIPES, log_uniform

PERIOD_MS: Final = 2_500
STORES: Final = (QUORUM_DIRECTORY, "coordinators")
_NUMBERED_STEM: Final = re.compile(r"^[0-9a-f-]+\.")


def with_damaged_files(plan: Plan, rng: random.Random) -> Plan:
    """Add one damaged file to each period of the plan."""
    recipe, faults = RECIPES[FaultKind.FILE_DAMAGE], list(plan.faults)
    assert recipe.arguments is not None
    numbers = count(max((fault.number for fault in faults), default=-1) + 1)
    for start_ms in range(0, plan.duration_ms, PERIOD_MS):
        at_ms, down_ms = start_ms + rng.randrange(PERIOD_MS), log_uniform(rng, *recipe.duration_ms)
        [aim] = rng.choices(list(recipe.aims), list(recipe.aims.values()))
        if at_ms + down_ms < plan.duration_ms:
            faults.append(Fault(at_ms, FaultKind.FILE_DAMAGE, (aim,), recipe.arguments(rng), down_ms, next(numbers)))
    return plan.with_faults(faults)


def files_by_kind(node: FaultNode) -> dict[str, list[str]]:
    """The paths on a node's disk by file name or, if that is a number, by suffix; and its stores, without paths."""
    kinds: dict[str, list[str]] = {name: [] for name in STORES}
    for path in DiskMap(node.disk).files():
        kinds.setdefault(_NUMBERED_STEM.sub(".", path.rpartition("/")[2]), []).append(path)
    return kinds


async def file_damage(active: ActiveFault) -> None:
    active.require_allowed(DamageClass.DISK_LOST)
    if set(active.node_ids) & set(active.tools.allowed.damaged_node_ids):
        raise Skipped("the node is already damaged")
    try:
        for node in active.nodes:
            active.take_down(node.node_id, power_loss=True)
            _damage(active, node)
        await active.last()
    finally:
        for node_id in active.node_ids:
            active.let_up(node_id)


def _damage(active: ActiveFault, node: FaultNode) -> None:
    kinds, kind = files_by_kind(node), active.fault.text("file")
    if kind not in kinds:
        kind = active.rng.choice(sorted(kinds))
    if kind in STORES:
        node.damage_store(kind)
        active.note_damage(node.node_id, DamageClass.DISK_LOST if kind == QUORUM_DIRECTORY else DamageClass.DERIVED)
        return
    # Damage at the end of a log sets it back, which the invariants accept only from a disk that was exchanged.
    copy, path = node.copy_disk(), active.rng.choice(kinds[kind])
    used_bytes = len(copy.disk.content(path).rstrip(b"\0"))
    evidence = damage_file(copy.disk, active.rng, path, how=active.fault.text("how"), size_bytes=used_bytes)
    node.restore_disk(copy, with_quorum=False)
    active.note_damage(node.node_id, DamageClass.OLD_COPY, evidence)


ACTIONS: Final[Mapping[FaultKind, Action]] = {FaultKind.FILE_DAMAGE: file_damage}
