"""Serves the connections that have work, in order, and a bounded amount of it in each turn of the event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Protocol

from logcluster.protocols.mqtt.ports import Outcome
from logcluster.runtime.loop_budget import LoopBudget

TURN_COST_MAX: Final = 20_000
"""For all connections together, in the unit of `LoopBudget`: about 10 ms."""
SHARE_COST_MAX: Final = 2_000
"""For the input of one connection in one turn, and again for its output."""


class Served(Protocol):
    """A connection, as the scheduler sees it."""

    is_due: bool

    def serve(self) -> int:
        """Do a share of the work, and return its cost. Must not raise."""


class Scheduler:
    """The queue of one listener's connections."""

    __slots__ = ("_due", "_is_armed", "_turns", "_waiting")

    def __init__(self, turns: LoopBudget) -> None:
        self._turns = turns
        self._due: deque[Served] = deque()
        self._is_armed = False
        self._waiting: dict[Outcome, list[Served]] = {}

    def wake(self, connection: Served) -> None:
        """Serve a connection soon."""
        if not connection.is_due:
            connection.is_due = True
            self._due.append(connection)
            if not self._is_armed:
                self._is_armed = True
                asyncio.get_running_loop().call_soon(self._run)

    def wake_after(self, outcome: Outcome, connection: Served) -> None:
        """Serve a connection when an outcome is known. An outcome gets one callback, however many wait for it."""
        waiting = self._waiting.get(outcome)
        if waiting is None:
            self._waiting[outcome] = [connection]
            outcome.add_done_callback(self._on_outcome)
        else:
            waiting.append(connection)

    def _on_outcome(self, outcome: Outcome) -> None:
        for connection in self._waiting.pop(outcome):
            self.wake(connection)

    def _run(self) -> None:
        due, cost = self._due, 0
        try:
            for _ in range(len(due)):
                connection = due.popleft()
                connection.is_due = False
                cost += connection.serve()
                if cost >= TURN_COST_MAX:
                    break
        finally:
            self._turns.spend(cost)
            self._is_armed = bool(due)
            if due:
                asyncio.get_running_loop().call_soon(self._run)
