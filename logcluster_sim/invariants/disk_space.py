"""Checks that records leave their share of the reserved disk space free for more important writes."""

from __future__ import annotations

from logcluster.broker.replication.partition import Partition
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.internal_topics import is_internal
from logcluster_sim.invariants.context import Context, Seen, Watch
from logcluster_sim.invariants.stored_log import StoredLogWalk


class DiskSpace:
    """Checks reserve-taken."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def on_growth(self, watch: Watch, partition: Partition, seen: Seen) -> None:
        """A log has grown within this event, before and after which the broker knew what its disk has room for."""
        room = min(watch.room, watch.node.logs.space.room)
        if is_internal(partition.topic):
            limit = DiskSpaceLevel.EXHAUSTED
        else:
            limit = DiskSpaceLevel.FULL if partition.leader is not None else DiskSpaceLevel.NONE
        is_emptied = partition.log.log_start_offset == partition.log.log_end_offset  # to begin at a later offset
        if room < limit or is_emptied:
            return
        if _has_records(seen):
            self._context.report(
                "reserve-taken",
                (partition.topic_id_partition, watch.node_id),
                f"{partition.topic_partition} grew on {watch.name}, whose disk had only reserved space left",
            )


def _has_records(seen: Seen) -> bool:
    """Whether anything but markers has been added to the log since it was seen."""
    walk = StoredLogWalk(seen.copy.disk, seen.copy.directory, durable=False)
    walk.is_compacted = seen.copy.history.is_compacted
    while (header := walk.next()) is not None:
        if header.next_offset > seen.log_end_offset and not header.is_control:
            return True
    return False
