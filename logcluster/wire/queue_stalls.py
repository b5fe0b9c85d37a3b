"""Converts the stalls of queues to and from their messages."""

from __future__ import annotations

from logcluster.model.queues import QueueStall
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb


def stall_to_message(stall: QueueStall) -> pb.QueueStall:
    """Encode a stall."""
    return pb.QueueStall(**stall._asdict())


def stall_from_message(message: pb.QueueStall) -> QueueStall:
    """Decode a stall."""
    return QueueStall(message.group, message.topic, message.partition, message.reason, message.message, message.hint)
