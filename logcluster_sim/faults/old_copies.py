"""The fault in which a node returns with an old copy of its disk, and how runs with `--old-copies` draw it (ADR 66).

An old copy costs one copy of the records, like any other damage. A voter's store goes back only if every other voter
has stored all that it had promised. Otherwise the old voter and a lagging one could elect a leader, which is a known
limit.

A journal that is damaged after a power loss also sets logs back, so these runs draw that fault too.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from copy import deepcopy
from itertools import count
from typing import Final

from logcluster.core.raft.messages import PersistedState
from logcluster.storage.raft_store import RaftStore
from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped
from logcluster_sim.faults.allowed_damage import DamageClass
from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.faults.ports import FaultNode
from logcluster_sim.faults.process_faults import stop
from logcluster_sim.faults.swarm import RECIPES, log_uniform

PERIOD_MS: Final = 4_000
JOURNAL_PROBABILITY: Final = 0.5
OUTAGE_PROBABILITY: Final = 0.6
OTHERS_DOWN_MS: Final = (20, 3_000)


def with_old_copies(plan: Plan, rng: random.Random) -> Plan:
    """Add one old copy to each period of the plan. Most coincide with an outage, which the nodes leave one by one."""
    recipe, faults = RECIPES[FaultKind.OLD_COPY], list(plan.faults)
    journal_arguments = RECIPES[FaultKind.JOURNAL_DAMAGE].arguments
    assert recipe.arguments is not None and journal_arguments is not None
    numbers = count(max((fault.number for fault in faults), default=-1) + 1)
    for start_ms in range(0, plan.duration_ms, PERIOD_MS):
        end_ms = min(start_ms + PERIOD_MS, plan.duration_ms)
        at_ms, arguments = rng.randint(start_ms, (3 * start_ms + end_ms) // 4), recipe.arguments(rng)
        restored_ms = at_ms + log_uniform(rng, *recipe.duration_ms)
        back_ms = restored_ms + int(arguments["down_ms"])
        if back_ms >= end_ms:
            continue
        aim = rng.choices(list(recipe.aims), list(recipe.aims.values()))[0]
        kind = FaultKind.OLD_COPY
        if start_ms and rng.random() < JOURNAL_PROBABILITY:
            kind, at_ms, arguments = FaultKind.JOURNAL_DAMAGE, restored_ms, journal_arguments(rng)
        faults.append(Fault(at_ms, kind, (aim,), arguments, back_ms - at_ms, next(numbers)))
        if rng.random() < OUTAGE_PROBABILITY:
            kind = rng.choice((FaultKind.CRASH, FaultKind.POWER_LOSS))
            for node_id in range(plan.brokers):
                down_ms = min(log_uniform(rng, *OTHERS_DOWN_MS), plan.duration_ms - restored_ms - 1)
                faults.append(Fault(restored_ms + 1, kind, (f"node:{node_id}",), {}, down_ms, next(numbers)))
    return plan.with_faults(faults)


async def old_copy(active: ActiveFault) -> None:
    active.require_allowed(DamageClass.OLD_COPY)
    if set(active.node_ids) & set(active.tools.allowed.damaged_node_ids):
        raise Skipped("the copy would bring back damage after its repair")
    disks = [node.disk for node in active.nodes]
    try:
        copies = []
        for node in active.nodes:
            if active.fault.flag("stopped"):
                await stop(active, node.node_id)
                active.take_down(node.node_id)
            copies.append(node.copy_disk())
            active.let_up(node.node_id)
        await active.sleep(max(0, active.left_ms - active.fault.integer("down_ms")))
        active.require_allowed(DamageClass.OLD_COPY)
        if any(node.disk is not disk for node, disk in zip(active.nodes, disks, strict=True)):
            raise Skipped("the disk has been replaced since it was copied")
        for node, copy in zip(active.nodes, copies, strict=True):
            active.take_down(node.node_id, power_loss=True)
            with_quorum = active.fault.flag("voter") and _is_dispensable(node, active)
            node.restore_disk(copy, with_quorum=with_quorum)
            active.note_damage(node.node_id, DamageClass.OLD_COPY)
        await active.last()
    finally:
        for node_id in active.node_ids:
            active.let_up(node_id)


async def journal_damage(active: ActiveFault) -> None:
    active.require_allowed(DamageClass.OLD_COPY)
    if set(active.node_ids) & set(active.tools.allowed.damaged_node_ids):
        raise Skipped("the node is already damaged")
    try:
        for node in active.nodes:
            active.take_down(node.node_id, power_loss=True)
            copy = node.copy_disk()
            if entries := list(DiskMap(copy.disk).journal_entries()):
                path, entry = active.rng.choice(entries)
                position = active.rng.choice(entry.extent)
                if active.fault.text("how") == "cut":
                    copy.disk.cut_file(path, position)
                else:
                    copy.disk.flip_bit(path, 8 * position + active.rng.randrange(8))
                node.restore_disk(copy, with_quorum=False)
                active.note_damage(node.node_id, DamageClass.OLD_COPY)
        await active.last()
    finally:
        for node_id in active.node_ids:
            active.let_up(node_id)


def _is_dispensable(voter: FaultNode, active: ActiveFault) -> bool:
    """Whether every other voter has a log as new as this one's, with an entry of its term, so that no vote is open."""
    own = _stored(voter)
    needed = max(_last_entry(own), (own.hard_state.term, 0))
    return all(_last_entry(_stored(node)) >= needed for node in active.tools.world.nodes.values() if node is not voter)


def _stored(node: FaultNode) -> PersistedState:
    store = deepcopy(node.store)
    store.crash()
    return RaftStore(store).load()


def _last_entry(state: PersistedState) -> tuple[int, int]:
    """Its term and index."""
    return state.entries[-1].term if state.entries else state.base_term, state.base_index + len(state.entries)


ACTIONS: Final[Mapping[FaultKind, Action]] = {FaultKind.OLD_COPY: old_copy, FaultKind.JOURNAL_DAMAGE: journal_damage}
