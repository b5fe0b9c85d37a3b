"""Ablations of the replication simulator: each removes one safeguard, and names the finding that must result.

Production code has no switches for this: `logcluster_sim.ablations.marks` changes functions for one run.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Final

from logcluster_sim.ablations.marks import disabled
from logcluster_sim.cores.replication_options import SHORT_MEMORY, UNLUCKY_JOINERS, ReplicationOptions

REPLICATION_ABLATIONS: Final = {
    "truncation-by-epoch": "acked-lost",  # KIP-101
    "epoch-in-reply": "exposed-changed",  # KIP-279
    "min-in-sync-freeze": "exposed-lost",  # KIP-966
    "broker-epoch-in-join": "in-sync-lacks-exposed",  # KIP-903
    "flush-before-ack": "acked-lost",
    "sequence-check": "duplicate",  # KIP-98
    "eligible-leader-replicas": "acked-lost",  # KIP-966
    "leader-epoch-check": "report-ahead",  # KIP-320
    "shrink-after-commit": "high-watermark-above-in-sync",  # KIP-497
    "partition-epoch-check": "in-sync-outside-maximal",  # KAFKA-14154
    "doubt-until-newer-epoch": "in-sync-outside-maximal",  # KIP-497
    "move-waits-for-minimum": "move-lost-copies",  # KIP-455
    "cancel-keeps-in-sync": "move-lost-copies",
    "cancel-keeps-eligible": "move-lost-copies",
    "leader-epoch-on-drop": "in-sync-lacks-exposed",
}
"""The finding that each ablation must produce."""

MARKS: Final = {
    "epoch-in-reply": ("epoch-in-lookup-reply",),
    "broker-epoch-in-join": ("progress-per-process",),
    "flush-before-ack": ("fsync-before-ack",),
    "sequence-check": ("sequence-check", "duplicate-window"),
    "eligible-leader-replicas": ("eligible-replicas-first",),
    "shrink-after-commit": ("isr-shrink-after-commit",),
}
"""The marks of the ablations that do not simply use those of their own name."""

_LATE_CHANGES: Final = replace(
    UNLUCKY_JOINERS,
    fence_on_expand=1.0,
    crash_on_expand=0.0,
    crash=0.0,
    late=0.8,
    delay_ms_max=25,
    slow_message=0.1,
)
_MOVES: Final = ReplicationOptions(
    mood="moves",
    broker_count=5,
    replication_factor=2,
    move_interval_ms=40,
    move_replicas_max=3,
    cancel=0.8,
    crash=0.15,
    cut=0.1,
    lag_time_ms_max=60,
    produce_interval_ms=10,
)
ABLATION_WEATHER: Final = {
    "move-waits-for-minimum": _MOVES,
    "cancel-keeps-in-sync": _MOVES,
    "cancel-keeps-eligible": replace(_MOVES, crash=0.05, cut=0.25, lag_time_ms_max=20, move_interval_ms=80),
    "leader-epoch-on-drop": replace(_MOVES, broker_count=3, move_interval_ms=8, crash=0.0, cut=0.0, drop=0.4),
    "epoch-in-reply": replace(
        SHORT_MEMORY,
        min_in_sync=1,
        double_failover=0.3,
        delay_ms_max=25,
        disk_ms_max=25,
        restart_ms_max=40,
        plain_producer_count=3,
        produce_interval_ms=4,
    ),
    "broker-epoch-in-join": UNLUCKY_JOINERS,
    "eligible-leader-replicas": ReplicationOptions(
        mood="forgetful leaders",
        is_synced=False,
        crash=0.1,
        power_loss=0.95,
        controller_cut=0.12,
        restart_ms_max=40,
        crash_on_expand=0.3,
        pause=0.05,
        disk_ms_max=15,
        produce_interval_ms=10,
    ),
    "partition-epoch-check": _LATE_CHANGES,
    "doubt-until-newer-epoch": _LATE_CHANGES,
}
"""Fault settings for the safeguards that few seeds need under randomly drawn settings."""


def patched(ablations: frozenset[str]) -> AbstractContextManager[None]:
    """Take the named safeguards away while the block runs.

    Raises:
        ValueError: a name is unknown.
    """
    unknown = sorted(ablations - REPLICATION_ABLATIONS.keys())
    if unknown:
        raise ValueError(f"unknown safeguards: {', '.join(unknown)}")
    return disabled(*(mark for name in sorted(ablations) for mark in MARKS.get(name, (name,))))
