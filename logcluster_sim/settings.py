"""Draws a cluster's options from a seed: the configuration of the nodes, and the speed of links and disks.

Low limits make rare branches common: segments of a few records, snapshots after a few entries, and short sessions. An
operator could set every one of these values, so every finding can also occur in production.
"""

from __future__ import annotations

import random
from typing import Any, Final

from logcluster.core.controller.bulk_changes import CHANGES_PER_ENTRY_MAX
from logcluster_sim.faults.swarm import SHARED_MACHINES_FROM
from logcluster_sim.world import WorldOptions

CONNECTIONS_MAX: Final = 32
"""Enough for all clients of a run, and few enough for a crowd to take them all."""


def draw_world_options(rng: random.Random, *, brokers: int) -> WorldOptions:
    """The options of one seed's world; always the same draws, so that one more value moves no other stream."""
    election_timeout_ms = rng.choice((300, 600, 1_000))
    heartbeat_ms = rng.choice((100, 200, 400))
    settings: dict[str, Any] = {
        "quorum.heartbeat_interval_ms": election_timeout_ms // rng.choice((3, 6)),
        "quorum.election_timeout_ms": election_timeout_ms,
        "quorum.snapshot_interval_entries": rng.choice((10, 25, 100, 10_000)),
        "data.checkpoint_interval_ms": rng.choice((200, 1_000, 5_000)),
        "data.segment_bytes_max": rng.choice((2_048, 8_192, 32_768, 262_144)),
        "data.tail_cache_bytes_max": rng.choice((0, 4_096, 1 << 20)),
        "broker.heartbeat_interval_ms": heartbeat_ms,
        "broker.session_timeout_ms": heartbeat_ms * rng.choice((3, 5, 8)),
        "broker.disconnect_grace_ms": rng.choice((50, 300, 1_000)),
        "broker.torn_log_wait_ms": 2_000,
        "broker.replica_lag_time_max_ms": rng.choice((500, 1_500, 4_000, 10_000)),
        "broker.retention_check_interval_ms": rng.choice((300, 2_000, 300_000)),
        "broker.leader_rebalance_interval_ms": rng.choice((500, 2_000, 10_000)),
        "broker.producer_id_expiration_ms": rng.choice((60_000, 24 * 60 * 60 * 1000)),
    }
    settings["quorum.trailing_entries"] = rng.choice((0, 5, 1_000))
    slowest_link_ms = rng.choice((0.3, 1.0, 5.0, 20.0))
    slowest_disk_ms = rng.choice((0.2, 1.5, 10.0))
    restart_delay_ms = rng.choice((50, 500, 2_000))
    settings |= {
        "listeners.connections_max": CONNECTIONS_MAX,
        "groups.partitions": rng.choice((1, 2, 4)),
        "groups.heartbeat_interval_ms": rng.choice((100, 300, 500)),
        "groups.session_timeout_ms": 2_000,
        "groups.disconnect_grace_ms": rng.choice((50, 500)),
        "groups.cache_keys_max": rng.choice((0, 50_000)),
        "groups.rewrite_bytes_min": rng.choice((1_024, 16_384, 4 << 20)),
    }
    settings["broker.compaction_check_interval_ms"] = rng.choice((100, 1_000, 15_000))
    changes_per_entry_max = rng.choice((1, 3, CHANGES_PER_ENTRY_MAX))
    work_factor = rng.choice((0.0, 0.0, 1.0, 10.0))
    settings["transactions.partitions"] = rng.choice((1, 2, 3))
    settings["data.journal_bytes"] = rng.choice((0, 4_096, 1 << 20, 1 << 20, 1 << 20))
    return WorldOptions(
        brokers=brokers,
        machines=brokers // 2 if brokers >= SHARED_MACHINES_FROM else 0,
        settings=settings,
        link_delay_ms=(0.05, slowest_link_ms),
        disk_latency_ms=(0.02, slowest_disk_ms),
        restart_delay_ms=restart_delay_ms,
        work_factor=work_factor,
        changes_per_entry_max=changes_per_entry_max,
        segments_open_max=rng.choice((1, 4, 1_000)),
    )
