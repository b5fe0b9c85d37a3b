"""Tests whose time jumps from timer to timer."""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import Callable, Coroutine
from typing import Any, cast

from logcluster_sim.event_loop import SimulatedEventLoop


def in_virtual_time[Case: Callable[..., Coroutine[Any, Any, None]]](test: Case) -> Case:
    """Run a test on a loop whose clock jumps from timer to timer; one that waits for nothing fails at once."""

    @functools.wraps(test)
    def run(*arguments: Any, **options: Any) -> None:
        with asyncio.Runner(loop_factory=lambda: SimulatedEventLoop(random.Random(1))) as runner:
            runner.run(test(*arguments, **options))

    return cast(Case, run)
