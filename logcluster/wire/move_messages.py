"""Converts the public description of a partition's move to and from protobuf."""

from __future__ import annotations

from typing import Final

from logcluster.model.moves import MoveOrigin, PartitionMove
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb

_ORIGINS: Final = {origin.value: origin for origin in MoveOrigin}


def write_move(move: PartitionMove | None) -> pb.PartitionMove | None:
    """Convert a move; None leaves the field unset."""
    if move is None:
        return None
    return pb.PartitionMove(
        original=move.original,
        target=move.target,
        throttle_bytes_per_second=move.throttle_bytes_per_second,
        origin=move.origin.value,
    )


def read_move(message: pb.PartitionMove) -> PartitionMove:
    """Convert a message. An origin that only a newer broker knows is read as `OPERATOR`."""
    return PartitionMove(
        original=tuple(message.original),
        target=tuple(message.target),
        throttle_bytes_per_second=message.throttle_bytes_per_second,
        origin=_ORIGINS.get(message.origin, MoveOrigin.OPERATOR),
    )
