"""Checks that a full disk or a lack of open files stops neither a node nor its log directory."""

from __future__ import annotations

import errno

from logcluster.model.errors import LogClusterError
from logcluster_sim.invariants.context import Context
from logcluster_sim.invariants.view import NodeView


def _is_exhaustion(error: BaseException | None) -> bool:
    """Whether an error goes back to a lack of space or files, even if it was made final (`final_error`)."""
    while error is not None:
        number = error.facts.get("errno") if isinstance(error, LogClusterError) else getattr(error, "errno", None)
        if number in (errno.ENOSPC, errno.EMFILE):
            return True
        error = error.__cause__ or error.__context__
    return False


class Exhaustion:
    """Checks stopped-by-exhaustion, in runs that set `is_on`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.is_on = False

    def check_node(self, machine: NodeView) -> None:
        """Look at a node that runs, or whose process has just ended.

        A failed start is allowed, because the disk may have been filled before the node had written its ballast.
        """
        if not self.is_on or machine.node is None:
            return
        for failure in (machine.node.logs.failure, machine.last_failure):
            if _is_exhaustion(failure):
                self._context.report("stopped-by-exhaustion", machine.node_id, f"{machine.name} failed: {failure}")
