"""The scrub of a broker: when it repairs, its rate, its settings and its progress. See also the `rot-` scenarios."""

from __future__ import annotations

import pytest

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.scrub_repair import RepairObstacle, isr_obstacle, peer_obstacle
from logcluster.model.ids import TopicId
from logcluster.node.components.scrub import Scrub
from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.world import World, WorldOptions

RATE = 65_536


def partition(replicas, in_sync) -> PartitionRegistration:
    return PartitionRegistration(TopicId(bytes(16)), 0, replicas, in_sync, (), (), in_sync[0], 0, 0, False)


@pytest.mark.parametrize(
    ("replicas", "in_sync", "min_in_sync", "obstacle"),
    [
        ((1,), (1,), 2, RepairObstacle.ONLY_COPY),
        ((1, 2, 3), (1,), 1, RepairObstacle.ONLY_COPY),
        ((1, 2, 3), (1, 2), 2, RepairObstacle.TOO_FEW_IN_SYNC),
        ((1, 2, 3), (2, 3), 2, None),
        ((1, 2, 3), (1, 2, 3), 2, None),
    ],
)
def test_a_repair_never_stops_writes(replicas, in_sync, min_in_sync, obstacle) -> None:
    assert isr_obstacle(partition(replicas, in_sync), 1, min_in_sync=min_in_sync) is obstacle


@pytest.mark.parametrize(
    ("broker_id", "intact", "obstacle"),
    [
        (1, {}, RepairObstacle.NO_INTACT_COPY),
        (1, {2: False, 3: False}, RepairObstacle.NO_INTACT_COPY),
        (1, {4: True}, RepairObstacle.NO_INTACT_COPY),
        (1, {2: True, 3: None}, RepairObstacle.VERIFYING),
        (1, {2: True, 3: False}, RepairObstacle.NOT_FIRST),
        (3, {1: False, 2: True}, None),
        (1, {2: False, 3: True}, None),
        (2, {1: False, 3: True}, RepairObstacle.NOT_FIRST),
    ],
)
def test_a_repair_needs_a_verified_in_sync_replica(broker_id, intact, obstacle) -> None:
    assert peer_obstacle(partition((1, 2, 3, 4), (3, 1, 2)), broker_id, intact) is obstacle


class Broker:
    """A cluster of one, with 1 MB of records in small segments."""

    def __init__(self, **settings) -> None:
        settings = {"data.segment_bytes_max": 110_000, "scrub.bytes_per_second_max": RATE, **settings}
        self.world = World(1, WorldOptions(brokers=1, settings=settings))
        self.machine = self.world.nodes[0]

    @property
    def scrub(self) -> Scrub:
        return self.machine.node.components.require(Scrub)

    async def fill(self) -> None:
        await self.world.start()
        async with self.world.connect(self.world.driver) as client:
            await client.admin.create_topic("orders", partitions=1)
            async with client.producer(compression="none") as producer:
                for _ in range(10):
                    await producer.send("orders", bytes(100_000))

    async def configure(self, **values: str) -> None:
        async with self.world.connect(self.world.driver) as client:
            await client.admin.alter_settings(set={f"scrub.{name}": value for name, value in values.items()})

    async def restart(self) -> None:
        self.machine.crash()
        await self.until(lambda: self.machine.is_active)

    async def until(self, condition) -> None:
        await self.world.wait(condition, timeout_ms=100_000, what="the scrub gets there", poll_ms=100)


def test_a_pass_is_throttled_and_continues_after_a_restart() -> None:
    broker = Broker(**{"scrub.interval_ms": 1_000})

    async def script() -> None:
        await broker.fill()
        await broker.world.sleep_ms(2_000)
        assert broker.scrub.reader.read_bytes == 0
        await broker.configure(enabled="true")
        await broker.world.sleep_ms(13_000)
        assert 8 * RATE < broker.scrub.reader.read_bytes < 15 * RATE
        await broker.restart()
        await broker.until(lambda: broker.scrub.passes.progress.completed_ms)
        assert 0 < broker.scrub.reader.read_bytes < 600_000

        await broker.configure(enabled="false")
        await broker.world.sleep_ms(3_000)
        read_bytes = broker.scrub.reader.read_bytes
        await broker.world.sleep_ms(5_000)
        assert broker.scrub.reader.read_bytes == read_bytes

    broker.world.run(script)


def test_the_only_replica_stays_in_service_and_its_damage_is_remembered() -> None:
    broker = Broker(**{"scrub.bytes_per_second_max": 100 * RATE, "scrub.interval_ms": 1_000})

    async def script() -> None:
        await broker.fill()
        await broker.world.sleep_ms(6_000)  # for a checkpoint, so that a restart does not read the damaged segment
        broker.machine.disk.flip_bit(DiskMap(broker.machine.disk).segment_paths()[2], 8_000)
        await broker.configure(enabled="true")
        await broker.until(lambda: broker.scrub.repairs.damaged)
        await broker.configure(interval_ms="1000000")
        await broker.world.sleep_ms(5_000)
        await broker.restart()
        await broker.until(lambda: broker.scrub.repairs.damaged)
        async with broker.world.connect(broker.world.driver) as client:
            async with client.producer() as producer:
                assert (await producer.send("orders", b"more")).offset == 10
            await client.admin.alter_topic("orders", {"retention.bytes": "1"})
        await broker.machine.node.replicas._maintenance.apply_retention(0)
        await broker.until(lambda: not broker.scrub.repairs.damaged)
        assert broker.scrub.repairs.repaired_count == 0

    broker.world.run(script)
