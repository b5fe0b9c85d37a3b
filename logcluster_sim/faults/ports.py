"""The parts of `logcluster_sim.world` that the injector uses, as protocols, so that tests can supply fakes."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Literal, Protocol

from logcluster.node.node import Node
from logcluster.storage.kv_store import MemoryKeyValueStore
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.loopback import LoopbackNetwork
from logcluster_sim.simulated_node import DiskCopy

NodeState = Literal["down", "starting", "running", "stopping"]


class FaultProcess(Protocol):
    """A process that can run a coroutine."""

    name: str

    def spawn(self, work: Coroutine[Any, Any, Any], *, name: str) -> Any: ...


class FaultClock(Protocol):
    """The wall clock of one node."""

    skew_ms: int
    drift: float


class FaultNode(Protocol):
    """One node of the world; see `logcluster_sim.world.SimulatedNode`."""

    disk_latency_ms: tuple[float, float]
    keep_down: bool

    @property
    def node_id(self) -> int: ...
    @property
    def name(self) -> str: ...
    @property
    def state(self) -> NodeState: ...
    @property
    def is_paused(self) -> bool: ...
    @property
    def process(self) -> FaultProcess | None: ...
    @property
    def node(self) -> Node | None: ...
    @property
    def disk(self) -> SimulatedDisk: ...
    @property
    def store(self) -> MemoryKeyValueStore: ...
    @property
    def clock(self) -> FaultClock: ...
    def start(self) -> None: ...
    def crash(self, *, power_loss: bool = False) -> None: ...
    async def stop(self) -> None: ...
    def pause(self) -> None: ...
    def resume(self) -> None: ...
    def wipe(self) -> None: ...
    def damage_store(self, name: str) -> None: ...
    def copy_disk(self) -> DiskCopy: ...
    def restore_disk(self, copy: DiskCopy, *, with_quorum: bool = False) -> None: ...
    def set_slowness(self, factor: float) -> None: ...


class FaultTimeline(Protocol):
    """The timeline in which faults record their events."""

    def note(self, kind: str, **facts: object) -> None: ...


class FaultWorld(Protocol):
    """The world; see `logcluster_sim.world.World`."""

    @property
    def nodes(self) -> Mapping[int, FaultNode]: ...
    @property
    def network(self) -> LoopbackNetwork: ...
    @property
    def timeline(self) -> FaultTimeline: ...
    @property
    def now_ms(self) -> int: ...
    def machine_of(self, node_id: int) -> int: ...
    async def sleep_ms(self, delay_ms: int) -> None: ...


ClientNames = Callable[[], list[str]]
"""Names of the client processes there are now."""
