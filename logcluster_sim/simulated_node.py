"""A simulated machine: its disk, its clock, and the node that currently runs on it, if any.

The machine outlives the node. Like a process supervisor, it restarts a node that exits on its own after a delay, unless
the node is marked to stay down.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

import msgspec

from logcluster.component_list import COMPONENTS
from logcluster.config.node import NodeConfig
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.node.node import Node
from logcluster.runtime.open_files import UNLIMITED, divide_open_files
from logcluster.runtime.processor import IdleProcessor
from logcluster.storage.damaged_files import damage_error
from logcluster.storage.kv_store import KeyValueStore, MemoryKeyValueStore
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster.testing.store_handle import StoreHandle
from logcluster_sim.clock import SimulatedClock
from logcluster_sim.process import Process
from logcluster_sim.stores import SimulatedDiskExecutor

if TYPE_CHECKING:
    from logcluster_sim.world import World

GRPC_PORT: Final = 7070
LANE_PORT: Final = 7071
HTTP_PORT: Final = 7072
KAFKA_PORT: Final = 7073
AMQP_PORT: Final = 7074
MQTT_PORT: Final = 7075
SQS_PORT: Final = 7076
STOP_TIMEOUT_MS: Final = 30_000
DATA_DIRECTORY: Final = "/data"
_DAMAGED_STORE_MARK: Final = "damaged"
"""Stores are not on the simulated disk. A damaged one is represented there by a directory with this entry."""
OTHER_DESCRIPTORS_MAX: Final = 32
"""What a node may open beside its segments. Simulated connections take no descriptors."""

State = Literal["down", "starting", "running", "stopping"]


class DiskCopy(NamedTuple):
    """The files and stores of a machine at an earlier time."""

    disk: SimulatedDisk
    stores: dict[str, MemoryKeyValueStore]


class SimulatedNode:
    """A simulated machine and the node that runs on it, created by `World`."""

    def __init__(self, world: World, node_id: int) -> None:
        self._world = world
        self.node_id = node_id
        self.name = f"{world.options.node_prefix}-{node_id}"
        self.is_voter = not world.options.voters or node_id < world.options.voters
        self.is_broker = not (self.is_voter and world.options.has_dedicated_controllers)
        self.clock = SimulatedClock(world.loop)
        self.disk = SimulatedDisk()
        self.disk.now_ms = self.clock.now_ms
        self.stores: dict[str, MemoryKeyValueStore] = {}
        self.disk_latency_ms = world.options.disk_latency_ms
        self.is_disk_hung = False
        self.process: Process | None = None
        self.node: Node | None = None
        self.state: State = "down"
        self.last_failure: BaseException | None = None
        self.keep_down = False
        self.starts = 0
        self.feature_level_max = world.options.feature_level_max
        """What the version knows that runs here; another value is another version from the next start on."""
        self._disk_rng = world.stream(f"disk/{node_id}")
        self._store_rng = world.stream(f"store/{node_id}")

    # -- facts ----------------------------------------------------------------------------------------------------

    @property
    def client_endpoint(self) -> Endpoint:
        """What a client is given as bootstrap address."""
        return Endpoint(self.name, GRPC_PORT)

    @property
    def lane_endpoint(self) -> Endpoint:
        """Where it listens."""
        return Endpoint(self.name, LANE_PORT)

    @property
    def kafka_endpoint(self) -> Endpoint:
        """Where it listens for clients of Apache Kafka, if it does."""
        return Endpoint(self.name, KAFKA_PORT)

    @property
    def amqp_endpoint(self) -> Endpoint:
        """Where it listens for AMQP clients, if it does."""
        return Endpoint(self.name, AMQP_PORT)

    @property
    def mqtt_endpoint(self) -> Endpoint:
        """Where it listens for MQTT clients, if it does."""
        return Endpoint(self.name, MQTT_PORT)

    @property
    def sqs_endpoint(self) -> Endpoint:
        """Where it listens for SQS and MNS clients, if it does."""
        return Endpoint(self.name, SQS_PORT)

    @property
    def is_paused(self) -> bool:
        return self.process is not None and self.process.is_alive and self.process.is_paused

    @property
    def is_active(self) -> bool:
        """Running, registered and not fenced, as far as it knows. A dedicated controller only has to run."""
        node = self.node
        return self.state == "running" and node is not None and not (self.is_broker and node.lifecycle.is_fenced)

    @property
    def store(self) -> MemoryKeyValueStore:
        """That of the quorum: votes and metadata."""
        return self._store("quorum")

    def _store(self, name: str) -> MemoryKeyValueStore:
        return self.stores.setdefault(name, MemoryKeyValueStore())

    # -- life -----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the node, if it is down; it is running some virtual milliseconds later."""
        self.keep_down = False
        if self.state != "down":
            return
        self.state = "starting"
        self.starts += 1
        self.last_failure = None
        self.process = self._world.process(self.name, clock=self.clock)
        self._world.timeline.note("start", node=self.name)
        self.process.spawn(self._run(self.process), name="run")

    def crash(self, *, power_loss: bool = False) -> None:
        """End the node at once; with `power_loss`, the disk forgets (perhaps) what was not synced."""
        process = self.process
        if self.state == "down" or process is None:
            return
        self._world.timeline.note("power_loss" if power_loss else "crash", node=self.name, was=self.state)
        process.kill()
        self._went_down(power_loss=power_loss)

    async def stop(self) -> None:
        """Controlled shutdown, then down; a node that does not come to an end is killed."""
        node, process = self.node, self.process
        self.keep_down = True
        if self.state == "starting":
            self.crash()
            self.keep_down = True
            return
        if self.state != "running" or node is None or process is None:
            return
        self.state = "stopping"
        self._world.timeline.note("stop", node=self.name)
        node.end()
        deadline_ms = self._world.now_ms + STOP_TIMEOUT_MS
        while self.process is process and self.state == "stopping":
            if self._world.now_ms >= deadline_ms:
                self.crash()
                return
            await self._world.sleep_ms(10)

    def pause(self) -> None:
        """Let the node stand still."""
        if self.process is not None and self.state != "down" and not self.process.is_paused:
            self._world.timeline.note("pause", node=self.name)
            self.process.pause()

    def resume(self) -> None:
        """Let it go on."""
        if self.process is not None and self.process.is_paused:
            self._world.timeline.note("resume", node=self.name)
            self.process.resume()

    def set_slowness(self, factor: float) -> None:
        """Make the running node slower; a restarted one is at full speed."""
        if self.process is not None:
            self.process.slowness = factor

    def wipe(self) -> None:
        """Replace the disk by an empty one; only while the node is down."""
        if self.state != "down":
            raise ValueError(f"{self.name} is {self.state}; only the disk of a node that is down can be replaced")
        self._world.timeline.note("wipe", node=self.name)
        incarnation = self.disk.incarnation + 1
        self.disk = SimulatedDisk(capacity_bytes=self.disk.capacity_bytes)
        self.disk.incarnation = incarnation
        self.disk.now_ms = self.clock.now_ms
        self.stores.clear()

    def damage_store(self, name: str) -> None:
        """Lose a store's contents, and let it fail to open until its directory is gone; only while the node is down."""
        self._world.timeline.note("store_damaged", node=self.name, store=name)
        self.stores.pop(name, None)
        self.disk.make_dir(f"{DATA_DIRECTORY}/{name}/{_DAMAGED_STORE_MARK}")
        for path in (f"{DATA_DIRECTORY}/{name}", DATA_DIRECTORY):
            self.disk.sync_dir(path)

    def copy_disk(self) -> DiskCopy:
        """Take a snapshot of the machine's disk, whether the node runs or not."""
        return DiskCopy(self.disk.snapshot(), deepcopy(self.stores))

    def restore_disk(self, copy: DiskCopy, *, with_quorum: bool = False) -> None:
        """Put an old copy in place of the disk; only while the node is down, and once for each copy.

        Args:
            with_quorum: also the voter's store. Raft's guarantees then depend on which voters return together.
        """
        if self.state != "down":
            raise ValueError(f"{self.name} is {self.state}; only the disk of a node that is down can be replaced")
        self._world.timeline.note("old_copy", node=self.name, voter=with_quorum)
        copy.disk.replace(self.disk)
        for store in copy.stores.values():
            store.crash()
        self.disk, self.stores = copy.disk, copy.stores if with_quorum else {**copy.stores, "quorum": self.store}
        if self._world.on_old_copy is not None:
            self._world.on_old_copy()

    # -- inside ---------------------------------------------------------------------------------------------------

    async def _run(self, process: Process) -> None:
        node = self._build(process)
        try:
            async with node:
                self.node = node
                self.state = "running"
                self._world.timeline.note("running", node=self.name)
                for observer in self._world.observers:
                    observer.on_node_running(self)
                await node.wait_ended()
                await node.shut_down()
        except Exception as error:  # noqa: BLE001 - whatever ends a node is noted and looked at
            if not process.is_alive:
                return  # It was killed, and this is the unwinding of a dead process.
            self.last_failure = error
            self._world.timeline.note("ended", node=self.name, error=_describe(error))
            if not isinstance(error, LogClusterError) and self._world.on_unexpected is not None:
                self._world.on_unexpected(f"{self.name} ended", error)
        else:
            if process.is_alive:
                self._world.timeline.note("stopped", node=self.name)
        if process.is_alive:
            process.kill()
            self._went_down(power_loss=False)

    def _went_down(self, *, power_loss: bool) -> None:
        for observer in self._world.observers:
            observer.on_node_down(self, power_loss=power_loss)
        self.disk.crash(power_loss=power_loss, rng=self._disk_rng)
        self.disk.descriptors_max = None  # the limit ends with the process
        if power_loss:
            for name, store in self.stores.items():
                # The quorum syncs every write. Where that safeguard is off, the worst case is to show it.
                store.crash(None if name == "quorum" else self._store_rng)
        self.state = "down"
        self.node = None
        if not self.keep_down:
            self._world.driver.spawn(self._restart(self.process), name=f"restart-{self.node_id}")

    async def _restart(self, after: Process | None) -> None:
        await self._world.sleep_ms(self._world.options.restart_delay_ms)
        if self.state == "down" and not self.keep_down and self.process is after:
            self.start()

    def _build(self, process: Process) -> Node:
        def open_store(path: str) -> KeyValueStore:
            if self.disk.exists(f"{path}/{_DAMAGED_STORE_MARK}"):
                raise damage_error(path, "injected damage")
            return StoreHandle(self._store(path.rpartition("/")[2]), self.disk, path)

        open_objects = self._world.open_object_store
        config, segments_max = self._config(), self._world.options.segments_open_max
        self.disk.descriptors_max = segments_max + OTHER_DESCRIPTORS_MAX
        return Node(
            config,
            COMPONENTS,
            clock=self.clock,
            entropy=process.entropy,
            disk=SimulatedDiskExecutor(self._disk_rng, lambda: self.disk_latency_ms, lambda: self.is_disk_hung),
            processor=IdleProcessor(),
            filesystem=self.disk,
            open_files=replace(divide_open_files(config, UNLIMITED), segments_max=segments_max),
            open_store=open_store,
            open_object_store=None if open_objects is None else partial(open_objects, self.node_id),
            network=process.network,
            lane_only=True,
            feature_level_max=self.feature_level_max,
            changes_per_entry_max=self._world.options.changes_per_entry_max,
        )

    def _config(self) -> NodeConfig:
        options = self._world.options
        known = range(options.voters) or {*range(options.brokers - options.late_nodes), self.node_id}
        voters = [f"{node_id}@{options.node_prefix}-{node_id}:{LANE_PORT}" for node_id in sorted(known)]
        tree: dict[str, dict[str, Any]] = {
            "cluster": {"id": options.cluster_id},
            "node": {"id": self.node_id},
            "quorum": {"voters": voters},
            "data": {"dir": DATA_DIRECTORY},
            "security": {"open": True},  # host names are beyond loopback, and most workloads are anonymous
            "scrub": {"enabled": False},  # its task would change what existing seeds do
            "listeners": {"host": self.name, "grpc_port": GRPC_PORT, "lane_port": LANE_PORT, "http_port": HTTP_PORT},
        }
        if not (self.is_voter and self.is_broker):
            tree["node"]["roles"] = ["broker" if self.is_broker else "controller"]
        if options.machines:
            tree["node"]["machine"] = f"machine-{self._world.machine_of(self.node_id)}"
        if options.racks:
            tree["node"]["rack"] = self._world.rack_of(self.node_id)
        if options.serves_kafka:
            tree["listeners"]["kafka_port"] = KAFKA_PORT
        if options.serves_amqp:
            tree["listeners"]["amqp_port"] = AMQP_PORT
        if options.serves_mqtt:
            tree["listeners"]["mqtt_port"] = MQTT_PORT
        if options.serves_sqs:
            tree["listeners"]["sqs_port"] = SQS_PORT
        for key, value in self._world.options.settings.items():
            section, _, name = key.partition(".")
            tree.setdefault(section, {})[name] = value
        return msgspec.convert(tree, NodeConfig)


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"
