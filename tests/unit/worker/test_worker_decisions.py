"""Loading, restarts, health and the environment of a worker's processes."""

import logging
import os
import sys
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from logcluster import worker
from logcluster.apps.worker.loading import ApplicationFailed, load_handler, load_hook
from logcluster.apps.worker.restarts import STABLE_MS, Restarts
from logcluster.apps.worker.status import ProcessStatus, ProcessView, health_problems, readiness_problems
from logcluster.cli.global_options import Settings
from logcluster.cli.root import build
from logcluster.cli.worker.inheritance import inherited_connection
from logcluster.cli.worker.logs import LineFormatter
from logcluster.model.errors import InvalidConfig, InvalidRequest

SOURCE = """
number = 5
class Handler: ...
def confirm(job): ...
def two(job, other): ...
def lazy(job=None): yield
"""


@pytest.fixture
def modules(tmp_path, monkeypatch):
    sources = {"app": SOURCE, "broken": "import loaded_missing", "exiting": "raise SystemExit(0)"}
    for name, source in sources.items():
        (tmp_path / f"loaded_{name}.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("loaded_app", None)


@pytest.mark.parametrize(
    ("load", "name", "text"),
    [
        (load_handler, "loaded_app", "is not MODULE:FUNCTION"),
        (load_handler, ".app:run", "is not MODULE:FUNCTION"),
        (load_handler, "shop/jobs.py:run", "write shop.jobs:run"),
        (load_handler, "loaded_absent.jobs:run", "there is no module 'loaded_absent'"),
        (load_handler, "loaded_app:confrim", "did you mean 'confirm'"),
        (load_handler, "loaded_app:number", "not a function"),
        (load_handler, "loaded_app:Handler", "is a class"),
        (load_handler, "loaded_app:two", "loaded_app:two cannot be called with one argument"),
        (load_handler, "loaded_app:lazy", "generator"),
        (load_hook, "loaded_app:lazy", "generator"),
        (load_hook, "loaded_app:confirm", "cannot be called without arguments"),
    ],
)
def test_a_wrong_name_is_explained(modules, load, name, text):
    with pytest.raises(InvalidConfig) as caught:
        load(name)
    assert text in f"{caught.value.message} {caught.value.hint}" and not isinstance(caught.value, ApplicationFailed)


@pytest.mark.parametrize(("name", "cause"), [("broken", ModuleNotFoundError), ("exiting", SystemExit)])
def test_an_error_inside_the_module_is_the_applications(modules, name, cause):
    with pytest.raises(ApplicationFailed) as caught:
        load_handler(f"loaded_{name}:run")
    assert isinstance(caught.value.__cause__, cause)


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("shop.py:run", "write shop:run"),
        ("shop:run --on-error skip", "require --mode group"),
        ("shop:run --time-limit 0", "at least 1ms"),
        ("shop:run --on-startup setup", "is not MODULE:FUNCTION"),
        ("shop:run --user ann", "--password-file"),
    ],
)
def test_wrong_options_start_no_process(words, text):
    arguments = ["worker", *words.split(), "--topic", "t", "--group", "g", "--bootstrap", "127.0.0.1:1"]
    result = CliRunner().invoke(build("worker"), arguments)
    assert result.exit_code == 2 and text in result.output


def test_the_pause_grows_while_crashes_follow_each_other():
    restarts = Restarts()
    pauses = [restarts.after_crash(ran_ms=1) for _ in range(20)]
    assert pauses[:3] == [250, 500, 1_000] and pauses[-1] == 30_000
    assert restarts.after_crash(ran_ms=STABLE_MS) == 250


def test_failed_starts_end_the_worker_but_an_outage_does_not():
    restarts = Restarts()
    assert all(restarts.after_failed_start(is_cluster_unavailable=True) for _ in range(20))
    assert [restarts.after_failed_start(is_cluster_unavailable=False) is None for _ in range(5)] == [False] * 4 + [True]


WORKING = ProcessView(number=1, status=ProcessStatus())


@pytest.mark.parametrize(
    ("view", "is_ready", "is_healthy"),
    [
        (WORKING, True, True),
        (replace(WORKING, status=None), True, True),
        (replace(WORKING, status=None, failure="crashed"), False, True),
        (replace(WORKING, status=ProcessStatus(problem="no leader")), False, True),
        (replace(WORKING, status=ProcessStatus(retiring="time_limit")), False, True),
        (replace(WORKING, silent_ms=5_000), False, True),
        (replace(WORKING, silent_ms=30_000), False, False),
    ],
)
def test_a_working_process_does_not_hide_the_trouble_of_another(view, is_ready, is_healthy):
    assert (not readiness_problems([WORKING, view], is_stopping=False)) == is_ready
    assert (not health_problems([WORKING, view])) == is_healthy


def test_a_worker_without_a_process_is_not_ready():
    assert readiness_problems([replace(WORKING, status=None)], is_stopping=False) == ["process 1: starting"]


def test_the_variables_name_the_workers_cluster_and_no_other_login():
    settings = Settings(
        bootstrap="a:1", has_bootstrap=True, user="ann", password_file="secret", registry_url="http://r"
    )
    before = {"LOGCLUSTER_TOKEN_FILE": "/other", "LOGCLUSTER_TLS_CA_FILE": "/other", "KEPT": "1"}
    connection, environment = inherited_connection(settings, before)
    assert {name: value for name, value in environment.items() if not name.startswith("PYTHON")} == {
        "KEPT": "1",
        "LOGCLUSTER_BOOTSTRAP": "a:1",
        "LOGCLUSTER_REGISTRY_URL": "http://r",
        "LOGCLUSTER_USER": "ann",
        "LOGCLUSTER_PASSWORD_FILE": os.path.abspath("secret"),
    }
    assert connection["user"] == "ann" and not connection["tls"]


def test_a_log_entry_cannot_control_the_terminal_or_forge_another():
    record = logging.makeLogRecord({"msg": "a\nb", "exc_info": (None, ValueError("\x1b[2J\ud83d"), None)})
    text = LineFormatter().format(record)
    assert text.encode() and "\x1b" not in text and "a\n  b\n  ValueError" in text


def test_the_shared_client_needs_a_worker():
    with pytest.raises(InvalidRequest, match="no worker is running"):
        worker.blocking_producer()
