"""A plugin that runs the tests of `directed_ablations.toml` without their safeguards, and requires them to fail.

pytest -p directed_ablations --ablate AREA_OR_NAME
"""

from __future__ import annotations

import pkgutil
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest

TESTS = Path(__file__).resolve().parent


class DirectedAblation(NamedTuple):
    """An entry of the table, which describes the fields."""

    area: str
    name: str
    file: str
    test: str
    edits: Sequence[Sequence[str]] = ()
    stubs: Sequence[str] = ()
    raises: str = ""

    @contextmanager
    def applied(self) -> Iterator[None]:
        # Imported with this plugin, the product would have its assertions rewritten, and then differ from its source.
        from logcluster.sim.ablations.editing import Edit, Patch

        edits = [Edit(pkgutil.resolve_name(f"logcluster.{target}"), old, new) for target, old, new in self.edits]
        with Patch(*edits)(), ExitStack() as stack:
            for target in self.stubs:
                stack.enter_context(mock.patch(f"logcluster.{target}", autospec=True, return_value=None))
            yield

    def is_caught_by(self, failure: pytest.ExceptionInfo[BaseException]) -> bool:
        """Only the test's own checks count. Any other error may come from a faulty edit."""
        if self.raises:
            return self.raises in failure.exconly()
        if failure.errisinstance(AssertionError):
            return TESTS in Path(failure.traceback[-1].path).parents
        return failure.errisinstance(pytest.fail.Exception) and str(failure.value).startswith("DID NOT RAISE")


_TABLE = tomllib.loads((TESTS / "directed_ablations.toml").read_text(encoding="utf-8"))
AREAS = tuple(_TABLE)
ABLATIONS = [DirectedAblation(area, name, **fields) for area in AREAS for name, fields in _TABLE[area].items()]

_caught: dict[str, str] = {}


def _selected(config: pytest.Config) -> list[DirectedAblation]:
    return [one for one in ABLATIONS if {one.area, one.name} & set(config.getoption("ablate"))]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--ablate", action="append", default=[], help="an area or a name in directed_ablations.toml")


def pytest_configure(config: pytest.Config) -> None:
    config.args = sorted({f"{TESTS / one.file}::{one.test}" for one in _selected(config)})
    if not config.args:
        raise pytest.UsageError("--ablate must name an area or an ablation in directed_ablations.toml")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    test = metafunc.definition
    paired = [one for one in _selected(metafunc.config) if (TESTS / one.file, one.test) == (test.path, test.name)]
    metafunc.parametrize("_ablation", paired, ids=[one.name for one in paired], indirect=True)


@pytest.fixture(autouse=True)
def _ablation(request: pytest.FixtureRequest) -> Iterator[DirectedAblation]:
    if request.param.name in _caught:
        pytest.skip("another case has caught the ablation")
    with request.param.applied():
        yield request.param


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function):
    try:
        return (yield)
    except (Exception, pytest.fail.Exception) as error:
        ablation, failure = pyfuncitem.funcargs["_ablation"], pytest.ExceptionInfo.from_exception(error)
        if not ablation.is_caught_by(failure):
            raise
        _caught[ablation.name] = failure.exconly().partition("\n")[0]
        return True


def pytest_sessionfinish(session: pytest.Session) -> None:
    if any(one.name not in _caught for one in _selected(session.config)):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    for one in _selected(config):
        line = f"caught {one.name}: {_caught[one.name]}" if one.name in _caught else f"NOT CAUGHT {one.name}"
        terminalreporter.write_line(line)
