"""The end of every scenario: after all faults are undone, the cluster must converge and return all records.

The checks are those at the end of a run, with shorter timeouts because the cluster is small. After a first finding the
timeouts are shorter still, because the checks then only look for further damage.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster_sim.findings import Finding
from logcluster_sim.invariants import check_at_rest
from logcluster_sim.workload.final import DrainingActor, ProbingActor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.world import World

CONVERGENCE_TIMEOUT_MS: Final = 6_000
PROBE_TIMEOUT_MS: Final = 4_000
DRAIN_TIMEOUT_MS: Final = 6_000
DAMAGED_SHARE: Final = 0.4
"""Of these times, once something was found."""


class FinalChecks:
    """Runs the liveness and history checks at the end of a scenario.

    Args:
        findings: the findings so far. New findings are appended.
    """

    def __init__(self, world: World, ledger: Ledger, findings: list[Finding]) -> None:
        self._world = world
        self._ledger = ledger
        self._findings = findings

    async def play(self) -> None:
        """Demand convergence, a write to every partition, every record back, and the same bytes everywhere."""
        await self._converge()
        await self._probe()
        await self._drain()
        check_at_rest(self._world)

    def _find(self, name: str, detail: str) -> None:
        self._findings.append(Finding(name, detail, self._world.now_ms, "liveness"))

    async def _wait_for(self, condition: Callable[[], bool], timeout_ms: int) -> bool:
        if self._findings:
            timeout_ms = int(timeout_ms * DAMAGED_SHARE)
        deadline_ms = self._world.now_ms + timeout_ms
        while not condition() and self._world.now_ms < deadline_ms:
            await self._world.sleep_ms(10)
        return condition()

    async def _converge(self) -> None:
        if not await self._wait_for(lambda: self._missing() is None, CONVERGENCE_TIMEOUT_MS):
            self._find("no-convergence", self._missing() or "")

    def _missing(self) -> str | None:
        """What keeps the cluster from rest, or None."""
        for machine in self._world.nodes.values():
            if not machine.is_active:
                return f"{machine.name} is {machine.state}"
        images = [machine.node.loader.image for machine in self._world.nodes.values() if machine.node is not None]
        if len({image.offset for image in images}) > 1:
            return f"metadata offsets differ: {[image.offset for image in images]}"
        for topic in images[0].topics.values():
            for number, partition in topic.partitions.items():
                if sorted(partition.in_sync_replicas) != sorted(partition.replicas):
                    return (
                        f"{topic.name}-{number}: in-sync replicas {partition.in_sync_replicas} of {partition.replicas}"
                    )
        return None

    async def _probe(self) -> None:
        actor = ProbingActor(self._world, self._ledger, self._world.stream("probe"), "probe")
        actor.start()
        await self._wait_for(lambda: actor.is_finished, PROBE_TIMEOUT_MS)
        actor.kill("the liveness probe ended")
        for key, reason in actor.missing.items():
            self._find("partition-not-writable", f"{key}: {reason}")

    async def _drain(self) -> None:
        actor = DrainingActor(self._world, self._ledger, self._world.stream("drain"), "drain")
        actor.start()
        await self._wait_for(lambda: actor.is_finished, DRAIN_TIMEOUT_MS)
        actor.kill("the final drain ended")
        if not actor.is_complete:
            for key, reason in actor.missing.items():
                self._find("partition-not-readable", f"{key}: {reason}")
