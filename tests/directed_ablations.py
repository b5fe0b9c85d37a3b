"""A plugin that runs the tests marked `fails_without` with their safeguards disabled, and requires them to fail.

pytest -p directed_ablations [--ablate NAME]...
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parent

_caught: dict[str, str] = {}


@cache
def directed_ablations() -> dict[str, Path]:
    """The names in `fails_without` markers, each with its file. Collecting every test would take much longer."""
    marker = re.compile(r'^@pytest\.mark\.fails_without\(\s*"([^"]+)"', re.MULTILINE)
    paths = sorted(TESTS.rglob("test_*.py"))
    return {name: path for path in paths for name in marker.findall(path.read_text(encoding="utf-8"))}


def shows_damage(failure: pytest.ExceptionInfo[BaseException], *, raises: str = "") -> bool:
    """Only the test's own checks count, or the error that `raises` is part of. Others may come from a faulty mark."""
    if raises:
        return raises in failure.exconly()
    if failure.errisinstance(AssertionError):
        return TESTS in Path(failure.traceback[-1].path).parents
    return failure.errisinstance(pytest.fail.Exception) and str(failure.value).startswith("DID NOT RAISE")


def _selected(config: pytest.Config) -> list[str]:
    return config.getoption("ablate") or list(directed_ablations())


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--ablate", action="append", metavar="NAME", help="run only this directed ablation")


def pytest_configure(config: pytest.Config) -> None:
    if unknown := set(_selected(config)) - directed_ablations().keys():
        raise pytest.UsageError(f"no test is marked `fails_without` for: {', '.join(sorted(unknown))}")
    config.args = sorted({str(directed_ablations()[name]) for name in _selected(config)})


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    selected = _selected(metafunc.config)
    if markers := [one for one in metafunc.definition.iter_markers("fails_without") if one.args[0] in selected]:
        metafunc.parametrize("_ablation", markers, ids=[one.args[0] for one in markers], indirect=True)


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    items[:] = [item for item in items if hasattr(item, "callspec") and "_ablation" in item.callspec.params]


@pytest.fixture(autouse=True)
def _ablation(request: pytest.FixtureRequest) -> Iterator[pytest.Mark]:
    # Imported with this plugin, the product would have its assertions rewritten, and then differ from its source.
    from logcluster_sim.ablations.marks import disabled

    (name,) = request.param.args
    if name in _caught:
        pytest.skip("another case has caught the ablation")
    with disabled(name):
        yield request.param


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function):
    try:
        return (yield)
    except (Exception, pytest.fail.Exception) as error:
        marker, failure = pyfuncitem.funcargs["_ablation"], pytest.ExceptionInfo.from_exception(error)
        if not shows_damage(failure, **marker.kwargs):
            raise
        _caught[marker.args[0]] = failure.exconly().partition("\n")[0]
        return True


def pytest_sessionfinish(session: pytest.Session) -> None:
    if any(name not in _caught for name in _selected(session.config)):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    for name in _selected(config):
        terminalreporter.write_line(f"caught {name}: {_caught[name]}" if name in _caught else f"NOT CAUGHT {name}")
