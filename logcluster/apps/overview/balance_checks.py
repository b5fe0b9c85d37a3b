"""Explains why a decommission or a rebalance does not advance, for `doctor` and the commands that wait for them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from logcluster.apps.overview.cluster_checks import Check, names, passed, warned
from logcluster.model.balance import BalanceStatus, BlockCause, BlockedPartition
from logcluster.model.text import count_text

CAUSES: Final = {
    BlockCause.TOO_FEW_BROKERS: "too few brokers would remain for the replication factor",
    BlockCause.NO_ROOM: "no other broker has enough disk space",
    BlockCause.RACK_RULE: "the brokers that would keep the replicas in different racks or machines are offline or full",
    BlockCause.BROKERS_OFFLINE: "the brokers that could take a replica are offline",
    BlockCause.ONLY_REPLICA_OFFLINE: "the only replica with all records is offline",
}
_REMEDIES: Final = {
    BlockCause.TOO_FEW_BROKERS: (
        "add a broker, or lower the factor of each topic, as in `logcluster topic alter {topic} -r {factor} --wait`"
    ),
    BlockCause.NO_ROOM: "add a broker, free disk space, or raise the setting balance.disk_use_percent_max",
    BlockCause.RACK_RULE: (
        "start those brokers or free their disks, or choose the replicas with "
        "`logcluster partition move TOPIC PARTITION --to IDS`"
    ),
    BlockCause.BROKERS_OFFLINE: "start the brokers that `logcluster broker ls` shows as fenced",
    BlockCause.ONLY_REPLICA_OFFLINE: (
        "start the brokers that have these partitions; if broker {broker_id} is lost permanently, give up the records "
        "that only it has with `logcluster broker decommission {broker_id} --allow-data-loss`"
    ),
}
PAUSED: Final = "paused, because an operator canceled one of its moves"


def describe_blocked(blocked: Sequence[BlockedPartition]) -> str:
    """Name the first few partitions for each cause."""
    return "; ".join(
        f"{names([f'{one.topic}-{one.partition}' for one in blocked if one.cause is cause])}: {CAUSES[cause]}"
        for cause in Counter(one.cause for one in blocked)
    )


def remedies(blocked: Sequence[BlockedPartition], *, brokers_left: int | None = None) -> str:
    """Say what to do about each cause."""
    examples = {one.cause: one for one in reversed(blocked)}
    return "; ".join(
        _REMEDIES[cause].format(topic=one.topic, broker_id=one.broker_id, factor=brokers_left or "N")
        for cause, one in examples.items()
    )


def balance(status: BalanceStatus) -> Check:
    """Check that decommissions, rebalances and automatic moves are advancing."""
    name, leaving = "balancing", [one for one in status.decommissions if not one.is_complete]
    if status.blocked:
        found = f"{count_text(status.blocked_count, 'replica')} cannot move: {describe_blocked(status.blocked)}"
        return warned(name, "", found, remedies(status.blocked))
    if status.paused:
        command = "broker decommission ID" if "decommission" in status.paused else "cluster rebalance"
        return warned(name, "", f"{', '.join(status.paused)}: {PAUSED}", f"to resume, run `logcluster {command}`")
    if waiting := next((one for one in leaving if one.waiting_for), None):
        found = f"the decommission of broker {waiting.broker_id} waits for {waiting.waiting_for}"
        return warned(name, "", found, "see `logcluster cluster quorum describe` and `logcluster partition moves`")
    work = [f"decommissioning broker {one.broker_id} ({count_text(one.replicas, 'replica')} left)" for one in leaving]
    work += ["rebalancing"] * status.is_rebalancing
    return passed(name, "", ", ".join(work) or f"{count_text(status.moves_running, 'automatic move')} in progress")
