"""Building from source: no compiler, unless it is asked for."""

from __future__ import annotations

import ast
import subprocess
import sys
from functools import cache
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


def module_name(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


@cache
def imports_of(module: str) -> dict[str, str]:
    """The full name of everything that a module of this repository imports, by its local name."""
    base = ROOT / module.replace(".", "/")
    path = next((one for one in (base.with_suffix(".py"), base / "__init__.py") if one.is_file()), None)
    names = {}
    for node in () if path is None else ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ImportFrom):
            assert not node.level, f"{module} has a relative import"
            names |= {one.asname or one.name: f"{node.module}.{one.name}" for one in node.names}
        elif isinstance(node, ast.Import):
            top_names = [one.name.partition(".")[0] for one in node.names if not one.asname]
            names |= {name: name for name in top_names} | {one.asname: one.name for one in node.names if one.asname}
    return names


def definition_of(module: str, name: str) -> str:
    """The full name of the definition that a name in a module refers to, through aliases and re-exports."""
    first, dot, rest = name.partition(".")
    if first not in imports_of(module):
        return f"{module}.{name}"
    source, _, name = f"{imports_of(module)[first]}{dot}{rest}".rpartition(".")
    return definition_of(source, name)


def test_names_are_followed_to_their_definitions() -> None:
    assert definition_of("logcluster.apps.backup.create", "Window") == "logcluster.runtime.window.Window"
    assert definition_of("logcluster.runtime.window", "Window") == "logcluster.runtime.window.Window"
    damaged = definition_of("logcluster.apps.backup.tiered", "RemoteDataDamaged")
    assert damaged == "logcluster.model.tiering.errors.RemoteDataDamaged"


@pytest.mark.medium
def test_no_class_inherits_from_a_compiled_one_that_does_not_allow_it(modules: list[str]) -> None:
    closed = {
        f"{module_name(path)}.{node.name}"
        for path in modules
        for node in ast.parse((ROOT / path).read_text(encoding="utf-8")).body
        if isinstance(node, ast.ClassDef) and "allow_interpreted_subclasses" not in ast.dump(node)
    }
    assert "logcluster.storage.log.PartitionLog" in closed
    others = [str(path.relative_to(ROOT)) for part in ("logcluster", "chaos") for path in (ROOT / part).rglob("*.py")]

    found = [
        f"{path}: {node.name}"
        for path in others
        if path not in modules
        for node in ast.walk(ast.parse((ROOT / path).read_text(encoding="utf-8")))
        if isinstance(node, ast.ClassDef)
        and closed & {definition_of(module_name(path), ast.unparse(base).partition("[")[0]) for base in node.bases}
    ]

    assert found == [], "compile them, too, or say so in their base with `runtime.native.mypyc_attr`"
