"""Tells a loop that was left by `break` or `return` from one that an exception has ended.

Python reports neither to an iterator. But CPython drops the iterator at once, and does so with an instruction that
cannot raise only for `break` and `return`. Anything else counts as an exception, which at worst repeats a record.
"""

from __future__ import annotations

import sys
import weakref
from opcode import opname
from typing import Final

_DROPS: Final = frozenset({"POP_TOP", "POP_ITER"})
_STEPS: Final = frozenset({"FOR_ITER", "SEND"})


def _instruction(depth: int) -> str:
    """The instruction that a caller of the calling function is executing."""
    try:
        frame = sys._getframe(depth + 1)
    except ValueError:
        return ""
    code, position = frame.f_code.co_code, frame.f_lasti
    while position > 0 and opname[code[position]] == "CACHE":  # a specialized instruction may stop at its inline cache
        position -= 2
    return opname[code[position]]


def is_stepped_by_loop() -> bool:
    """Whether the calling generator is advanced by `for`, and not by a function such as `next` or `list`."""
    return _instruction(2) in _STEPS


class Loop:
    """One iteration over a consumer.

    Attributes:
        is_left: the application has ended it deliberately, so reading on acknowledges its last records.
    """

    __slots__ = ("_iterator", "has_begun", "is_left")

    def __init__(self) -> None:
        self.has_begun = self.is_left = False

    def watch(self, iterator: object) -> None:
        self._iterator = weakref.ref(iterator, self._dropped)

    def _dropped(self, _iterator: object) -> None:
        # In `await anext(aiter(consumer))`, which is no loop, the iterator is gone before its first step.
        self.is_left = self.is_left or not self.has_begun or _instruction(1) in _DROPS
