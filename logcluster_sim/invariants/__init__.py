"""White-box invariants of a simulated cluster: observers that inspect nodes and disks after every event.

Start reading at `observer` (when each check runs), then `history` (what is compared). `catalogue` lists all invariants.
Each module states which races are legal and therefore not reported. All access to private state is in `view`.
"""

from __future__ import annotations

from logcluster_sim.findings import Finding
from logcluster_sim.invariants.catalogue import INVARIANTS
from logcluster_sim.invariants.observer import Invariants
from logcluster_sim.world import World

__all__ = ["INVARIANTS", "Invariants", "check_at_rest"]


def check_at_rest(world: World) -> list[Finding]:
    """Compare what has come to rest, in a world observed by `Invariants`; returns what they find now."""
    return [
        finding
        for observer in world.observers
        if isinstance(observer, Invariants)
        for finding in observer.check_at_rest()
    ]
