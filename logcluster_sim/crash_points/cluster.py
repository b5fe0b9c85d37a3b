"""The cluster of a crash-point run: plays a script until it ends or a crash interrupts it, then recovers and verifies.

The clients survive the crash, so their requests are retried against the recovered nodes.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from logcluster_sim.crash_points.cases import Case
from logcluster_sim.crash_points.checks import LastBatches, Table
from logcluster_sim.faults.failpoint_arms import Arm
from logcluster_sim.findings import Finding
from logcluster_sim.run import not_converged, stop_at, unfinished_moves
from logcluster_sim.scenarios.stage import Stage, StageOptions
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.tiering.checked_store import CheckedStore
from logcluster_sim.workload.options import WorkloadOptions
from logcluster_sim.workload.workload import Workload

TIMEOUT_MS: Final = 15_000
DOWN_MS: Final = (1, 1, 100)
"""A node returns at once, or after the others have taken over."""
SETTINGS: Final[Mapping[str, Any]] = {
    "quorum.election_timeout_ms": 300,
    "broker.disconnect_grace_ms": 50,
    "broker.retention_check_interval_ms": 100,
    "broker.compaction_check_interval_ms": 100,
    "data.checkpoint_interval_ms": 200,
    "groups.partitions": 1,
    "groups.heartbeat_interval_ms": 100,
    "groups.initial_rebalance_delay_ms": 0,
    "groups.rewrite_bytes_min": 1_024,
    "transactions.partitions": 1,
    "queues.partitions": 1,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Script:
    """A short run of three nodes.

    Args:
        title: what it exercises.
        play: runs while the clients of `workload` work.
        reaches: probes that prove that the script does what its title says.
        includes_start: whether the start of the cluster has crash points. It is alike in all scripts.
    """

    title: str
    workload: WorkloadOptions
    play: Callable[[Cluster], Coroutine[Any, Any, None]]
    reaches: tuple[str, ...]
    settings: Mapping[str, Any] = field(default_factory=dict)
    includes_start: bool = False


class Cluster(Stage):
    """A stage with the clients of a workload. It stops at the first finding.

    Attributes:
        is_crashable: whether disk operations are crash points now.
        trace_hash: identifies the run up to its first finding, or its end.
    """

    def __init__(self, script: Script, seed: int) -> None:
        segment_bytes = (4_096, 1_024, 2_048)[seed % 3]
        settings = {**SETTINGS, "data.segment_bytes_max": segment_bytes, **script.settings}
        super().__init__(seed, StageOptions(settings=settings))
        self.workload = Workload(self.world, script.workload, self._recorder)
        self.ledger = self.workload.ledger
        self.table = Table(self)
        is_tiered = "tiering.url" in settings
        self._store = CheckedStore(self.world, self._invariants.context, self.ledger) if is_tiered else None
        self.is_crashable = script.includes_start
        self.trace_hash: str | None = None
        self._script = script
        self._script_process = self.world.process("script")
        self._script_ended = asyncio.Event()
        self._has_clients = False
        self._crash = ""
        self._down_ms = 0
        self._last_batches = LastBatches()
        self._invariants.listen(self._last_batches.on_commit)

    def report(self, finding: Finding) -> None:
        self.trace_hash = self.trace_hash or self.world.loop.trace_hash()
        stop_at(self.world, self.findings, finding)

    def strike(self, node: SimulatedNode, case: Case) -> None:
        """Crash now, and abandon the script."""
        rng = random.Random(str(case))
        self._crash, self._down_ms = case.crash, rng.choice(DOWN_MS)
        self._script_process.kill()
        self._end_script()
        if case.crash.startswith("kill"):
            self.crash(node.node_id)
            return
        for victim in [node] if case.crash == "power-loss" else self.world.nodes.values():
            # Otherwise, neighboring cases would lose the same writes.
            victim._disk_rng.seed(rng.random())
            victim._store_rng.seed(rng.random())
            victim.disk.tear_probability = 0.8
            victim.start()  # a machine without a process loses its page cache too
            victim.keep_down = True
            victim.crash(power_loss=True)

    def tear_next_flush(self, node: int) -> None:
        """Cut a node's power before its next sync of a log, and tear the unsynced writes."""
        strike = partial(self.power_off, node, loses="torn")
        self._failpoints.arm(Arm(self.machine(node).name, "storage.log.flush.before_sync", 1, strike))

    async def finish_moves(self) -> None:
        """Wait until every move has ended, and the removed replicas have deleted their files."""
        deadline_ms = self.world.now_ms + TIMEOUT_MS
        while left := unfinished_moves(self.world, self._invariants, frozenset()):
            if self.world.now_ms >= deadline_ms:
                self.find("move-unfinished", left[0], "liveness")
            await self.sleep(10)

    async def run(self) -> None:
        """Play the script, recover, and verify."""
        script = self._script_process.spawn(self._play(), name="script")
        script.add_done_callback(lambda _: self._end_script())
        await self._script_ended.wait()
        if script.done():
            script.result()
        await self._recover()
        await self._verify()
        self.trace_hash = self.trace_hash or self.world.loop.trace_hash()

    async def _play(self) -> None:
        await self.begin()
        await self.workload.prepare()
        self.is_crashable = self._has_clients = True
        # The driver must own the clients, because a crash ends this process.
        await self.world.driver.spawn(self.workload.start(), name="clients")
        await self._script.play(self)

    def _end_script(self) -> None:
        self.is_crashable = False
        self._failpoints.uninstall()
        self._script_ended.set()

    async def _recover(self) -> None:
        self.workload.wind_down()
        self.heal()
        await self.sleep(self._down_ms)
        await self._converge()
        if not self._has_clients:
            await self.create_topic("after-crash", list(self.world.nodes))
        self._report_all(await self.workload.probe_liveness(TIMEOUT_MS))
        if self._crash == "kill-then-power-loss":  # exposes what recovery has read from the page cache and not synced
            self.power_off(*self.world.nodes)
            await self._converge()

    async def _converge(self) -> None:
        deadline_ms = self.world.now_ms + TIMEOUT_MS
        while missing := not_converged(self.world, frozenset()):
            for node in self.world.nodes.values():
                if node.last_failure is not None:
                    self.find("unexpected-error", f"{node.name} exited: {node.last_failure!r}", "crash")
                if node.state == "down":
                    node.start()
            if self.world.now_ms >= deadline_ms:
                self.find("no-convergence", missing[0], "liveness")
            await self.sleep(10)

    async def _verify(self) -> None:
        workload = self.workload
        self._report_all(await workload.catch_up_groups(TIMEOUT_MS))
        await workload.finish_queue(self._invariants.queues, TIMEOUT_MS)
        await workload.stop()
        await self.finish_moves()
        await self._converge()
        self._report_all(await workload.drain(TIMEOUT_MS))
        await self.table.verify()
        if self._store is not None:
            await self._store.finish()
        self._invariants.check_at_rest()
        for detail in self._last_batches.forgotten(self.world):
            self.find("producer-state-mismatch", detail, "invariant")
        self._report_all([finding for _, finding in self.ledger.topic_findings])
        self.judge()

    def _report_all(self, findings: list[Finding]) -> None:
        for finding in findings:
            self.report(finding)
