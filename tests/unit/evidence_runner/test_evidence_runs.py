"""The full test and the campaign, with small plans in a repository of its own. The runner needs a process to itself."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from scripts.evidence.ledger import LEDGER, Ledger

pytestmark = pytest.mark.medium

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = """
import pathlib, sys
from scripts.evidence import command, execution, readers
from scripts.evidence.part import Coverage, Part, Step
execution.POLL_S = 0.01
def part(name, script="true", **options):
    return Part(name, [Step(["sh", "-c", f"echo {name} >> build/ran; {script}"], 3, "a tool")], **options)
plan = lambda root, commit: [%s]
sys.exit(command.main(pathlib.Path.cwd(), full=plan, campaign=plan))
"""
COMMIT = "git add -A && git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit -qm change"


def shell(root: Path, script: str) -> None:
    subprocess.run(["sh", "-ec", script], cwd=root, check=True)


def start(root: Path, plan: str, *words: str) -> subprocess.Popen[str]:
    words = words if "--campaign" in words else ("--full", *words)
    command, environment = [sys.executable, "-c", PROGRAM % plan, *words], {**os.environ, "PYTHONPATH": str(ROOT)}
    return subprocess.Popen(
        command, cwd=root, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def run(root: Path, plan: str, *words: str, status: int) -> str:
    with start(root, plan, *words) as process:
        output = process.communicate()[0]
    assert process.returncode == status, output
    return output


def ran(root: Path) -> str:
    return "".join((root / "build/ran").read_text().split())


def states(root: Path, names: str) -> list[str]:
    return list(map(Ledger(root).state, names))


@pytest.fixture
def root(tmp_path: Path) -> Path:
    shell(tmp_path, f"git init -q one; cd one; mkdir evidence; touch evidence/a.py; echo build > .gitignore; {COMMIT}")
    return tmp_path / "one"


def test_a_run_continues_until_the_code_changes(root: Path) -> None:
    plan = "part('a', read=readers.counted('seeds', 1200)), part('b')"
    run(root, plan, "a", status=3)
    run(root, plan, status=0)
    assert ran(root) == "ab"
    table = run(root, plan, "--table", status=0)
    assert Ledger(root).commit in table and "| `a` | 1 passed | 1,200 seeds |" in table
    shell(root, f"echo 'A tested example' > README.md; {COMMIT}")
    assert states(root, "ab") == ["pending", "pending"]


def new_commit(root: Path) -> None:
    shell(root, f"rm build/ran; echo change >> evidence/a.py; {COMMIT}")


def test_the_campaign_starts_with_what_failed_or_has_run_least_recently(root: Path) -> None:
    plan = "*map(part, 'abcd'), part('e', 'test -e build/luck')"
    run(root, plan, "c", "a", "b", "e", status=1)
    lines = (root / LEDGER).read_text().splitlines()
    dated = [
        re.sub(r'"finished":"[^"]+"', f'"finished":"2020-01-0{day}T00:00:00Z"', line)
        for day, line in enumerate(lines, 1)
    ]
    (root / LEDGER).write_text("\n".join(reversed(dated)) + "\n")  # as after a merge
    new_commit(root)
    (root / "build/luck").touch()
    run(root, plan, "--campaign", status=0)
    assert ran(root) == "edcab"


def test_groups_that_have_never_run_take_turns(root: Path) -> None:
    run(root, "*map(part, ['a/1', 'a/2', 'a/3', 'a/4', 'b/1', 'b/2'])", "--campaign", status=0)
    assert ran(root) == "a/1b/1a/2a/3b/2a/4"


def test_the_ledger_adds_up_results_across_commits(root: Path) -> None:
    plan = "part('sim/1', 'test -e build/luck', read=readers.counted('seeds', 600)), part('sim/2', minutes=999)"
    run(root, plan, "--campaign", "--minutes", "99", status=1)
    (root / "build/luck").touch()
    for _ in range(2):
        new_commit(root)
        run(root, plan, "--campaign", "--minutes", "99", status=0)
    table = run(root, plan, "--campaign", "--table", status=0)
    assert re.search(r"\| `sim` \| 1 of 2 \| [-\d]+ \| 1,200 seeds \| 1 \|", table), table
    assert "| 600 seeds |" in run(root, plan, "--table", status=3)


def test_it_continues_after_a_failure_and_never_forgets_it(root: Path) -> None:
    plan = "part('a', 'echo why; test -e build/luck'), part('b', read=readers.pytest_results), part('c')"
    run(root, plan, status=1)
    assert states(root, "abc") == ["failed", "failed", "passed"]
    assert (root / "build/evidence/a.log").read_text().endswith("why\n")
    assert "/" not in (root / LEDGER).read_text()
    run(root, "part('a')", status=1)
    assert ran(root) == "abc"
    assert "1 flaky" in run(root, "part('a')", "--retry", status=1)


def test_what_did_not_run_is_named_and_has_not_passed(root: Path) -> None:
    plan = """part('a', 'exit 3'), part('b', missing=lambda: ['go']), part('c', minutes=999),
        part('d', read=lambda *_: Coverage(omitted=['test_x']))"""
    assert "did not fit: 1" in run(root, plan, "--minutes", "99", status=3)
    assert states(root, "abcd") == ["skipped", "skipped", "pending", "partial"]
    verdict = run(root, plan, status=0).partition("Passed on commit")[2]
    assert all(reason in verdict for reason in ("needs a tool", "needs go", "skipped tests in test_x"))
    run(root, "*map(part, 'abcd')", status=0)
    assert states(root, "abcd") == ["passed", "passed", "passed", "partial"]


@pytest.mark.parametrize("change", ["echo x > evidence/a.py", "touch new.py"])
def test_uncommitted_code_is_refused(root: Path, change: str) -> None:
    shell(root, change)
    assert change.rsplit(maxsplit=1)[-1] in run(root, "part('a')", status=2)
    assert not (root / "build/ran").exists()


@pytest.mark.parametrize("change", ["touch new.py", f"touch new.py; {COMMIT}"])
def test_a_change_during_a_part_discards_its_result(root: Path, change: str) -> None:
    run(root, f"part('a', {change!r})", status=2)
    assert not (root / LEDGER).exists()


def test_a_failure_that_leaves_a_file_is_recorded(root: Path) -> None:
    assert "core.123" in run(root, "part('a', 'touch core.123; exit 1'), part('b')", status=2)
    assert states(root, "ab") == ["failed", "pending"]


@pytest.mark.parametrize(("old", "new"), [('Z"', '"'), ("}", "")])
def test_a_damaged_line_of_the_ledger_is_named(root: Path, old: str, new: str) -> None:
    run(root, "part('a')", status=0)
    line = (root / LEDGER).read_text()
    (root / LEDGER).write_text(line + line.replace(old, new))
    assert f"{LEDGER}:2 " in run(root, "part('a')", status=2)


def test_only_single_core_parts_run_together(root: Path) -> None:
    plan = f"""part('a', 'until grep -q b build/ran; do sleep 0.01; done; sleep 0.2', is_single_core=True, minutes=0.2),
        part('b', is_single_core=True), part('c', 'test $(wc -l < {LEDGER}) = 2')"""
    run(root, plan, status=0)


def test_a_single_core_part_overtakes_others_only_to_use_an_idle_core(root: Path) -> None:
    waits = "'until grep -q c build/ran; do sleep 0.01; done', is_single_core=True, minutes=0.2"
    outlasts = f"'until test -s {LEDGER}; do sleep 0.01; done; sleep 0.2', is_single_core=True"
    run(root, f"part('a', {waits}), part('b'), part('c', {outlasts}), part('d', is_single_core=True)", status=0)
    assert ran(root)[2:] == "bd"


def test_a_part_that_hangs_fails(root: Path) -> None:
    assert "timed out" in run(root, "part('a', 'exec sleep 300', minutes=0.0005)", status=1)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_leaves_no_process_and_no_result(root: Path, number: int) -> None:
    script = "(setsid sleep 300 & echo $! $$ > build/new); mv build/new build/pids; exec sleep 300"
    with start(root, f"part('a', {script!r}), part('b')") as process:
        try:
            while not (root / "build/pids").exists():
                assert process.poll() is None
                time.sleep(0.01)
            assert "already running" in run(root, "part('b')", status=2)
        finally:
            process.send_signal(number)
            process.communicate()
    assert process.returncode == 128 + number
    assert not any(psutil.pid_exists(int(pid)) for pid in (root / "build/pids").read_text().split())
    assert states(root, "ab") == ["pending", "pending"]


def test_under_nohup_the_runner_ignores_a_hangup_but_its_parts_do_not(root: Path) -> None:
    script = "kill -HUP $PPID; ! sh -c 'kill -HUP $$'"
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        run(root, f"part('a', {script!r})", status=0)
    finally:
        signal.signal(signal.SIGHUP, previous)
