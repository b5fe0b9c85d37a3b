"""Converts the parts of metadata records that describe a move to and from protobuf."""

from __future__ import annotations

from logcluster.core.metadata.records import Assignment
from logcluster.model.errors import CorruptLog
from logcluster.model.moves import MoveOrigin, PartitionMove
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2 as pb


def move_to_pb(move: PartitionMove | None) -> pb.PartitionMoveRecord | None:
    """Convert a move; None leaves the field unset."""
    if move is None:
        return None
    return pb.PartitionMoveRecord(
        original=move.original,
        target=move.target,
        throttle_bytes_per_second=move.throttle_bytes_per_second,
        origin=move.origin.value,
    )


def move_from_pb(holder: pb.PartitionRecord | pb.AssignmentRecord) -> PartitionMove | None:
    """Read the `move` field of a message.

    Raises:
        CorruptLog: the origin is unknown.
    """
    if not holder.HasField("move"):
        return None
    message = holder.move
    try:
        origin = MoveOrigin(message.origin)
    except ValueError as error:
        raise CorruptLog(f"a move has the unknown origin {message.origin!r}", hint="upgrade this node") from error
    return PartitionMove(
        original=tuple(message.original),
        target=tuple(message.target),
        throttle_bytes_per_second=message.throttle_bytes_per_second,
        origin=origin,
    )


def assignment_to_pb(assignment: Assignment | None) -> pb.AssignmentRecord | None:
    """Convert an assignment; None leaves the field unset."""
    if assignment is None:
        return None
    return pb.AssignmentRecord(replicas=assignment.replicas, move=move_to_pb(assignment.move))


def assignment_from_pb(holder: pb.PartitionChangeRecord) -> Assignment | None:
    """Read the `assignment` field of a partition change."""
    if not holder.HasField("assignment"):
        return None
    return Assignment(tuple(holder.assignment.replicas), move_from_pb(holder.assignment))
