"""Detects `prepare()` in the block of a transaction that was not declared with `prepare=True`.

A transaction must know before its first record whether it will be prepared, because an ordinary one writes each record
at once. Release 0.2.0 had no way to declare this, so for its programs the intent is read from the calling code. See
docs/adr/0026-prepared-records-are-held-by-the-client.md.
"""

from __future__ import annotations

import dis
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType
from typing import Final

_STORES: Final = ("STORE_FAST", "STORE_DEREF", "STORE_NAME", "STORE_GLOBAL")
_LOADS: Final = ("LOAD_FAST", "LOAD_DEREF", "LOAD_NAME", "LOAD_GLOBAL")


def calls_prepare(frame: FrameType) -> bool:
    """Whether `frame`, which is entering `with ... as name`, goes on to use `name.prepare`."""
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
            return True
    return False
