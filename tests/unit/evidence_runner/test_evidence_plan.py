"""The full test leaves nothing out, and reads its tools' output correctly."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from chaos.matrix import generated
from chaos.scenario import written
from evidence import readers
from evidence.part import Coverage, Part
from evidence.plan import full_plan
from fuzz.targets import TARGETS
from fuzz.targets.kafka import RECORDED
from logcluster.sim.ablations import ABLATIONS

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="module")
def plan() -> list[Part]:
    return full_plan(ROOT, "0123456789abcdef")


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
        "chaos": {**written(), **generated()},
        "chaos-secure": ["amqp-clients", "mqtt-clients", "sqs-clients", "kafka-clients", "backup-restore"],
        "crash-points": [f"{shard}/20" for shard in range(1, 21)],
        "tests kubelet differential": files,
        "long kubelet differential": files,
        "amqp-suites bounds": ["go", "amqp", "kombu", "celery", "stubs", "oldest", "shared", "newest"],
    }.items():
        found = words(plan, *groups.split())
        assert [name for name in names if found[name] != 1] == [], groups
    assert not {"standby", "rolling-upgrade", "full-disk", "kafka-languages"} & words(plan, "chaos-secure").keys()


def test_other_code_gets_other_seeds(plan: list[Part]) -> None:
    assert len(seeds(plan)) >= 3_000
    assert not seeds(plan) & seeds(full_plan(ROOT, "0123457789abcdef"))
    assert {"--standby", "--schedules", "--tiering", "--racks"} <= words(plan, "sim").keys()


def test_the_inputs_of_a_part_include_the_files_that_it_uses(plan: list[Part]) -> None:
    inputs = {part.group: part.inputs for part in plan}
    assert all((ROOT / prefix).exists() for prefixes in inputs.values() for prefix in prefixes)
    assert all(path.relative_to(ROOT).as_posix().startswith(inputs["fuzz"]) for path in RECORDED)
    assert all(not part.inputs for part in plan if any("pytest" in step.command for step in part.steps))


def test_no_test_gets_a_second_try(plan: list[Part]) -> None:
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
        (readers.fuzz_inputs, "stat::number_of_executed_units: 12", {"coverage-guided inputs": 12}),
        (readers.fuzz_inputs, "log: nothing found with 1,200 inputs", {"unguided inputs": 1_200}),
    ],
)
def test_figures_come_from_the_output(read, log: str, figures: dict[str, int]) -> None:
    assert read(log, ROOT).figures == figures
    with pytest.raises(ValueError, match=" no "):
        read("", ROOT)
