"""The cluster overview dashboard and the node dashboard."""

from __future__ import annotations

from typing import Final

from deploy.grafana.dashboard_panels import Dashboard, Row, graph, number, quantile, rate

CLUSTER: Final = Dashboard(
    name="logcluster-cluster",
    title="logcluster / Cluster",
    rows=(
        Row(
            title="Health",
            panels=(
                number("Nodes ready", "sum(logcluster_node_ready{$nodes})", bad_below=1),
                number("Active controllers", "sum(logcluster_controller_active{$nodes})", bad_below=1),
                number("Offline partitions", "max(logcluster_controller_partitions_offline{$nodes})", bad_above=0),
                number("Under min ISR", "sum(logcluster_partitions_under_min_in_sync{$nodes})", bad_above=0),
                number("Under-replicated", "sum(logcluster_partitions_under_replicated{$nodes})", bad_above=0),
                number("Fenced brokers", 'max(logcluster_controller_brokers{state="fenced", $nodes})', bad_above=0),
            ),
        ),
        Row(
            title="Traffic",
            panels=(
                graph(
                    "Records in",
                    (rate("logcluster_log_appended_records_total", "instance", 'role="leader"'), "{{instance}}"),
                    unit="ops",
                ),
                graph(
                    "Bytes in",
                    (rate("logcluster_log_appended_bytes_total", "instance", 'role="leader"'), "{{instance}}"),
                    unit="Bps",
                    help_text="Stored size: after compression, including batch headers.",
                ),
                graph(
                    "Bytes out to consumers",
                    (rate("logcluster_broker_response_bytes_total", "instance", 'api="Fetch"'), "{{instance}}"),
                    unit="Bps",
                ),
                graph(
                    "Produce requests",
                    (
                        rate("logcluster_broker_requests_total", "transport, code", 'api="Produce"'),
                        "{{transport}} {{code}}",
                    ),
                    unit="reqps",
                ),
                graph(
                    "Produce latency",
                    (
                        quantile(0.5, "logcluster_broker_request_duration_seconds", "instance", 'api="Produce"'),
                        "p50 {{instance}}",
                    ),
                    (
                        quantile(0.99, "logcluster_broker_request_duration_seconds", "instance", 'api="Produce"'),
                        "p99 {{instance}}",
                    ),
                    unit="s",
                    help_text="With acks=all, this includes the time spent waiting for replicas.",
                ),
                graph(
                    "Errors",
                    (rate("logcluster_broker_requests_total", "api, code", 'code!="OK"'), "{{api}} {{code}}"),
                    (rate("logcluster_broker_partition_errors_total", "api, error"), "{{api}} {{error}}"),
                    unit="ops",
                    help_text="Failed requests, and per-partition errors in otherwise successful responses.",
                ),
            ),
        ),
        Row(
            title="Replication",
            panels=(
                graph(
                    "Follower lag",
                    ("max by (follower) (logcluster_replication_follower_lag_seconds{$nodes})", "broker {{follower}}"),
                    unit="s",
                ),
                graph(
                    "Leader elections and ISR changes",
                    (rate("logcluster_controller_elections_total", "kind"), "election {{kind}}"),
                    (rate("logcluster_controller_in_sync_changes_total", "kind"), "ISR {{kind}}"),
                    unit="ops",
                ),
                graph(
                    "Leader count",
                    ("logcluster_partitions_led{$nodes}", "{{instance}}"),
                    ("max(logcluster_controller_partitions_misplaced{$nodes})", "not on preferred replica"),
                ),
            ),
        ),
    ),
)

