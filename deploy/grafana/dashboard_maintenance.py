"""The dashboard for moves, balancing, the scrub, tiered storage, the standby and reading from followers."""

from __future__ import annotations

from typing import Final

from deploy.grafana.dashboard_panels import Dashboard, Row, graph, rate

_MOVES: Final = Row(
    title="Moves",
    panels=(
        graph(
            "Partitions",
            ("max(logcluster_controller_partitions_moving{$nodes})", "moving"),
            ("max(logcluster_balance_moves_waiting{$nodes})", "planned"),
            ("sum(logcluster_moves_stalled{$nodes})", "stalled"),
            ("max(logcluster_balance_partitions_blocked{$nodes})", "blocked"),
        ),
        graph("Left to copy", ("sum(logcluster_moves_remaining_bytes{$nodes})", "all moves"), unit="bytes"),
        graph(
            "Copy rate",
            (rate("logcluster_move_sent_bytes_total", "instance"), "sent by {{instance}}"),
            (rate("logcluster_move_received_bytes_total", "instance"), "received by {{instance}}"),
            unit="Bps",
        ),
        graph("Moves", (rate("logcluster_controller_moves_total", "kind"), "{{kind}}"), unit="ops", width=12),
        graph(
            "Balancer",
            ("max(logcluster_balance_decommissions{$nodes})", "decommissions"),
            ("max(logcluster_balance_paused{$nodes})", "paused"),
            width=12,
        ),
    ),
)

_SCRUB: Final = Row(
    title="Scrub",
    panels=(
        graph("Verified", (rate("logcluster_scrub_read_bytes_total", "instance"), "{{instance}}"), unit="Bps"),
        graph(
            "Time since the last complete pass",
            ("time() - (logcluster_scrub_completed_timestamp_seconds{$nodes} > 0)", "{{instance}}"),
            unit="s",
        ),
        graph(
            "Damage since the node started",
            ("logcluster_scrub_damage_found_total{$nodes}", "found on {{instance}}"),
            ("logcluster_scrub_repairs_total{$nodes}", "repaired on {{instance}}"),
            ("logcluster_scrub_rebuilt_indexes_total{$nodes}", "indexes rebuilt on {{instance}}"),
        ),
    ),
)

_FOLLOWER_READS: Final = Row(
    title="Reading from followers",
    panels=(
        graph(
            "Served by followers",
            (rate("logcluster_follower_read_bytes_total", "instance"), "{{instance}}"),
            unit="Bps",
            width=12,
        ),
        graph(
            "Consumers sent to a follower",
            (rate("logcluster_follower_read_redirects_total", "instance"), "{{instance}}"),
            unit="ops",
            width=12,
        ),
    ),
)

_TIERING: Final = Row(
    title="Tiered storage",
    panels=(
        graph("In the object store", ("sum(logcluster_tiering_remote_bytes{$nodes})", "all topics"), unit="bytes"),
        graph("Waiting for upload", ("logcluster_tiering_backlog_bytes{$nodes}", "{{instance}}"), unit="bytes"),
        graph(
            "Traffic",
            (rate("logcluster_tiering_uploaded_bytes_total", "instance"), "written by {{instance}}"),
            (rate("logcluster_tiering_read_bytes_total", "instance"), "read by {{instance}}"),
            unit="Bps",
        ),
        graph(
            "Problems",
            ("sum by (kind) (logcluster_tiering_problems{$nodes})", "{{kind}}"),
            ("max(logcluster_tiering_unconfirmed_brokers{$nodes})", "unconfirmed brokers"),
            width=6,
        ),
        graph(
            "Operations",
            (rate("logcluster_tiering_uploaded_segments_total", "instance"), "uploads by {{instance}}"),
            (rate("logcluster_tiering_deleted_objects_total", "instance"), "deletions by {{instance}}"),
            (rate("logcluster_tiering_errors_total", "operation"), "{{operation}} errors"),
            unit="ops",
            width=6,
        ),
        graph(
            "Tiered partitions and segments",
            ("sum(logcluster_tiering_partitions{$nodes})", "partitions"),
            ("sum(logcluster_tiering_remote_segments{$nodes})", "segments"),
            width=6,
        ),
        graph("Read cache", ("logcluster_tiering_cache_bytes{$nodes}", "{{instance}}"), unit="bytes", width=6),
    ),
)
_STANDBY: Final = Row(
    title="Standby",
    panels=(
        graph(
            "Lag behind the source",
            ("max(logcluster_standby_lag_seconds{$nodes})", "lag"),
            ("min(logcluster_standby_report_age_seconds{$nodes})", "since the follower's last report"),
            unit="s",
            width=12,
        ),
        graph("Read-only partitions", ("sum(logcluster_partitions_standby{$nodes})", "partitions"), width=12),
    ),
)

MAINTENANCE: Final = Dashboard(
    name="logcluster-maintenance",
    title="logcluster / Maintenance",
    rows=(_MOVES, _SCRUB, _FOLLOWER_READS, _TIERING, _STANDBY),
)
