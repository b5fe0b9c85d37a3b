"""Queue scenarios in which a stale worker or leader acts on a record that it no longer holds (P7)."""

from __future__ import annotations

from typing import Final, Literal

from logcluster.client.client import Client
from logcluster.client.connections import call
from logcluster.client.queue.delivery import Delivery
from logcluster.client.queue.queue import Queue
from logcluster.model.internal_topics import QUEUE_TOPIC
from logcluster.node.components.queues import Queues
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.recording.queueing import JobRecorder
from logcluster_sim.scenarios.actors import Actor
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions

GROUP: Final = "packers"
ONE_KEEPER: Final = StageOptions(settings={"queues.partitions": 1, "queues.replication_factor": 1})
LOCK_MS: Final = 300
TAKE_TIMEOUT_MS: Final = 10_000


class QueueWorker(Actor):
    """A scripted worker that takes records from a queue one at a time."""

    def __init__(self, stage: Stage, name: str, topic: str, ordered: Literal["key"] | None = None) -> None:
        super().__init__(stage.world, stage.ledger, name)
        self._topic = topic
        self._ordered = ordered
        self._job_recorder = JobRecorder(self.voice, GROUP, is_ordered=ordered is not None)
        self._queue: Queue | None = None
        self._queue_client: Client | None = None

    async def _use(self, client: Client) -> None:
        async with client.queue(self._topic, group=GROUP, ordered=self._ordered, prefetch=1) as queue:
            self._queue, self._queue_client = queue, client
            await self._stay()

    @property
    def has_next(self) -> bool:
        """Whether it has been sent the record after the one it took, so that it asks for no more."""
        worker = None if self._queue is None else self._queue._worker
        return worker is not None and bool(worker.inbox.ready)

    async def take(self) -> Delivery:
        """The next record.

        Raises:
            OffScript: none came.
        """
        return await self.process.spawn(self._take(), name="take")

    async def _take(self) -> Delivery:
        assert self._queue is not None, "open() must be called first"
        deliveries = await self._queue.read(1, timeout_ms=TAKE_TIMEOUT_MS)
        if not deliveries:
            raise OffScript(f"{self.name} received no record")
        self._job_recorder.delivered(self._queue.session_id, deliveries)
        return deliveries[0]

    async def settle(
        self, delivery: Delivery, outcome: str, *, delay_ms: int | None = None, blocked_ms: int = 0
    ) -> bool:
        """Say how a delivery ended; whether that was done.

        Args:
            blocked_ms: so long the worker does nothing else before, and renews no lock.
        """
        return await self.process.spawn(self._settle(delivery, outcome, delay_ms, blocked_ms), name="settle")

    async def _settle(self, delivery: Delivery, outcome: str, delay_ms: int | None, blocked_ms: int) -> bool:
        assert self._queue is not None, "open() must be called first"
        if blocked_ms:
            await self.process.block(blocked_ms)
        return await self._job_recorder.settle(self._queue.session_id, delivery, outcome, delay_ms=delay_ms)

    async def accept_directly(self, delivery: Delivery, *, leader_id: int) -> None:
        """Send an accept even if the delivery was already settled, as clients of release 0.2.0 do."""
        await self.process.spawn(self._accept_directly(delivery, leader_id), name="accept")

    async def _accept_directly(self, delivery: Delivery, leader_id: int) -> None:
        assert self._queue is not None and self._queue_client is not None, "open() must be called first"
        operation = self._job_recorder.begin_settlement(self._queue.session_id, [delivery], "accept")
        request = pb.SettleRecordsRequest(group=GROUP, session_id=self._queue.session_id)
        request.partitions.add(topic=delivery.topic, partition=delivery.partition).settlements.add(
            offsets=[delivery.offset], delivery_count=delivery.delivery_count, kind=pb.SETTLEMENT_KIND_ACCEPT
        )
        stub = self._queue_client._open().connections.stubs(leader_id).queues
        [result] = (await call(stub.SettleRecords, request, timeout_ms=2_000)).partitions
        if result.refused or result.HasField("error"):
            self.voice.failed(operation, error_from_detail(result.refused[0].error if result.refused else result.error))
        else:
            self.voice.ok(operation, operation.value, leader_epoch=result.leader_epoch)


