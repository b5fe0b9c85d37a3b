"""Stops a process just before one of its calls, at the point where it has checked that the call is still allowed."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from logcluster.rpc.lane.channel import LaneChannel
from logcluster_sim.event_loop import CURRENT_PROCESS, Schedulable
from logcluster_sim.process import Process

_OF_BOTH: Final = ("AppendBatches", "ImportState", "Produce", "EndTransaction")
_ON_TOPICS: Final = ("CreateTopics", "DeleteTopics", "AlterTopicConfig", "CreatePartitions")
FOLLOWER_CALLS: Final = (*_OF_BOTH, *_ON_TOPICS, "EndTransaction")
PROMOTION_CALLS: Final = (*_OF_BOTH, "InitTransactions", "ClearState", "AlterTopicConfig", "AlterTopicConfig")


@dataclass(slots=True)
class Trap:
    """Pauses a process before it calls `method` for the `calls_left`-th time.

    A commit of the journal is still sent, because the interesting moment is the one before its consequences.
    """

    method: str
    calls_left: int = 1

    @staticmethod
    def of_promotion(rng: random.Random) -> Trap:
        """Draw a step of a promotion. Some methods are called several times for each topic."""
        method = rng.choice(PROMOTION_CALLS)
        return Trap(method, rng.randint(1, 40 if method in {"AlterTopicConfig", "AppendBatches"} else 4))

    @property
    def has_sprung(self) -> bool:
        return self.calls_left == 0


class Traps:
    """The traps of one run. A process that is resumed sends the call that was held back."""

    def __init__(self) -> None:
        self._traps: dict[Schedulable | None, Trap] = {}

    def set(self, process: Process, trap: Trap) -> None:
        """Set the only trap of a process."""
        self._traps[process] = trap

    @contextmanager
    def listening(self) -> Iterator[None]:
        """The block in which traps work."""
        original = LaneChannel.start

        def start(channel: LaneChannel, call: Any, path: str, message: bytes | None, **options: Any) -> None:
            send = partial(original, channel, call, path, message, **options)
            process = CURRENT_PROCESS.get(None)
            trap = self._traps.get(process)
            if trap is not None and path.endswith(f"/{trap.method}"):
                trap.calls_left -= 1
                if trap.has_sprung and isinstance(process, Process):
                    del self._traps[process]
                    # The connection writes a call in the next turn.
                    now, later = (send, process.pause) if trap.method == "EndTransaction" else (process.pause, send)
                    now()
                    asyncio.get_running_loop().call_soon(later)
                    return
            send()

        LaneChannel.start = start  # type: ignore[method-assign, assignment]
        try:
            yield
        finally:
            LaneChannel.start = original  # type: ignore[method-assign]
