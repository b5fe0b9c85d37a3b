"""A steady stream of numbered messages from one writer to one reader, with an account of its progress."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from itertools import cycle, pairwise
from typing import ClassVar, Final, NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.world import World

INTERVAL_MS: Final = 1_000
RETRY_MS: Final = 200
TIMEOUT_MS: Final = 30_000
"""How long Kafka, AMQP, MQTT and SQS clients wait for a response."""
LARGE_SIZE_BYTES: Final = 4_096
LARGE_EVERY: Final = 3


class Route(NamedTuple):
    """The brokers that a stream depends on at first.

    Attributes:
        entry: the broker that its clients connect to. For native clients, their coordinator.
        leader: the leader of its partition or queue.
    """

    entry: int
    leader: int


class Stream(ABC):
    """A writer and a reader in one process.

    Attributes:
        name: of the topic or queue.
        owner: the group or transactional ID of a native client.
        progress_ms: the times at which each step succeeded.
        contacted: the brokers of the address list that it has used.
    """

    kind: ClassVar[str]
    steps: ClassVar[tuple[str, ...]] = ("acknowledgement", "delivery")

    def __init__(self, world: World, route: Route, name: str, owner: str = "") -> None:
        self.world, self.route, self.name, self.owner = world, route, name, owner
        self.process = world.process(f"{self.kind}-{route.entry}>{route.leader}")
        self.progress_ms: dict[str, list[int]] = {step: [] for step in self.steps}
        self.is_stopping = False
        self.contacted: set[int] = set()
        self._rng = world.stream(self.process.name)
        self._count = 0
        self._due_ms = world.now_ms + self._rng.randrange(INTERVAL_MS)
        self._acknowledged: set[int] = set()
        self._delivered: set[int] = set()

    @abstractmethod
    async def write(self, broker: SimulatedNode) -> None:
        """Connect, and send messages until an error occurs."""

    @abstractmethod
    async def read(self, broker: SimulatedNode) -> None:
        """Connect, and receive messages until an error occurs."""

    def start(self) -> None:
        for work in (self.write, self.read):
            self.process.spawn(self._repeat(work), name=work.__name__)

    async def _repeat(self, work: Callable[[SimulatedNode], Awaitable[None]]) -> None:
        """After each error, continue with the next broker of the address list."""
        brokers = [node for node in self.world.nodes.values() if node.is_broker]
        for broker in cycle(sorted(brokers, key=lambda node: node.node_id < self.route.entry)):
            self.contacted.add(broker.node_id)
            try:
                await work(broker)
            except (LogClusterError, OSError) as error:
                self.world.timeline.note(
                    "client_error", client=self.process.name, task=work.__name__, error=repr(error)
                )
            except Exception as error:  # noqa: BLE001 - ends the run
                if self.process.is_alive:
                    self.world.loop.fail(error)
                return
            await self.process.clock.sleep_ms(RETRY_MS)

    async def next_message(self) -> bytes:
        """Wait until a message is due. A large one still exceeds a packet after compression."""
        await self.process.clock.sleep_ms(max(0, self._due_ms - self.world.now_ms))
        while self.is_stopping:
            await self.process.clock.sleep_ms(INTERVAL_MS)
        self._count += 1
        padding = "" if self._count % LARGE_EVERY else self._rng.randbytes(LARGE_SIZE_BYTES // 2).hex()
        return f"{self._count}:{padding}".encode()

    def note(self, step: str) -> None:
        self.progress_ms[step].append(self.world.now_ms)

    def acknowledged(self, message: bytes) -> None:
        self._acknowledged.add(_number(message))
        self._due_ms = self.world.now_ms + INTERVAL_MS
        self.note("acknowledgement")

    def delivered(self, message: bytes) -> None:
        """A redelivery does not count as progress."""
        if _number(message) not in self._delivered:
            self._delivered.add(_number(message))
            self.note("delivery")

    def undelivered(self) -> list[int]:
        return sorted(self._acknowledged - self._delivered)

    def has_progressed(self, since_ms: int) -> bool:
        return all(times and times[-1] >= since_ms for times in self.progress_ms.values())

    def longest_gap(self, since_ms: int) -> tuple[int, int, str]:
        """The length, start and step of the longest time without progress, including one that has not ended."""
        return max(
            (end - start, start, step)
            for step, times in self.progress_ms.items()
            for start, end in pairwise([since_ms, *(time for time in times if time > since_ms), self.world.now_ms])
        )


def _number(message: bytes) -> int:
    return int(message.partition(b":")[0])
