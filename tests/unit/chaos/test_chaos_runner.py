"""The runner's timetable: what strikes when, on a target that takes its time."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from chaos.histories import check_history, merge
from chaos.interfaces import FaultFailed, Target
from chaos.processes import ClientProcesses
from chaos.roles import ClusterState
from chaos.runner import Outcome, Run, judge
from chaos.scenario import Clients, Fault, Scenario, Topic, load
from chaos.targets import containers, pods
from chaos.targets.base import capabilities
from chaos.targets.containers import ContainerTarget
from chaos.targets.pods import PodTarget
from chaos.watching import ClusterWatch
from chaos.workloads.recording import HistoryWriter
from logcluster_sim.recording.voice import Voice


class SlowTarget:
    """Brokers take longer to come back than the scenario leaves them."""

    name = "slow"
    broker_ids = (0, 1, 2)
    directory = Path()

    def __init__(self, *, is_slow: bool = False) -> None:
        self.is_slow = is_slow
        self.down: set[int] = set()
        self.calls: list[tuple[str, int]] = []

    def preflight(self) -> Any:
        return capabilities({})

    def log_path(self, broker_id: int) -> Path:
        path = self.directory / f"{broker_id}.log"
        path.write_text("worn out")
        return path

    def is_running(self, broker_id: int) -> bool:
        return broker_id not in self.down

    async def kill(self, broker_id: int) -> None:
        self.calls.append(("kill", broker_id))
        self.down.add(broker_id)

    async def start_broker(self, broker_id: int, *, wait: bool = True) -> None:
        await asyncio.sleep(0.15)
        self.calls.append(("start", broker_id))
        self.down.discard(broker_id)

    async def wait_ready(self, broker_ids: Sequence[int]) -> None:
        await asyncio.sleep(0.15)
        self.calls += [("ready", broker_id) for broker_id in broker_ids]


class NoClients:
    crashes: tuple[str, ...] = ()

    def __init__(self) -> None:
        self.added: list[tuple[str, int]] = []

    async def add(self, name: str, workload: str, options: Any, seed: int) -> None:
        self.added.append((name, seed))

    def not_started(self) -> list[str]:
        return []

    def note_crashes(self) -> None: ...


@pytest.mark.parametrize(("is_slow", "awaits_ready"), [(False, False), (True, False), (False, True)])
async def test_a_fault_that_repeats_waits_until_it_was_undone(
    tmp_path: Path, is_slow: bool, awaits_ready: bool
) -> None:
    scenario = Scenario(
        name="restless",
        description="all are killed again before all are back",
        awaits_ready=awaits_ready,
        duration_s=0.5,
        topics={"orders": Topic()},
        clients=[Clients(workload="append")],
        faults=[Fault(kind="kill", role="all", at_s=0.0, every_s=0.2, lasts_s=0.01)],
    )
    target = SlowTarget(is_slow=is_slow)
    run = Run(scenario, cast("Target", target), tmp_path, seed=1)
    watch = SimpleNamespace(state=ClusterState(broker_ids=[0, 1, 2], running=[0, 1, 2]))
    await run._load(cast("ClusterWatch", watch), cast("ClientProcesses", NoClients()))
    assert run._problems == []
    steps = ("kill", "start", "ready") if is_slow or awaits_ready else ("kill", "start")
    once = [(step, broker_id) for step in steps for broker_id in range(3)]
    assert target.calls == once * 3


async def test_clients_of_one_workload_have_names_and_seeds_of_their_own(tmp_path: Path) -> None:
    appends = [Clients(workload="append", count=2, options={"rate": rate}) for rate in (10, 20)]
    scenario = Scenario(
        name="many", description="two kinds of writers", duration_s=0.0, topics={"orders": Topic()}, clients=appends
    )
    run = Run(scenario, cast("Target", SlowTarget()), tmp_path, seed=1)
    clients = NoClients()
    await run._load(cast("ClusterWatch", SimpleNamespace()), cast("ClientProcesses", clients))
    names, seeds = zip(*clients.added[1:], strict=True)
    assert names == ("append-0", "append-1", "append-2", "append-3")
    assert len(set(seeds)) == 4


async def test_faults_in_turn_do_not_overlap_however_late_they_are(tmp_path: Path) -> None:
    steps = [
        Fault(kind="kill", role=role, at_s=at_s, lasts_s=0.01) for role, at_s in (("leader", 0.0), ("controller", 0.1))
    ]
    scenario = Scenario(
        name="orderly",
        description="the second is due while the first is down",
        duration_s=0.2,
        in_turn=True,
        topics={"orders": Topic()},
        clients=[Clients(workload="append")],
        faults=steps,
    )
    target = SlowTarget()
    run = Run(scenario, cast("Target", target), tmp_path, seed=1)
    state = ClusterState(broker_ids=[0, 1, 2], running=[0, 1, 2], leaders={"orders-0": 1}, controller_id=2)
    await run._load(cast("ClusterWatch", SimpleNamespace(state=state)), cast("ClientProcesses", NoClients()))
    assert target.calls == [("kill", 1), ("start", 1), ("kill", 2), ("start", 2)]


async def test_a_fault_waits_for_a_broker_that_another_fault_is_restarting(tmp_path: Path) -> None:
    is_starting = asyncio.Event()

    class Restarting(SlowTarget):
        async def start_broker(self, broker_id: int, *, wait: bool = True) -> None:
            is_starting.set()
            await super().start_broker(broker_id)

    kill, target = Fault(kind="kill", role="leader", lasts_s=0.01), Restarting()
    scenario = Scenario(name="twice", description="", topics={"orders": Topic()}, clients=[], faults=[kill])
    run = Run(scenario, cast("Target", target), tmp_path, seed=1)
    watch = SimpleNamespace(state=ClusterState(broker_ids=[0, 1, 2], running=[0, 1, 2], leaders={"orders-0": 1}))
    first = asyncio.create_task(run._strike(kill, watch, NoClients()))
    await is_starting.wait()
    await run._strike(kill, watch, NoClients())
    await first
    assert target.calls == [("kill", 1), ("start", 1)] * 2


async def test_who_is_down_after_every_fault_was_undone_has_ended_by_itself(tmp_path: Path) -> None:
    target = SlowTarget()
    target.directory = tmp_path
    target.down = {1, 2}
    run = Run(load("append.calm"), cast("Target", target), tmp_path, seed=1)
    run._late = {2}
    run.files.histories.mkdir()
    run._history = HistoryWriter(run.files.histories / "suite.jsonl", "suite")
    await run._revive()
    run._history.close()
    assert not target.down
    report = check_history(merge(run.files.histories.glob("*.jsonl")), is_promised=False)
    assert [anomaly.name for anomaly in report.anomalies] == ["node-ended"]
    assert "node 1 exited unexpectedly" in report.anomalies[0].detail and "worn out" in report.anomalies[0].detail


@pytest.mark.parametrize(
    ("target", "why"),
    [(ContainerTarget(), "all containers run one image"), (PodTarget(), "pods have no fault hooks")],
    ids=lambda value: getattr(value, "name", ""),
)
async def test_a_target_that_runs_one_version_refuses_an_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: Target, why: str
) -> None:
    monkeypatch.setattr(containers, "why_no_engine", str)
    monkeypatch.setattr(pods, "why_no_pods", str)
    said = f"the target {target.name} cannot run rolling-upgrade: {why}; use processes or netns"
    with pytest.raises(FaultFailed, match=f"^{said}$"):
        await Run(load("rolling-upgrade"), target, tmp_path, seed=1).execute()


def test_an_exception_in_a_brokers_log_invalidates_the_run(tmp_path: Path) -> None:
    run = Run(load("append.calm"), cast("Target", SlowTarget()), tmp_path, seed=1)
    run._write_run()
    line = json.dumps({"level": "error", "event": "task_failed", "exception": "Traceback:\nKeyError: 1"})
    log = run.files.nodes / "nodes" / "node-2" / "node.log"
    log.parent.mkdir(parents=True)
    log.write_text("\n".join([line, line[:-5], line]))
    assert any("node-2 logged task_failed: KeyError: 1 (2x)" in reason for reason in judge(run.files).reasons)


def test_a_run_must_reach_the_probes_of_its_scenario(tmp_path: Path) -> None:
    run = Run(load("parked-records"), cast("Target", SlowTarget()), tmp_path, seed=1)
    run._write_run()
    run.files.nodes.mkdir(parents=True, exist_ok=True)
    (run.files.nodes / "node.log").write_text(json.dumps({"event": "probe_reached", "probe": "queue.parked.recalled"}))
    missed = [reason for reason in judge(run.files).reasons if "reached" in reason]
    assert missed == ["no broker reached the probe queue.parked.inherited"]


@pytest.fixture
def without_plots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib.figure", None)


def recorded(tmp_path: Path, *, read_count: int, is_complete: bool = True, end: int | None = None) -> Run:
    """A run without faults that acknowledged three writes, and whose final read returned the first `read_count`."""
    scenario = Scenario(name="recorded", description="", settle_s_max=0, topics={"orders": Topic()})
    run = Run(scenario, cast("Target", SlowTarget()), tmp_path, seed=1)
    run._write_run()
    run.files.histories.mkdir()
    writer = HistoryWriter(run.files.histories / "a.jsonl", "a")
    voice = Voice(writer)
    for offset, value in enumerate("abc"):
        voice.ok(voice.invoke("send", ["orders-0", None, value]), ["orders-0", offset, value])
    drain = voice.invoke("drain", {})
    voice.ok(voice.invoke("poll", {}, drain=True), {"orders-0": list(enumerate("abc"))[:read_count]})
    if is_complete:
        voice.ok(drain, {})
    if end is not None:
        voice.mark("log_ends", {"orders-0": end})
    writer.close()
    return run


@pytest.mark.parametrize(
    ("read_count", "is_complete", "end", "verdict", "lost"),
    [
        (3, True, None, "passed", 0),
        (1, True, None, "lost", 2),
        (1, False, None, "invalid", 0),
        (1, False, 2, "lost", 1),
    ],
)
@pytest.mark.usefixtures("without_plots")
def test_what_a_slow_final_read_has_not_reached_is_not_lost(
    tmp_path: Path, read_count: int, is_complete: bool, end: int | None, verdict: str, lost: int
) -> None:
    outcome = recorded(tmp_path, read_count=read_count, is_complete=is_complete, end=end)._judge()
    assert (outcome.verdict, outcome.losses.lost.total()) == (verdict, lost)


@pytest.mark.usefixtures("without_plots")
async def test_replicas_that_catch_up_late_miss_a_limit(tmp_path: Path) -> None:
    run = recorded(tmp_path, read_count=3)
    run.target.heal_links = lambda: asyncio.sleep(0)
    await run._settle(cast("ClusterWatch", SimpleNamespace(is_settled=lambda _: asyncio.sleep(0, False))))
    assert run._judge().verdict == "bounds"


@pytest.mark.parametrize(("verdict", "anomalies"), [("lost", {"unseen": 2}), ("bounds", {}), ("invalid", {})])
@pytest.mark.usefixtures("without_plots")
async def test_the_verdict_on_a_restored_cluster_is_that_of_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, verdict: Any, anomalies: dict[str, int]
) -> None:
    monkeypatch.setattr(Run, "execute", lambda _: asyncio.sleep(0, Outcome("restored", verdict, ["why"], anomalies)))
    run = recorded(tmp_path, read_count=3)
    await run._check_backup()
    outcome = run._judge()
    assert (outcome.verdict, outcome.losses.lost.total()) == (verdict, sum(anomalies.values()))
