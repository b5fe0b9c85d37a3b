"""Lets `broker drain --self` tell the local node that it is about to be stopped.

The notice is a shared flock on the data directory itself. It needs no controller and no credentials, and the kernel
removes it when the command exits, even after kill -9.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress


@contextmanager
def stop_notice(directory: str) -> Iterator[None]:
    """Post the notice while the block runs. Does nothing if the directory cannot be locked."""
    with ExitStack() as stack:
        with suppress(OSError):
            # Blocks only for the instant in which `has_stop_notice` holds the lock.
            fcntl.flock(stack.enter_context(_opened(directory)), fcntl.LOCK_SH)
        yield


def has_stop_notice(directory: str) -> bool:
    """Return whether a process has posted the notice."""
    try:
        with _opened(directory) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


@contextmanager
def _opened(directory: str) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