async def _configure(stage: Stage, **config: object) -> None:
    """Give the group settings, which have `_` where the real ones have `.`."""
    settings = {key.replace("_", "."): str(value) for key, value in config.items()}

    async def alter(client: Client) -> None:
        await client.admin.alter_group_config(GROUP, settings)

    await stage.ask(alter)


async def _overtaken_while_it_waits(stage: Stage) -> None:
    await stage.create_topic("orders", stage.others())
    writer = await stage.writer()
    await stage.acked([writer.send("orders", key=b"customer") for _ in range(2)])
    worker = QueueWorker(stage, "worker", "orders", ordered="key")
    await worker.open()
    await worker.settle(await worker.take(), "release", delay_ms=500)
    for _ in range(2):
        await worker.settle(await worker.take(), "accept")


async def _released_by_a_former_holder(stage: Stage) -> None:
    await stage.create_topic("orders", stage.others())
    await _configure(stage, queue_record_lock_duration_ms=LOCK_MS)
    writer = await stage.writer()
    await stage.send(writer, "orders", 2)
    sleeper = QueueWorker(stage, "sleeper", "orders")
    await sleeper.open()
    delivery = await sleeper.take()
    await stage.wait_until(lambda: sleeper.has_next, "the stalled worker has no pending request")
    late = stage.world.driver.spawn(sleeper.settle(delivery, "release", blocked_ms=5 * LOCK_MS), name="late")
    worker = QueueWorker(stage, "worker", "orders")
    await worker.open()
    again = await worker.take()
    await late
    sleeper.kill()
    # Without the safeguard the release has ended this delivery, so only the next one can be accepted.
    while not await worker.settle(again, "accept") or again.offset != delivery.offset:
        again = await worker.take()


