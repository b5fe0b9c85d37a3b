"""A worker process of a campaign: reads one job per line, runs it, and responds with one line of JSON.

Only `campaign.WorkerPool` starts `python -m logcluster_sim.worker`. Standard output carries only responses. Output of
the code under test goes to standard error, which the pool keeps for crash reports. An empty line among the responses
reports progress. If a job does not finish, `watchdog` ends the process. The worker exits at the end of standard input,
so it outlives its campaign by at most one job.
"""

from __future__ import annotations

import faulthandler
import json
import os
import sys
import traceback
from collections.abc import Callable
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import Any

from logcluster.runtime.clock import perf_counter_ns
from logcluster_sim.report import CLUSTER_KIND, core_result_to_json, file_stem, result_to_json
from logcluster_sim.watchdog import Watchdog

JobFunction = Callable[[dict[str, Any]], dict[str, Any]]
READY = {"ready": True}


def serve(run: JobFunction) -> None:
    """Answer jobs from standard input until it ends.

    Args:
        run: gives the answer to a job; an exception of it is answered as `{"error": traceback}`.
    """
    answers = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(2, 1)
    faulthandler.enable()
    watchdog = Watchdog(on_progress=lambda: os.write(answers.fileno(), b"\n"))
    _say(answers, READY)
    for line in sys.stdin:
        job = json.loads(line)
        started_ns = perf_counter_ns()
        try:
            with watchdog.watching(cpu_ms_max=job["cpu_ms_max"], stall_ms_max=job["stall_ms_max"]):
                answer: dict[str, Any] = {"value": run(job)}
        except Exception:  # noqa: BLE001  (whatever breaks is the finding)
            answer = {"error": traceback.format_exc()}
        _say(answers, {**answer, "id": job["id"], "wall_ms": (perf_counter_ns() - started_ns) // 1_000_000})


def _say(answers: Any, message: dict[str, Any]) -> None:
    answers.write(json.dumps(message, separators=(",", ":")) + "\n")
    answers.flush()


def run_job(job: dict[str, Any]) -> dict[str, Any]:
    """Run a job of any kind: a seed of the cluster or of a core, a scenario, crash points, or a lasting fault."""
    if job["kind"] == CLUSTER_KIND:
        return run_cluster(job)
    if job["kind"] == "scenario":
        return run_scenario(job)
    if job["kind"] == "crash-points":
        from logcluster_sim.crash_points.sweep import run_job as run_crash_points

        return run_crash_points(job)
    if job["kind"] == "lasting":
        from logcluster_sim.lasting.run import run_job as run_lasting

        return run_lasting(job)
    return run_core(job)


def run_cluster(job: dict[str, Any]) -> dict[str, Any]:
    """One seed of whole nodes, `run.run_seed`; the history of a failure becomes a file if that is wanted."""
    from logcluster_sim.check.history import write_history
    from logcluster_sim.faults.plan import Plan
    from logcluster_sim.run import RunOptions, run_seed

    plan = None if job["plan"] is None else Plan.from_json(job["plan"])
    options = RunOptions(seed=job["seed"], plan=plan, **job["options"])
    resolved = {name.name: getattr(options, name.name) for name in fields(options) if name.name not in {"seed", "plan"}}
    result = run_seed(options)
    answer = result_to_json(result, options=resolved, with_timeline=job["timeline"])
    if result.findings and job["history_directory"] is not None:
        path = Path(job["history_directory"]) / (file_stem(CLUSTER_KIND, options.seed, resolved) + ".history.jsonl")
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("w", encoding="utf-8") as file:
            write_history(result.history, file)
        answer["history_file"] = str(path)
    return answer


def run_core(job: dict[str, Any]) -> dict[str, Any]:
    """One seed of the Raft core or of the replication core; a failure runs again for its transcript."""
    run = _core_function(job["kind"])
    if job["options"].get("moves") and job["kind"] == "replication":
        run = partial(run, moves=True)
    ablation = job["options"].get("ablation")
    ablations = frozenset() if ablation is None else frozenset({ablation})
    result = run(job["seed"], ablations=ablations)
    transcript: list[str] = []
    if job["timeline"] or result.findings:
        result = run(job["seed"], ablations=ablations, transcript=transcript)
    return core_result_to_json(result, kind=job["kind"], options=job["options"], transcript=transcript)


def _core_function(kind: str) -> Callable[..., Any]:
    from logcluster_sim.cores import raft_seeds, replication_seeds

    functions: dict[str, Callable[..., Any]] = {
        "raft": raft_seeds.run_raft_seed,
        "replication": replication_seeds.run_replication_seed,
    }
    return functions[kind]


def run_scenario(job: dict[str, Any]) -> dict[str, Any]:
    """A scripted history with its safeguard in place, and with it taken away."""
    from logcluster_sim.scenarios import SCENARIOS

    scenario = SCENARIOS[job["name"]]
    return {
        side: [{"name": finding.name, "detail": finding.detail} for finding in scenario.run(ablated=is_ablated)]
        for side, is_ablated in (("with_safeguard", False), ("without_safeguard", True))
    }


if __name__ == "__main__":
    serve(run_job)
