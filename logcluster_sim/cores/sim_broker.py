"""A broker of the replication simulator: a disk, and a process that hosts the production `ReplicaManager`.

Roles, appends, commits, reports, truncations, flushes, streams and ISR changes are production code. This module
simulates the machine around them: the process's lifetime, disk latency and connectivity. The checks inspect the replica
after each callback. Related modules: `process_loop`, `broker_session` (the controller) and `replica_link`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, cast

from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.maintenance import MaintenanceSettings
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica_manager import ReplicaManager, ReplicaSettings
from logcluster.broker.replication.role import Role
from logcluster.core.controller.requests import AlterPartitions, Request, Response
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.replication.leader import LeaderState
from logcluster.model.errors import LogClusterError
from logcluster.model.invariants import InvariantViolation
from logcluster.node.services.controller_service import ControllerServicer
from logcluster.record.batch import validate_batch
from logcluster.record.builder import build_batch
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_manager import LogManager
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb
from logcluster_sim.cores.broker_session import BrokerSession
from logcluster_sim.cores.controller_host import CLUSTER_ID, TOPIC
from logcluster_sim.cores.log_view import LogView
from logcluster_sim.cores.process_loop import ProcessClock, ProcessDisk, ProcessLoop
from logcluster_sim.cores.replica_link import ReplicaChannels

if TYPE_CHECKING:
    from logcluster_sim.cores.replication_world import ReplicationWorld

LOG_DIRECTORY: Final = "/log"
LOG_CONFIG: Final = LogConfig(segment_batches_max=7)
"""A segment begins after so few batches, and with it a producer snapshot."""
MAINTENANCE: Final = MaintenanceSettings(in_sync_check_interval_ms=60, checkpoint_interval_ms=200)
PRODUCE_TIMEOUT_MS: Final = 1_000
BATCH_SIZE_BYTES_MAX: Final = 1 << 20

Produced = Callable[[int | LogClusterError], None]
"""Told the base offset of a committed batch, or why not."""


class SimBroker:
    """A broker id and its disk. `start` creates its process and `crash` kills it."""

    manager: ReplicaManager
    process: ProcessLoop
    session: BrokerSession

    def __init__(self, world: ReplicationWorld, broker_id: int) -> None:
        self.world = world
        self.broker_id = broker_id
        self.incarnation = 0
        self.disk = SimulatedDisk()
        self.log = LogView()
        self._disk_generation = 0
        self._stopped: Callable[[], None] | None = None
        self.is_stopping = False
        self.image: MetadataImage = EMPTY
        self.high_watermark = 0
        self._role: Role[int | None] = Role(None, None)
        self._partition: Partition | None = None
        self._seen: tuple[object, ...] = ()
        self.process = self._new_process()
        self.process.kill()

    # -- the process ---------------------------------------------------------------------------------------------

    @property
    def is_alive(self) -> bool:
        return self.process.is_alive

    @property
    def broker_epoch(self) -> int | None:
        """Of the registration of the process that runs now."""
        return self.session.broker_epoch if self.is_alive else None

    @property
    def directory_id(self) -> bytes:
        """Of the disk it has now."""
        return b"disk-%d-%d" % (self.broker_id, self._disk_generation)

    def start(self) -> None:
        """Begin a process: open the logs and register."""
        if self.is_alive:
            return
        world = self.world
        self.incarnation += 1
        self.is_stopping, self._stopped = False, None
        self.image = EMPTY
        self._role, self._partition, self._seen = Role(None, None), None, ()
        self.process = process = self._new_process()
        clock = ProcessClock(world, process)
        log_manager = LogManager.open(
            self.disk,
            LOG_DIRECTORY,
            cluster_id=CLUSTER_ID,
            node_id=self.broker_id,
            new_directory_id=lambda: self.directory_id,
            config_for=lambda _: LOG_CONFIG,
        )
        self.log = LogView(next(log_manager.logs(), None))
        self.session = BrokerSession(self, previous_broker_epoch=log_manager.previous_broker_epoch)
        self.manager = ReplicaManager(
            ReplicaSettings(
                broker_id=self.broker_id,
                cluster_id=CLUSTER_ID,
                replica_lag_time_ms_max=world.options.lag_time_ms_max,
                flush_workers_max=1,
                maintenance=MAINTENANCE,
            ),
            log_manager=log_manager,
            clock=clock,
            disk=ProcessDisk(process, world.disk_delay_ms),
            channels=ReplicaChannels(self),
            controller=_Controller(self),
            broker_epoch=lambda: self.session.broker_epoch,
            on_failure=self._failed,
            on_fault=lambda _, error: self._failed(error),
        )
        process.enter(process.create_task, self._run())

    def _new_process(self) -> ProcessLoop:
        # Abstract is what a broker does not use: sockets, signals, threads.
        process = ProcessLoop(self.world, after_callback=self._look, on_error=self._failed)  # type: ignore[abstract]
        self.world.processes.append(process)
        return process

    async def _run(self) -> None:
        await self.manager.start()
        self.session.begin()

    def _failed(self, error: BaseException) -> None:
        """The process met an error that nobody handles: it ends, and a supervisor starts another."""
        self.world.book.find("core-invariant", f"broker {self.broker_id}: {error!r}")
        self.crash(power_loss=False)
        self.world.at(50, self.start)

    def crash(self, *, power_loss: bool) -> None:
        """The process dies; with the power goes what was not flushed."""
        if not self.is_alive:
            return
        world, broker_epoch = self.world, self.broker_epoch
        self.process.kill()
        self.incarnation += 1
        self.disk.crash(power_loss=power_loss, rng=world.rng)
        if power_loss and self.log.lose_power():
            world.book.probe("core.replication.power_loss_lost_records")
        for link in [link for link in world.links if self in link.brokers]:
            link.break_off()
        if broker_epoch is not None and world.chance(0.5):
            world.at(world.below(10), world.tell_dropped, self.broker_id, broker_epoch)

    def lose_disk(self) -> None:
        """While down: the next start finds an empty disk with another id."""
        self._disk_generation += 1
        self.disk = SimulatedDisk()
        self.log = LogView()
        self.high_watermark = 0

    def stop_cleanly(self, stopped: Callable[[], None]) -> None:
        """Ask the controller to be let go; then close the logs, and end."""
        self.is_stopping = True
        self._stopped = stopped

    def finish_stop(self) -> None:
        """The controller lets this broker go."""
        stopped, self._stopped = self._stopped, None
        if stopped is not None:
            self.process.create_task(self._stop(stopped), name="stop")

    async def _stop(self, stopped: Callable[[], None]) -> None:
        await self.manager.close(clean=True)
        self.crash(power_loss=False)
        self.world.book.probe("core.replication.clean_stop")
        stopped()

    def deliver(self, incarnation: int, action: Callable[..., None], *arguments: Any) -> None:
        """Run something in this process, unless it is another by now; later, if it is paused."""
        if incarnation == self.incarnation:
            self.process.enter(action, *arguments)

    def later(self, delay_ms: int, action: Callable[..., None], *arguments: Any) -> None:
        """Run something in this process after a delay."""
        self.world.at(delay_ms, self.deliver, self.incarnation, action, *arguments)

    def on_image(self, image: MetadataImage) -> None:
        """Take over a committed image; an older one says nothing."""
        if self.session.has_begun and image.offset > self.image.offset:
            before, self.image = self.image, image
            self.manager.on_metadata(image, image.delta_since(before))

    # -- requests of clients and operators -----------------------------------------------------------------------

    def produce(
        self, producer_id: int, base_sequence: int, count: int, value: int, leader_epoch: int, answer: Produced
    ) -> None:
        """Append one client batch; `answer` hears of its commit."""
        batch = build_batch(
            [(value, None, b"", ())] * count,
            producer_id=producer_id,
            producer_epoch=min(producer_id, 0),
            base_sequence=base_sequence,
        )
        header = validate_batch(batch, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        try:
            leadership = self.manager.partition(TOPIC, 0).require_leader(leader_epoch)
            base_offset, next_offset, _, _ = leadership.append(batch, header, acks_all=True)
        except LogClusterError as error:
            answer(error)
            return

        def notify(error: LogClusterError | None) -> None:
            answer(base_offset if error is None else error)

        if not leadership.when_committed(next_offset, self.world.now_ms + PRODUCE_TIMEOUT_MS, notify):
            answer(base_offset)

    def delete_records(self) -> None:
        """An operator hides what is committed so far, or a part of it."""
        log = self.log
        if self.leader is None or self.high_watermark <= log.log_start_offset:
            return
        offset = log.log_start_offset + self.world.below(self.high_watermark - log.log_start_offset)
        batch = log.batch_at(offset)
        if batch is not None and batch.base_offset < offset:
            self.world.book.probe("core.replication.start_inside_batch")
        self.world.checks.on_deleted(self.manager.delete_records(TOPIC, 0, offset))

    # -- what the checks see -------------------------------------------------------------------------------------

    @property
    def partition(self) -> Partition | None:
        """The hosted replica; None before there is one, and while the process is down."""
        return self._partition if self.is_alive else None

    @property
    def leader(self) -> LeaderState | None:
        """What it knows as the leader."""
        partition = self.partition
        return None if partition is None else partition.leader

    def _notice_move(self) -> None:
        """Start a new view of the log if a move has removed the replica or added it again."""
        partition = next(iter(self.manager.partitions), None)
        is_closed = partition is None and self.is_stopping
        if partition is not self._partition and not is_closed:
            self._partition, self.log = partition, LogView(None if partition is None else partition.log)
            self.high_watermark = min(self.high_watermark, self.log.log_end_offset)

    def _look(self) -> None:
        """Something ran in the process: tell the checks what has become of the replica."""
        if self.world.options.move_interval_ms:
            self._notice_move()
        elif self._partition is None:
            self._partition = next(iter(self.manager.partitions), None)
        partition = self._partition
        if partition is None:
            return
        replica, role = partition.replica, partition.role
        log, high_watermark = replica.log, replica.high_watermark
        state = (role, log.log_start_offset, log.flushed_offset, log.log_end_offset, high_watermark)
        if state == self._seen:
            return
        self._seen = state
        checks = self.world.checks
        cut = self.log.look(log)
        if cut:
            checks.on_truncated(self, cut)
        if role is not self._role:
            self._role = role
            if isinstance(role, Leadership):
                checks.on_new_leader(self, role.state)
        before, self.high_watermark = self.high_watermark, high_watermark
        if before < high_watermark:
            if isinstance(role, Leadership):
                checks.on_exposed(self, role.state, before)
            elif role.leader_epoch is not None:
                checks.on_follower_learned(self, role.leader_epoch, before)
        try:
            self.world.after_step(self, partition)
        except InvariantViolation as violation:
            self._failed(violation)


class _Controller:
    """Connects `IsrUpdates` to the controller, through the production translation and the simulated network."""

    def __init__(self, broker: SimBroker) -> None:
        self._broker = broker
        self._servicer = ControllerServicer(cast(ControllerDriver, self))

    async def alter_partitions(self, request: pb.AlterPartitionsRequest) -> pb.AlterPartitionsResponse:
        """Send ISR changes to the controller; implements `IsrController`."""
        return await self._servicer.AlterPartitions(request, cast(Any, None))

    async def submit(self, request: Request) -> Response:
        """Submit a request to the controller, as `ControllerDriver` does."""
        broker = self._broker
        answer = broker.process.create_future()
        if isinstance(request, AlterPartitions) and broker.leader is not None:
            for member in request.partitions[0].new_in_sync_replicas:
                if member.broker_id not in broker.leader.in_sync_replicas:
                    broker.world.on_expand(broker.world.brokers[member.broker_id])

        def answered(response: Response | LogClusterError) -> None:
            if answer.done():
                return  # the broker stops, and nobody waits
            if isinstance(response, LogClusterError):
                answer.set_exception(response)
            else:
                answer.set_result(response)

        broker.world.call_controller(broker, request, answered)
        return cast(Response, await answer)
