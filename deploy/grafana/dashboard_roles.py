"""The dashboards for the metadata quorum, groups, transactions and topics."""

from __future__ import annotations

from typing import Final

from deploy.grafana.dashboard_panels import Dashboard, Row, graph, quantile, rate

QUORUM: Final = Dashboard(
    name="logcluster-quorum",
    title="logcluster / Metadata quorum",
    rows=(
        Row(
            title="Raft",
            panels=(
                graph("Role", ("logcluster_raft_role{$nodes} == 1", "{{instance}} {{role}}")),
                graph("Term", ("logcluster_raft_term{$nodes}", "{{instance}}")),
                graph("Has leader", ("logcluster_raft_has_leader{$nodes}", "{{instance}}")),
                graph("Commits", ("rate(logcluster_raft_commit_index{$nodes}[5m])", "{{instance}}"), unit="ops"),
                graph(
                    "Replication and apply lag",
                    ("logcluster_raft_peer_lag_entries{$nodes}", "voter {{peer}}"),
                    (
                        "logcluster_raft_commit_index{$nodes} - logcluster_raft_applied_index{$nodes}",
                        "apply {{instance}}",
                    ),
                ),
                graph(
                    "Entries since the last snapshot",
                    ("logcluster_raft_last_log_index{$nodes} - logcluster_raft_snapshot_index{$nodes}", "{{instance}}"),
                ),
            ),
        ),
        Row(
            title="Controller",
            panels=(
                graph("Active controller", ("logcluster_controller_active{$nodes}", "{{instance}}")),
                graph("Brokers", ("max by (state) (logcluster_controller_brokers{$nodes})", "{{state}}")),
                graph("Pending requests", ("logcluster_controller_requests_waiting{$nodes}", "{{instance}}")),
                graph(
                    "Topics and partitions",
                    ("max(logcluster_controller_topics{$nodes})", "topics"),
                    ("max(logcluster_controller_partitions{$nodes})", "partitions"),
                ),
                graph(
                    "Metadata lag",
                    (
                        "scalar(max(logcluster_metadata_offset{$nodes})) - logcluster_metadata_offset{$nodes}",
                        "{{instance}}",
                    ),
                    help_text="Metadata entries by which each node lags behind the most up-to-date node.",
                ),
                graph(
                    "Leader elections",
                    (rate("logcluster_controller_elections_total", "kind"), "{{kind}}"),
                    unit="ops",
                ),
            ),
        ),
    ),
)

_BY_QUEUE: Final = "{{group}} {{topic}}"
_BY_NAME: Final = "{{name}} ({{protocol}}) {{topic}}"


def _named(query: str) -> str:
    """Add the labels that give a queue the name that its clients use."""
    names = "max by (group, topic, name, protocol) (logcluster_queue_info{$nodes})"
    return f"{query} * on (group, topic) group_left (name, protocol) {names}"


_QUEUES: Final = Row(
    title="Queues",
    panels=(
        graph("Queue depth", ("sum by (group, topic) (logcluster_queue_depth_records{$nodes})", _BY_QUEUE), width=8),
        graph(
            "Age of the oldest unfinished record",
            ("max by (group, topic) (logcluster_queue_oldest_seconds{$nodes})", _BY_QUEUE),
            unit="s",
            width=8,
        ),
        graph(
            "In flight and delayed",
            ("sum by (group, topic) (logcluster_queue_in_flight_records{$nodes})", f"in flight {_BY_QUEUE}"),
            ("sum by (group, topic) (logcluster_queue_delayed_records{$nodes})", f"delayed {_BY_QUEUE}"),
            width=8,
        ),
        graph(
            "Deliveries",
            (rate("logcluster_queue_deliveries_total", "group, topic"), _BY_QUEUE),
            (rate("logcluster_queue_redeliveries_total", "group, topic"), f"redeliveries {_BY_QUEUE}"),
            unit="ops",
            width=8,
        ),
        graph(
            "Delivery outcomes",
            (rate("logcluster_queue_settlements_total", "group, outcome"), "{{outcome}} {{group}}"),
            unit="ops",
            width=8,
        ),
        graph(
            "Consumers",
            (_named("max by (group, topic) (logcluster_queue_workers{$nodes})"), _BY_NAME),
            (
                _named("(max by (group, topic) (logcluster_queue_has_receivers{$nodes}) > 0)"),
                f"receivers of {_BY_NAME}",
            ),
            width=8,
        ),
        graph(
            "Dead-lettered and dropped records",
            (rate("logcluster_queue_dead_letters_total", "group, topic"), f"dead letters {_BY_QUEUE}"),
            (rate("logcluster_queue_dropped_total", "group, topic"), f"dropped {_BY_QUEUE}"),
            unit="ops",
            width=12,
        ),
        graph(
            "Blocked partitions and pending dead letters",
            ("sum by (group, topic) (logcluster_queue_partitions_blocked{$nodes}) > 0", f"blocked {_BY_QUEUE}"),
            (
                "sum by (group, topic) (logcluster_queue_archiving_records{$nodes}) > 0",
                f"pending dead letters {_BY_QUEUE}",
            ),
            help_text="Partitions waiting for an operator's decision, and dead letters not yet written.",
            width=12,
        ),
        graph(
            "Finished records behind an unfinished one",
            ("sum by (group, topic) (logcluster_queue_pinned_bytes{$nodes}) > 0", _BY_QUEUE),
            unit="bytes",
            width=24,
        ),
        graph(
            "Memory of the relay",
            ("logcluster_relay_pending_bytes{$nodes}", "unconfirmed on {{instance}}"),
            ("logcluster_relay_light_queue_bytes{$nodes}", "light queues on {{instance}}"),
            unit="bytes",
            width=8,
        ),
        graph("Light queues", ("logcluster_relay_light_queues{$nodes}", "{{instance}}"), width=8),
        graph(
            "Dropped by dead-letter exchanges",
            (rate("logcluster_relay_dropped_dead_letters_total", "cause"), "{{cause}}"),
            unit="ops",
            width=8,
        ),
    ),
)

