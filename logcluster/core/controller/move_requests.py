"""The controller's requests and responses for moving partitions, as plain values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId
from logcluster.model.moves import MoveOrigin, PartitionMove


class Reassignment(NamedTuple):
    """The new replicas of one partition, with the preferred leader first. None cancels the partition's move."""

    topic: str
    partition: int
    target: tuple[int, ...] | None


class ReassignmentResult(NamedTuple):
    """The result for one partition.

    Attributes:
        move: what was started, changed or canceled. It is also set for a change that completed at once.
        is_moving: the move is in progress after the request.
        partition_epoch: metadata with this epoch or a later one contains the change.
    """

    topic: str
    partition: int
    error: LogClusterError | None = None
    move: PartitionMove | None = None
    is_moving: bool = False
    topic_id: TopicId | None = None
    partition_epoch: int = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterReassignments:
    """Start, change or cancel moves. Each partition succeeds or fails separately.

    Args:
        throttle_bytes_per_second: 0 is unlimited. None keeps the throttle of a move in progress.
        throttle_only: ignore the targets, and change only the throttle of moves in progress.
        uses_throttle_settings: Kafka's throttle settings determine the throttle of the moves that they list.
        keeps_replication_factor: refuse a target with a different number of replicas.
        done: the results of earlier steps, if the request is too large for one entry.
    """

    partitions: tuple[Reassignment, ...]
    throttle_bytes_per_second: int | None = None
    throttle_only: bool = False
    validate_only: bool = False
    uses_throttle_settings: bool = False
    keeps_replication_factor: bool = False
    origin: MoveOrigin = MoveOrigin.OPERATOR
    done: tuple[ReassignmentResult, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CompleteMoves:
    """The controller's own request to complete the moves of these partitions, if they can still complete."""

    partitions: tuple[tuple[TopicId, int], ...]
