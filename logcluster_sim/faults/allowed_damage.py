"""Tracks which nodes have lost data, and what may still be damaged within the guarantees (P1, P8).

This is pure bookkeeping. With replication factor R and min.insync.replicas M, an acknowledged record is on at least M
disks. Copies on min(R - M, M - 1) nodes may therefore be damaged or lost at a time (1 of 3 by default), and another
node only after a repair. All nodes may lose power at once, because acknowledged records are synced. A crash, an error
or a full disk costs no copy. Each kind of damage costs the following:

    synced batches (below the recovery point)   a copy, until the damaged bytes are replaced and all is in sync again
    checkpoint of the log directory             a copy, because a truncated tail then looks like a torn one; it is
                                                never combined with damaged batches on the same node
    indexes, epochs, snapshots, markers         nothing: they are derived, rebuilt, and never trusted alone
    a failed sync                               a copy, until the directory is restarted and all is in sync again
    an old copy of a disk                       a copy, until all is in sync again; for voters, see `old_copies`
    a lost disk                                 a copy, and a voter until it is replaced; in one run, a majority of the
                                                voters keeps its disks. A damaged voter's store counts the same.

Above the recovery point, a damaged batch looks like a torn write that was never acknowledged, and is truncated.
Detection is not guaranteed there, so only `file_damage` touches that range, and counts it as an old copy of the disk.
The idea comes from TigerBeetle's fault atlas.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final


class DamageClass(StrEnum):
    """The kinds of damage that the guarantees distinguish."""

    BATCHES = "batches"
    CHECKPOINT = "checkpoint"
    DERIVED = "derived"
    SYNC_FAILED = "sync-failed"
    DISK_LOST = "disk-lost"
    OLD_COPY = "old-copy"


@dataclass(frozen=True, slots=True)
class DamagedBytes:
    """Evidence of damage on a disk: the wrong bytes `found` at `position`.

    An empty `found` means that the bytes at that position were removed.
    """

    path: str
    position: int
    found: bytes
    is_removed: bool = False
    """The whole file was removed: the damage lasts until it is there again."""


@dataclass(frozen=True, slots=True)
class Damage:
    """An instance of injected damage.

    Args:
        evidence: where the damage is still visible. Empty if only the cluster's state shows it.
    """

    node_id: int
    damage_class: DamageClass
    at_ms: int
    evidence: tuple[DamagedBytes, ...] = ()


_EXCLUDES: Final = {DamageClass.BATCHES: DamageClass.CHECKPOINT, DamageClass.CHECKPOINT: DamageClass.BATCHES}


class AllowedDamage:
    """Tracks the current damage and decides whether more is allowed.

    Args:
        voters: the node ids of the metadata quorum.
        damaged_nodes_max: how many nodes may have damaged copies at a time, or None for no limit (mode "beyond").
    """

    def __init__(self, voters: Iterable[int], *, damaged_nodes_max: int | None = 1) -> None:
        self._voters = sorted(voters)
        self._damaged_nodes_max = damaged_nodes_max
        self._outstanding: list[Damage] = []
        self._lost_voters: list[int] = []
        self.history: list[Damage] = []
        """All damage ever done, in order."""

    @property
    def outstanding(self) -> tuple[Damage, ...]:
        """Damage that is not known to be repaired."""
        return tuple(self._outstanding)

    @property
    def damaged_node_ids(self) -> list[int]:
        """Nodes with outstanding damage that costs a copy, ascending."""
        return sorted(
            {damage.node_id for damage in self._outstanding if damage.damage_class is not DamageClass.DERIVED}
        )

    @property
    def lost_voter_ids(self) -> list[int]:
        """Voters that lost their disk, ascending."""
        return sorted(self._lost_voters)

    def refusal(self, node_ids: Iterable[int], damage_class: DamageClass) -> str | None:
        """Why these nodes may not be damaged so now; None when they may."""
        if self._damaged_nodes_max is None or damage_class is DamageClass.DERIVED:
            return None
        wanted = sorted(set(node_ids))
        damaged = sorted({*self.damaged_node_ids, *wanted})
        if len(damaged) > self._damaged_nodes_max:
            return f"nodes {self.damaged_node_ids} are not repaired yet, {wanted} would be too much"
        excluded = _EXCLUDES.get(damage_class)
        for damage in self._outstanding:
            if damage.node_id in wanted and damage.damage_class is excluded:
                return f"{damage.damage_class} and {damage_class} of one node together are not told from a torn tail"
        if damage_class is DamageClass.DISK_LOST:
            lost = sorted({*self._lost_voters, *(node_id for node_id in wanted if node_id in self._voters)})
            if len(lost) > (len(self._voters) - 1) // 2:
                return f"voters {lost} without their disks would be no minority"
        return None

    def note(self, damage: Damage) -> None:
        """Damage was done; whether it was allowed is the caller's matter."""
        self.history.append(damage)
        if damage.damage_class is DamageClass.DISK_LOST:
            # What stood on the old disk is no matter any more.
            self._outstanding = [other for other in self._outstanding if other.node_id != damage.node_id]
            if damage.node_id in self._voters and damage.node_id not in self._lost_voters:
                self._lost_voters.append(damage.node_id)
        self._outstanding.append(damage)

    def repaired(self, damage: Damage) -> None:
        """This damage is known to be repaired."""
        self._outstanding.remove(damage)
