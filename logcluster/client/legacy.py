"""Guesses that keep released programs working. Do not extend them: each has an explicit form.

| Guess | Explicit form |
|---|---|
| A transaction will be prepared, judging by the caller's bytecode (ADR 26) | `transaction(prepare=True)` |
| A plain handler needs the event loop, judging by its error and its bytecode | `async def` |
"""

from __future__ import annotations

import dis
import logging
from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any, Final, TypeGuard

from logcluster.client.error_text import safe_text

logger = logging.getLogger("logcluster.client")

_NO_LOOP_TEXTS: Final = ("no running event loop", "There is no current event loop")
_STORES: Final = ("STORE_FAST", "STORE_DEREF", "STORE_NAME", "STORE_GLOBAL")
_LOADS: Final = ("LOAD_FAST", "LOAD_DEREF", "LOAD_NAME", "LOAD_GLOBAL")


def calls_prepare(frame: FrameType) -> bool:
    """Whether `frame`, which is entering `with ... as name`, goes on to use `name.prepare`. Warns once per place."""
    return "prepare" in frame.f_code.co_names and _calls_prepare(frame.f_code, frame.f_lasti)


@lru_cache(maxsize=256)
def _calls_prepare(code: CodeType, position: int) -> bool:
    following = (one for one in dis.get_instructions(code) if one.offset > position and one.opname != "EXTENDED_ARG")
    target: str | None = None
    for instruction, successor in pairwise(following):
        operation = instruction.opname
        # Python 3.13 merges neighbouring loads and stores into one instruction with two names.
        names = instruction.argval if isinstance(instruction.argval, tuple) else (instruction.argval,)
        if target is None:
            if operation.startswith(_STORES):
                target = names[0]
            elif operation == "POP_TOP" or operation.startswith("STORE_"):
                return False  # the transaction is not bound to a plain name
        elif operation.startswith(_STORES) and names[0] == target:
            return False
        is_loaded = any(load in operation for load in _LOADS) and names[-1] == target
        if is_loaded and successor.opname in {"LOAD_ATTR", "LOAD_METHOD"} and successor.argval == "prepare":
            logger.warning(
                "%s in %s prepares a transaction without declaring it: start it with `transaction(prepare=True)`",
                code.co_qualname,
                code.co_filename,
            )
            return True
    return False


def needs_event_loop(error: BaseException | None) -> TypeGuard[RuntimeError]:
    """Whether asyncio raised this error because the thread has no event loop."""
    return type(error) is RuntimeError and safe_text(error).startswith(_NO_LOOP_TEXTS)


def returns_only_none(function: object) -> bool:
    """Whether a function certainly returns no awaitable, so that it is not called again on the event loop."""
    code = getattr(function, "__code__", None)
    if code is None:
        return False
    for previous, current in pairwise(dis.get_instructions(code)):
        is_constant = previous.opname == "LOAD_CONST" and previous.argval is None and not current.is_jump_target
        if current.opname == "RETURN_VALUE" and not is_constant:
            return False
    return True


def call_again(handler: Callable[[Any], object], record: object, *, is_first: bool) -> object:
    """Repeat on the event loop a call that failed in a thread, as `lambda record: asyncio.gather(...)` does."""
    if is_first:
        logger.warning(
            "the handler needs the event loop, so it was called again on the loop: define it with `async def`"
        )
    return handler(record)
