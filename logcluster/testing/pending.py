"""Finds work that the brokers of a test have not finished yet, so that the test waits for exactly that.

The functions run on the cluster's event loop. A check returns a description of unfinished work, or None.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.model.errors import LogClusterError
from logcluster.node.components.groups import Groups
from logcluster.node.components.queues import Queues
from logcluster.node.components.schedules import Schedules
from logcluster.node.components.transactions import Transactions
from logcluster.node.node import Node


def leadership_changes(nodes: Sequence[Node]) -> str | None:
    """Until exactly these brokers are active, all have the newest metadata, and every leader serves."""
    controller = next((node.controller for node in nodes if node.controller and node.controller.is_active), None)
    if controller is None:
        return "no controller is elected"
    image, live_ids = controller.committed, {node.config.node.id for node in nodes}
    if {broker_id for broker_id, broker in image.brokers.items() if not broker.is_fenced} != live_ids:
        return "the controller does not know yet which brokers are running"
    for node in nodes:
        if node.lifecycle.is_fenced or node.replicas.applied_image.offset < image.offset:
            return f"broker {node.config.node.id} does not have the newest metadata"
        for partition in node.replicas.partitions:
            leadership = partition.leadership
            if leadership is not None and partition.high_watermark < leadership.state.epoch_start_offset:
                return f"the new leader of {partition.topic_partition} does not serve yet"
        get = node.components.require
        for runtime in (get(Groups).runtime, get(Queues).runtime, get(Schedules).runtime, get(Transactions).runtime):
            for shard in runtime.shards:
                if shard.partition.leadership is not None and shard.state != "active":
                    return f"the coordinator of {shard.partition.topic_partition} is loading"
    return None


def lagging_replicas(nodes: Sequence[Node], broker_id: int) -> str | None:
    """Until a restarted broker is in sync wherever it has a replica and there is a leader."""
    for topic in nodes[0].loader.image.topics.values():
        for index, partition in topic.partitions.items():
            if (
                broker_id in partition.replicas
                and partition.leader_id is not None
                and broker_id not in partition.in_sync_replicas
            ):
                return f"broker {broker_id} is not in sync in {topic.name}-{index}"
    return None


def uncommitted_records(nodes: Sequence[Node], topic: str) -> str | None:
    """Until readers can see all that a topic's leaders have appended."""
    for node in nodes:
        for leadership in node.components.require(Queues).host.led([topic]):
            replica = leadership.replica
            if replica.high_watermark < replica.log.log_end_offset:
                return f"records of {replica.topic_partition} are not replicated yet"
    return None


def due_work(nodes: Sequence[Node]) -> str | None:
    """Until ended transactions, and all that is due by the clock, have taken effect. It starts that work at once."""
    if (reason := leadership_changes(nodes)) is not None:
        return reason
    for node in nodes:
        for shard in node.components.require(Transactions).runtime.shards:
            for name, held in shard.held.items():
                if held.entity.is_ending:
                    reason = f"transaction {name!r} is ending"
        if not node.components.require(Schedules).dispatcher.catch_up():
            reason = "scheduled records are being delivered"
        for queue in loaded_queues(node):
            reason = _queue_work(node, queue) or reason
    return reason


def next_occurrences(nodes: Sequence[Node]) -> dict[str, int]:
    """When each recurring schedule fires next."""
    return {
        name: held.entity.progress.next_ms
        for node in nodes
        for shard in node.components.require(Schedules).runtime.shards
        for name, held in shard.held.items()
        if held.entity.definition is not None and held.entity.progress.next_ms is not None
    }


def loaded_queues(node: Node) -> Iterator[QueuePartitionDriver]:
    """The queue partitions that a broker has in memory."""
    for group in node.components.require(Queues).host.all_awake():
        yield from list(group.queues.values())


def _queue_work(node: Node, queue: QueuePartitionDriver) -> str | None:
    core, clock = queue.core, node.context.clock
    if core is None:
        return _about(queue, "is loading", queue.failure)
    core.expire(clock.monotonic_ms(), clock.now_ms())
    queue.look_again()
    if queue.reader.is_reading:
        return _about(queue, "is reading", queue.reader.failure)
    if queue.is_copying or core.describe().archiving_count > core.letters.postponed_count:
        return _about(queue, "is writing dead letters", queue.dead_letter_failure)
    return None


def jobs(nodes: Sequence[Node], *, topic: str, group: str, session_id: str) -> str | None:
    """Until a worker holds no job, and the group has none to give it."""
    if (reason := due_work(nodes) or uncommitted_records(nodes, topic)) is not None:
        return reason
    for node in nodes:
        host = node.components.require(Queues).host
        awake = host.awake(group)
        for leadership in host.led([topic]):
            queue = None if awake is None else awake.queues.get(leadership.replica.topic_id_partition)
            if queue is None or queue.core is None:
                return f"the queue of group {group!r} in {leadership.replica.topic_partition} is not open"
            core = queue.core
            if core.is_starting or core.written_change < core.pending_change:
                return _about(queue, "is starting or storing its state", queue.state_failure)
            if core.ready_count or core.held_count(session_id):
                return _about(queue, "has jobs that do not reach the function", None)
    return None


def _about(queue: QueuePartitionDriver, state: str, failure: LogClusterError | None) -> str:
    text = f"the queue of group {queue.name.group!r} in {queue.topic}-{queue.name.partition} {state}"
    return text if failure is None else f"{text}: {failure.message}"
