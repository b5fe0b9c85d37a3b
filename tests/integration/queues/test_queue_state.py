"""The state of queues on whole nodes in virtual time, as leaders of partitions read and write it."""

from __future__ import annotations

from typing import Any

import pytest
from support.cluster.group_scene import Scene, play

from logcluster.broker.coordinators.queues.state_client import QueueStates
from logcluster.core.coordinators.queues.queue_state import name_of
from logcluster.model.errors import CoordinatorNotAvailable, FencedQueueState, NonEmptyGroup
from logcluster.model.finished_offsets import FinishedOffsets
from logcluster.model.ids import TopicId
from logcluster.model.queues import (
    QueuePartitionKey,
    QueueProgress,
    QueueRecordState,
    QueueStateChange,
)
from logcluster.node.components.queues import Queues

SETTINGS = {"queues__partitions": 3}
TIMEOUT_MS = 20_000


def change(start_offset: int, *records: QueueRecordState, removed: tuple[int, ...] = (), **progress: Any) -> Any:
    return QueueStateChange(
        progress=QueueProgress(start_offset=start_offset, **progress), records=records, removed_offsets=removed
    )


class Brokers:
    """All nodes that run."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.topic_id: TopicId = self.running()[0].loader.image.topic_ids["orders"]

    def running(self) -> list[Any]:
        return [machine.node for machine in self.scene.world.nodes.values() if machine.node is not None]

    def states(self) -> list[QueueStates]:
        return [node.components.require(Queues).states for node in self.running()]

    def queue(self, partition: int = 0, group: str = "workers") -> QueuePartitionKey:
        return QueuePartitionKey(group, self.topic_id, partition)

    def leader_epoch(self, partition: int = 0) -> int:
        registration = self.running()[0].loader.image.partition(self.topic_id, partition)
        return int(registration.leader_epoch)

    def keeper(self, queue: QueuePartitionKey) -> Any:
        """The machine that keeps the state of a queue."""
        node = self.running()[0]
        place = node.components.require(Queues).states._topic.coordinator_of(name_of(queue))
        return self.scene.world.nodes[place.broker_id]

    def are_ready(self) -> bool:
        """Whether every shard is led, and loaded."""
        states = [shard.state for node in self.running() for shard in node.components.require(Queues).runtime.shards]
        return states.count("active") == SETTINGS["queues__partitions"]

    async def listed(self) -> dict[tuple[str, str], list[int]]:
        """Partitions of every queue, by group and topic, as all brokers together say it."""
        found: dict[tuple[str, str], list[int]] = {}
        for node in self.running():
            queues, coverage = await node.components.require(Queues).local_states.list_queues()
            assert not coverage.loading
            for queue in queues:
                assert queue.topic_id == self.topic_id
                found.setdefault((queue.group, queue.topic), []).extend(queue.partitions)
        return {key: sorted(partitions) for key, partitions in found.items()}

    async def delete(self, group: str, topic_ids: list[TopicId] | None = None) -> int:
        """Returns in how many partitions there was something."""
        return sum(
            [
                (await node.components.require(Queues).local_states.delete(group, topic_ids, timeout_ms=2_000))[0]
                for node in self.running()
            ]
        )


def test_every_broker_reads_what_any_has_written() -> None:
    async def work(scene: Scene) -> None:
        brokers = Brokers(scene)
        queue, other = brokers.queue(), brokers.queue(group="others")
        assert await brokers.states()[0].groups_of(queue.topic_id, 0, timeout_ms=TIMEOUT_MS) == []
        finished = FinishedOffsets.of_ranges(1, [(9, 11)])
        for epoch, states in enumerate(brokers.states(), 1):
            stored = await states.read(queue, epoch, timeout_ms=TIMEOUT_MS)
            if epoch > 1:
                assert stored.progress == QueueProgress(start_offset=epoch - 1, finished=finished)
                assert stored.records == (QueueRecordState(offset=epoch - 1, failure_count=1),)
            record = QueueRecordState(offset=epoch, failure_count=1)
            for _ in range(2):  # the first answer may have been lost
                await states.write(
                    queue,
                    epoch,
                    stored.version + 1,
                    change(epoch, record, removed=(epoch - 1,), finished=finished),
                    timeout_ms=TIMEOUT_MS,
                )
        with pytest.raises(FencedQueueState):
            await brokers.states()[0].write(queue, 1, stored.version + 2, change(100), timeout_ms=TIMEOUT_MS)
        await brokers.states()[0].read(other, 1, timeout_ms=TIMEOUT_MS)
        for states in brokers.states():
            assert await states.groups_of(queue.topic_id, 0, timeout_ms=TIMEOUT_MS) == ["others", "workers"]
            assert await states.groups_of(queue.topic_id, 1, timeout_ms=TIMEOUT_MS) == []

    play(work, **SETTINGS)


def test_writes_go_on_when_another_broker_keeps_the_state() -> None:
    async def work(scene: Scene) -> None:
        brokers = Brokers(scene)
        queue = brokers.queue()
        states = brokers.states()[0]
        version = (await states.read(queue, 1, timeout_ms=TIMEOUT_MS)).version
        keeper = brokers.keeper(queue)
        states = next(node.components.require(Queues).states for node in brokers.running() if node is not keeper.node)
        await states.write(queue, 1, version + 1, change(1), timeout_ms=TIMEOUT_MS)
        keeper.crash()
        await states.write(queue, 1, version + 2, change(2), timeout_ms=TIMEOUT_MS)
        assert brokers.keeper(queue) is not keeper
        stored = await states.read(queue, 1, timeout_ms=TIMEOUT_MS)
        assert (stored.version, stored.progress) == (version + 3, QueueProgress(start_offset=2))
        assert await states.groups_of(queue.topic_id, 0, timeout_ms=TIMEOUT_MS) == ["workers"]

    play(work, **SETTINGS)


def test_the_state_survives_a_power_cut_of_the_whole_cluster() -> None:
    async def work(scene: Scene) -> None:
        brokers = Brokers(scene)
        queues = [brokers.queue(partition) for partition in range(4)]
        for queue in queues:
            states = brokers.states()[0]
            version = (await states.read(queue, 1, timeout_ms=TIMEOUT_MS)).version
            history = QueueRecordState(offset=queue.partition, last_reason="late")
            kept = change(7 + queue.partition, history)
            await states.write(queue, 1, version + 1, kept, timeout_ms=TIMEOUT_MS)
        for machine in scene.world.nodes.values():
            machine.crash(power_loss=True)
        for machine in scene.world.nodes.values():
            machine.start()
        while not all(node.is_started for node in brokers.running()) or len(brokers.running()) < 3:
            await scene.sleep(100)
        for queue in queues:
            while True:
                try:
                    stored = await brokers.states()[1].read(queue, 2, timeout_ms=TIMEOUT_MS)
                    break
                except CoordinatorNotAvailable:  # it has not heard of the cluster yet
                    await scene.sleep(100)
            assert stored.progress == QueueProgress(start_offset=7 + queue.partition)
            assert [record.last_reason for record in stored.records] == ["late"]

    play(work, **SETTINGS)


def test_queues_are_listed_and_those_without_workers_deleted() -> None:
    async def work(scene: Scene) -> None:
        brokers = Brokers(scene)
        states = brokers.states()[0]
        for group, partition, session_count in (("a", 0, 0), ("a", 3, 0), ("b", 0, 1), ("b", 1, 0)):
            queue, epoch = brokers.queue(partition, group), brokers.leader_epoch(partition)
            version = (await states.read(queue, epoch, timeout_ms=TIMEOUT_MS)).version
            kept = change(1, session_count=session_count)
            await states.write(queue, epoch, version + 1, kept, timeout_ms=TIMEOUT_MS)
        assert await brokers.listed() == {("a", "orders"): [0, 3], ("b", "orders"): [0, 1]}
        assert await brokers.delete("a", [TopicId(bytes(16))]) == 0
        assert await brokers.delete("a", [brokers.topic_id]) == 2
        assert await brokers.listed() == {("b", "orders"): [0, 1]}
        assert await states.groups_of(brokers.topic_id, 0, timeout_ms=TIMEOUT_MS) == ["b"]
        with pytest.raises(NonEmptyGroup):
            await brokers.delete("b")
        assert (await brokers.listed())["b", "orders"][0] == 0
        # What its workers are to a leader that is gone is nothing to the next one.
        leader_id = brokers.running()[0].loader.image.partition(brokers.topic_id, 0).leader_id
        epoch = brokers.leader_epoch()
        scene.world.nodes[leader_id].crash()
        while any(node.loader.image.partition(brokers.topic_id, 0).leader_epoch == epoch for node in brokers.running()):
            await scene.sleep(100)
        while not brokers.are_ready():
            await scene.sleep(100)
        await brokers.delete("b")
        assert await brokers.listed() == {}

    play(work, **SETTINGS)


def test_the_sweep_removes_queues_of_deleted_topics_and_keeps_unused_ones() -> None:
    async def work(scene: Scene) -> None:
        brokers = Brokers(scene)
        states = brokers.states()[0]
        await scene.client.admin.create_topic("short", partitions=1)
        gone = QueuePartitionKey("workers", brokers.running()[0].loader.image.topic_ids["short"], 0)
        busy, idle = brokers.queue(1), brokers.queue(2)
        for queue, session_count in ((gone, 1), (busy, 1), (idle, 0)):
            version = (await states.read(queue, 9, timeout_ms=TIMEOUT_MS)).version
            kept = change(1, QueueRecordState(offset=3), session_count=session_count)
            await states.write(queue, 9, version + 1, kept, timeout_ms=TIMEOUT_MS)
        await scene.client.admin.delete_topic("short")

        async def groups_of(queue: QueuePartitionKey) -> list[str]:
            return await states.groups_of(queue.topic_id, queue.partition, timeout_ms=TIMEOUT_MS)

        while await groups_of(gone):
            await scene.sleep(500)
        await scene.sleep(10_000)
        assert await groups_of(busy) == await groups_of(idle) == ["workers"]
        for peer in brokers.states():
            progress = await peer.progress_of(idle, timeout_ms=TIMEOUT_MS)
            assert progress is not None and progress.start_offset == 1
            assert await peer.progress_of(brokers.queue(0), timeout_ms=TIMEOUT_MS) is None
        assert await groups_of(brokers.queue(0)) == []

    play(
        work,
        groups__offsets_retention_ms=5_000,
        groups__offsets_retention_check_interval_ms=1_000,
        **SETTINGS,
    )
