"""Decides which topics may lose acknowledged records under which faults.

A topic that flushes lazily may lose records in a power loss. A topic that acknowledges with a single copy may lose them
with that copy's disk. Such topics are part of the load, because they must not harm other topics. After such a fault
they have no guarantees, so the checker and the final clients ignore them. This module is pure.
"""

from __future__ import annotations

from logcluster_sim.workload.options import TopicOptions

SAFE_MIN_ISR = 2


def is_exempt(topic: TopicOptions, *, power_loss: bool, disk_damage: bool) -> bool:
    """Whether the topic promises nothing any more.

    Args:
        power_loss: some machine lost what it had not synced.
        disk_damage: some disk was lost, damaged, or refused to sync.
    """
    is_lazy = not topic.is_durable
    return (power_loss and is_lazy) or (disk_damage and (is_lazy or topic.min_isr < SAFE_MIN_ISR))
