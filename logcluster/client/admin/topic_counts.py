"""Validates the partition count and replication factor of a topic."""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import InvalidPartitions, InvalidReplicationFactor
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX, REPLICATION_FACTOR_MAX

COUNT_MAX: Final = 2**31 - 1


def check_counts(partitions: int | None, replication_factor: int | None) -> None:
    """Refuse numbers that the wire cannot carry, or where zero would mean the default.

    Raises:
        InvalidPartitions, InvalidReplicationFactor: a count is one.
    """
    if partitions is not None and not 1 <= partitions <= COUNT_MAX:
        raise InvalidPartitions(
            f"the number of partitions must be from 1 to {PARTITIONS_PER_TOPIC_MAX}, not {partitions}"
        )
    if replication_factor is not None and not 1 <= replication_factor <= COUNT_MAX:
        raise InvalidReplicationFactor(
            f"the replication factor must be from 1 to {REPLICATION_FACTOR_MAX}, not {replication_factor}"
        )
