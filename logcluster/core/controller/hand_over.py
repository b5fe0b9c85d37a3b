"""Removes a running but faulty broker as leader and from ISRs, where other replicas can do without it. Pure."""

from __future__ import annotations

from dataclasses import replace

from logcluster.core.controller.partitions import (
    ElectionOptions,
    LiveBrokers,
    PartitionRules,
    change_partition,
    without,
)
from logcluster.core.metadata.records import PartitionChangeRecord
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.probes import probe


def hand_over(
    partition: PartitionRegistration, live: LiveBrokers, rules: PartitionRules
) -> PartitionChangeRecord | None:
    """Return the change that lets a partition do without an impaired replica, or without a leader on a full disk."""
    in_sync, leader_id = partition.in_sync_replicas, partition.leader_id
    for broker_id in live.impaired.intersection(in_sync):
        if (record := _without_impaired(partition, broker_id, live, rules)) is not None:
            return record
    if leader_id not in live.full:
        return None
    healthy = live.active - live.draining - live.full - live.impaired
    successor = next((member for member in partition.replicas if member in in_sync and member in healthy), None)
    if successor is None:
        return None
    probe("controller.leadership.moved_off_full_disk")
    options, reason = ElectionOptions(preferred=successor), f"the disk of broker {leader_id} is full"
    return change_partition(partition, in_sync=in_sync, live=live, rules=rules, options=options, reason=reason)


def _without_impaired(
    partition: PartitionRegistration, broker_id: int, live: LiveBrokers, rules: PartitionRules
) -> PartitionChangeRecord | None:
    """Remove an impaired replica from the ISR, unless that would leave fewer than the minimum.

    If it leads and has removed its followers from the ISR, a member of the ELR takes over.
    """
    is_needed = len(partition.in_sync_replicas) == rules.effective_min_in_sync(partition)
    record = change_partition(
        partition,
        in_sync=partition.in_sync_replicas if is_needed else without(partition.in_sync_replicas, broker_id),
        live=replace(live, active=live.active - {broker_id}),
        # ablation hand-over-is-clean: rules
        rules=replace(rules, is_unclean_allowed=False),
        reason=f"broker {broker_id} is impaired",
    )
    return None if record is None or record.leader_id is None else record