GROUPS: Final = Dashboard(
    name="logcluster-groups",
    title="logcluster / Consumer groups",
    rows=(
        Row(
            title="Lag",
            panels=(
                graph(
                    "Lag in records",
                    ("topk(20, sum by (group, topic) (logcluster_group_lag_records{$nodes}))", "{{group}} {{topic}}"),
                    width=12,
                ),
                graph(
                    "Lag in time",
                    ("topk(20, max by (group, topic) (logcluster_group_lag_seconds{$nodes}))", "{{group}} {{topic}}"),
                    unit="s",
                    width=12,
                ),
                graph(
                    "Lag growth",
                    (
                        "topk(20, sum by (group, topic) (deriv(logcluster_group_lag_records{$nodes}[5m])))",
                        "{{group}} {{topic}}",
                    ),
                    unit="ops",
                    help_text="Records per second. A negative value means that the group is catching up.",
                    width=12,
                ),
                graph(
                    "Partitions with unknown lag",
                    ("sum by (group, topic) (logcluster_group_lag_unknown{$nodes}) > 0", "{{group}} {{topic}}"),
                    ('sum(logcluster_series_left_out{kind="group_topic", $nodes})', "omitted series"),
                    width=12,
                ),
            ),
        ),
        Row(
            title="Coordinators",
            panels=(
                graph("Groups", ("sum by (state) (logcluster_groups{$nodes})", "{{state}}")),
                graph("Members", ("logcluster_group_members{$nodes}", "{{instance}}")),
                graph(
                    "Rebalances and commits",
                    (rate("logcluster_group_rebalances_total", "instance"), "rebalances {{instance}}"),
                    (rate("logcluster_group_commits_total", "instance"), "commits {{instance}}"),
                    unit="ops",
                ),
                graph(
                    "Shards",
                    ("sum by (instance, state) (logcluster_coordinator_shards{$nodes})", "{{state}} {{instance}}"),
                ),
                graph(
                    "p99 shard load time",
                    (quantile(0.99, "logcluster_coordinator_load_duration_seconds", "instance"), "{{instance}}"),
                    ("logcluster_coordinator_loading_seconds{$nodes}", "in progress {{instance}}"),
                    unit="s",
                ),
            ),
        ),
        _QUEUES,
        Row(
            title="Scheduled records",
            panels=(
                graph(
                    "Pending",
                    ("sum(logcluster_schedules_pending{$nodes})", "records"),
                    ("sum(logcluster_schedules_late{$nodes})", "more than 1 s overdue"),
                    ("sum(logcluster_schedules_recurring{$nodes})", "recurring schedules"),
                    width=8,
                ),
                graph(
                    "Delivered",
                    (rate("logcluster_schedules_delivered_total", "instance"), "{{instance}}"),
                    (rate("logcluster_schedules_skips_total", "instance"), "{{instance}}: skips of missed occurrences"),
                    unit="ops",
                    width=8,
                ),
                graph(
                    "Delivery delay",
                    ("max(logcluster_schedule_late_seconds{$nodes})", "most overdue record"),
                    unit="s",
                    help_text="Grows when a partition rejects writes or a coordinator falls behind.",
                    width=8,
                ),
            ),
        ),
        Row(
            title="MQTT sessions",
            panels=(
                graph(
                    "Sessions",
                    ("sum by (state) (logcluster_mqtt_sessions{$nodes})", "{{state}}"),
                    ("sum(logcluster_mqtt_subscriptions{$nodes})", "subscriptions"),
                    ("sum(logcluster_mqtt_retained_messages{$nodes})", "retained messages"),
                ),
                graph(
                    "Backlog",
                    ("sum(logcluster_mqtt_queued_messages{$nodes})", "queued messages"),
                    ("max(logcluster_mqtt_dispatch_lag_records{$nodes})", "records to dispatch"),
                ),
                graph("Queued size", ("sum(logcluster_mqtt_queued_bytes{$nodes})", "queued"), unit="bytes"),
                graph(
                    "Dropped messages",
                    (rate("logcluster_mqtt_dropped_messages_total", "cause"), "{{cause}}"),
                    unit="ops",
                ),
            ),
        ),
    ),
)

