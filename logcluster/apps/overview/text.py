"""Short descriptions of durations and states that every front end shows in the same words."""

from __future__ import annotations

from typing import TYPE_CHECKING

from logcluster.model.printable import printable

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import PartitionFacts
    from logcluster.model.queues import QueueStall


def span_text(span_ms: float | None) -> str:
    """A length of time for people: `250 ms`, `1.5 s`, `3m 20s`, `2h 5m`, `3d 4h`; `-` when it is not known."""
    if span_ms is None:
        return "-"
    if span_ms < 1000:
        return f"{round(span_ms)} ms"
    seconds = span_ms / 1000
    if seconds < 59.95:
        return f"{seconds:.1f}".removesuffix(".0") + " s"
    whole = round(seconds)
    for unit_seconds, name, part_seconds, part_name in ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "m")):
        if whole >= unit_seconds:
            return f"{whole // unit_seconds}{name} {whole % unit_seconds // part_seconds}{part_name}"
    return f"{whole // 60}m {whole % 60}s"


def partition_state(facts: PartitionFacts) -> str:
    """`ok`, `under-replicated` (fewer replicas are in sync than the replication factor) or `offline` (no leader)."""
    if facts.leader_id is None:
        return "offline"
    return "ok" if len(facts.in_sync_replicas) >= facts.replication_factor else "under-replicated"


def election_obstacle(facts: PartitionFacts) -> str | None:
    """Why a partition has no leader although some of its replicas are running; None in any other state."""
    absent = facts.offline_replicas
    if facts.leader_id is not None or len(absent) == len(facts.replicas):
        return None
    awaited = [member for member in absent if member in facts.eligible_leader_replicas] or absent
    if not awaited:
        return "no replica has shown that its log is complete and undamaged"
    return f"waits for broker {', '.join(map(str, awaited))}: the running replicas may lack acknowledged records"


def stall_name(stall: QueueStall) -> str:
    """`jobs-0 of workers (retry-limit)`."""
    return printable(f"{stall.topic}-{stall.partition} of {stall.group} ({stall.reason})")
