"""The command line around a run."""

from __future__ import annotations

import json
import runpy
from collections.abc import Mapping
from pathlib import Path
from typing import cast

import pytest
from typer.testing import CliRunner

from chaos import __main__ as entry, command
from chaos.command import _run_one, app
from chaos.interfaces import Target
from chaos.kinds import KINDS
from chaos.matrix import generated
from chaos.report.losses import DELAYS, DOUBTS, LOSS_NAMES, Losses
from chaos.report.verdicts import VERDICTS, Verdict
from chaos.roles import ROLES
from chaos.runner import Outcome, programs_of
from chaos.scenario import Scenario, load, written
from chaos.sets import SETS, scenarios_named
from chaos.targets.base import capabilities
from chaos.workloads import WORKLOADS
from logcluster.model.errors import RequestTimedOut
from logcluster_sim.check.checker import rules


class Unready:
    """A cluster that does not get ready."""

    name = "unready"
    preflight = staticmethod(lambda: capabilities({}))

    async def start(self, options: object, directory: Path) -> None:
        raise RequestTimedOut("not ready after 90 s")

    async def stop(self) -> None: ...


async def test_a_cluster_that_does_not_start_is_an_outcome(tmp_path: Path) -> None:
    outcome = await _run_one(load("append.calm"), cast("Target", Unready()), tmp_path, seed=1)
    assert (outcome.status, outcome.reasons) == (4, ["not ready after 90 s"])


@pytest.mark.parametrize(
    ("what", "known"),
    [
        ("scenarios", {**SETS, **generated(), **written()}),
        ("faults", KINDS),
        ("roles", ROLES),
        ("workloads", WORKLOADS),
    ],
)
def test_what_a_scenario_can_name_is_listed_and_described(what: str, known: Mapping[str, object]) -> None:
    as_lines = CliRunner().invoke(app, ["list", what]).stdout.splitlines()
    rows = json.loads(CliRunner().invoke(app, ["list", what, "-o", "json"]).stdout)
    assert {row["name"] for row in rows} == known.keys()
    assert all(row["description"] for row in rows)
    assert [line.split()[0] for line in as_lines] == [row["name"] for row in rows]


def test_scenarios_are_listed_by_default_and_what_is_unknown_is_refused() -> None:
    assert CliRunner().invoke(app, ["list"]).stdout == CliRunner().invoke(app, ["list", "scenarios"]).stdout
    first = json.loads(CliRunner().invoke(app, ["list", "--json"]).stdout.splitlines()[0])
    assert first.keys() == {"name", "description", "duration_s"}
    assert CliRunner().invoke(app, ["list", "nonsense"]).exit_code == 2


def test_quick_has_its_faults_and_needs_neither_root_nor_a_toolchain() -> None:
    quick = scenarios_named("quick")
    struck = {(fault.kind, fault.role) for scenario in quick if not scenario.ablations for fault in scenario.faults}
    assert struck >= {("kill", "leader"), ("kill", "controller"), ("kill", "all"), ("isolate", "leader")}
    assert [scenario.ablations for scenario in quick if scenario.ablations] == [["fsync-before-ack"]]
    needed = {capability for scenario in quick for capability in scenario.capabilities()}
    assert not needed & {"disk-full", "packet-filter", "object-store", "upgrade"}
    assert not any(map(programs_of, quick))


def test_the_classified_anomalies_exist() -> None:
    assert not (LOSS_NAMES | DELAYS | DOUBTS) - rules().keys()


def outcome_of(name: str, verdict: Verdict) -> Outcome:
    anomalies = {"lost-write": 5, "unseen": 2, "offset-reassigned": 6} if verdict in ("lost", "caught") else {}
    losses = Losses.of(anomalies, writes=100, messages=0, is_certain=verdict != "invalid")
    return Outcome(name, verdict, anomalies=anomalies, losses=losses, is_ablated=verdict in ("caught", "missed"))


def play(monkeypatch: pytest.MonkeyPatch, *ends: Verdict | BaseException) -> list[str]:
    """Make runs end like this, in turn. Returns the arguments that ask for as many."""
    left = list(ends)

    class Played:
        def __init__(self, scenario: Scenario, *_: object, **__: object) -> None:
            self._name = scenario.name

        async def execute(self) -> Outcome:
            if isinstance(end := left.pop(0), BaseException):
                raise end
            return outcome_of(self._name, end)

    monkeypatch.setattr(command, "Run", Played)
    return ["run", *["append.calm"] * len(ends)]


@pytest.mark.parametrize(
    ("ends", "status", "first", "words"),
    [
        (["passed"], 0, "Nothing was lost: all 100 acknowledged writes are accounted for.", "PASSED"),
        (["caught"], 0, "Lost on purpose: at least 7 of 100 acknowledged writes.", "CAUGHT AS EXPECTED"),
        (["bounds"], 3, "Nothing was lost: all 100", "LIMIT MISSED"),
        ([KeyError("a bug")], 4, "Nothing was checked.", "NO VERDICT"),
        (["passed", "passed", "caught"], 0, "Nothing was lost: all 200", "PASSED: 3 of 3"),
        (["passed", "missed"], 5, "Nothing was lost: all 100", "DEFECT NOT CAUGHT: 1 of 2"),
        (["bounds", "invalid"], 4, "No loss was found among 200", "NO VERDICT: 0 of 2"),
        (["bounds", "anomalies"], 1, "Nothing was lost: all 200", "GUARANTEE BROKEN: 0 of 2"),
        (["invalid", "lost", "bounds"], 1, "Lost: at least 7 of 300 acknowledged writes.", "DATA LOST: 0 of 3"),
    ],
)
def test_the_result_begins_with_the_loss_and_has_the_status_of_the_worst_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ends: list[Verdict], status: int, first: str, words: str
) -> None:
    result = CliRunner().invoke(app, [*play(monkeypatch, *ends), "--out", str(tmp_path)])
    assert result.exit_code == status
    assert result.stdout.startswith(first)
    assert f"\n{words}" in result.stdout


def test_ctrl_c_tells_what_the_finished_runs_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    result = CliRunner().invoke(app, [*play(monkeypatch, "lost", KeyboardInterrupt()), "--out", str(tmp_path)])
    assert result.exit_code == 130
    assert "DATA LOST" in result.stderr
    assert result.stderr.endswith("INTERRUPTED with 1 of 2 runs unfinished.\n")


@pytest.mark.parametrize(
    "mistake",
    [
        ["--target", "moon"],
        ["--duration-s", "-1"],
        ["--ports", "20000"],
        ["--ports", "20099-20000"],
        ["--ports", "65500-65600"],
        ["--ports", "20001-20030"],
        ["--out", f"{__file__}/results"],
    ],
    ids=lambda mistake: mistake[0],
)
def test_a_usage_error_has_its_own_status(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mistake: list[str]) -> None:
    result = CliRunner().invoke(app, [*play(monkeypatch, "passed"), "--out", str(tmp_path), *mistake])
    assert result.exit_code == 2 not in {meaning.status for meaning in VERDICTS.values()}


@pytest.mark.parametrize("error", [ModuleNotFoundError("No module named 'rocksdict'"), KeyError("a bug")])
def test_a_failure_of_the_suite_is_no_loss(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    def fail(**_: object) -> None:
        raise error

    monkeypatch.setattr(command, "app", fail)
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(entry.__file__, run_name="__main__")
    assert ended.value.code == VERDICTS["invalid"].status
