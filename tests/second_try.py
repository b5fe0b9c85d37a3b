"""Which failed tests run once more: those that ended with a timeout of a stated type, and with nothing else.

Only types and status codes decide, never the text of an error. A request, a program or a page that is late can be the
fault of a busy machine. A condition that never comes true can be a lost record, so a test's own wait is not retried:
neither a polling helper, which fails an assertion, nor `asyncio.timeout` and `asyncio.wait_for`.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from logcluster.model.errors import RequestTimedOut

TESTS = Path(__file__).resolve().parent
TIMEOUTS = (TimeoutError, subprocess.TimeoutExpired, RequestTimedOut)
LIBRARY_TIMEOUTS = (
    ("playwright.sync_api", "TimeoutError"),
    ("playwright.async_api", "TimeoutError"),
    ("httpx", "TimeoutException"),
    ("botocore.exceptions", "ConnectTimeoutError"),
    ("botocore.exceptions", "ReadTimeoutError"),
)
"""By module and name, so that tests which do not use a library need not import it."""
FAILED_CHECKS = (AssertionError, pytest.fail.Exception)


def may_run_again(errors: Sequence[BaseException]) -> bool:
    """Whether a test may have a second try, given the errors of its setup, its call and its teardown."""
    return (
        bool(errors)
        and all(_is_timeout(error) for error in errors)
        and not any(_is_hidden_failure(earlier) for earlier in _chain(errors))
    )


def _is_timeout(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(_is_timeout(member) for member in error.exceptions)
    if type(error) is TimeoutError and isinstance(error.__cause__, asyncio.CancelledError):
        return False  # `asyncio.timeout` ended a wait, and nothing says for what
    if (grpc := sys.modules.get("grpc")) and isinstance(error, grpc.RpcError):
        return hasattr(error, "code") and error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    of_libraries = [getattr(sys.modules[module], name) for module, name in LIBRARY_TIMEOUTS if module in sys.modules]
    return isinstance(error, (*TIMEOUTS, *of_libraries))


def _is_hidden_failure(error: BaseException) -> bool:
    """Whether the test had already failed with this error when a timeout, in clean-up for example, replaced it.

    An error that logcluster or a library caught on the way to its timeout never reached the code of a test.
    """
    if isinstance(error, FAILED_CHECKS):
        return True
    files = (Path(frame.f_code.co_filename) for frame, _ in traceback.walk_tb(error.__traceback__))
    return not _is_timeout(error) and any(TESTS in file.parents for file in files)


def _chain(errors: Sequence[BaseException]) -> Iterator[BaseException]:
    """The errors with their causes, their contexts (also suppressed ones) and the members of their groups."""
    seen: set[int] = set()
    waiting: list[BaseException | None] = list(errors)
    while waiting:
        error = waiting.pop()
        if error is None or id(error) in seen:
            continue
        seen.add(id(error))
        yield error
        waiting += (error.__cause__, error.__context__)
        if isinstance(error, BaseExceptionGroup):
            waiting += error.exceptions
