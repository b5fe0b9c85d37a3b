"""Finds the application's functions by name, and tells a wrong name from an error in the application's code."""

from __future__ import annotations

import difflib
import importlib
import inspect
import os
import sys
from collections.abc import Callable
from contextlib import asynccontextmanager, contextmanager
from importlib.util import find_spec
from pathlib import PurePath
from types import ModuleType
from typing import Any

from logcluster.apps.worker.jobs import HOOK_HINT, JobHook
from logcluster.client.error_text import describe_error
from logcluster.client.handlers import check_handler, check_takes_one_argument, is_coroutine_handler
from logcluster.codecs.annotations import why_not_callable
from logcluster.model.errors import InvalidConfig, InvalidRequest


class ApplicationFailed(InvalidConfig):
    """The application's own code raised the `__cause__`, whose traceback the user needs."""


def split_name(name: str) -> tuple[str, str]:
    """The two parts of `MODULE:FUNCTION`.

    Raises:
        InvalidConfig: it has another form.
    """
    module, _, attribute = name.partition(":")
    is_path = module.endswith(".py") or "/" in module
    if module and not is_path and all(module.split(".")) and all(map(str.isidentifier, attribute.split("."))):
        return module, attribute
    if is_path and not PurePath(module).is_absolute() and ".." not in module:
        example = f"{'.'.join(PurePath(module.removesuffix('.py')).parts)}:{attribute or 'FUNCTION'}"
        raise InvalidConfig(f"{name!r} names a file, not a module", hint=f"write {example}")
    raise InvalidConfig(
        f"{name!r} is not MODULE:FUNCTION", hint="for `confirm` in shop/jobs.py, write shop.jobs:confirm"
    )


def load_handler(name: str) -> Callable[[Any], object]:
    """Import the function that processes jobs.

    Raises:
        InvalidConfig: it does not exist, or cannot take a job.
        ApplicationFailed: importing its module raised.
    """
    function = _load(name, is_last=True)
    hint = "write `def handle(job)` or `async def handle(job)`, without `yield`"
    if inspect.isclass(function):
        raise InvalidConfig(f"{name} is a class, not a function", hint="name a function, or a method of an instance")
    try:
        check_handler(function)
    except InvalidRequest as error:
        raise InvalidConfig(error.message.replace("the handler", name, 1), hint=hint) from None
    return function


def load_hook(name: str) -> Callable[[], object]:
    """Import a startup or shutdown hook. Raises as `load_handler` does."""
    function = _load(name)
    hint = "a hook is a plain or async function without arguments and without `yield`"
    if any(test(inspect.unwrap(function)) for test in (inspect.isgeneratorfunction, inspect.isasyncgenfunction)):
        raise InvalidConfig(f"{name} is a generator function, whose body would never run", hint=hint)
    if reason := why_not_callable(function, argument_count=0):
        raise InvalidConfig(f"{name} cannot be called without arguments: {reason}", hint=hint)
    return function


def load_job_hook(name: str, handler: Callable[[Any], object]) -> JobHook:
    """Import a hook that runs around each call of `handler`. Raises as `load_handler` does."""
    hook = _load(name)
    try:
        check_takes_one_argument(hook, name=name, hint=HOOK_HINT)
        # `contextmanager` accepts any arguments, and passes them on.
        if getattr(hook, "__globals__", {}).get("__name__") == "contextlib":
            check_takes_one_argument(vars(hook)["__wrapped__"], name=name, hint=HOOK_HINT)
    except InvalidRequest as error:
        raise InvalidConfig(error.message, hint=HOOK_HINT) from None
    if is_coroutine_handler(hook):
        raise InvalidConfig(f"{name} has no `yield`", hint=HOOK_HINT)
    if inspect.isasyncgenfunction(inspect.unwrap(hook)) and not is_coroutine_handler(handler):
        raise InvalidConfig(f"{name} is async, but the jobs run in threads", hint=HOOK_HINT)
    if inspect.isasyncgenfunction(hook):
        return asynccontextmanager(hook)
    return contextmanager(hook) if inspect.isgeneratorfunction(hook) else hook


def _import(name: str, *, is_last: bool) -> ModuleType:
    """Django is set up as late as possible, because the application may prepare its settings and do that itself."""
    try:
        module = importlib.import_module(name)
    except Exception as error:
        if type(error).__name__ != "AppRegistryNotReady" or not _needs_django_setup():
            raise
    else:
        if not is_last or not _needs_django_setup():
            return module
    importlib.import_module("django").setup()
    return importlib.import_module(name)


def _needs_django_setup() -> bool:
    if not (package := os.environ.get("DJANGO_SETTINGS_MODULE", "").partition(".")[0]):
        return False
    if "django" not in sys.modules and not (find_spec("django") and find_spec(package)):
        return False
    return not importlib.import_module("django.apps").apps.loading  # which stays true


def _load(name: str, *, is_last: bool = False) -> Callable[..., object]:
    module_name, attribute = split_name(name)
    try:
        module = _import(module_name, is_last=is_last)
    except BaseException as error:  # a module may call `sys.exit`
        if isinstance(error, ModuleNotFoundError) and f"{module_name}.".startswith(f"{error.name}."):
            raise InvalidConfig(
                f"there is no module {error.name!r} in the current directory or on Python's path",
                hint="run the command in the directory that contains it, or set PYTHONPATH",
            ) from None
        raise ApplicationFailed(
            f"importing {module_name} raised {describe_error(error)}", hint="see the traceback above"
        ) from error
    found: object = module
    for part in attribute.split("."):
        if not hasattr(found, part):
            names = [other for other in dir(found) if not other.startswith("_")]
            close = difflib.get_close_matches(part, names, n=1)
            # The file shows when another module of that name was found, such as `queue` of the standard library.
            raise InvalidConfig(
                f"module {module_name} ({getattr(module, '__file__', None) or 'no file'}) has no {attribute!r}",
                hint=f"did you mean {close[0]!r}?" if close else "check the name after the colon",
            )
        found = getattr(found, part)
    if not callable(found):
        raise InvalidConfig(f"{name} is a {type(found).__name__}, not a function", hint="name a function")
    return found
