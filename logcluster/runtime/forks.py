"""The only module that handles forks: it notifies registered objects in the child process.

A child has copies of all objects and the parent's sockets, but none of its threads. An object that owns threads or
sockets registers here, and disables its copy before any other code runs in the child.
"""

from __future__ import annotations

import os
import weakref
from typing import Protocol


class Inheritable(Protocol):
    """An object whose copy must be disabled in a forked child."""

    def on_forked(self) -> None:
        """Called in the child, by its only thread; must not wait, nor touch what the parent uses."""
        ...


_holders: weakref.WeakSet[Inheritable] = weakref.WeakSet()


def register(holder: Inheritable) -> None:
    """Tell `holder`, as long as it lives, in every child that is forked."""
    _holders.add(holder)


def _in_child() -> None:
    for holder in list(_holders):
        holder.on_forked()


os.register_at_fork(after_in_child=_in_child)
