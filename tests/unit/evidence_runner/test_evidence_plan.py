"""The campaign leaves nothing out, the full test fits its budget, and the tools' output is read correctly."""

from __future__ import annotations

from collections import Counter
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from chaos.fuzz.targets import TARGETS
from chaos.matrix import generated
from chaos.scenario import written
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.lasting.cases import CASES as LASTING_CASES
from logcluster_sim.run import PARTS as WORKLOADS
from scripts.evidence import readers
from scripts.evidence.part import Coverage, Part
from scripts.evidence.plan import campaign
from scripts.evidence.share import SHARES, full_test

ROOT = Path(__file__).resolve().parents[3]
REAL_PROCESSES = ("integration", "e2e", "kubelet", "differential")


@pytest.fixture(scope="module")
def plan() -> list[Part]:
    return campaign(ROOT, "0123456789")


def words(plan: list[Part], *groups: str) -> Counter[str]:
    return Counter(word for part in plan if part.group in groups for step in part.steps for word in step.command)


def seeds(plan: list[Part]) -> set[int]:
    ranges = [word.split("..") for word in words(plan, "sim") if ".." in word]
    return {seed for first, last in ranges for seed in range(int(first), int(last) + 1)}


def test_every_entry_of_every_catalogue_runs_once(plan: list[Part]) -> None:
    assert len({part.name for part in plan}) == len(plan)
    files = [str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")]
    for groups, names in {
        "ablations": ABLATIONS,
        "fuzz": TARGETS,
        "chaos chaos-matrix": {**written(), **generated()},
        "chaos-secure": ["amqp-clients", "mqtt-clients", "sqs-clients", "kafka-clients", "backup-restore"],
        "crash-points": [f"{shard}/100" for shard in range(1, 101)],
        "uvloop kubelet differential differential-rabbitmq": [
            file for file in files if file.split("/")[1] in REAL_PROCESSES
        ],
        "amqp-suites bounds": ["go", "amqp", "kombu", "celery", "stubs", "oldest", "shared", "newest"],
    }.items():
        found = words(plan, *groups.split())
        assert [name for name in names if found[name] != 1] == [], groups
    folders = {"/".join(file.split("/")[:2]) for file in files} - {"tests/kubelet", "tests/differential"}
    assert all(words(plan, "long")[folder] == 30 for folder in folders)
    assert not {"standby", "rolling-upgrade", "full-disk", "kafka-languages"} & words(plan, "chaos-secure").keys()


def test_the_ledger_tells_lost_data_from_a_missed_limit(plan: list[Part]) -> None:
    steps = [step for part in plan for step in part.steps if "-m chaos " in " ".join(step.command)]
    assert {(step.failures[1], step.failures[3]) for step in steps} == {
        ("data lost or guarantee broken", "limit missed")
    }


def test_another_commit_gets_other_seeds(plan: list[Part]) -> None:
    assert len(seeds(plan)) >= 3_000
    assert not seeds(plan) & seeds(campaign(ROOT, "0123457789"))
    assert {"--standby", "--schedules", "--tiering", "--racks"} <= words(plan, "sim").keys()


@pytest.mark.parametrize("commit", ["0123456789", "fedcba9876", "5555555555"])
def test_the_full_test_has_every_kind_of_part_and_fits_its_budget(commit: str) -> None:
    full = full_test(ROOT, commit)
    names = [part.name for part in full]
    assert {"gate/small", "gate/medium", "compiled/build", "fuzz-short"} <= set(names)
    assert ABLATIONS.keys() <= words(full, "ablations").keys()
    assert LASTING_CASES.keys() <= words(full, "lasting").keys()
    for kind in SHARES:
        assert any(fnmatchcase(name, pattern) for name in names for pattern in kind.split()), kind
    assert sum(part.minutes / (2 if part.is_single_core else 1) for part in full) <= 120

    commands = [part.steps[0].command for part in full if part.group == "sim-combined"]
    combinations = [{name for name in WORKLOADS if f"--{name}".replace("_", "-") in command} for command in commands]
    assert set().union(*combinations) == set(WORKLOADS)
    assert all(len(workloads) >= 2 or workloads == {"standby"} for workloads in combinations)


def test_the_share_depends_only_on_the_commit() -> None:
    first, again, other = ([part.name for part in full_test(ROOT, digit * 10)] for digit in "112")
    assert first == again != other


def test_no_test_outside_the_gate_gets_a_second_try(plan: list[Part]) -> None:
    commands = [step.command for part in plan for step in part.steps if "pytest" in step.command]
    assert commands and all("no:rerunfailures" in command for command in commands)


def test_the_tests_that_need_pure_python_exist() -> None:
    for line in (ROOT / "tests/pure_python.txt").read_text().splitlines()[1:]:
        pattern, _, name = line.partition("::")
        assert any(f"def {name}" in path.read_text() for path in ROOT.glob(pattern)), line


def test_skipped_tests_are_not_counted_as_passed(tmp_path: Path) -> None:
    (tmp_path / readers.JUNIT_FILE).write_text(
        """<testsuite><testcase classname="a"/>
        <testcase classname="b"><skipped type="pytest.skip" message="no /usr/bin/go"/></testcase>
        <testcase classname="" name="c"><skipped message="collection skipped"/></testcase>
        <testcase classname="d"><skipped type="pytest.xfail"/></testcase></testsuite>"""
    )
    figures = {"tests": 1, "skipped tests": 2, "expected failures": 1}
    assert readers.pytest_results("", tmp_path) == Coverage(figures, ["b", "c"])


@pytest.mark.parametrize(
    ("read", "log", "figures"),
    [
        (readers.crash_cases, '{noise\n{\n  "runs": [{"cases": 1}],\n  "cases": 7\n}\n', {"cases": 7}),
        (readers.chaos_results, '{"figures": {"faults": 2}}\nnoise\n' * 2, {"runs": 2, "faults": 4}),
        (readers.fuzz_inputs, "stat::number_of_executed_units: 12\n" * 2, {"coverage-guided inputs": 24}),
        (
            readers.gate_results,
            "9 passed, 2 skipped in 1.50s\nE  3 passed in 1s\n30 passed, 5 deselected, 1 rerun in 61.00s (0:01:01)\n",
            {"tests": 39, "skipped tests": 2, "second tries": 1},
        ),
        (readers.fuzz_inputs, "log: nothing found with 1,200 inputs", {"unguided inputs": 1_200}),
    ],
)
def test_figures_come_from_the_output(read, log: str, figures: dict[str, int]) -> None:
    assert read(log, ROOT).figures == figures
    with pytest.raises(ValueError, match=" no "):
        read("", ROOT)
