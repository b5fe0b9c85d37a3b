# Alert rules for logcluster. Runbooks: docs/reference/runbooks.md. Tests: rules_test.yaml (promtool).
# The rules expect the scrape job "logcluster" (prometheus.yaml). To monitor several clusters, give their targets a
# "cluster" or "namespace" label. Severity "critical" should page; "warning" can wait for working hours.
groups:
  - name: logcluster-availability
    rules:
      - alert: LogClusterBrokerDown
        expr: up{job="logcluster"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook: docs/reference/runbooks.md#logclusterbrokerdown
      - alert: LogClusterNodeNotReady
        expr: logcluster_node_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          runbook: docs/reference/runbooks.md#logclusternodenotready
      - alert: LogClusterPartitionsOffline
        expr: max by (cluster, namespace) (logcluster_controller_partitions_offline) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader and cannot be read or written"
          runbook: docs/reference/runbooks.md#logclusterpartitionsoffline
      - alert: LogClusterPartitionsUnderMinInSync
        expr: sum by (cluster, namespace) (logcluster_partitions_under_min_in_sync) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have too few in-sync replicas and reject writes with acks=all"
          runbook: docs/reference/runbooks.md#logclusterpartitionsundermininsync
      - alert: LogClusterPartitionsUnderReplicated
        expr: sum by (cluster, namespace) (logcluster_partitions_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          runbook: docs/reference/runbooks.md#logclusterpartitionsunderreplicated
      - alert: LogClusterRestoreUnfinished
        expr: sum by (cluster, namespace) (logcluster_partitions_restoring) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are closed to clients by an unfinished restore"
          runbook: docs/reference/runbooks.md#logclusterrestoreunfinished
      - alert: LogClusterStandbyFollowerStopped
        expr: >-
          sum by (cluster, namespace) (logcluster_partitions_standby) > 0
          unless min by (cluster, namespace) (logcluster_standby_report_age_seconds) < 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No follower updates the {{ $value }} read-only partitions of the standby"
          runbook: docs/reference/runbooks.md#logclusterstandbyfollowerstopped
      - alert: LogClusterStandbyLagging
        expr: >-
          max by (cluster, namespace) (logcluster_standby_lag_seconds) > 60
          and min by (cluster, namespace) (logcluster_standby_report_age_seconds) < 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby is {{ $value | humanizeDuration }} behind its source"
          runbook: docs/reference/runbooks.md#logclusterstandbylagging
      - alert: LogClusterMoveStalled
        expr: sum by (cluster, namespace) (logcluster_moves_stalled) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partition moves make no progress"
          runbook: docs/reference/runbooks.md#logclustermovestalled
      - alert: LogClusterBalancingBlocked
        expr: max by (cluster, namespace) (logcluster_balance_partitions_blocked + logcluster_balance_paused) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A decommission or another planned move is blocked or paused"
          runbook: docs/reference/runbooks.md#logclusterbalancingblocked
      - alert: LogClusterBrokerFenced
        expr: max by (cluster, namespace) (logcluster_controller_brokers{state="fenced"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} brokers are fenced and cannot lead partitions"
          runbook: docs/reference/runbooks.md#logclusterbrokerfenced
      - alert: LogClusterUncleanElection
        expr: sum by (cluster, namespace) (increase(logcluster_controller_elections_total{kind="unclean"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "An unclean leader election in the last hour may have lost acknowledged records"
          runbook: docs/reference/runbooks.md#logclusteruncleanelection
      - alert: LogClusterLeadersMisplaced
        expr: max by (cluster, namespace) (logcluster_controller_partitions_misplaced) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are not led by their preferred replica"
          runbook: docs/reference/runbooks.md#logclusterleadersmisplaced

  - name: logcluster-quorum
    rules:
      - alert: LogClusterNoActiveController
        expr: sum by (cluster, namespace) (logcluster_controller_active) == 0 or absent(logcluster_controller_active)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "There is no active controller: leader elections and topic changes are blocked"
          runbook: docs/reference/runbooks.md#logclusternoactivecontroller
      - alert: LogClusterSeveralActiveControllers
        expr: sum by (cluster, namespace) (logcluster_controller_active) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes report being the active controller"
          runbook: docs/reference/runbooks.md#logclusterseveralactivecontrollers
      - alert: LogClusterRaftWithoutLeader
        expr: logcluster_raft_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees no leader in the metadata quorum"
          runbook: docs/reference/runbooks.md#logclusterraftwithoutleader
      - alert: LogClusterRaftLeaderFlapping
        expr: max by (cluster, namespace) (changes(logcluster_raft_term[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The metadata quorum held {{ $value }} elections in ten minutes"
          runbook: docs/reference/runbooks.md#logclusterraftleaderflapping
      - alert: LogClusterRaftVoterBehind
        expr: logcluster_raft_peer_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Voter {{ $labels.peer }} is {{ $value }} entries behind in the metadata log"
          runbook: docs/reference/runbooks.md#logclusterraftvoterbehind

  - name: logcluster-disk
    rules:
      - alert: LogClusterDiskFilling
        expr: >-
          predict_linear(logcluster_log_directory_free_bytes[6h], 24 * 3600) < 0
          and logcluster_log_directory_free_bytes / logcluster_log_directory_disk_bytes < 0.4
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: docs/reference/runbooks.md#logclusterdiskfilling
      - alert: LogClusterDiskAlmostFull
        expr: logcluster_log_directory_free_bytes / logcluster_log_directory_disk_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanizePercentage }} free space"
          runbook: docs/reference/runbooks.md#logclusterdiskalmostfull
      - alert: LogClusterDiskFull
        expr: logcluster_log_directory_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, and the broker rejects new records"
          runbook: docs/reference/runbooks.md#logclusterdiskfull
      - alert: LogClusterLogDirectoryFailed
        expr: logcluster_log_directory_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "The log directory of {{ $labels.instance }} has failed"
          runbook: docs/reference/runbooks.md#logclusterlogdirectoryfailed
      - alert: LogClusterReplicasDamaged
        expr: logcluster_log_replicas_failed > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are damaged and have not been restored"
          runbook: docs/reference/runbooks.md#logclusterreplicasdamaged
      - alert: LogClusterReplicaRefusesLeader
        expr: logcluster_log_replicas_refusing > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have committed records that their leader lacks"
          runbook: docs/reference/runbooks.md#logclusterreplicarefusesleader
      - alert: LogClusterScrubDamage
        expr: logcluster_scrub_damaged_replicas > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The scrub found damage in {{ $value }} replicas on {{ $labels.instance }} that are not repaired yet"
          runbook: docs/reference/runbooks.md#logclusterscrubdamage
      - alert: LogClusterBrokerImpaired
        expr: max by (broker_id, evidence) (logcluster_broker_impaired) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.broker_id }} is impaired: {{ $labels.evidence }}"
          runbook: docs/reference/runbooks.md#logclusterbrokerimpaired
      - alert: LogClusterClockSkew
        expr: abs(logcluster_clock_skew_seconds) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster time by {{ $value }} s"
          runbook: docs/reference/runbooks.md#logclusterclockskew
      - alert: LogClusterFlushSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(logcluster_log_flush_duration_seconds_bucket[5m]))) > 1
          or max by (instance) (logcluster_disk_slow_seconds) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 fsync latency on {{ $labels.instance }} is above 1 s"
          runbook: docs/reference/runbooks.md#logclusterflushslow

  - name: logcluster-tiering
    rules:
      - alert: LogClusterTieringFails
        expr: logcluster_tiering_problems{kind=~"store|write|read"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the object store ({{ $labels.kind }})"
          runbook: docs/reference/runbooks.md#logclustertieringfails
      - alert: LogClusterTieredDataDamaged
        expr: logcluster_tiering_problems{kind="damaged"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Objects of {{ $value }} partitions led by {{ $labels.instance }} are missing or damaged"
          runbook: docs/reference/runbooks.md#logclustertiereddatadamaged
      - alert: LogClusterTieringNotShared
        expr: logcluster_tiering_unconfirmed_brokers > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps local segments, because {{ $value }} brokers cannot read its objects"
          runbook: docs/reference/runbooks.md#logclustertieringnotshared
      - alert: LogClusterTieringBacklog
        expr: >-
          logcluster_tiering_backlog_bytes > 1e9 and deriv(logcluster_tiering_backlog_bytes[30m]) > 0
          and min_over_time(logcluster_tiering_backlog_bytes[30m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Uploads from {{ $labels.instance }} to the object store are falling behind"
          runbook: docs/reference/runbooks.md#logclustertieringbacklog

  - name: logcluster-service
    rules:
      - alert: LogClusterEventLoopBlocked
        expr: >-
          sum by (instance) (increase(logcluster_event_loop_lag_seconds_count[5m]))
          - sum by (instance) (increase(logcluster_event_loop_lag_seconds_bucket{le="0.5"}[5m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} was repeatedly blocked for more than 0.5 s"
          runbook: docs/reference/runbooks.md#logclustereventloopblocked
      - alert: LogClusterRequestErrors
        expr: >-
          sum by (instance, api) (rate(logcluster_broker_requests_total{code=~"UNAVAILABLE|RESOURCE_EXHAUSTED|DEADLINE_EXCEEDED|DATA_LOSS|INTERNAL|UNKNOWN"}[5m]))
          / sum by (instance, api) (rate(logcluster_broker_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.api }} requests on {{ $labels.instance }} are failing"
          runbook: docs/reference/runbooks.md#logclusterrequesterrors
      - alert: LogClusterProduceRefused
        expr: >-
          sum by (cluster, namespace, error) (rate(logcluster_broker_partition_errors_total{api="Produce", error!~"NotLeaderOrFollower|FencedLeaderEpoch|UnknownLeaderEpoch"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} batches per second are rejected with {{ $labels.error }}"
          runbook: docs/reference/runbooks.md#logclusterproducerefused
      - alert: LogClusterIncidents
        expr: sum by (instance, transport) (increase(logcluster_broker_incidents_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Requests on {{ $labels.instance }} failed with an unexpected exception"
          runbook: docs/reference/runbooks.md#logclusterincidents
      - alert: LogClusterProduceSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le)
          (rate(logcluster_broker_request_duration_seconds_bucket{api="Produce"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 Produce latency on {{ $labels.instance }} is above 1 s"
          runbook: docs/reference/runbooks.md#logclusterproduceslow
      - alert: LogClusterOpenFilesNearLimit
        expr: process_open_fds{job="logcluster"} / process_max_fds{job="logcluster"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its open file limit"
          runbook: docs/reference/runbooks.md#logclusteropenfilesnearlimit
      - alert: LogClusterClientConnectionsNearLimit
        expr: >-
          logcluster_lane_client_connections / logcluster_lane_client_connections_max > 0.9
          or logcluster_kafka_connections / logcluster_kafka_connections_max > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its client connection limit"
          runbook: docs/reference/runbooks.md#logclusterclientconnectionsnearlimit
      - alert: LogClusterSettingIgnored
        expr: logcluster_settings_ignored > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} ignores the dynamic value of a setting"
          runbook: docs/reference/runbooks.md#logclustersettingignored
      - alert: LogClusterCertificateExpiresSoon
        expr: logcluster_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/reference/runbooks.md#logclustercertificateexpiressoon
      - alert: LogClusterCertificateExpired
        expr: logcluster_tls_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} has expired or expires within two days"
          runbook: docs/reference/runbooks.md#logclustercertificateexpired
      - alert: LogClusterCertificateReloadFails
        expr: increase(logcluster_tls_reload_failures_total[15m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its renewed certificate and is still using the old one"
          runbook: docs/reference/runbooks.md#logclustercertificatereloadfails

  - name: logcluster-groups
    rules:
      - alert: LogClusterConsumerLagGrowing
        expr: >-
          min_over_time(deriv(logcluster_group_lag_records[5m])[15m:1m]) > 0
          and logcluster_group_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The lag of group {{ $labels.group }} on topic {{ $labels.topic }} keeps growing"
          runbook: docs/reference/runbooks.md#logclusterconsumerlaggrowing
      - alert: LogClusterConsumerLagHigh
        expr: logcluster_group_lag_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind on topic {{ $labels.topic }}"
          runbook: docs/reference/runbooks.md#logclusterconsumerlaghigh
      - alert: LogClusterCoordinatorLoading
        expr: logcluster_coordinator_loading_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A coordinator on {{ $labels.instance }} has been loading for {{ $value | humanizeDuration }}"
          runbook: docs/reference/runbooks.md#logclustercoordinatorloading

  - name: logcluster-transactions
    rules:
      - alert: LogClusterTransactionHangs
        expr: logcluster_transaction_overdue_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A transaction is {{ $value | humanizeDuration }} past its timeout and blocks read_committed consumers"
          runbook: docs/reference/runbooks.md#logclustertransactionhangs
      - alert: LogClusterTransactionUndecided
        expr: logcluster_transaction_undecided_oldest_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A prepared transaction has been neither committed nor aborted for {{ $value | humanizeDuration }}"
          runbook: docs/reference/runbooks.md#logclustertransactionundecided

  - name: logcluster-queues
    rules:
      - alert: LogClusterQueueStandsStill
        expr: >-
          max by (group, topic) (logcluster_queue_oldest_seconds) > 900
          unless sum by (group, topic) (increase(logcluster_queue_settlements_total{outcome="accepted"}[15m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has acknowledged no record of topic {{ $labels.topic }} for 15 minutes; the oldest is {{ $value | humanizeDuration }} old"
          runbook: docs/reference/runbooks.md#logclusterqueuestandsstill
      - alert: LogClusterQueueGrowing
        expr: >-
          min_over_time(deriv(sum by (group, topic) (logcluster_queue_depth_records)[5m:1m])[15m:1m]) > 0
          and max by (group, topic) (logcluster_queue_oldest_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The queue of group {{ $labels.group }} on topic {{ $labels.topic }} keeps growing"
          runbook: docs/reference/runbooks.md#logclusterqueuegrowing
      - alert: LogClusterQueueRecordsFail
        expr: >-
          sum by (group, topic) (rate(logcluster_queue_settlements_total{outcome=~"failed|lost"}[10m]))
          / sum by (group, topic) (rate(logcluster_queue_settlements_total[10m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the deliveries from topic {{ $labels.topic }} to group {{ $labels.group }} are failing"
          runbook: docs/reference/runbooks.md#logclusterqueuerecordsfail
      - alert: LogClusterQueueBlocked
        expr: sum by (group, topic) (logcluster_queue_partitions_blocked) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The queue of group {{ $labels.group }} is blocked by a failed record in {{ $value }} partitions of topic {{ $labels.topic }}"
          runbook: docs/reference/runbooks.md#logclusterqueueblocked
      - alert: LogClusterQueueStalled
        expr: sum by (group, topic) (logcluster_queue_partitions_stalled) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The queue of group {{ $labels.group }} is stalled in {{ $value }} partitions of topic {{ $labels.topic }}"
          runbook: docs/reference/runbooks.md#logclusterqueuestalled
      - alert: LogClusterQueuePinsLog
        expr: sum by (group, topic) (logcluster_queue_pinned_bytes) > 1073741824
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An unfinished record of group {{ $labels.group }} keeps {{ $value | humanize1024 }}B of topic {{ $labels.topic }} on disk"
          runbook: docs/reference/runbooks.md#logclusterqueuepinslog
      - alert: LogClusterQueueDeadLetters
        expr: sum by (group, topic) (increase(logcluster_queue_dead_letters_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has new dead letters from topic {{ $labels.topic }}"
          runbook: docs/reference/runbooks.md#logclusterqueuedeadletters

  - name: logcluster-schedules
    rules:
      - alert: LogClusterSchedulesLate
        expr: logcluster_schedule_late_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled records are {{ $value | humanizeDuration }} overdue"
          runbook: docs/reference/runbooks.md#logclusterscheduleslate

  - name: logcluster-mqtt
    rules:
      - alert: LogClusterMqttMessagesDropped
        expr: sum by (cause) (increase(logcluster_mqtt_dropped_messages_total{cause!="expired"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "MQTT messages were dropped: {{ $labels.cause }}"
          runbook: docs/reference/runbooks.md#logclustermqttmessagesdropped
