"""Checks that a full disk or a lack of open files stops neither a node nor its log directory."""

from __future__ import annotations

import errno
import os
from typing import Final

from logcluster.sim.invariants.context import Context
from logcluster.sim.invariants.view import NodeView

REASONS: Final = (os.strerror(errno.ENOSPC), os.strerror(errno.EMFILE))
"""Only this text is kept when such an error is made final (`storage.exhaustion.final_error`)."""


class Exhaustion:
    """Checks stopped-by-exhaustion, in runs that set `is_on`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.is_on = False

    def check_node(self, machine: NodeView) -> None:
        """Look at a node that runs, or whose process has just ended."""
        if not self.is_on:
            return
        for failure in (machine.node and machine.node.logs.failure, machine.last_failure):
            if any(reason in str(failure) for reason in REASONS):
                self._context.report("stopped-by-exhaustion", machine.node_id, f"{machine.name} failed: {failure}")
