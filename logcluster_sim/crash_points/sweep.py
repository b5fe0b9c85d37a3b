"""Runs a script, numbers its disk operations, and crashes it: once for a replay, or in a fork for each case."""

from __future__ import annotations

import functools
import heapq
import traceback
from collections.abc import Callable
from contextlib import closing, nullcontext
from dataclasses import asdict
from typing import Any, Final
from unittest.mock import patch

from logcluster.broker.replication import maintenance
from logcluster.runtime.failpoints import CrashNow
from logcluster_sim import ablations
from logcluster_sim.crash_points.branching import BranchDied, Branches
from logcluster_sim.crash_points.cases import CRASHES, Case, Shard, without_result
from logcluster_sim.crash_points.cluster import Cluster
from logcluster_sim.crash_points.scripts import SCRIPTS
from logcluster_sim.event_loop import CURRENT_PROCESS
from logcluster_sim.log_capture import captured
from logcluster_sim.run import FINDINGS_MAX, drive
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.tiering.checked_store import lowered_limits
from logcluster_sim.timeline import TimelineEntry

TRASH_DELAY_MS: Final = 100
"""Lowered, so that deleted files are removed within a run."""
TIERING_LIMITS: Final = {"CHECK_INTERVAL_MS": 100, "SWEEP_DELAY_MS": 20, "SWEEP_INTERVAL_MS": 300, "PAGE_SEGMENTS": 2}


class _Run:
    """One run of a script.

    Args:
        crashes: asked about each case when the run reaches it, until it returns True.
    """

    def __init__(self, script: str, seed: int, crashes: Callable[[Case], bool]) -> None:
        self.case = Case(script, seed)
        self.cluster = Cluster(SCRIPTS[script], seed)
        self.operations: list[TimelineEntry] = []
        self.log: list[str] = []
        self._crashes = crashes
        for node in self.cluster.world.nodes.values():
            node.disk.before_change = functools.partial(self._before_change, node)

    def play(self, on_end: Callable[[], None] = lambda: None) -> None:
        """Run the script and the checks. `on_end` is called before the world is torn down, which is slow."""
        cluster = self.cluster

        async def phases() -> None:
            await cluster.run()
            on_end()

        with (
            closing(cluster),
            captured(cluster.world) as log,
            patch.object(maintenance, "TRASH_DELAY_MS", TRASH_DELAY_MS),
            lowered_limits(TIERING_LIMITS),
        ):
            drive(cluster.world, phases, cluster.findings)
        self.log = list(log.lines)

    def _before_change(self, node: SimulatedNode, operation: str, path: str) -> None:
        cluster = self.cluster
        if not CURRENT_PROCESS.get(cluster.world.driver).is_alive:
            raise CrashNow(operation)  # the `finally` blocks of a killed process must not reach the disk
        if not cluster.is_crashable:
            return
        number = len(self.operations) + 1
        facts = {"node": node.name, "path": path}
        self.operations.append(TimelineEntry(cluster.world.now_ms, f"#{number} {operation}", facts))
        for crash in CRASHES:
            case = self.case._replace(operation=number, crash=crash)
            if self._crashes(case):
                self.case = case
                cluster.strike(node, case)
                raise CrashNow(operation)

    def result(self) -> dict[str, Any]:
        return {
            "case": str(self.case),
            "operation": " ".join(str(self.operations[-1]).split()) if self.case.operation else "",
            "trace_hash": self.cluster.trace_hash,
            "findings": [asdict(finding) for finding in self.cluster.findings[:FINDINGS_MAX]],
        }


def replay(case: Case) -> dict[str, Any]:
    """Run one case in this process. The result includes the log, and the timeline with the disk operations."""
    run = _Run(case.script, case.seed, lambda reached: reached == case)
    run.play()
    if run.case != case:
        run.cluster.find("off-script", f"the run ended after {len(run.operations)} disk operations", "liveness")
    timeline = heapq.merge(run.operations, run.cluster.world.timeline.entries, key=lambda entry: entry.at_ms)
    return {**run.result(), "timeline": [str(entry) for entry in timeline], "log": run.log}


def sweep(script: str, seed: int, shard: Shard, *, only_count: bool, keep_going: bool) -> dict[str, Any]:
    """Run a shard's cases of one run, each in a child process. Returns their number and the failures."""
    branches = Branches()
    failed: list[dict[str, Any]] = []
    count = 0

    def crashes(case: Case) -> bool:
        nonlocal count
        if not shard.holds(case) or (failed and not keep_going):
            return False
        count += 1
        if only_count:
            return False
        try:
            result = branches.fork()
        except (BranchDied, OSError) as error:  # the node would mistake an OSError for a failure of its disk
            result = without_result(case, str(error))
        if result is not None and result["findings"]:
            failed.append(result)
        return branches.is_child

    def end_child() -> None:
        if branches.is_child:
            branches.finish(run.result())

    run = _Run(script, seed, crashes)
    try:
        run.play(end_child)
        end_child()
    finally:
        if branches.is_child:
            branches.finish(without_result(run.case, traceback.format_exc()))
    if run.cluster.findings:
        failed.append(run.result())
    return {"cases": count, "failed": failed}


@functools.cache
def _warm_up(script: str) -> None:
    """Load what a run imports on demand, which every child would otherwise do again."""
    replay(Case(script, 1))


def run_job(job: dict[str, Any]) -> dict[str, Any]:
    """Run a job of `sim crash-points` in a worker."""
    options = job["options"]
    with nullcontext() if options["ablation"] is None else ablations.disabled(options["ablation"]):
        if "case" in options:
            return replay(Case.parse(options["case"]))
        only_count, shard = options["only_count"], Shard(*options["shard"])
        if not only_count:
            _warm_up(job["name"])
        return sweep(job["name"], job["seed"], shard, only_count=only_count, keep_going=options["keep_going"])
