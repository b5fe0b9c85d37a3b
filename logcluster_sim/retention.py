"""Checks retention at the end of a run: with no more writes, topics with a short `retention.ms` must become empty.

The check inspects the logs themselves and does not reuse the rules by which segments age. A record with a wrong client
timestamp must not prevent deletion.
"""

from __future__ import annotations

from typing import Final

from logcluster.broker.replication.partition import Partition
from logcluster_sim.findings import Finding
from logcluster_sim.invariants.view import hosted_partitions
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.world import World

RETENTION_MS_MAX: Final = 10_000
"""Topics that keep their records longer are not waited for; nor is a node that looks as seldom."""
_SLACK_MS: Final = 2_000
_LOOK_INTERVAL_MS: Final = 100


async def wait_for_retention(world: World) -> list[Finding]:
    """Let the time pass in which everything has to go; what is left then is a finding for each replica."""
    check_interval_ms = int(world.options.settings.get("broker.retention_check_interval_ms", RETENTION_MS_MAX + 1))
    if check_interval_ms > RETENTION_MS_MAX:
        return []
    retention_ms = max((partition.log.config.retention_ms or 0 for _, partition in _kept(world)), default=0)
    # Twice: a time from a clock that was ahead by less than the limit delays its segment by as much.
    deadline_ms = world.now_ms + 2 * (retention_ms + check_interval_ms) + _SLACK_MS
    while (kept := _kept(world)) and world.now_ms < deadline_ms:
        await world.sleep_ms(_LOOK_INTERVAL_MS)
    return [
        Finding(
            "retention-stopped",
            f"{partition.topic_partition} on {machine.name} keeps [{partition.log.log_start_offset}, "
            f"{partition.log.log_end_offset}) beyond retention.ms={partition.log.config.retention_ms}",
            world.now_ms,
            "liveness",
        )
        for machine, partition in kept
    ]


def _kept(world: World) -> list[tuple[SimulatedNode, Partition]]:
    """Replicas that hold records which are to go soon."""
    return [
        (machine, partition)
        for machine in world.nodes.values()
        if machine.node is not None
        for partition in hosted_partitions(machine.node).values()
        if _is_kept(partition)
    ]


def _is_kept(partition: Partition) -> bool:
    log = partition.log
    retention_ms = log.config.retention_ms
    if log.failure is not None or retention_ms is None or retention_ms > RETENTION_MS_MAX or not log.size_bytes:
        return False
    return partition.high_watermark >= log.log_end_offset
