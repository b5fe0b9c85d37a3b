"""The name, type, labels and help text of every metric. docs/reference/metrics.md is generated from this module.

Names and labels are stable and follow prometheus.io/docs/practices/naming: one prefix, base units, the unit as a
suffix, and `_total` for counters. Label cardinality is bounded; series per partition or group are limited by
`metrics.per_partition` and `metrics.group_series_max`.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

Kind = Literal["gauge", "counter", "histogram"]
FOREIGN_PREFIXES: Final = ("process_", "python_")
"""Prefixes of the standard metrics that prometheus-client provides."""


class Definition(NamedTuple):
    """The definition of one metric."""

    name: str
    kind: Kind
    help: str
    labels: tuple[str, ...] = ()


def _gauge(name: str, help_text: str, *labels: str) -> Definition:
    return Definition(name, "gauge", help_text, labels)


def _counter(name: str, help_text: str, *labels: str) -> Definition:
    return Definition(name, "counter", help_text, labels)


def _histogram(name: str, help_text: str, *labels: str) -> Definition:
    return Definition(name, "histogram", help_text, labels)


NODE: Final = (
    _gauge(
        "logcluster_build_info",
        "Version, Python interpreter and build type of the node. Always 1.",
        "version",
        "python",
        "interpreter",
        "build",
    ),
    _gauge(
        "logcluster_identity_info",
        "Cluster ID, node ID, rack and roles of the node. Always 1.",
        "cluster_id",
        "node_id",
        "rack",
        "roles",
    ),
    _gauge("logcluster_node_ready", "1 if the node is ready, 0 otherwise."),
    _gauge("logcluster_clock_skew_seconds", "How far the machine's clock is ahead of the cluster time."),
    _gauge(
        "logcluster_broker_impaired",
        "1 for a broker that is impaired by a faulty disk or link; absent otherwise.",
        "broker_id",
        "evidence",
    ),
    _gauge("logcluster_disk_slow_seconds", "For how long the node's syncs have been slow or hanging, or 0."),
    _gauge("logcluster_metadata_offset", "Offset up to which the node has applied the metadata log."),
    _gauge("logcluster_metadata_feature_level", "Feature level of the cluster, as known to the node."),
    _histogram("logcluster_event_loop_lag_seconds", "Delay of an event loop timer that is scheduled every 100 ms."),
    _histogram(
        "logcluster_event_loop_longest_work_seconds",
        "Longest time in each 100 ms interval that the event loop ran without polling for I/O. The resolution with "
        "uvloop is 10 ms.",
    ),
    _counter(
        "logcluster_event_loop_long_work_total",
        "Times a function was detected blocking the event loop for 50 ms.",
        "work",
    ),
    _gauge("logcluster_log_directory_free_bytes", "Free space on the disk of the log directory."),
    _gauge("logcluster_log_directory_disk_bytes", "Total size of the disk of the log directory."),
    _gauge("logcluster_log_directory_failed", "1 if the log directory has failed, 0 otherwise."),
    _gauge("logcluster_settings_ignored", "Number of dynamic settings whose value this node cannot use."),
    _gauge(
        "logcluster_log_directory_full", "1 if produce requests are rejected because the disk is full, 0 otherwise."
    ),
    _gauge(
        "logcluster_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the node's certificate expires. For a chain, the earliest expiry.",
    ),
    _counter(
        "logcluster_tls_reload_failures_total", "Certificate reloads that failed because the files were unusable."
    ),
    _gauge(
        "logcluster_series_left_out",
        "Partitions, group and topic pairs, or queues whose series are omitted by a cardinality limit.",
        "kind",
    ),
)

REQUESTS: Final = (
    _counter("logcluster_broker_requests_total", "Completed requests, by status code.", "transport", "api", "code"),
    _histogram(
        "logcluster_broker_request_duration_seconds", "Duration of successful unary requests.", "transport", "api"
    ),
    _counter("logcluster_broker_request_bytes_total", "Bytes received in unary requests.", "transport", "api"),
    _counter("logcluster_broker_response_bytes_total", "Bytes sent in unary responses.", "transport", "api"),
    _gauge(
        "logcluster_broker_requests_running", "Requests currently being handled by an asynchronous task.", "transport"
    ),
    _counter(
        "logcluster_broker_requests_refused_total",
        "Requests rejected because the concurrent request limit was reached.",
        "transport",
    ),
    _counter(
        "logcluster_broker_incidents_total",
        "Requests that failed with an internal error. Each one is logged.",
        "transport",
    ),
    _counter(
        "logcluster_broker_partition_errors_total",
        "Per-partition errors in responses whose overall status was OK.",
        "api",
        "error",
    ),
    _counter(
        "logcluster_follower_read_bytes_total", "Bytes of records that this broker served to consumers as a follower."
    ),
    _counter(
        "logcluster_follower_read_redirects_total",
        "Times that this broker, as a partition's leader, sent a consumer to a follower in the consumer's rack.",
    ),
    _gauge("logcluster_produce_waiting", "Partition writes of produce requests that are waiting to be committed."),
    _gauge("logcluster_lane_connections", "Open lane connections from clients and other nodes."),
    _counter("logcluster_lane_connections_total", "Lane connections accepted."),
    _gauge(
        "logcluster_lane_client_connections", "Open lane connections that count toward the client connection limit."
    ),
    _gauge("logcluster_lane_client_connections_max", "Maximum number of lane connections from clients."),
    _counter(
        "logcluster_lane_connections_refused_total",
        "Lane connections refused because the connection limit was reached.",
    ),
    _gauge("logcluster_lane_calls_open", "Lane calls in progress, including long polls and streams."),
    _gauge("logcluster_request_memory_bytes", "Memory reserved by large client requests."),
    _gauge("logcluster_request_memory_waiting", "Requests waiting to reserve memory."),
    _counter("logcluster_request_memory_evictions_total", "Connections and calls closed to free request memory."),
    _gauge("logcluster_kafka_connections", "Open connections from Kafka clients."),
    _gauge("logcluster_kafka_connections_max", "Maximum number of connections from Kafka clients."),
    _counter("logcluster_kafka_connections_total", "Kafka client connections accepted."),
    _counter(
        "logcluster_kafka_connections_refused_total",
        "Kafka client connections refused because the connection limit was reached.",
    ),
    _counter(
        "logcluster_kafka_connections_ended_total",
        "Kafka client connections closed because of an invalid or unsupported request.",
    ),
    _gauge("logcluster_mqtt_connections", "Open connections from MQTT clients."),
    _gauge("logcluster_mqtt_connections_max", "Maximum number of connections from MQTT clients."),
    _counter("logcluster_mqtt_connections_total", "MQTT client connections accepted."),
    _counter("logcluster_mqtt_connections_refused_total", "MQTT client connections refused at the connection limit."),
    _counter(
        "logcluster_mqtt_messages_total",
        "MQTT messages published, acknowledged, refused, dropped (refused with QoS 0), delivered, and oversized "
        "(larger than the subscriber accepts).",
        "event",
    ),
    _counter("logcluster_mqtt_errors_total", "MQTT connections refused or closed with an error.", "reason"),
    _gauge("logcluster_sqs_connections", "Open connections from SQS and MNS clients."),
    _gauge("logcluster_sqs_connections_max", "Maximum number of connections from SQS and MNS clients."),
    _counter("logcluster_sqs_connections_total", "SQS and MNS client connections accepted."),
    _counter("logcluster_sqs_connections_refused_total", "SQS and MNS connections refused at the connection limit."),
    _gauge("logcluster_sqs_receives_waiting", "SQS and MNS receive requests that wait for messages."),
    _counter(
        "logcluster_sqs_requests_total",
        "SQS and MNS requests, by HTTP status. The action is `unknown` for a request that was refused before it was "
        "decoded.",
        "api",
        "action",
        "status",
    ),
    _gauge("logcluster_amqp_connections", "Open connections from AMQP clients."),
    _gauge("logcluster_amqp_connections_max", "Maximum number of connections from AMQP clients."),
    _counter("logcluster_amqp_connections_total", "AMQP client connections accepted."),
    _counter("logcluster_amqp_connections_refused_total", "AMQP client connections refused at the connection limit."),
    _gauge("logcluster_amqp_channels", "Open AMQP channels."),
    _gauge("logcluster_amqp_consumers", "Consumers on this broker's AMQP connections."),
    _counter(
        "logcluster_amqp_messages_total",
        "AMQP messages published, confirmed, nacked, dropped (refused without confirms), returned and delivered.",
        "event",
    ),
    _counter(
        "logcluster_amqp_settlements_total",
        "Deliveries that AMQP clients acknowledged, requeued or rejected.",
        "outcome",
    ),
    _counter("logcluster_amqp_errors_total", "AMQP channels and connections closed with an error.", "reply_code"),
    _gauge(
        "logcluster_amqp_catalog_entries",
        "Virtual hosts, exchanges, queues and bindings in this broker's view.",
        "kind",
    ),
    _counter(
        "logcluster_broker_throttled_seconds_total", "Throttle time imposed on clients that exceeded a quota.", "quota"
    ),
    _gauge(
        "logcluster_storage_quotas_used_up",
        "Topic prefixes that reject records because their storage quota is exhausted.",
    ),
    _gauge("logcluster_pool_used_bytes", "Bytes that all users hold in a pool.", "pool"),
    _gauge("logcluster_pool_size_bytes", "Size of a pool.", "pool"),
    _gauge("logcluster_pool_largest_user_bytes", "Bytes of the user who holds the most in a pool.", "pool"),
    _counter("logcluster_limit_refusals_total", "Requests and messages that a pool or limit refused.", "limit"),
    _gauge("logcluster_node_open", "1 if other machines can use the node without credentials; else 0."),
    _counter("logcluster_authentication_failures_total", "Failed authentication attempts.", "listener"),
)

LOGS: Final = (
    _gauge("logcluster_log_size_bytes", "Total size of the logs on the broker."),
    _gauge("logcluster_log_segments", "Log segments on the broker."),
    _gauge("logcluster_log_replicas_failed", "Replicas on the broker whose log is damaged."),
    _gauge("logcluster_log_replicas_refusing", "Replicas on the broker whose leader lacks committed records."),
    _counter("logcluster_log_appended_bytes_total", "Bytes appended to logs.", "role"),
    _counter("logcluster_log_appended_records_total", "Records appended to logs.", "role"),
    _histogram("logcluster_log_flush_duration_seconds", "Duration of a disk flush, which may cover several logs."),
    _gauge("logcluster_log_flushes_waiting", "Logs waiting to be flushed, including logs with flush.mode=async."),
    _gauge("logcluster_journal_size_bytes", "Size of the journal entries that a restart would replay."),
    _counter("logcluster_journal_written_bytes_total", "Bytes written to the journal, in addition to the logs."),
    _counter("logcluster_move_sent_bytes_total", "Bytes that the broker copied to the new replicas of moves."),
    _counter("logcluster_move_received_bytes_total", "Bytes that moves copied to new replicas on the broker."),
    _gauge("logcluster_compaction_remaining_bytes", "Bytes that the running log compaction has yet to read."),
    _counter("logcluster_compaction_logs_total", "Completed log compactions."),
    _counter("logcluster_compaction_read_bytes_total", "Bytes read by log compaction."),
    _counter("logcluster_compaction_removed_bytes_total", "Bytes removed by log compaction."),
    _counter("logcluster_compaction_removed_records_total", "Records removed by log compaction."),
    _counter("logcluster_scrub_read_bytes_total", "Bytes verified by the scrub."),
    _counter("logcluster_scrub_damage_found_total", "Damaged logs found by the scrub."),
    _counter("logcluster_scrub_repairs_total", "Damaged logs that the scrub took out of service to be copied again."),
    _counter("logcluster_scrub_rebuilt_indexes_total", "Damaged or missing index files rebuilt by the scrub."),
    _gauge("logcluster_scrub_damaged_replicas", "Replicas that are damaged and still in service, awaiting a repair."),
    _gauge("logcluster_scrub_completed_timestamp_seconds", "When the scrub last completed a pass; 0 if it has not."),
    _gauge("logcluster_producers", "Producer IDs tracked by the replicas on the broker."),
    _counter(
        "logcluster_producers_evicted_total", "Producer IDs evicted because the limit on tracked producers was reached."
    ),
    _counter("logcluster_producers_expired_total", "Producer IDs expired because of inactivity."),
)

TIERING: Final = (
    _gauge("logcluster_tiering_partitions", "Tiered partitions that the broker leads."),
    _gauge("logcluster_tiering_remote_bytes", "Size of their records in the object store."),
    _gauge("logcluster_tiering_remote_segments", "Number of their segments in the object store."),
    _gauge("logcluster_tiering_backlog_bytes", "Size of their closed segments that wait for an upload."),
    _gauge("logcluster_tiering_cache_bytes", "Memory used for records that were read from the object store."),
    _counter("logcluster_tiering_uploaded_bytes_total", "Bytes of segments written to the object store."),
    _counter("logcluster_tiering_uploaded_segments_total", "Segments written to the object store."),
    _counter("logcluster_tiering_read_bytes_total", "Bytes of segments read from the object store."),
    _counter("logcluster_tiering_deleted_objects_total", "Objects deleted from the object store."),
    _counter("logcluster_tiering_errors_total", "Failed attempts to `read` or `write` tiered records.", "operation"),
    _gauge("logcluster_tiering_unconfirmed_brokers", "In-sync followers not yet known to use the same object store."),
    _gauge("logcluster_tiering_problems", "Partitions or brokers that have a problem with the object store.", "kind"),
)

REPLICATION: Final = (
    _gauge("logcluster_partitions", "Partition replicas on the broker."),
    _gauge("logcluster_partitions_led", "Partitions for which the broker is the leader."),
    _gauge(
        "logcluster_partitions_under_replicated",
        "Partitions with fewer in-sync replicas than replicas. Replicas that a move is adding are not required.",
    ),
    _gauge("logcluster_moves_remaining_bytes", "Bytes left to copy for the moves of partitions that the broker leads."),
    _gauge("logcluster_moves_stalled", "Moves of partitions led by the broker that have been stalled for 30 seconds."),
    _gauge(
        "logcluster_partitions_restoring", "Partitions led by the broker that are closed for an unfinished restore."
    ),
    _gauge("logcluster_partitions_standby", "Partitions led by the broker that are read-only, as part of a standby."),
    _gauge(
        "logcluster_standby_lag_seconds",
        "Age of the newest complete cut of a standby's source. Reported by the leader of the standby's journal, from "
        "the end of the first copy until the promotion.",
    ),
    _gauge(
        "logcluster_standby_report_age_seconds",
        "Time since a standby's follower or promotion last wrote to the journal. Reported by the journal's leader.",
    ),
    _gauge(
        "logcluster_partitions_under_min_in_sync",
        "Partitions with fewer in-sync replicas than the minimum. They cannot commit records.",
    ),
    _gauge(
        "logcluster_partitions_at_min_in_sync",
        "Under-replicated partitions with exactly the minimum number of in-sync replicas.",
    ),
    _gauge(
        "logcluster_replication_uncommitted_records",
        "Maximum number of records above the high watermark in any partition.",
    ),
    _gauge(
        "logcluster_replication_follower_lag_records",
        "Maximum lag of the follower in any partition, in records.",
        "follower",
    ),
    _gauge(
        "logcluster_replication_follower_lag_seconds",
        "Maximum time since the follower was last caught up in any partition.",
        "follower",
    ),
)

PARTITIONS: Final = (
    _gauge("logcluster_partition_log_start_offset", "First readable offset.", "topic", "partition"),
    _gauge("logcluster_partition_log_end_offset", "Offset of the next record to be written.", "topic", "partition"),
    _gauge(
        "logcluster_partition_high_watermark", "Offset below which all records are committed.", "topic", "partition"
    ),
    _gauge("logcluster_partition_size_bytes", "Size of the partition's log.", "topic", "partition"),
    _gauge("logcluster_partition_segments", "Segments in the partition's log.", "topic", "partition"),
    _gauge(
        "logcluster_partition_leader", "1 if the broker is the partition's leader, 0 otherwise.", "topic", "partition"
    ),
    _gauge("logcluster_partition_leader_epoch", "Leader epoch, as known to the broker.", "topic", "partition"),
    _gauge("logcluster_partition_replicas", "Assigned replicas. Reported by the leader.", "topic", "partition"),
    _gauge("logcluster_partition_replicas_in_sync", "In-sync replicas. Reported by the leader.", "topic", "partition"),
    _gauge(
        "logcluster_partition_follower_lag_records",
        "Lag of the follower, in records. Reported by the leader.",
        "topic",
        "partition",
        "follower",
    ),
    _counter(
        "logcluster_partition_appended_bytes_total", "Bytes appended as leader or follower.", "topic", "partition"
    ),
    _counter(
        "logcluster_partition_appended_records_total", "Records appended as leader or follower.", "topic", "partition"
    ),
)

CONTROLLER: Final = (
    _gauge("logcluster_controller_active", "1 if the node is the active controller, 0 otherwise."),
    _gauge("logcluster_controller_requests_waiting", "Requests waiting for a metadata commit. Active controller only."),
    _gauge("logcluster_controller_brokers", "Registered brokers, by state. Active controller only.", "state"),
    _gauge("logcluster_controller_topics", "Topics in the cluster. Active controller only."),
    _gauge("logcluster_controller_partitions", "Partitions in the cluster. Active controller only."),
    _gauge("logcluster_controller_partitions_moving", "Partitions with a move in progress. Active controller only."),
    _counter(
        "logcluster_controller_moves_total",
        "Partition moves that were started, completed or canceled while the node was the active controller.",
        "kind",
    ),
    _gauge("logcluster_balance_decommissions", "Decommissions in progress. Active controller only."),
    _gauge("logcluster_balance_moves_waiting", "Planned moves that have not started. Active controller only."),
    _gauge(
        "logcluster_balance_partitions_blocked",
        "Replicas that cannot leave a decommissioning or dead broker. Active controller only.",
    ),
    _gauge(
        "logcluster_balance_paused",
        "Kinds of planned moves that are paused because an operator canceled one. Active controller only.",
    ),
    _gauge("logcluster_controller_partitions_offline", "Partitions without a leader. Active controller only."),
    _gauge(
        "logcluster_controller_partitions_misplaced",
        "Partitions whose leader is not the preferred (first) replica. Active controller only.",
    ),
    _counter(
        "logcluster_controller_elections_total",
        "Partition leader changes while the node was the active controller.",
        "kind",
    ),
    _counter(
        "logcluster_controller_in_sync_changes_total", "ISR changes while the node was the active controller.", "kind"
    ),
)

RAFT: Final = (
    _gauge("logcluster_raft_term", "Highest Raft term known to the voter."),
    _gauge("logcluster_raft_role", "1 for the voter's current Raft role, 0 for the other roles.", "role"),
    _gauge("logcluster_raft_has_leader", "1 if the voter knows the leader of the current term, 0 otherwise."),
    _gauge("logcluster_raft_voters", "Voters in the current quorum configuration."),
    _gauge("logcluster_raft_commit_index", "Index of the last entry known to be committed."),
    _gauge("logcluster_raft_applied_index", "Index of the last applied entry."),
    _gauge("logcluster_raft_last_log_index", "Index of the last entry in the metadata log."),
    _gauge("logcluster_raft_snapshot_index", "Index of the last entry included in the latest snapshot."),
    _gauge(
        "logcluster_raft_peer_lag_entries", "Lag of a voter, in log entries. Reported by the quorum leader.", "peer"
    ),
)

COORDINATORS: Final = (
    _gauge("logcluster_coordinator_shards", "Partitions of __consumer_offsets on the broker, by state.", "state"),
    _histogram(
        "logcluster_coordinator_load_duration_seconds",
        "Time from becoming a shard's leader to being ready to serve it.",
    ),
    _gauge(
        "logcluster_coordinator_loading_seconds",
        "Elapsed time of the longest shard load in progress, or 0 if there is none.",
    ),
    _gauge(
        "logcluster_groups", "Groups held in memory, by state: those that have members or were used recently.", "state"
    ),
    _gauge("logcluster_group_members", "Members of the groups that the broker coordinates."),
    _counter("logcluster_group_rebalances_total", "Group rebalances (increments of a group epoch)."),
    _counter("logcluster_group_commits_total", "Offsets committed, counted per partition."),
    _gauge(
        "logcluster_group_lag_records",
        "Records between the group's committed offsets and the high watermarks.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_group_lag_seconds",
        "Maximum age of the first unread batch in any partition, based on the batch's timestamp.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_group_lag_unknown",
        "Partitions whose lag is unknown because the broker has no replica of them.",
        "group",
        "topic",
    ),
)

QUEUES: Final = (
    _gauge(
        "logcluster_queue_depth_records",
        "Unfinished records in the partitions that the broker leads.",
        "group",
        "topic",
    ),
    _gauge("logcluster_queue_in_flight_records", "Unfinished records currently held by workers.", "group", "topic"),
    _gauge("logcluster_queue_delayed_records", "Failed records waiting for redelivery.", "group", "topic"),
    _gauge(
        "logcluster_queue_archiving_records",
        "Records waiting to be written to the dead-letter topic.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_queue_oldest_seconds",
        "Age of the batch that contains the oldest unfinished record, or 0 if there is none.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_queue_partitions_blocked",
        "Blocked partitions, which require an operator's decision.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_queue_partitions_stalled", "Partitions in which a fault has stalled the queue.", "group", "topic"
    ),
    _gauge(
        "logcluster_queue_pinned_bytes",
        "Estimated size of the finished records that stay on each replica because an older record is unfinished.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_queue_workers",
        "Workers and AMQP consumers. The highest value among the brokers is the queue's total.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_queue_has_receivers",
        "1 if a receiver without a session, such as an SQS client, has asked for records in the last minute.",
        "group",
        "topic",
    ),
    _gauge(
        "logcluster_queue_info",
        "Always 1. The labels give the queue's protocol, and the name that its clients use.",
        "group",
        "topic",
        "name",
        "protocol",
        "vhost",
    ),
    _counter(
        "logcluster_queue_deliveries_total", "Records delivered to workers, including redeliveries.", "group", "topic"
    ),
    _counter(
        "logcluster_queue_redeliveries_total", "Deliveries of records that had been delivered before.", "group", "topic"
    ),
    _counter("logcluster_queue_settlements_total", "Completed deliveries, by outcome.", "group", "topic", "outcome"),
    _counter("logcluster_queue_dead_letters_total", "Records written to the dead-letter topic.", "group", "topic"),
    _counter(
        "logcluster_queue_dropped_total",
        "Records discarded without being written to a dead-letter topic.",
        "group",
        "topic",
    ),
    _gauge("logcluster_relay_pending_bytes", "Messages that the broker has published and that await confirmation."),
    _gauge("logcluster_relay_light_queues", "Exclusive queues and reply queues in the broker's memory."),
    _gauge("logcluster_relay_light_queue_bytes", "Memory used by the messages of those queues."),
    _counter(
        "logcluster_relay_dropped_dead_letters_total",
        "Messages that a dead-letter exchange could not deliver, by cause.",
        "cause",
    ),
)

TRANSACTIONS: Final = (
    _gauge(
        "logcluster_transactions_open", "Transactions that are ongoing or still being committed or aborted.", "state"
    ),
    _gauge("logcluster_transaction_oldest_seconds", "Age of the oldest open transaction, or 0 if there is none."),
    _gauge(
        "logcluster_transaction_overdue_seconds", "Longest time by which an open transaction has exceeded its timeout."
    ),
    _gauge(
        "logcluster_transaction_participants_waiting",
        "Partitions and groups that have yet to be notified of a transaction's outcome.",
    ),
    _gauge("logcluster_transactions_undecided", "Prepared transactions waiting for a decision."),
    _gauge(
        "logcluster_transaction_undecided_oldest_seconds",
        "Age of the oldest undecided prepared transaction, or 0 if there is none.",
    ),
    _counter(
        "logcluster_transactions_ended_total", "Completed transactions, by outcome and cause.", "outcome", "cause"
    ),
)

SCHEDULES: Final = (
    _gauge("logcluster_schedules_pending", "Scheduled records that have not been delivered yet."),
    _gauge("logcluster_schedules_late", "Scheduled records that are more than one second overdue."),
    _gauge("logcluster_schedule_late_seconds", "Delay of the most overdue scheduled record, or 0 if none is due."),
    _counter("logcluster_schedules_delivered_total", "Scheduled records delivered to their partitions."),
    _gauge("logcluster_schedules_recurring", "Recurring schedules that this broker coordinates."),
    _counter("logcluster_schedules_skips_total", "Times that a recurring schedule skipped missed occurrences."),
)

MQTT_SESSIONS: Final = (
    _gauge(
        "logcluster_mqtt_sessions",
        "Sessions in the shards that this broker leads: connected, disconnected, or shared subscriptions.",
        "state",
    ),
    _gauge("logcluster_mqtt_subscriptions", "Subscriptions of the clients' sessions."),
    _gauge("logcluster_mqtt_queued_messages", "Messages that wait for their client or for its acknowledgement."),
    _gauge("logcluster_mqtt_queued_bytes", "Size of the queued messages."),
    _counter(
        "logcluster_mqtt_dropped_messages_total",
        "Messages that a subscriber will not receive, by cause: queue_full (QoS 0), session_ended, expired, "
        "invalid_record (its key or size), or refused (a will or QoS 2 message that its topic did not accept).",
        "cause",
    ),
    _gauge(
        "logcluster_mqtt_dispatch_lag_records",
        "Records that the slowest shard has yet to match against its subscriptions. Sampled every 15 s.",
    ),
    _gauge(
        "logcluster_mqtt_retained_messages",
        "Retained messages, including expired ones, on the broker that leads them. Sampled at most every 15 s.",
    ),
)

PROCESS: Final = (
    _counter("process_cpu_seconds_total", "User and system CPU time."),
    _gauge("process_resident_memory_bytes", "Resident memory size."),
    _gauge("process_virtual_memory_bytes", "Virtual memory size."),
    _gauge("process_start_time_seconds", "Unix time at which the process started."),
    _gauge("process_open_fds", "Open file descriptors."),
    _gauge("process_max_fds", "Maximum number of open file descriptors."),
    _counter("python_gc_collections_total", "Garbage collector runs.", "generation"),
    _counter("python_gc_objects_collected_total", "Objects collected by the garbage collector.", "generation"),
    _counter(
        "python_gc_objects_uncollectable_total", "Uncollectable objects found by the garbage collector.", "generation"
    ),
)

SECTIONS: Final[dict[str, tuple[Definition, ...]]] = {
    "Node": NODE,
    "Requests": REQUESTS,
    "Logs": LOGS,
    "Tiered storage": TIERING,
    "Replication": REPLICATION,
    "Partitions": PARTITIONS,
    "Controller": CONTROLLER,
    "Quorum": RAFT,
    "Coordinators and groups": COORDINATORS,
    "Queues": QUEUES,
    "Transactions": TRANSACTIONS,
    "Schedules": SCHEDULES,
    "MQTT sessions": MQTT_SESSIONS,
    "Process": PROCESS,
}
CATALOGUE: Final[dict[str, Definition]] = {
    definition.name: definition for section in SECTIONS.values() for definition in section
}


def series_names() -> frozenset[str]:
    """The series names as they are scraped and queried. A histogram has three."""
    names: set[str] = set()
    for definition in CATALOGUE.values():
        if definition.kind == "histogram":
            names.update(f"{definition.name}_{suffix}" for suffix in ("bucket", "sum", "count"))
        else:
            names.add(definition.name)
    return frozenset(names)
