"""The replica manager of broker 1, with metadata that moves one partition to it and away from it."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from typing import Any

from logcluster.broker.replication.replica_manager import ReplicaManager, ReplicaSettings
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import (
    Assignment,
    ConfigRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.moves import PartitionMove
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.storage.log_manager import LogManager
from logcluster.testing.simulated_disk import SimulatedDisk
from tests.support.broker.partitions import TOPIC_ID, replicated

KEY = TopicIdPartition(TOPIC_ID, 0)
_BROKER = RegisterBrokerRecord(
    broker_id=1, broker_epoch=1, incarnation_id=b"i", directory_id=b"d", host="h", grpc_port=1, lane_port=2,
    http_port=3, fenced=False,
)  # fmt: skip


class MovingHost:
    """Broker 2 leads the partition, which starts on brokers 2 and 3. `images` is the committed metadata history."""

    def __init__(self, **config: str) -> None:
        self.disk = SimulatedDisk()
        self.executor: Any = InlineDisk()
        self.images = [EMPTY]
        self.manager: Any = None
        self.epoch = 0
        self.commit(
            replace(_BROKER, broker_id=2),
            replace(_BROKER, broker_id=3),
            TopicRecord(name="orders", topic_id=TOPIC_ID),
            *(ConfigRecord(topic="orders", key=key.replace("_", "."), value=value) for key, value in config.items()),
            PartitionRecord(topic_id=TOPIC_ID, partition=0, replicas=(2, 3), in_sync_replicas=(2, 3), leader_id=2),
        )

    def commit(self, *records: Any) -> None:
        image, delta = self.images[-1].apply(list(records), offset=len(self.images), term=1)
        self.images.append(image)
        if self.manager is not None:
            self.manager.on_metadata(image, delta)

    def assign(self, assignment: Assignment, *, epochs: int = 0) -> None:
        before = self.images[-1].partition(*KEY)
        in_sync = assignment.replicas if assignment.move is None else assignment.move.original
        self.commit(
            PartitionChangeRecord(
                topic_id=TOPIC_ID, partition=0, in_sync_replicas=in_sync, eligible_leader_replicas=(),
                last_known_leaders=(), leader_id=2, leader_epoch=before.leader_epoch + epochs,
                partition_epoch=before.partition_epoch + 1, recovering=False, assignment=assignment,
            )
        )  # fmt: skip

    def add(self) -> None:
        self.assign(Assignment((2, 3, 1), PartitionMove(original=(2, 3), target=(2, 1))))

    def complete(self) -> None:
        self.assign(Assignment((2, 1)), epochs=1)

    def remove(self, *, epochs: int = 1) -> None:
        self.assign(Assignment((2, 3)), epochs=epochs)

    async def start(self, *, from_snapshot: bool = False) -> None:
        """Start a process, which replays the metadata and then registers."""
        self.epoch += 1
        logs = LogManager.open(
            self.disk, "/data", cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16,
            on_quarantine=lambda key, error: manager.on_quarantine(key, error),
        )  # fmt: skip
        manager = ReplicaManager(
            ReplicaSettings(broker_id=1, cluster_id="c"),
            log_manager=logs,
            clock=SystemClock(),
            disk=self.executor,
            channels=type("NoChannels", (), {"channel": lambda *_: None})(),
            controller=None,
            broker_epoch=lambda: self.epoch,
            on_failure=lambda _: None,
        )
        await manager.start()
        before = EMPTY
        for image in self.images[-1:] if from_snapshot else self.images[1:]:
            manager.on_metadata(image, image.delta_since(before))
            before = image
        self.manager = manager
        self.commit(replace(_BROKER, broker_epoch=self.epoch))

    async def crash(self, *, power_loss: bool = False) -> None:
        manager, self.manager = self.manager, None
        await manager._scope.close()
        self.disk.crash(power_loss=power_loss, rng=random.Random(self.epoch))

    async def settle(self) -> None:
        for _ in range(30):
            await asyncio.sleep(0)

    def copy(self, count: int) -> None:
        """Receive this many committed records, and write a checkpoint if there are several."""
        partition = self.manager.hosted.by_id[KEY]
        following, log = partition.role, partition.log
        following.append(
            replicated(*[b"v"] * count, base_offset=log.log_end_offset, leader_epoch=following.leader_epoch)
        )
        following.learn_high_watermark(log.log_end_offset)
        log.flush()
        if count > 1:
            self.manager.log_manager.checkpoint()

    @property
    def end_offset(self) -> int | None:
        """The log end offset, or None if the partition is not hosted."""
        partition = self.manager.hosted.by_id.get(KEY)
        return None if partition is None else partition.log.log_end_offset

    @property
    def directories(self) -> list[str]:
        return [name for name in self.disk.list("/data") if name.startswith("orders")]


async def host_with_replica(**config: str) -> MovingHost:
    """A running broker to which the partition has moved, with ten records."""
    host = MovingHost(**config)
    await host.start()
    host.add()
    host.copy(10)
    host.complete()
    return host
