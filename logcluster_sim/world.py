"""A simulated cluster: unmodified nodes and clients on one seeded loop, with an in-memory network and disks.

`World.run` runs a coroutine, the driver, to completion. The rest of a run (faults, workload, invariants) builds on this
module. A world can be used only once.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import zlib
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol, TypeVar

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.core.controller.bulk_changes import CHANGES_PER_ENTRY_MAX
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.objects.store import ObjectStore
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.credentials import Credentials
from logcluster_sim import partition_work, record_work
from logcluster_sim.clock import SimulatedClock
from logcluster_sim.event_loop import CURRENT_PROCESS, Schedulable, SimulatedEventLoop, SimulationError, close_task
from logcluster_sim.loopback import LoopbackNetwork
from logcluster_sim.process import Process
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.thread import standby
from logcluster_sim.timeline import Timeline

Result = TypeVar("Result")

CHECKPOINT_INTERVAL_MS: Final = 250
START_TIMEOUT_MS: Final = 20_000
SUMMED_SIZE_BYTES_MAX: Final = 256
"""The sum of so many bytes stays below the modulus of Adler-32."""


@dataclass(frozen=True, kw_only=True)
class WorldOptions:
    """The options of a simulated cluster.

    Args:
        cluster_id: the ID of the cluster.
        node_prefix: the start of the nodes' host names. Clusters on one network need different ones.
        brokers: the number of nodes. By default, each is both broker and controller.
        voters: how many of the first nodes are controllers. With 0, all are.
        has_dedicated_controllers: whether the voters lack the broker role.
        late_nodes: how many of the last nodes appear only in their own `quorum.voters`.
        settings: configuration keys for every node, as `section.key`.
        link_delay_ms: bounds of a segment's one-way delay.
        disk_latency_ms: bounds of the latency of a disk operation that leaves the event loop.
        restart_delay_ms: the delay before a node that exited on its own is restarted.
        feature_level_max: the highest feature level of the version that nodes run initially.
        work_factor: how much slower record and partition work is than on a real machine. With 0 it takes no time.
        changes_per_entry_max: see `ControllerConfig`.
        segments_open_max: the number of segment files that a node keeps open.
        serves_kafka: whether every node also has a Kafka listener.
        serves_amqp: whether every node also has an AMQP listener.
        serves_mqtt: whether every node also has an MQTT listener.
        serves_sqs: whether every node also has a listener for SQS and MNS.
        machines: the number of machines, each of which fails as a whole. With 0, each node has its own.
        racks: the number of racks. Nodes are spread over them, and each client is in one. With 0, there are none.
    """

    cluster_id: str = "simulated"
    node_prefix: str = "node"
    brokers: int = 3
    voters: int = 0
    has_dedicated_controllers: bool = False
    late_nodes: int = 0
    settings: Mapping[str, Any] = field(default_factory=dict)
    link_delay_ms: tuple[float, float] = (0.1, 1.0)
    disk_latency_ms: tuple[float, float] = (0.05, 1.5)
    restart_delay_ms: int = 500
    feature_level_max: int = FEATURE_LEVEL_MAX
    work_factor: float = 0.0
    changes_per_entry_max: int = CHANGES_PER_ENTRY_MAX
    segments_open_max: int = 1_000
    serves_kafka: bool = False
    serves_amqp: bool = False
    serves_mqtt: bool = False
    serves_sqs: bool = False
    machines: int = 0
    racks: int = 0


class Observer(Protocol):
    """Observes a world. It is called synchronously and must not modify the world."""

    def after_event(self, process: Schedulable) -> None:
        """A callback of this process has run."""
        ...

    def on_node_running(self, node: SimulatedNode) -> None:
        """A node has started all its parts."""
        ...

    def on_node_down(self, node: SimulatedNode, *, power_loss: bool) -> None:
        """A node has stopped, in whatever way; `node.node` is still what it was."""
        ...

    def at_checkpoint(self) -> None:
        """Another 250 virtual milliseconds have passed."""
        ...


class World:
    """A simulated cluster with its event loop, network, machines and client processes.

    Args:
        seed: the seed of every random choice.
        beside: another world, whose loop, network, timeline and driver this one shares. That world runs both.
    """

    def __init__(self, seed: int, options: WorldOptions | None = None, *, beside: World | None = None) -> None:
        self.seed = seed
        self.options = options or WorldOptions()
        self._stream_prefix = f"{seed}/{self.options.cluster_id}" if beside else str(seed)
        self._worlds: list[World] = beside._worlds if beside else []
        self._worlds.append(self)
        self.loop: SimulatedEventLoop = beside.loop if beside else self._new_loop()
        self._processes: list[Process] = beside._processes if beside else []
        self._clock = SimulatedClock(self.loop)
        self.network: LoopbackNetwork = beside.network if beside else self._new_network()
        self.timeline: Timeline = beside.timeline if beside else Timeline(self)
        self.observers: list[Observer] = []
        self.identity: Credentials | None = None
        """The credentials of the clients that `connect` makes."""
        """Called with a node whose disk was replaced by an empty one."""
        self.on_old_copy: Callable[[], None] | None = None
        """Called when a disk was replaced by an old copy."""
        self.open_object_store: Callable[[int], ObjectStore] | None = None
        """Returns a node's client of the object store. Nodes use it if they have a `tiering.url`."""
        self.on_unexpected: Callable[[str, BaseException | None], None] | None = None
        """Called with what nobody handled: a failed task of a client, an exception in a callback."""
        self.nodes: dict[int, SimulatedNode] = {
            node_id: SimulatedNode(self, node_id) for node_id in range(self.options.brokers)
        }
        self.driver: Process = beside.driver if beside else self.process("driver")
        self.is_over = False

    def _new_loop(self) -> SimulatedEventLoop:
        loop = SimulatedEventLoop(self.stream("scheduler"))
        loop.set_exception_handler(self._on_loop_exception)
        return loop

    def _new_network(self) -> LoopbackNetwork:
        network = LoopbackNetwork(self._clock, self.stream("network"))
        network.on_delivery = self._on_delivery
        network.default_link.delay_ms_min, network.default_link.delay_ms_max = self.options.link_delay_ms
        return network

    # -- what is drawn and read -----------------------------------------------------------------------------------

    def stream(self, name: str) -> random.Random:
        """The generator of one concern; a fresh one each time it is asked."""
        return random.Random(f"{self._stream_prefix}/{name}")

    @property
    def now_ms(self) -> int:
        """Virtual milliseconds since the world began."""
        return int(self.loop.time() * 1000)

    def machine_of(self, node_id: int) -> int:
        """The machine that a node runs on."""
        machines = self.options.machines
        return node_id % machines if machines else node_id

    def rack_of(self, number: int) -> str:
        """The rack of a node, or of a client process with this number. Empty in a world without racks."""
        return f"rack-{number % self.options.racks}" if self.options.racks else ""

    async def sleep_ms(self, delay_ms: int) -> None:
        """Wait in virtual time."""
        await self._clock.sleep_ms(delay_ms)

    # -- processes ------------------------------------------------------------------------------------------------

    def process(self, name: str, *, clock: Any = None) -> Process:
        """Make a process; several may bear the same name one after the other, as incarnations."""
        number = len(self._processes) + 1
        process = Process(
            self.loop,
            self.network,
            name=name,
            number=number,
            entropy_seed=f"{self.seed}/{name}/{number}",
            clock=clock,
        )
        self._processes.append(process)
        return process

    def connect(self, process: Process, *, identity: Credentials | None = None, **options: Any) -> Client:
        """Make a client that lives in `process`; enter it there."""
        pool = ChannelPool(clock=process.clock, network=process.network, identity=identity or self.identity)
        if self.options.racks:
            given = options.get("options") or ClientOptions()
            options["options"] = replace(given, rack=given.rack or self.rack_of(process.number))
        options.setdefault("standby", standby(self, process, **options))
        process.client_count += 1  # Two clients of one process must not draw the same identifiers.
        return Client(
            [node.client_endpoint for node in self.nodes.values() if node.is_broker],
            sources={"lane": pool, "grpc": pool},
            clock=process.clock,
            generator=process.entropy.stream(f"client/{process.client_count}"),
            **options,
        )

    # -- life -----------------------------------------------------------------------------------------------------

    async def start(self, *, timeout_ms: int = START_TIMEOUT_MS) -> None:
        """Start all nodes and wait until every broker is active.

        Raises:
            SimulationError: that did not happen in time.
        """
        for node in self.nodes.values():
            node.start()
        await self.wait(
            lambda: all(node.is_active for node in self.nodes.values()),
            timeout_ms=timeout_ms,
            what="all brokers are active",
        )

    async def wait(self, condition: Callable[[], bool], *, timeout_ms: int, what: str, poll_ms: int = 20) -> None:
        """Wait until `condition` holds.

        Raises:
            SimulationError: it did not in time.
        """
        deadline_ms = self.now_ms + timeout_ms
        while not condition():
            if self.now_ms >= deadline_ms:
                raise SimulationError(f"timed out after {timeout_ms} ms waiting until: {what}")
            await self.sleep_ms(poll_ms)

    def run(self, main: Callable[[], Coroutine[Any, Any, Result]], *, time_ms_max: int = 600_000) -> Result:
        """Run `main` in the driver's process to its end, then end the world.

        Raises:
            SimulationError: deadlock, or the virtual time is up.
            Exception: what `main` or an observer raised.
        """
        loop = self.loop
        loop.time_max = time_ms_max / 1000
        if any(world.observers for world in self._worlds):
            loop.on_event = self._after_event
        collects_garbage = gc.isenabled()
        gc.disable()  # The moments of its finalisers are not part of the seed.
        work = contextlib.ExitStack()
        if self.options.work_factor:
            work.enter_context(record_work.counted(self._work))
            work.enter_context(partition_work.counted(self._work))
        try:
            asyncio.events.set_event_loop(loop)
            checkpoints = self.driver.spawn(self._checkpoints(), name="checkpoints")
            result = loop.run_until_complete(self.driver.spawn(main(), name="main"))
            checkpoints.cancel()
            return result
        finally:
            work.close()
            self._end()
            asyncio.events.set_event_loop(None)
            if collects_garbage:
                gc.enable()

    def cut(self, source: str, target: str) -> None:
        """Hold back what `source` sends to `target`."""
        self.network.cut(source, target)

    def heal(self, source: str, target: str) -> None:
        """Undo `cut`."""
        self.network.heal(source, target)

    def heal_all(self) -> None:
        """Undo every cut."""
        self.network.heal_all()

    # -- inside ---------------------------------------------------------------------------------------------------

    def _work(self, looks: int) -> None:
        self.loop.work(looks * record_work.LOOK_S * self.options.work_factor)

    def _after_event(self, process: Schedulable) -> None:
        for world in self._worlds:
            for observer in world.observers:
                observer.after_event(process)

    async def _checkpoints(self) -> None:
        while True:
            await self.sleep_ms(CHECKPOINT_INTERVAL_MS)
            for world in self._worlds:
                for observer in world.observers:
                    observer.at_checkpoint()

    def _on_delivery(self, source: str, target: str, segment: bytes) -> None:
        # Not the bytes in their order: protobuf writes the entries of a map in an order of its own in each interpreter.
        self.loop.note(f"{source}>{target} {len(segment)} {_byte_sum(segment)}".encode())

    def _on_loop_exception(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        process = CURRENT_PROCESS.get(None) or self.loop.current
        if not process.is_alive:
            return
        error = context.get("exception")
        self.timeline.note("unexpected", process=process.name, message=context.get("message"), error=repr(error))
        if self.on_unexpected is not None:
            self.on_unexpected(f"{process.name}: {context.get('message')}", error)

    def _end(self) -> None:
        """Kill everybody and close the suspended coroutines, so that no finaliser runs in another world."""
        for world in self._worlds:
            world.is_over = True
        self.loop.on_event = None
        for process in self._processes:
            self.loop.kill(process)
        self.loop.kill(self.loop._kernel)
        self.loop.set_exception_handler(lambda _loop, _context: None)
        self.loop.close_generators()
        # Closing a coroutine may run cleanup that spawns others, in any process.
        while any(process.tasks for process in self._processes):
            for process in self._processes:
                tasks, process.tasks = process.tasks, []
                for task in tasks:
                    close_task(task)
        self.loop.close()


def _byte_sum(data: bytes) -> int:
    """`sum(data)`, but faster: the low half of an Adler-32 checksum is the sum of the bytes."""
    if len(data) <= SUMMED_SIZE_BYTES_MAX:
        return zlib.adler32(data, 0) & 0xFFFF
    total = 0
    for start in range(0, len(data), SUMMED_SIZE_BYTES_MAX):
        total += zlib.adler32(data[start : start + SUMMED_SIZE_BYTES_MAX], 0) & 0xFFFF
    return total
