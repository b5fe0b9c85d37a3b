"""Checks that nodes keep their event loops free: a turn does bounded record and partition work, and never syncs.

A node that validates a million tiny records, assumes thousands of roles, or waits for a slow disk in one turn sends no
heartbeats during that time and is fenced.
"""

from __future__ import annotations

import traceback
from typing import Final

from logcluster.runtime.loop_budget import TURN_COST_MAX
from logcluster_sim.event_loop import CURRENT_PROCESS, Schedulable
from logcluster_sim.invariants.context import Context

TURN_WORK_MAX: Final = 8 * TURN_COST_MAX
"""In looks at a record; about 25 ms.

A turn of the loop meets two turns of `LoopTurns`, the end of one and the beginning of the next. Each may be filled, and
then take one more piece, as may others that waited; the largest piece is a step with a last window of tiny records,
nearly two turns' worth.
"""
CALLERS_MAX: Final = 8
"""The functions that a finding names."""


class LoopWork:
    """Checks turn-too-long and sync-on-event-loop."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._names = frozenset(machine.name for machine in context.world.nodes.values())
        self._process: Schedulable | None = None
        self._turn = -1
        self._work = 0
        self.heaviest = 0
        """The most that any turn of a broker has done."""

    def follow_disks(self) -> None:
        """Observe the syncs of every node's current disk."""
        for machine in self._context.world.nodes.values():
            machine.disk.before_sync = self._on_sync

    def _on_sync(self, path: str) -> None:
        process = CURRENT_PROCESS.get(None)
        if process is None or process.is_beside_loop or process.name not in self._names:
            return
        if process.is_alive and self._context.world.network.is_listening(process.name):
            callers = " > ".join(frame.name for frame in traceback.extract_stack(limit=CALLERS_MAX + 1)[:-1])
            self._context.report(
                "sync-on-event-loop", callers, f"{process.name} syncs {path} on its event loop: {callers}"
            )

    def spend(self, looks: int) -> None:
        """Somebody has done work; only turns of brokers' event loops count."""
        process = CURRENT_PROCESS.get(None)
        if process is None or process.is_beside_loop or process.name not in self._names:
            return
        if process is not self._process or process.turn_count != self._turn:
            self._process, self._turn, self._work = process, process.turn_count, 0
        self._work += looks
        if self._work <= self.heaviest:
            return
        self.heaviest = self._work
        if self._work > TURN_WORK_MAX:
            self._context.report(
                "turn-too-long",
                process.name,
                f"{process.name} does more work in one turn than the limit of {TURN_WORK_MAX} record inspections",
            )
