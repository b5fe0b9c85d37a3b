"""A client that sends late duplicates of transaction and schedule calls."""

from __future__ import annotations

import random
from contextlib import AbstractContextManager, AsyncExitStack
from typing import TYPE_CHECKING, Final

from logcluster.model.errors import UnknownServerError
from logcluster.runtime.scope import TaskScope
from logcluster_sim.echoes import Echoes, HeardCall, channels_of
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.rpc.channels import ChannelPool
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

WAIT_MS: Final = 20


class EchoingActor(Actor):
    """Resends some of the calls that it observes.

    Args:
        probability: the probability that a call is resent.
    """

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, name: str, *, probability: float, delay_ms_max: int
    ) -> None:
        super().__init__(world, ledger, rng, name)
        self._echoes = Echoes(self._hear)
        self._probability = probability
        self._delay_ms_max = delay_ms_max
        self._waiting: list[tuple[int, HeardCall]] = []

    def listening(self) -> AbstractContextManager[None]:
        """The block in which it hears."""
        return self._echoes.listening()

    def _hear(self, call: HeardCall) -> None:
        if not self.is_finished and self.rng.random() < self._probability:
            self._waiting.append((self.world.now_ms + self.rng.randint(0, self._delay_ms_max), call))

    async def work(self, client: Client, process: Process) -> None:
        channels = channels_of(process)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(channels.close)
            scope = await stack.enter_async_context(TaskScope(self.name, on_fault=self.note_fault))
            while not self.is_stopping:
                now_ms = self.world.now_ms
                due = [call for due_ms, call in self._waiting if due_ms <= now_ms]
                self._waiting = [entry for entry in self._waiting if entry[0] > now_ms]
                for call in due:
                    scope.spawn(self._repeat(call, channels), name=call.method)
                await process.clock.sleep_ms(WAIT_MS)

    async def _repeat(self, call: HeardCall, channels: ChannelPool) -> None:
        error = await self._echoes.repeat(call, channels)
        self.ledger.count("echo", "ok" if error is None else type(error).__name__)
        if isinstance(error, UnknownServerError):
            self.ledger.find(
                "internal-error", f"{self.name}: a late duplicate of {call.method} failed: {error.message}", "crash"
            )
