# Alerts for a logcluster; docs/reference/runbooks.md has what to do for each. Checked by rules_test.yaml (promtool).
# The scrape job is called "logcluster" (prometheus.yaml); several clusters are told apart by a target label "cluster" or
# "namespace". severity: critical wakes somebody, warning waits for the day.
groups:
  - name: logcluster-availability
    rules:
      - alert: LogClusterBrokerDown
        expr: up{job="logcluster"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook: docs/reference/runbooks.md#logclusterbrokerdown
      - alert: LogClusterNodeNotReady
        expr: logcluster_node_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs but is not ready"
          runbook: docs/reference/runbooks.md#logclusternodenotready
      - alert: LogClusterPartitionsOffline
        expr: max by (cluster, namespace) (logcluster_controller_partitions_offline) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader: nobody can write to them or read from them"
          runbook: docs/reference/runbooks.md#logclusterpartitionsoffline
      - alert: LogClusterPartitionsUnderMinInSync
        expr: sum by (cluster, namespace) (logcluster_partitions_under_min_in_sync) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions refuse writes with acks=all: too few replicas are in sync"
          runbook: docs/reference/runbooks.md#logclusterpartitionsundermininsync
      - alert: LogClusterPartitionsUnderReplicated
        expr: sum by (cluster, namespace) (logcluster_partitions_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have fewer in-sync replicas than replicas"
          runbook: docs/reference/runbooks.md#logclusterpartitionsunderreplicated
      - alert: LogClusterBrokerFenced
        expr: max by (cluster, namespace) (logcluster_controller_brokers{state="fenced"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} registered brokers are fenced: they lead nothing"
          runbook: docs/reference/runbooks.md#logclusterbrokerfenced
      - alert: LogClusterUncleanElection
        expr: sum by (cluster, namespace) (increase(logcluster_controller_elections_total{kind="unclean"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A replica that may lack acknowledged records became leader within the last hour"
          runbook: docs/reference/runbooks.md#logclusteruncleanelection
      - alert: LogClusterLeadersMisplaced
        expr: max by (cluster, namespace) (logcluster_controller_partitions_misplaced) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are not led by their first replica"
          runbook: docs/reference/runbooks.md#logclusterleadersmisplaced

  - name: logcluster-quorum
    rules:
      - alert: LogClusterNoActiveController
        expr: sum by (cluster, namespace) (logcluster_controller_active) == 0 or absent(logcluster_controller_active)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node is the active controller: leaders are not replaced, topics not changed"
          runbook: docs/reference/runbooks.md#logclusternoactivecontroller
      - alert: LogClusterSeveralActiveControllers
        expr: sum by (cluster, namespace) (logcluster_controller_active) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes believe that they are the active controller"
          runbook: docs/reference/runbooks.md#logclusterseveralactivecontrollers
      - alert: LogClusterRaftWithoutLeader
        expr: logcluster_raft_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader of the metadata quorum"
          runbook: docs/reference/runbooks.md#logclusterraftwithoutleader
      - alert: LogClusterRaftLeaderFlapping
        expr: max by (cluster, namespace) (changes(logcluster_raft_term[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The metadata quorum had {{ $value }} elections within ten minutes"
          runbook: docs/reference/runbooks.md#logclusterraftleaderflapping
      - alert: LogClusterRaftVoterBehind
        expr: logcluster_raft_peer_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Voter {{ $labels.peer }} lacks {{ $value }} entries of the metadata log"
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
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is left"
          runbook: docs/reference/runbooks.md#logclusterdiskalmostfull
      - alert: LogClusterDiskFull
        expr: logcluster_log_directory_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full: it takes no more records"
          runbook: docs/reference/runbooks.md#logclusterdiskfull
      - alert: LogClusterLogDirectoryFailed
        expr: logcluster_log_directory_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use its log directory any more"
          runbook: docs/reference/runbooks.md#logclusterlogdirectoryfailed
      - alert: LogClusterReplicasDamaged
        expr: logcluster_log_replicas_failed > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have a damaged log and were not replaced yet"
          runbook: docs/reference/runbooks.md#logclusterreplicasdamaged
      - alert: LogClusterFlushSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(logcluster_log_flush_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred flushes on {{ $labels.instance }} takes over a second"
          runbook: docs/reference/runbooks.md#logclusterflushslow

  - name: logcluster-service
    rules:
      - alert: LogClusterEventLoopBlocked
        expr: >-
          sum by (instance) (increase(logcluster_event_loop_lag_seconds_count[5m]))
          - sum by (instance) (increase(logcluster_event_loop_lag_seconds_bucket{le="0.5"}[5m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} stood still for over 0.5 s several times"
          runbook: docs/reference/runbooks.md#logclustereventloopblocked
      - alert: LogClusterRequestErrors
        expr: >-
          sum by (instance, api) (rate(logcluster_broker_requests_total{code=~"UNAVAILABLE|RESOURCE_EXHAUSTED|DEADLINE_EXCEEDED|DATA_LOSS|INTERNAL|UNKNOWN"}[5m]))
          / sum by (instance, api) (rate(logcluster_broker_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.api }} on {{ $labels.instance }} fail"
          runbook: docs/reference/runbooks.md#logclusterrequesterrors
      - alert: LogClusterProduceRefused
        expr: >-
          sum by (cluster, namespace, error) (rate(logcluster_broker_partition_errors_total{api="Produce", error!~"NotLeaderOrFollower|FencedLeaderEpoch|UnknownLeaderEpoch"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} batches a second are refused with {{ $labels.error }}"
          runbook: docs/reference/runbooks.md#logclusterproducerefused
      - alert: LogClusterIncidents
        expr: sum by (instance, transport) (increase(logcluster_broker_incidents_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Requests met a bug on {{ $labels.instance }}"
          runbook: docs/reference/runbooks.md#logclusterincidents
      - alert: LogClusterProduceSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le)
          (rate(logcluster_broker_request_duration_seconds_bucket{api="Produce"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred Produce requests on {{ $labels.instance }} takes over a second"
          runbook: docs/reference/runbooks.md#logclusterproduceslow
      - alert: LogClusterOpenFilesNearLimit
        expr: process_open_fds{job="logcluster"} / process_max_fds{job="logcluster"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the files open that it may"
          runbook: docs/reference/runbooks.md#logclusteropenfilesnearlimit
      - alert: LogClusterClientConnectionsNearLimit
        expr: >-
          logcluster_lane_client_connections / logcluster_lane_client_connections_max > 0.9
          or logcluster_kafka_connections / logcluster_kafka_connections_max > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the clients that it takes"
          runbook: docs/reference/runbooks.md#logclusterclientconnectionsnearlimit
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
          summary: "The certificate of {{ $labels.instance }} has expired, or does so in less than two days"
          runbook: docs/reference/runbooks.md#logclustercertificateexpired
      - alert: LogClusterCertificateReloadFails
        expr: increase(logcluster_tls_reload_failures_total[15m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its renewed certificate and goes on with the old one"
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
          summary: "Group {{ $labels.group }} falls behind in {{ $labels.topic }}, and its lag only grows"
          runbook: docs/reference/runbooks.md#logclusterconsumerlaggrowing
      - alert: LogClusterConsumerLagHigh
        expr: logcluster_group_lag_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}"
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
          summary: "A transaction has been open for {{ $value | humanizeDuration }} beyond its timeout: readers wait for it"
          runbook: docs/reference/runbooks.md#logclustertransactionhangs
      - alert: LogClusterTransactionUndecided
        expr: logcluster_transaction_undecided_oldest_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A prepared transaction has waited for {{ $value | humanizeDuration }}: nobody says whether its records exist"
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
          summary: "Nobody has finished a record of {{ $labels.topic }} for group {{ $labels.group }} in 15 minutes, and the oldest is {{ $value | humanizeDuration }} old"
          runbook: docs/reference/runbooks.md#logclusterqueuestandsstill
      - alert: LogClusterQueueGrowing
        expr: >-
          min_over_time(deriv(sum by (group, topic) (logcluster_queue_depth_records)[5m:1m])[15m:1m]) > 0
          and max by (group, topic) (logcluster_queue_oldest_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The workers of group {{ $labels.group }} do not keep up with {{ $labels.topic }}"
          runbook: docs/reference/runbooks.md#logclusterqueuegrowing
      - alert: LogClusterQueueRecordsFail
        expr: >-
          sum by (group, topic) (rate(logcluster_queue_settlements_total{outcome=~"failed|lost"}[10m]))
          / sum by (group, topic) (rate(logcluster_queue_settlements_total[10m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the deliveries of {{ $labels.topic }} to group {{ $labels.group }} fail"
          runbook: docs/reference/runbooks.md#logclusterqueuerecordsfail
      - alert: LogClusterQueueBlocked
        expr: sum by (group, topic) (logcluster_queue_partitions_blocked) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.topic }} stand still for group {{ $labels.group }} until somebody decides about a record"
          runbook: docs/reference/runbooks.md#logclusterqueueblocked
      - alert: LogClusterQueueStalled
        expr: sum by (group, topic) (logcluster_queue_partitions_stalled) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The queue of group {{ $labels.group }} is stalled in {{ $value }} partitions of {{ $labels.topic }}"
          runbook: docs/reference/runbooks.md#logclusterqueuestalled
      - alert: LogClusterQueueDeadLetters
        expr: sum by (group, topic) (increase(logcluster_queue_dead_letters_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Records of {{ $labels.topic }} that group {{ $labels.group }} could not process are in its dead letters"
          runbook: docs/reference/runbooks.md#logclusterqueuedeadletters

  - name: logcluster-schedules
    rules:
      - alert: LogClusterSchedulesLate
        expr: logcluster_schedule_late_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Records that were to come at a time are {{ $value | humanizeDuration }} late"
          runbook: docs/reference/runbooks.md#logclusterscheduleslate
