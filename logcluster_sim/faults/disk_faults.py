"""Disk faults: slow, failing, full, corrupt and lost disks. A fault that costs a copy must be allowed first."""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from typing import Final

from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.faults import damage
from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped
from logcluster_sim.faults.allowed_damage import DamageClass, DamagedBytes
from logcluster_sim.faults.kinds import FaultKind

NEVER: Final = 1 << 62
RESTART_MS: Final = 50


async def slow_disk(active: ActiveFault) -> None:
    low, high = active.fault.number_of("latency_ms_min"), active.fault.number_of("latency_ms_max")
    holds = active.tools.holds
    try:
        for node_id in active.node_ids:
            holds[node_id].latency_ms.hold(active.number, (low, max(low, high)))
        await active.last()
    finally:
        for node_id in active.node_ids:
            holds[node_id].latency_ms.release(active.number)


async def read_error(active: ActiveFault) -> None:
    await _errors(active, "read")


async def write_error(active: ActiveFault) -> None:
    await _errors(active, "write")


async def sync_error(active: ActiveFault) -> None:
    """What was to be synced is lost, though it still can be read until the machine loses its power."""
    active.require_allowed(DamageClass.SYNC_FAILED)
    for node_id in active.node_ids:
        active.note_damage(node_id, DamageClass.SYNC_FAILED)
    await _errors(active, "sync")


async def _errors(active: ActiveFault, operation: str) -> None:
    try:
        for node in active.nodes:
            node.disk.fail_next(operation, errno.EIO, count=active.fault.integer("count"))
        await active.last()
    finally:
        for node in active.nodes:
            node.disk.forget_failures()
            active.restart_if_failed(node.node_id, active.fault.text("repair"))


async def store_error(active: ActiveFault) -> None:
    """The node ends, and cannot start again before its store takes writes again."""
    stores = [node.store for node in active.nodes]
    try:
        for store in stores:
            store.fail_after(active.fault.integer("writes"))
        await active.last()
    finally:
        for store in stores:
            store.fail_after(NEVER)


async def disk_full(active: ActiveFault) -> None:
    holds = active.tools.holds
    try:
        for node in active.nodes:
            capacity_bytes = node.disk.used_bytes() + active.fault.integer("free_bytes")
            holds[node.node_id].capacity_bytes.hold(active.number, capacity_bytes)
        await active.last()
    finally:
        for node_id in active.node_ids:
            holds[node_id].capacity_bytes.release(active.number)
            active.restart_if_failed(node_id, "process")


async def _damage(
    active: ActiveFault, damage_class: DamageClass, do: Callable[[SimulatedDisk], tuple[DamagedBytes, ...]]
) -> None:
    active.require_allowed(damage_class)
    done = 0
    why = ""
    for node in active.nodes:
        try:
            evidence = do(node.disk)
        except damage.NothingToDamage as error:
            why = str(error)
            continue
        done += 1
        active.note_damage(node.node_id, damage_class, evidence)
    if not done:
        raise Skipped(why)


async def bit_flip(active: ActiveFault) -> None:
    count, part = active.fault.integer("bits"), active.fault.text("part")
    await _damage(active, DamageClass.BATCHES, lambda disk: damage.flip_bits(disk, active.rng, count=count, part=part))


async def truncate_file(active: ActiveFault) -> None:
    between = active.fault.flag("between")
    await _damage(active, DamageClass.BATCHES, lambda disk: damage.truncate(disk, active.rng, between=between))


async def overwrite(active: ActiveFault) -> None:
    size_bytes, content = active.fault.integer("size_bytes"), active.fault.text("content")
    await _damage(
        active,
        DamageClass.BATCHES,
        lambda disk: damage.overwrite(disk, active.rng, size_bytes=size_bytes, content=content),
    )


async def stale_block(active: ActiveFault) -> None:
    size_bytes = active.fault.integer("size_bytes")
    blocks: dict[int, tuple[SimulatedDisk, damage.RememberedBlock]] = {}
    for node in active.nodes:
        try:
            blocks[node.node_id] = (node.disk, damage.remember_block(node.disk, active.rng, size_bytes=size_bytes))
        except damage.NothingToDamage as error:
            raise Skipped(str(error)) from error
    await active.last()
    active.require_allowed(DamageClass.BATCHES)
    for node_id, (disk, block) in blocks.items():
        if active.tools.world.nodes[node_id].disk is not disk:
            continue  # It has a new one.
        try:
            active.note_damage(node_id, DamageClass.BATCHES, damage.put_back(disk, block))
        except damage.NothingToDamage as error:
            active.note("block_is_not_stale", node=node_id, why=str(error))


async def derived_damage(active: ActiveFault) -> None:
    which, how = active.fault.text("file"), active.fault.text("how")
    damage_class = DamageClass.CHECKPOINT if which == "checkpoint" else DamageClass.DERIVED
    await _damage(active, damage_class, lambda disk: damage.damage_derived(disk, active.rng, which=which, how=how))


async def wipe(active: ActiveFault) -> None:
    active.require_allowed(DamageClass.DISK_LOST)
    try:
        for node_id in active.node_ids:
            active.take_down(node_id, power_loss=True)
            active.wipe(node_id)
        await active.last()
    finally:
        for node_id in active.node_ids:
            active.let_up(node_id)


ACTIONS: Final[Mapping[FaultKind, Action]] = {
    FaultKind.SLOW_DISK: slow_disk,
    FaultKind.READ_ERROR: read_error,
    FaultKind.WRITE_ERROR: write_error,
    FaultKind.SYNC_ERROR: sync_error,
    FaultKind.STORE_ERROR: store_error,
    FaultKind.DISK_FULL: disk_full,
    FaultKind.BIT_FLIP: bit_flip,
    FaultKind.TRUNCATE_FILE: truncate_file,
    FaultKind.OVERWRITE: overwrite,
    FaultKind.STALE_BLOCK: stale_block,
    FaultKind.DERIVED_DAMAGE: derived_damage,
    FaultKind.WIPE: wipe,
}
