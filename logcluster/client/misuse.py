"""Usage errors: mistakes of the program that no retry of a record can correct.

A handler or a delivery's block that ends with one passes it to the program, and the record is not counted as failed.
The error class cannot tell them apart: an `InvalidRequest` may as well be caused by the content of one record, which
must not stop the worker. So the code that detects the mistake marks the error.
"""

from __future__ import annotations

from typing import Final, NoReturn

_MARK: Final = "_logcluster_misuse"


def misuse[Error: Exception](error: Error) -> Error:
    """Mark an error as a usage error, and return it."""
    setattr(error, _MARK, True)
    return error


def is_misuse(error: BaseException) -> bool:
    """Whether an error is a usage error, was raised `from` one, or is a group that contains one."""
    return has_mark(error, _MARK)


def has_mark(error: BaseException, mark: str) -> bool:
    """Whether an error, one of its causes or a member of its group has this attribute."""
    seen: set[int] = set()
    pending = [error]
    while pending:
        current = pending.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        if mark in vars(current):
            return True
        if isinstance(current, BaseExceptionGroup):
            pending += current.exceptions
        if current.__cause__ is not None:
            pending.append(current.__cause__)
    return False


class NotAContextManager(TypeError, AttributeError):
    """`with` was used instead of `async with`. It is also an `AttributeError`, so that `hasattr` returns false."""


class RequiresAsyncWith:
    """The `__enter__` of an asynchronous context manager. Looking it up fails with advice.

    The class must not define `__exit__`, so that it is not an instance of `contextlib.AbstractContextManager`.
    """

    def __get__(self, instance: object, owner: type) -> NoReturn:
        raise NotAContextManager(
            f"{owner.__name__!r} object does not support the context manager protocol: "
            "use `async with`, or the blocking client from `logcluster.sync.connect`"
        )