TRANSACTIONS: Final = Dashboard(
    name="logcluster-transactions",
    title="logcluster / Transactions",
    rows=(
        Row(
            title="Transactions",
            panels=(
                graph(
                    "Completed transactions",
                    (rate("logcluster_transactions_ended_total", "outcome, cause"), "{{outcome}} by {{cause}}"),
                    unit="ops",
                    width=12,
                ),
                graph(
                    "Open transactions",
                    ("sum by (state) (logcluster_transactions_open{$nodes})", "{{state}}"),
                    width=12,
                ),
                graph(
                    "Age of the oldest open transaction",
                    ("max(logcluster_transaction_oldest_seconds{$nodes})", "age"),
                    ("max(logcluster_transaction_overdue_seconds{$nodes})", "time past its timeout"),
                    unit="s",
                    help_text="An open transaction blocks read_committed consumers of the partitions it wrote to.",
                    width=12,
                ),
                graph(
                    "Participants not yet notified",
                    ("logcluster_transaction_participants_waiting{$nodes}", "{{instance}}"),
                    help_text="Partitions and groups that have yet to be notified of a transaction's outcome.",
                    width=12,
                ),
                graph(
                    "Undecided prepared transactions",
                    ("sum(logcluster_transactions_undecided{$nodes})", "transactions"),
                    help_text="The coordinator stores their records, so they do not block consumers.",
                    width=12,
                ),
                graph(
                    "Age of the oldest undecided transaction",
                    ("max(logcluster_transaction_undecided_oldest_seconds{$nodes})", "age"),
                    unit="s",
                    width=12,
                ),
            ),
        ),
    ),
)

TOPICS: Final = Dashboard(
    name="logcluster-topics",
    title="logcluster / Topics",
    rows=(
        Row(
            title="Largest and busiest topics (requires per-partition series: metrics.per_partition)",
            panels=(
                graph(
                    "Records in",
                    (
                        "topk(20, sum by (topic) (rate(logcluster_partition_appended_records_total{$nodes}[5m])"
                        " * on (instance, topic, partition) logcluster_partition_leader{$nodes}))",
                        "{{topic}}",
                    ),
                    unit="ops",
                ),
                graph(
                    "Bytes in",
                    (
                        "topk(20, sum by (topic) (rate(logcluster_partition_appended_bytes_total{$nodes}[5m])"
                        " * on (instance, topic, partition) logcluster_partition_leader{$nodes}))",
                        "{{topic}}",
                    ),
                    unit="Bps",
                ),
                graph(
                    "Size of all replicas",
                    ("topk(20, sum by (topic) (logcluster_partition_size_bytes{$nodes}))", "{{topic}}"),
                    unit="bytes",
                ),
                graph(
                    "Out-of-sync replicas",
                    (
                        "sum by (topic) (logcluster_partition_replicas{$nodes}"
                        " - logcluster_partition_replicas_in_sync{$nodes}) > 0",
                        "{{topic}}",
                    ),
                ),
                graph(
                    "Uncommitted records",
                    (
                        "topk(20, max by (topic) ((logcluster_partition_log_end_offset{$nodes}"
                        " - logcluster_partition_high_watermark{$nodes})"
                        " * on (instance, topic, partition) logcluster_partition_leader{$nodes}))",
                        "{{topic}}",
                    ),
                ),
                graph(
                    "Follower lag",
                    (
                        "topk(20, max by (topic, follower) (logcluster_partition_follower_lag_records{$nodes}))",
                        "{{topic}} broker {{follower}}",
                    ),
                ),
                graph(
                    "Retained records",
                    (
                        "topk(20, sum by (topic) ((logcluster_partition_high_watermark{$nodes}"
                        " - logcluster_partition_log_start_offset{$nodes})"
                        " * on (instance, topic, partition) logcluster_partition_leader{$nodes}))",
                        "{{topic}}",
                    ),
                ),
                graph("Segments", ("topk(20, sum by (topic) (logcluster_partition_segments{$nodes}))", "{{topic}}")),
                graph(
                    "Partitions with omitted series",
                    ('logcluster_series_left_out{kind="partition", $nodes}', "{{instance}}"),
                ),
            ),
        ),
    ),
)
