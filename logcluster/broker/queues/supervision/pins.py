"""Explains who keeps the unfinished record that pins a partition's log, and what an operator can do about it."""

from __future__ import annotations

import shlex

from logcluster.broker.queues.group_queues import GroupQueues
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.model.text import format_size


def describe_pin(group: GroupQueues, queue: QueuePartitionDriver, offset: int, size_bytes: int) -> tuple[str, str]:
    """Return the message and the hint of the stall `log-pinned`."""
    holder, hint = _find_holder(group, queue, offset)
    size = format_size(size_bytes)
    return f"the record at offset {offset} keeps about {size} of finished records on disk; {holder}", hint


def _find_holder(group: GroupQueues, queue: QueuePartitionDriver, offset: int) -> tuple[str, str]:
    assert queue.core is not None
    record, name = queue.core.describe_record(offset), shlex.quote(queue.name.group)
    drop = f"`logcluster queue drop {name} {queue.topic} {queue.name.partition} {offset}`"
    if record is None or record.state == "available":
        if queue.name.group != queue.leadership.replica.config.queue_group:
            return "no worker has taken it", f"start workers, or run `logcluster queue delete {name}` if none is needed"
        return "no consumer has taken it", f"start more consumers, or discard the record with {drop}"
    if record.state != "in_flight":
        return f"it is {record.state}", f"wait for it, or discard it with {drop}"
    if record.session_id == queue.core.relayed.session_id:
        relay = group.direct_workers.get(queue)
        prevention = "`x-consumer-timeout` or amqp.consumer_timeout_ms does that automatically"
        if relay is None or (connection := relay.connection_holding(offset)) is None:
            hint = f"find it with `logcluster amqp connections`, and disconnect it; {prevention}"
            return "an AMQP connection has not acknowledged it", hint
        hint = f"run `logcluster amqp disconnect {connection}` to requeue the message; {prevention}"
        return f"AMQP connection {connection} has not acknowledged it", hint
    if (session := group.sessions.by_id.get(record.session_id)) is not None:
        holder = f"worker {record.session_id!r} at {session.caller.address} holds it"
        return holder, "restart that worker, so that the record is delivered again"
    hint = f"have its receiver finish it, or run {drop} when it is visible again"
    return "an SQS or MNS receipt, a lease or a transaction holds it", hint
