"""Building from source: no compiler, unless it is asked for."""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
REQUIREMENTS = "from hatchling.build import get_requires_for_build_wheel as ask; print(*ask(), sep='\\n')"


@pytest.mark.parametrize(("environment", "is_compiled"), [({}, False), ({"LOGCLUSTER_COMPILE": "1"}, True)])
def test_a_wheel_needs_the_compiler_only_where_it_is_asked_for(environment: dict[str, str], is_compiled: bool) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", REQUIREMENTS], cwd=ROOT, env=environment, capture_output=True, text=True, check=True
    )

    assert ("mypy" in ended.stdout) == is_compiled


@pytest.fixture(scope="module")
def modules() -> list[str]:
    """What is compiled."""
    listed = subprocess.run(
        [sys.executable, "-c", "import hatch_build; print(*hatch_build.MODULES, sep='\\n')"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )

    return listed.stdout.split()


def test_every_compiled_module_exists(modules: list[str]) -> None:
    assert "logcluster/record/header.py" in modules, "runtime.build looks at it"
    assert [name for name in modules if not (ROOT / name).is_file()] == []


def test_no_class_inherits_from_a_compiled_one_that_does_not_allow_it(modules: list[str]) -> None:
    defined = {
        (name, node.name)
        for name in modules
        for node in ast.parse((ROOT / name).read_text(encoding="utf-8")).body
        if isinstance(node, ast.ClassDef) and "allow_interpreted_subclasses" not in ast.dump(node)
    }
    closed = {name for _, name in defined}
    assert "PartitionLog" in closed
    closed.remove("Window")  # MQTT's; the one with subclasses is `runtime.window.Window`
    assert ("logcluster/runtime/window.py", "Window") not in defined
    others = [path for part in ("logcluster", "chaos") for path in (ROOT / part).rglob("*.py")]

    found = [
        f"{path.relative_to(ROOT)}: {node.name}"
        for path in others
        if str(path.relative_to(ROOT)) not in modules
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.ClassDef) and closed & {ast.unparse(base).partition("[")[0] for base in node.bases}
    ]

    assert found == [], "compile them, too, or say so in their base with `runtime.native.mypyc_attr`"
