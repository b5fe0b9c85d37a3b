"""Executes a fault plan: injects each fault at its time into the nodes that match its targets, and later undoes it.

Each fault is a task that waits for its time, resolves its targets, applies itself, and releases its holds. A fault that
cannot be injected (no node has the role, the damage is not allowed, or there is nothing to damage) is recorded in the
timeline and counted. Each fault has a random stream derived from its number, so removing one from a plan does not
change the choices of the others.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from logcluster.runtime.scope import TaskScope
from logcluster_sim.faults import disk_faults, exhaustion, file_damage, network_faults, old_copies, process_faults
from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped, Tools
from logcluster_sim.faults.allowed_damage import AllowedDamage
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.faults.ports import FaultWorld
from logcluster_sim.faults.selectors import TargetMissing, resolve

ACTIONS: Final[Mapping[FaultKind, Action]] = {
    **process_faults.ACTIONS,
    **network_faults.ACTIONS,
    **disk_faults.ACTIONS,
    **old_copies.ACTIONS,
    **file_damage.ACTIONS,
    **exhaustion.ACTIONS,
}


class Injector:
    """Executes one fault plan in a world. It is used once, in the driver's process.

    Args:
        allowed: what may still be damaged; `AllowedDamage(..., damaged_nodes_max=None)` in mode "beyond".
        workload_clients: returns the names of the current client processes.
        rng: the source of all random choices during injection.
    """

    def __init__(
        self,
        world: FaultWorld,
        plan: Plan,
        allowed: AllowedDamage,
        workload_clients: Callable[[], Iterable[str]],
        rng: random.Random,
    ) -> None:
        self.plan = plan
        self.allowed = allowed
        self.applied: list[int] = []
        """Numbers of the faults that struck, in order."""
        self.skipped: dict[int, str] = {}
        """Why the others did not, by number."""
        self._world = world
        self._tools = Tools(world, allowed, lambda: list(workload_clients()))
        self._stream_seed = rng.getrandbits(64)

    async def run(self) -> None:
        """Carry the plan out; returns after its duration, with everything undone.

        Cancellation: everything is undone.
        """
        start_ms = self._world.now_ms
        self._tools.failpoints.install()
        try:
            async with TaskScope("faults") as scope:
                for fault in self.plan.faults:
                    scope.spawn(self._carry_out(fault, start_ms), name=f"{fault.kind.value}-{fault.number}")
                await self._world.sleep_ms(self.plan.duration_ms)
        finally:
            self.heal_all()

    def heal_all(self) -> None:
        """Restore all links, clocks and disks, let all nodes go on or start, restart stopped log directories.

        Damage stays: repairing it is the cluster's matter. Idempotent.
        """
        tools = self._tools
        tools.failpoints.uninstall()
        tools.links.clear()
        self._world.network.heal_all()
        for node_id, holds in tools.holds.items():
            node = self._world.nodes[node_id]
            node.disk.forget_failures()
            node.store.fail_after(disk_faults.NEVER)
            holds.clear()
            running = tools.view.running(node_id)
            if running is not None and running.logs.failure is not None:
                holds.take_down(-1, power_loss=True)
                holds.down.clear()
        tools.refresh_allowed_damage()
        self._world.timeline.note("healed", damaged=self.allowed.damaged_node_ids)

    def statistics(self) -> dict[str, Any]:
        """Counts for the run's result: faults by kind, skipped ones by kind, failpoints that struck."""
        kinds = {fault.number: fault.kind.value for fault in self.plan.faults}
        return {
            "faults": dict(sorted(Counter(kinds[number] for number in self.applied).items())),
            "faults_skipped": dict(sorted(Counter(kinds[number] for number in self.skipped).items())),
            "failpoints": dict(sorted(self._tools.failpoints.struck.items())),
        }

    async def _carry_out(self, fault: Fault, start_ms: int) -> None:
        await self._world.sleep_ms(start_ms + fault.at_ms - self._world.now_ms)
        active = ActiveFault(
            tools=self._tools,
            fault=fault,
            rng=random.Random(f"{self._stream_seed}/{fault.number}"),
            end_ms=start_ms + fault.end_ms,
        )
        timeline = self._world.timeline
        self.applied.append(fault.number)
        try:
            active.node_ids = resolve(fault.targets, self._tools.view, active.rng, self._tools.slots)
            timeline.note("fault", number=fault.number, what=fault.kind.value, nodes=active.node_ids)
            await ACTIONS[fault.kind](active)
        except (TargetMissing, Skipped) as reason:
            self.applied.remove(fault.number)
            self.skipped[fault.number] = str(reason)
            timeline.note("fault_skipped", number=fault.number, what=fault.kind.value, why=str(reason))
        else:
            if fault.duration_ms:
                timeline.note("fault_over", number=fault.number, what=fault.kind.value)