NODES: Final = Dashboard(
    name="logcluster-nodes",
    title="logcluster / Nodes",
    rows=(
        Row(
            title="Requests",
            panels=(
                graph(
                    "Request rate by API", (rate("logcluster_broker_requests_total", "api"), "{{api}}"), unit="reqps"
                ),
                graph(
                    "p99 latency by API",
                    (quantile(0.99, "logcluster_broker_request_duration_seconds", "api"), "{{api}}"),
                    unit="s",
                ),
                graph(
                    "Active and rejected requests",
                    ("logcluster_lane_calls_open{$nodes}", "open {{instance}}"),
                    ("logcluster_broker_requests_running{$nodes}", "running {{transport}} {{instance}}"),
                    (rate("logcluster_broker_requests_refused_total", "instance"), "rejected/s {{instance}}"),
                    (rate("logcluster_broker_incidents_total", "instance"), "internal errors/s {{instance}}"),
                ),
                graph("Request memory", ("logcluster_request_memory_bytes{$nodes}", "{{instance}}"), unit="bytes"),
                graph(
                    "Request memory pressure",
                    ("logcluster_request_memory_waiting{$nodes}", "waiting {{instance}}"),
                    (rate("logcluster_request_memory_evictions_total", "instance"), "evicted/s {{instance}}"),
                ),
                graph(
                    "Request bytes by API",
                    (rate("logcluster_broker_request_bytes_total", "api"), "{{api}}"),
                    unit="Bps",
                ),
                graph(
                    "Response bytes by API",
                    (rate("logcluster_broker_response_bytes_total", "api"), "{{api}}"),
                    unit="Bps",
                ),
                graph(
                    "Lane connections",
                    ("logcluster_lane_connections{$nodes}", "open {{instance}}"),
                    (rate("logcluster_lane_connections_total", "instance"), "new/s {{instance}}"),
                    (rate("logcluster_lane_connections_refused_total", "instance"), "refused/s {{instance}}"),
                ),
                graph(
                    "Kafka client connections",
                    ("logcluster_kafka_connections{$nodes}", "open {{instance}}"),
                    (rate("logcluster_kafka_connections_total", "instance"), "new/s {{instance}}"),
                    (rate("logcluster_kafka_connections_refused_total", "instance"), "refused/s {{instance}}"),
                    (
                        rate("logcluster_kafka_connections_ended_total", "instance"),
                        "closed on invalid request/s {{instance}}",
                    ),
                ),
                graph(
                    "AMQP clients",
                    ("logcluster_amqp_connections{$nodes}", "connections {{instance}}"),
                    ("logcluster_amqp_connections_max{$nodes}", "connection limit {{instance}}"),
                    ("logcluster_amqp_channels{$nodes}", "channels {{instance}}"),
                    ("logcluster_amqp_consumers{$nodes}", "consumers {{instance}}"),
                    (rate("logcluster_amqp_connections_total", "instance"), "new/s {{instance}}"),
                    (rate("logcluster_amqp_connections_refused_total", "instance"), "refused/s {{instance}}"),
                ),
                graph(
                    "AMQP messages",
                    (rate("logcluster_amqp_messages_total", "event"), "{{event}}/s"),
                    (rate("logcluster_amqp_settlements_total", "outcome"), "{{outcome}}/s"),
                    (rate("logcluster_amqp_errors_total", "reply_code"), "error {{reply_code}}/s"),
                ),
                graph("AMQP catalog", ("logcluster_amqp_catalog_entries{$nodes}", "{{kind}} {{instance}}")),
                graph(
                    "MQTT clients",
                    ("logcluster_mqtt_connections{$nodes}", "connections {{instance}}"),
                    ("logcluster_mqtt_connections_max{$nodes}", "connection limit {{instance}}"),
                    (rate("logcluster_mqtt_connections_total", "instance"), "new/s {{instance}}"),
                    (rate("logcluster_mqtt_connections_refused_total", "instance"), "refused/s {{instance}}"),
                ),
                graph(
                    "MQTT messages",
                    (rate("logcluster_mqtt_messages_total", "event"), "{{event}}/s"),
                    (rate("logcluster_mqtt_errors_total", "reason"), "error {{reason}}/s"),
                ),
                graph(
                    "SQS and MNS clients",
                    ("logcluster_sqs_connections{$nodes}", "connections {{instance}}"),
                    ("logcluster_sqs_connections_max{$nodes}", "connection limit {{instance}}"),
                    ("logcluster_sqs_receives_waiting{$nodes}", "waiting receives {{instance}}"),
                    (rate("logcluster_sqs_connections_total", "instance"), "new/s {{instance}}"),
                    (rate("logcluster_sqs_connections_refused_total", "instance"), "refused/s {{instance}}"),
                ),
                graph(
                    "SQS and MNS requests",
                    (rate("logcluster_sqs_requests_total", "action"), "{{action}}/s"),
                    (rate("logcluster_sqs_requests_total", "status"), "status {{status}}/s"),
                ),
                graph(
                    "Quotas",
                    (rate("logcluster_broker_throttled_seconds_total", "quota"), "throttle seconds/s {{quota}}"),
                    ("logcluster_storage_quotas_used_up{$nodes}", "exhausted storage quotas {{instance}}"),
                ),
                graph(
                    "Pools",
                    (
                        "max by (pool) (logcluster_pool_used_bytes{$nodes} / logcluster_pool_size_bytes{$nodes})",
                        "{{pool}}",
                    ),
                    (
                        "max(logcluster_pool_largest_user_bytes{$nodes} / logcluster_pool_size_bytes{$nodes})",
                        "largest user",
                    ),
                    unit="percentunit",
                ),
                graph("Refusals by limits", (rate("logcluster_limit_refusals_total", "limit"), "{{limit}}")),
                graph(
                    "Authentication failures",
                    (rate("logcluster_authentication_failures_total", "listener"), "{{listener}}"),
                ),
                graph("Open without credentials", ("logcluster_node_open{$nodes}", "{{instance}}")),
            ),
        ),
        Row(
            title="Logs",
            panels=(
                graph(
                    "Flush latency",
                    (quantile(0.5, "logcluster_log_flush_duration_seconds", "instance"), "p50 {{instance}}"),
                    (quantile(0.99, "logcluster_log_flush_duration_seconds", "instance"), "p99 {{instance}}"),
                    unit="s",
                ),
                graph(
                    "Pending commits and flushes",
                    ("logcluster_produce_waiting{$nodes}", "produce {{instance}}"),
                    ("logcluster_log_flushes_waiting{$nodes}", "flushes {{instance}}"),
                ),
                graph(
                    "Bytes appended",
                    (rate("logcluster_journal_written_bytes_total", "instance"), "journal {{instance}}"),
                    (rate("logcluster_log_appended_bytes_total", "instance, role"), "{{role}} {{instance}}"),
                    unit="Bps",
                ),
                graph(
                    "Log size",
                    ("logcluster_log_size_bytes{$nodes}", "{{instance}}"),
                    ("logcluster_journal_size_bytes{$nodes}", "journal {{instance}}"),
                    unit="bytes",
                ),
                graph(
                    "Compaction throughput",
                    (rate("logcluster_compaction_read_bytes_total", "instance"), "read {{instance}}"),
                    (rate("logcluster_compaction_removed_bytes_total", "instance"), "removed {{instance}}"),
                    unit="Bps",
                ),
                graph(
                    "Compacted logs and removed records",
                    (rate("logcluster_compaction_logs_total", "instance"), "logs/s {{instance}}"),
                    (rate("logcluster_compaction_removed_records_total", "instance"), "records removed/s {{instance}}"),
                ),
                graph(
                    "Compaction backlog",
                    ("logcluster_compaction_remaining_bytes{$nodes}", "{{instance}}"),
                    unit="bytes",
                ),
                graph(
                    "Scrub rate", (rate("logcluster_scrub_read_bytes_total", "instance"), "{{instance}}"), unit="Bps"
                ),
                graph(
                    "Scrub findings",
                    ("logcluster_scrub_damaged_replicas{$nodes}", "unrepaired {{instance}}"),
                    ("logcluster_scrub_damage_found_total{$nodes}", "found {{instance}}"),
                    ("logcluster_scrub_repairs_total{$nodes}", "repaired {{instance}}"),
                    ("logcluster_scrub_rebuilt_indexes_total{$nodes}", "indexes rebuilt {{instance}}"),
                ),
                graph(
                    "Time since the last scrub",
                    ("time() - (logcluster_scrub_completed_timestamp_seconds{$nodes} > 0)", "{{instance}}"),
                    unit="s",
                ),
                graph(
                    "Free disk space",
                    (
                        "logcluster_log_directory_free_bytes{$nodes} / logcluster_log_directory_disk_bytes{$nodes}",
                        "{{instance}}",
                    ),
                    unit="percentunit",
                ),
                graph(
                    "Segments, producers, damaged replicas",
                    ("logcluster_log_segments{$nodes}", "segments {{instance}}"),
                    ("logcluster_producers{$nodes}", "producers {{instance}}"),
                    ("logcluster_log_replicas_failed{$nodes}", "damaged {{instance}}"),
                ),
            ),
        ),
        Row(
            title="Process",
            panels=(
                graph(
                    "Event loop lag",
                    (quantile(0.5, "logcluster_event_loop_lag_seconds", "instance"), "p50 {{instance}}"),
                    (quantile(0.999, "logcluster_event_loop_lag_seconds", "instance"), "p99.9 {{instance}}"),
                    unit="s",
                    help_text="A node runs on one event loop, so lag delays all requests and heartbeats.",
                ),
                graph(
                    "Longest event loop blocking time",
                    (quantile(0.999, "logcluster_event_loop_longest_work_seconds", "instance"), "p99.9 {{instance}}"),
                    unit="s",
                    help_text="Time between two polls for I/O. The node sends no responses during this time.",
                ),
                graph(
                    "Functions that blocked the event loop",
                    ("sum by (work) (increase(logcluster_event_loop_long_work_total{$nodes}[5m]))", "{{work}}"),
                    help_text="Times each function was detected blocking the loop for 50 ms, per 5 minutes.",
                ),
                graph(
                    "Impaired brokers",
                    (
                        "max by (broker_id, evidence) (logcluster_broker_impaired{$nodes})",
                        "{{broker_id}}: {{evidence}}",
                    ),
                    help_text="A broker that has handed over its work because of a faulty disk or link.",
                ),
                graph(
                    "Slow disks",
                    ("logcluster_disk_slow_seconds{$nodes}", "{{instance}}"),
                    unit="s",
                    help_text="For how long syncs have been slow or hanging.",
                ),
                graph(
                    "Clock skew",
                    ("logcluster_clock_skew_seconds{$nodes}", "{{instance}}"),
                    unit="s",
                    help_text="How far the machine's clock is ahead of the cluster time.",
                ),
                graph(
                    "CPU usage",
                    ("rate(process_cpu_seconds_total{$nodes}[5m])", "{{instance}}"),
                    unit="percentunit",
                    help_text="100% corresponds to one core.",
                ),
                graph("Memory", ("process_resident_memory_bytes{$nodes}", "{{instance}}"), unit="bytes"),
                graph(
                    "Open files",
                    ("process_open_fds{$nodes} / process_max_fds{$nodes}", "{{instance}}"),
                    unit="percentunit",
                ),
                graph(
                    "Garbage collections",
                    (rate("python_gc_collections_total", "instance, generation"), "{{generation}} {{instance}}"),
                    unit="ops",
                ),
                graph(
                    "Certificate expires in",
                    ("logcluster_tls_certificate_expiry_timestamp_seconds{$nodes} - time()", "{{instance}}"),
                    (rate("logcluster_tls_reload_failures_total", "instance"), "reload failures/s {{instance}}"),
                    unit="s",
                    help_text="No data unless TLS is enabled.",
                ),
                graph("Version", ("count by (version) (logcluster_build_info{$nodes})", "{{version}}")),
            ),
        ),
    ),
)
