"""A replaced log is kept while there is room, and deleted only if verified replicas make it redundant."""

from __future__ import annotations

import pytest

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.scrub_repair import CopyObstacle, copy_obstacle
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import CorruptLog
from logcluster.model.ids import TopicId
from logcluster.model.rebuilds import EPOCHS_PER_REBUILD
from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.world import World, WorldOptions

RECORD_COUNT = 10
RECORD_BYTES = 100_000


def partition(*, replicas=(1, 2, 3), in_sync=(2, 3), leader_id=2, epoch=5, unclean_epoch=0) -> PartitionRegistration:
    return PartitionRegistration(
        TopicId(bytes(16)), 0, replicas, in_sync, (), (), leader_id, epoch, 0, False, None, unclean_epoch
    )


@pytest.mark.parametrize(
    ("registration", "intact", "obstacle"),
    [
        (partition(), {2: True, 3: True}, None),
        (partition(in_sync=(1, 2)), {1: True, 2: True}, None),
        (partition(replicas=(1, 2), in_sync=(2,)), {2: True}, None),
        (partition(unclean_epoch=4), {2: True, 3: True}, None),
        (partition(), {2: True, 3: None}, CopyObstacle.VERIFYING),
        (partition(), {2: True, 3: False}, CopyObstacle.TOO_FEW_INTACT),
        (partition(), {2: True}, CopyObstacle.TOO_FEW_INTACT),
        (partition(in_sync=(2,)), {2: True, 3: True}, CopyObstacle.TOO_FEW_INTACT),
        (partition(replicas=(1,), in_sync=(), leader_id=None), {}, CopyObstacle.TOO_FEW_INTACT),
        (partition(unclean_epoch=5), {2: True, 3: True}, CopyObstacle.OTHER_HISTORY),
        (partition(epoch=EPOCHS_PER_REBUILD), {2: True, 3: True}, CopyObstacle.OTHER_HISTORY),
    ],
)
def test_a_copy_is_redundant_only_beside_verified_replicas_of_its_history(registration, intact, obstacle) -> None:
    assert copy_obstacle(registration, intact, copy_epoch=4, min_in_sync=1) is obstacle


class Cluster:
    """Three brokers. The log of one follower takes more than half of its disk, unless `has_room`."""

    def __init__(self) -> None:
        settings = {"data.segment_bytes_max": 110_000, "data.reserve_bytes": 200_000}
        self.world = World(1, WorldOptions(brokers=3, settings=settings))

    async def fill(self, *, has_room: bool = False) -> None:
        await self.world.start()
        async with self.world.connect(self.world.driver) as client:
            await client.admin.create_topic("orders", partitions=1)
            async with client.producer(compression="none") as producer:
                for _ in range(RECORD_COUNT):
                    await producer.send("orders", bytes(RECORD_BYTES))
        await self.world.sleep_ms(6_000)
        self.victim, self.follower, self.leader = sorted(
            self.world.nodes.values(), key=lambda machine: self.partition(machine).leadership is not None
        )
        if not has_room:
            self.victim.disk.capacity_bytes = self.victim.disk.used_bytes() + 3 * RECORD_BYTES

    def partition(self, machine):
        return machine.node.replicas.hosted.partition("orders", 0)

    def damage(self) -> None:
        self.partition(self.victim).log.fail(CorruptLog("found by a read"))

    def copies(self) -> list[str]:
        return [name for name in self.victim.disk.list(self.victim.node.logs.directory) if ".quarantined-" in name]

    def is_in_sync(self) -> bool:
        return self.victim.node_id in self.partition(self.leader).leadership.state.in_sync_replicas

    async def until(self, condition, what: str) -> None:
        await self.world.wait(condition, timeout_ms=60_000, what=what, poll_ms=20)

    async def heal(self) -> None:
        await self.until(lambda: not self.copies() and self.is_in_sync(), "the replica is back without the copy")
        assert self.partition(self.victim).log.log_end_offset == RECORD_COUNT


def test_a_copy_that_leaves_no_room_for_the_new_log_is_deleted() -> None:
    cluster = Cluster()

    async def script() -> None:
        await cluster.fill()
        cluster.damage()
        await cluster.until(cluster.copies, "the log is replaced")
        await cluster.heal()

    cluster.world.run(script)


def test_a_copy_is_kept_while_there_is_room_and_goes_with_its_topic_when_there_is_none() -> None:
    cluster = Cluster()

    async def script() -> None:
        await cluster.fill(has_room=True)
        cluster.damage()
        await cluster.world.sleep_ms(10_000)
        assert cluster.copies() and cluster.is_in_sync()
        async with cluster.world.connect(cluster.world.driver) as client:
            await client.admin.delete_topic("orders")
        cluster.victim.crash()
        await cluster.until(lambda: cluster.victim.is_active, "the broker is back")
        await cluster.world.sleep_ms(5_000)
        cluster.victim.disk.capacity_bytes = cluster.victim.disk.used_bytes() + 3 * RECORD_BYTES
        await cluster.until(lambda: not cluster.copies(), "the copy is deleted")

    cluster.world.run(script)


def test_a_copy_is_kept_on_a_full_disk_while_another_replica_has_unnoticed_damage() -> None:
    cluster = Cluster()

    async def script() -> None:
        await cluster.fill()
        disk = cluster.follower.disk
        path = [path for path in DiskMap(disk).segment_paths() if "orders" in path][2]
        disk.flip_bit(path, 8_000)
        cluster.damage()
        await cluster.world.sleep_ms(15_000)
        assert cluster.copies()
        assert cluster.victim.node.logs.space.room is not DiskSpaceLevel.PLENTY

    cluster.world.run(script)