async def _accepted_after_its_release(stage: Stage) -> None:
    leader, successor = stage.others()[:2]
    await stage.create_topic("orders", [leader, successor])
    writer = await stage.writer()
    await stage.send(writer, "orders")
    worker = QueueWorker(stage, "worker", "orders")
    await worker.open()
    delivery = await worker.take()
    await worker.settle(delivery, "release", delay_ms=TAKE_TIMEOUT_MS // 2)
    await _lead(stage, successor, instead_of=leader)
    await stage.sleep(500)
    await worker.accept_directly(delivery, leader_id=successor)


async def _orders_apart_from_their_state(stage: Stage, ordered: Literal["key"] | None = None) -> tuple[int, int, int]:
    """Create the topic. Returns the coordinator of the queue state, the leader and its follower."""
    await stage.create_topic("errands", stage.others())
    await QueueWorker(stage, "first", "errands", ordered).open()
    await stage.wait_until(
        lambda: stage.image.topic_by_name(QUEUE_TOPIC) is not None, "the queue state has a coordinator"
    )
    keeper = stage.leader_of(QUEUE_TOPIC)
    assert keeper is not None
    leader = stage.others(keeper, stage.controller())[0]  # What a controller says must reach the keeper.
    successor = stage.others(keeper, leader)[0]
    await stage.create_topic("orders", [leader, successor])
    return keeper, leader, successor


async def _written_by_a_former_leader(stage: Stage) -> None:
    keeper, leader, successor = await _orders_apart_from_their_state(stage)
    writer = await stage.writer()
    await stage.send(writer, "orders", 2)
    worker = QueueWorker(stage, "worker", "orders")
    await worker.open()
    delivery = await worker.take()
    stage.hold(leader, keeper)
    accepted = stage.world.driver.spawn(worker.settle(delivery, "accept"), name="accept")
    await stage.wait_until(lambda: _is_writing_end(stage, leader, delivery.offset), "the write is in flight")
    await _lead(stage, successor, instead_of=leader)
    await accepted
    await worker.settle(await worker.take(), "accept")
    stage.release(leader, keeper)
    await stage.sleep(100)
    await _lead(stage, leader, instead_of=successor)
    await stage.send(writer, "orders")
    await worker.settle(await worker.take(), "accept")


def _is_writing_end(stage: Stage, node: int, offset: int) -> bool:
    """Whether a leader has begun to write that a record is finished."""
    running = stage.machine(node).node
    component = None if running is None else running.components.find(Queues)
    group = None if component is None else component.host.awake(GROUP)
    queues = () if group is None else group.queues.values()
    return any(queue.core is not None and offset in queue.core._backlog._finished_in_write for queue in queues)


async def _lead(stage: Stage, leader: int, *, instead_of: int) -> None:
    """Let another replica lead the orders."""

    async def move(client: Client) -> None:
        await client.admin.drain_broker(leader, drain=False)
        await client.admin.drain_broker(instead_of)

    await stage.ask(move)
    await stage.wait_until(lambda: stage.leader_of("orders") == leader, "another node is the leader")


async def _next_of_key_before_the_write(stage: Stage) -> None:
    keeper, leader, _ = await _orders_apart_from_their_state(stage, "key")
    writer = await stage.writer()
    await stage.acked([writer.send("orders", key=b"customer") for _ in range(2)])
    worker = QueueWorker(stage, "worker", "orders", ordered="key")
    await worker.open()
    delivery = await worker.take()
    stage.hold(leader, keeper)
    stage.world.driver.spawn(worker.settle(delivery, "accept"), name="accept")
    await stage.sleep(200)
    if worker.has_next:
        await worker.take()
    worker.kill()
    stage.power_off(leader)
    stage.release(leader, keeper)
    await stage.running(leader)
    worker = QueueWorker(stage, "successor", "orders", ordered="key")
    await worker.open()
    await worker.settle(await worker.take(), "accept")


SCENARIOS: Final = (
    Scenario(
        name="overtaken-by-its-keys-next-record",
        title="A failed record awaits redelivery, and the next record with the same key is delivered",
        source="Pulsar's Key_Shared subscriptions: redelivered messages out of order",
        safeguard="a failed record that awaits redelivery blocks later records with the same key",
        ablation="queue-key-held-by-failed",
        expected=frozenset({"key-order"}),
        play=_overtaken_while_it_waits,
        options=ONE_KEEPER,
    ),
    Scenario(
        name="released-by-a-former-holder",
        title="A stalled worker releases a record that another worker now holds",
        source="KIP-932: acknowledgements from a member that does not hold the record are rejected",
        safeguard="only the worker that holds a record can release or reject it",
        ablation="queue-lock-of-session",
        expected=frozenset({"non-holder-settled"}),
        play=_released_by_a_former_holder,
        options=ONE_KEEPER,
    ),
    Scenario(
        name="accepted-after-its-release",
        title="A worker releases a record, and its automatic accept reaches the next leader",
        source="clients of release 0.2.0: an accept follows every handler that returns",
        safeguard="the first outcome of a delivery is stored, and a later accept is rejected",
        ablation="queue-first-outcome",
        expected=frozenset({"ended-twice"}),
        play=_accepted_after_its_release,
        options=StageOptions(settings={"queues.partitions": 1}),
    ),
    Scenario(
        name="queue-written-by-a-former-leader",
        title="A former leader's write of queue state arrives late and overwrites its successor's state",
        source="KIP-932: the state epoch of a share-partition",
        safeguard="after a leader has loaded a queue's state, earlier leaders can no longer write it",
        ablation="queue-fencing",
        expected=frozenset({"acked-redelivered", "queue-went-back"}),
        play=_written_by_a_former_leader,
        options=ONE_KEEPER,
    ),
    Scenario(
        name="next-of-key-before-the-write",
        title="A leader delivers a key's next record before the last outcome is stored, and fails",
        source="a leader that can reach its workers but not the coordinator",
        safeguard=ABLATIONS["queue-way-when-kept"].safeguard,
        ablation="queue-way-when-kept",
        expected=frozenset({"key-order"}),
        play=_next_of_key_before_the_write,
        options=ONE_KEEPER,
    ),
)
