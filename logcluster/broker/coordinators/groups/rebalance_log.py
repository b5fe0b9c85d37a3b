"""Logs each rebalance of a group and its reason once, when it is committed.

The group itself stores its full history, including every member that joined or left: see `logcluster group events`.
"""

from __future__ import annotations

from typing import Any

from logcluster.broker.coordinators.listeners import Listener
from logcluster.core.coordinators.groups.records import EventRecord
from logcluster.core.coordinators.machine import Result
from logcluster.model.ids import TopicPartition
from logcluster.runtime.event_log import get_logger

log = get_logger("groups")


class RebalanceLog(Listener):
    """Logs committed rebalances."""

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Log what of the records is a rebalance."""
        for record in result.records:
            if isinstance(record, EventRecord) and record.value is not None and record.value.kind == "rebalanced":
                log.info(
                    "group_rebalanced",
                    group=record.group,
                    partition=str(shard),
                    group_epoch=record.value.group_epoch,
                    members=len(record.value.partition_counts),
                    moved_partitions=record.value.moved,
                    reason=record.value.reason,
                )
