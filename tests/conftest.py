"""For every test: what Hypothesis judges by the clock is not judged, since machines are shared and slow at times.

With `--reruns 1` (as `scripts/test` calls them) tests get a second try where `second_try` allows it.
"""

from __future__ import annotations

import functools
import gc
import os
import signal

import pytest
import typer.testing
from hypothesis import HealthCheck, settings
from second_try import may_run_again

from logcluster.client.profiles.resolver import PROFILE_VARIABLE
from logcluster.client.profiles.settings import VARIABLES
from logcluster.client.profiles.store import FILE_VARIABLE
from logcluster.runtime.process import lasting_objects

pytest.register_assert_rewrite("support")

_ERRORS = pytest.StashKey[list[BaseException]]()
"""What the setup, the call and the teardown of a test's current try have raised."""

settings.register_profile("shared-machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("shared-machine")

# Typer's runner builds every command again for each call, which takes longer than most tests of commands.
typer.testing._get_command = functools.cache(typer.testing._get_command)

# Before any test module is imported, and for child processes too: the developer's own cluster must stay out of reach.
for _variable in (PROFILE_VARIABLE, *VARIABLES.values()):
    os.environ.pop(_variable, None)
os.environ[FILE_VARIABLE] = os.devnull

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell without job control starts what runs in the background so, and every process under test would inherit it.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="module", autouse=True)
def _frozen_heap() -> None:
    """Exclude the collected tests and all earlier modules from garbage collection, which otherwise takes seconds."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Collect without the garbage collector, which would scan the growing list of tests again and again."""
    with lasting_objects():
        return (yield)


def pytest_sessionstart(session: pytest.Session) -> None:
    """Keep a worker's tries to itself. Otherwise a crash gets a second try, and every test waits 40 ms for TCP."""
    if hasattr(session.config, "workerinput") and (shared := getattr(session.config, "failures_db", None)):
        from pytest_rerunfailures import StatusDB

        shared.sock.close()
        session.config.failures_db = StatusDB()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Say which tests may run again, and after which failures."""
    tries = config.getoption("reruns", None)
    for item in items if tries else ():
        # The plugin asks about each phase alone, so a timeout in teardown would excuse an assertion in the call.
        item.add_marker(pytest.mark.flaky(reruns=tries, condition=functools.partial(_only_timed_out, item)))


def _only_timed_out(item: pytest.Item, _error: BaseException | None) -> bool:
    return may_run_again(item.stash.get(_ERRORS, []))


@pytest.hookimpl(wrapper=True, tryfirst=True, specname="pytest_runtest_makereport")
def pytest_runtest_makereport_errors(item: pytest.Item, call: pytest.CallInfo[None]):
    """Collect the errors of a try before the plugin asks about any of them."""
    if call.excinfo is not None:
        item.stash.setdefault(_ERRORS, []).append(call.excinfo.value)
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    """Release the errors, whose tracebacks keep everything alive that the test has made."""
    try:
        return (yield)
    finally:
        item.stash.get(_ERRORS, []).clear()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Function) -> None:
    """Give a second try new module fixtures: a shared cluster still has the topics and groups of the first."""
    if getattr(item, "execution_count", 1) > 1:
        item.stash[_ERRORS].clear()
        for definitions in item._fixtureinfo.name2fixturedefs.values():
            if definitions[-1].scope in ("module", "class"):
                definitions[-1].finish(item._request)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Name what did not pass at once, where nobody overlooks it."""
    failed_once = sorted({report.nodeid for report in terminalreporter.stats.get("rerun", [])})
    if failed_once:
        terminalreporter.write_sep(
            "!", f"{len(failed_once)} FAILED AT THE FIRST TRY: find out why", red=True, bold=True
        )
        for nodeid in failed_once:
            terminalreporter.write_line(nodeid, red=True)


@pytest.hookimpl(wrapper=True, tryfirst=True, specname="pytest_runtest_makereport")
def pytest_runtest_makereport_encodable():
    """Escape lone surrogates in captured output: pytest-xdist ends the whole run when it cannot encode a report."""
    report = yield
    report.sections = [(title, text.encode(errors="backslashreplace").decode()) for title, text in report.sections]
    return report
