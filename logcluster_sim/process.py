"""A simulated operating system process (a node's incarnation or a client) that can be killed and paused.

It owns the context that identifies its callbacks, its view of the network, and its clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from typing import Any, TypeVar

from logcluster.runtime.entropy import SeededEntropy
from logcluster_sim.clock import SimulatedClock
from logcluster_sim.event_loop import CURRENT_PROCESS, Schedulable, SimulatedEventLoop
from logcluster_sim.loopback import LoopbackNetwork

Result = TypeVar("Result")


class Process(Schedulable):
    """A simulated process, created by `World`.

    Args:
        host: its name on the network. A restarted node keeps the name.
        clock: the machine's clock. By default the process has its own.
    """

    def __init__(
        self,
        loop: SimulatedEventLoop,
        network: LoopbackNetwork,
        *,
        name: str,
        number: int,
        entropy_seed: str,
        clock: SimulatedClock | None = None,
    ) -> None:
        super().__init__(name, number)
        self._loop = loop
        self._network = network
        self.network = network.node(name)
        self.clock = clock or SimulatedClock(loop)
        self.entropy = SeededEntropy(entropy_seed)
        self.client_count = 0
        self.threads: list[Process] = []
        """They share its life and its name on the network, and nothing else."""
        self.context: Context = copy_context()
        self.context.run(CURRENT_PROCESS.set, self)

    def spawn(self, work: Coroutine[Any, Any, Result], *, name: str) -> asyncio.Task[Result]:
        """Run `work` as a task of this process; its failure is the world's to notice (`World.on_task_failure`)."""
        return self._loop.create_task(work, name=f"{self.name}/{name}", context=self.context.copy())

    def call(self, function: Callable[..., Result], *args: Any) -> Result:
        """Call `function` at once, with what it schedules belonging to this process."""
        return self.context.copy().run(function, *args)

    def kill(self) -> None:
        """End it at once, as `kill -9`: nothing of it runs again, its peers see resets."""
        for thread in self.threads:
            self._loop.kill(thread)
        if self.is_alive:
            self._loop.kill(self)
            self._network.crash(self.name)

    def pause(self) -> None:
        """Stop it where it is, as SIGSTOP; what is sent to it waits in its sockets."""
        for process in (self, *self.threads):
            self._loop.pause(process)

    def resume(self) -> None:
        """Let it go on, as SIGCONT."""
        for process in (self, *self.threads):
            self._loop.resume(process)

    async def block(self, delay_ms: int) -> None:
        """Keep its event loop busy, as a call that blocks does; to be awaited in the process. Its threads run on."""
        self._loop.call_later(delay_ms / 1000, self._loop.resume, self, context=Context())
        self._loop.pause(self)
        await self.clock.sleep_ms(0)
