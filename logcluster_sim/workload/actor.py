"""A client that runs in its own process, can be killed at any time, and restarts.

The actor belongs to the driver and survives a kill; its process, client and tasks do not. State that is needed after a
kill is kept in the actor or the ledger. A subclass implements `work`, which runs once the client is connected.
"""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

RECONNECT_DELAY_MS_MAX: Final = 200
REST_SLICE_MS: Final = 250
CLIENT_OPTIONS: Final = ClientOptions(
    connect_timeout_ms=1_000,
    request_timeout_ms=5_000,
    topic_wait_ms=1_000,
    metadata_age_ms_max=2_000,
    stall_ms=500,
)
"""Shorter than the defaults, because a run lasts seconds."""


class Actor:
    """One client of the workload.

    Args:
        name: the client's name in the history. Its processes are named "client-NAME".
        rng: the only source of its random choices.
    """

    options: ClientOptions = CLIENT_OPTIONS

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str) -> None:
        self.world = world
        self.ledger = ledger
        self.rng = rng
        self.name = name
        self.process: Process | None = None
        self.incarnation = 0
        self.is_stopping = False
        self.is_finished = True
        """Nothing of it runs: it was never started, has ended, or was killed."""
        self._voices: list[Voice] = []
        self._task: asyncio.Task[None] | None = None

    @property
    def process_name(self) -> str:
        return f"client-{self.name}"

    # -- life, in the driver --------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin another life in a new process; call in the driver's process."""
        self.incarnation += 1
        self.is_finished = False
        self.process = process = self.world.process(self.process_name)
        self._task = process.spawn(self._live(process), name=self.name)
        self._task.add_done_callback(self._ended)

    def kill(self, reason: str) -> None:
        """End the process at once; what is open will never be known."""
        process, self.process, self._task = self.process, None, None
        if process is not None:
            process.kill()
        self.is_finished = True
        self.abandon(reason)

    def abandon(self, reason: str) -> int:
        """Give every open operation the outcome `info`; returns how many there were."""
        voices, self._voices = self._voices, []
        return sum(voice.abandon(reason) for voice in voices)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if task is not self._task:
            return  # it had been killed before it could say so
        self.is_finished = True
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.note_fault(self.name, error)
            self.abandon(f"the client failed: {error!r}")

    # -- life, in the client's process ----------------------------------------------------------------------------

    def voice(self) -> Voice:
        """Another sequential voice of this incarnation."""
        voice = self.ledger.voice(self.name)
        self._voices.append(voice)
        return voice

    def release(self, voice: Voice) -> None:
        """A voice that has said all it had to say."""
        self._voices.remove(voice)

    @property
    def has_open_operations(self) -> bool:
        """Whether some operation of this incarnation waits for its outcome."""
        return any(voice.open_count for voice in self._voices)

    async def _live(self, process: Process) -> None:
        self._voices = []
        self.begin()
        while not self.is_stopping:
            try:
                await self.session(process)
            except LogClusterError as error:
                self.ledger.count("client", type(error).__name__)
                await process.clock.sleep_ms(self.rng.randrange(20, RECONNECT_DELAY_MS_MAX))

    async def session(self, process: Process) -> None:
        """Work with one connection to the cluster, as long as it is good for something.

        Raises:
            LogClusterError: go on with a new connection.
        """
        async with self.world.connect(process, options=self.options) as client:
            try:
                await self.work(client, process)
            finally:
                self.look_at(client._scope)

    def begin(self) -> None:
        """A new incarnation: make its voices."""

    async def work(self, client: Client, process: Process) -> None:
        """Do what this client does until `is_stopping`, or until it wants another connection.

        Raises:
            LogClusterError: go on with a new connection.
        """
        raise AssertionError(f"{type(self).__name__} does not implement its work: {client} {process}")

    def note_fault(self, name: str, error: BaseException) -> None:
        """A task of the client failed with what is no answer of the cluster: a bug. A fault handler of scopes."""
        self.ledger.find("client-failed", f"{name}: {type(error).__name__}: {error}", "crash")

    # -- help for subclasses --------------------------------------------------------------------------------------

    def pause_ms(self, mean_ms: float) -> int:
        """An exponentially distributed pause, never longer than eight times the mean."""
        return int(min(self.rng.expovariate(1.0), 8.0) * mean_ms)

    def look_at(self, scope: TaskScope | None) -> None:
        """Report a background task of the client library that has failed, which nobody may have noticed."""
        if scope is not None and scope.failure is not None:
            self.note_fault(scope.name, scope.failure)

    async def rest(self, process: Process, delay_ms: int) -> None:
        """Sleep in the client's process, not much longer than until `is_stopping`."""
        while delay_ms > 0 and not self.is_stopping:
            slice_ms = min(delay_ms, REST_SLICE_MS)
            await process.clock.sleep_ms(slice_ms)
            delay_ms -= slice_ms

    def pick_weighted(self, weights: dict[str, int]) -> str:
        """One of the names, as likely as its weight says."""
        names: list[Any] = list(weights)
        return str(self.rng.choices(names, weights=list(weights.values()))[0])
