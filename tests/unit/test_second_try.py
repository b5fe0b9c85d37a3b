"""A failed test runs once more only after a timeout of a stated type, whatever its errors say."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from pathlib import Path

import grpc
import httpx
import playwright.sync_api
import pytest
from second_try import may_run_again

from logcluster.model.errors import Disconnected, RequestTimedOut

TESTS = Path(__file__).resolve().parents[1]


def grpc_error(code, details=""):
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details)


def replaced(first, second):
    """`second`, raised by clean-up while `first` was leaving a test."""
    try:
        try:
            raise first
        finally:
            raise second from None
    except BaseException as error:
        return error


@pytest.mark.parametrize(
    "error",
    [
        TimeoutError("2 records lost"),
        subprocess.TimeoutExpired("logcluster", 1),
        RequestTimedOut("offset 7 is missing"),
        playwright.sync_api.TimeoutError("late"),
        httpx.ReadTimeout("late"),
        grpc_error(grpc.StatusCode.DEADLINE_EXCEEDED),
        ExceptionGroup("tasks", [TimeoutError(), RequestTimedOut("late")]),
        replaced(RequestTimedOut("late"), TimeoutError()),
    ],
    ids=lambda error: type(error).__name__,
)
def test_a_timeout_of_a_stated_type_may_run_again(error):
    assert may_run_again([error])


@pytest.mark.parametrize(
    "error",
    [
        AssertionError("timed out"),
        RuntimeError("status = StatusCode.DEADLINE_EXCEEDED"),
        Disconnected("timeout"),
        pytest.fail.Exception("Timeout (>180.0s) from pytest-timeout."),
        grpc_error(grpc.StatusCode.UNAVAILABLE, "Deadline Exceeded"),
        ExceptionGroup("tasks", [TimeoutError(), ExceptionGroup("inner", [AssertionError()])]),
        ExceptionGroup("tasks", [TimeoutError(), KeyError()]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_nothing_else_may_run_again(error):
    assert not may_run_again([error])


@pytest.mark.parametrize(
    "first", [AssertionError(), pytest.fail.Exception(), KeyError(), ExceptionGroup("tasks", [AssertionError()])]
)
def test_a_timeout_in_clean_up_does_not_hide_a_failure(first):
    assert not may_run_again([replaced(first, TimeoutError())])


def test_an_assertion_counts_wherever_it_failed():
    error = RequestTimedOut("late")
    error.__cause__ = AssertionError()

    assert not may_run_again([error])


async def test_a_wait_for_what_never_comes_may_not_run_again():
    with pytest.raises(TimeoutError) as expired:
        async with asyncio.timeout(0):
            await asyncio.Event().wait()

    assert not may_run_again([expired.value])
    assert not may_run_again([replaced(expired.value, RequestTimedOut("the client did not close"))])


async def test_what_a_library_caught_on_the_way_to_its_timeout_does_not_count():
    library = {"asyncio": asyncio, "RequestTimedOut": RequestTimedOut}
    source = """
async def request():
    try:
        await asyncio.wait_for(asyncio.Event().wait(), 0.001)
    except TimeoutError:
        raise RequestTimedOut("no response") from None
"""
    exec(compile(source, "library", "exec"), library)
    with pytest.raises(RequestTimedOut) as late:
        await library["request"]()

    assert may_run_again([late.value])


PLANTED = """
import pytest

failed = set()

def fail_once(name, error):
    if name not in failed:
        failed.add(name)
        raise error

@pytest.fixture(scope="module")
def topics(): return set()

@pytest.fixture
def slow_to_stop(request):
    yield
    fail_once(f"stop {request.node.name}", TimeoutError())

def test_late(topics):
    assert "late" not in topics, "the topic of the first try still exists"
    topics.add("late")
    fail_once("late", TimeoutError())
def test_late_teardown(slow_to_stop): pass
def test_always_late(): raise TimeoutError
def test_words(): fail_once("words", AssertionError("timed out"))
def test_lost_before_late_teardown(slow_to_stop): fail_once("lost", AssertionError())
"""


def test_the_second_try_counts_and_is_named_in_every_folder(tmp_path):
    (tmp_path / "e2e").mkdir()
    for name in ("conftest.py", "second_try.py"):
        shutil.copy(TESTS / name, tmp_path)
    modules = ("e2e/test_planted.py", "test_elsewhere.py")
    for name in modules:
        (tmp_path / name).write_text(PLANTED, encoding="utf-8")

    options = ["-q", "-rf", "-p", "no:randomly", "-p", "no:xdist", "--reruns", "1", "--rootdir", "."]
    finished = subprocess.run(
        [sys.executable, "-m", "pytest", *options], cwd=tmp_path, capture_output=True, text=True, check=False
    )

    lines = finished.stdout.partition("FAILED AT THE FIRST TRY")[2].splitlines()
    named = [line for line in lines if line.startswith(modules)]
    failed = sorted(line.split()[1] for line in lines if line.startswith("FAILED"))
    assert finished.returncode == 1
    assert named == [
        f"{module}::test_{name}" for module in modules for name in ("always_late", "late", "late_teardown")
    ], finished.stdout
    assert failed == [
        f"{module}::test_{name}" for module in modules for name in ("always_late", "lost_before_late_teardown", "words")
    ]


def test_a_test_that_kills_its_worker_gets_no_second_try(tmp_path):
    for name in ("conftest.py", "second_try.py"):
        shutil.copy(TESTS / name, tmp_path)
    crash = "import os\ndef test_crash():\n    if not os.path.exists('once'):\n        os.mkdir('once'); os._exit(1)"
    (tmp_path / "test_planted.py").write_text(crash, encoding="utf-8")

    command = [sys.executable, "-m", "pytest", "-q", "-n", "1", "--reruns", "1", "--rootdir", "."]
    finished = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert finished.returncode == 1 and "1 failed in" in finished.stdout, finished.stdout
