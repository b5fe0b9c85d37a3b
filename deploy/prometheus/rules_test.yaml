# promtool test rules deploy/prometheus/rules_test.yaml
# Every alert has a case in which it fires, and a similar case in which it must not.
rule_files:
  - rules.yaml
evaluation_interval: 15s
tests:
  # A broker that is down, and a single missed scrape.
  - interval: 15s
    input_series:
      - {series: 'up{job="logcluster", instance="a"}', values: "1x4 0x20"}
      - {series: 'up{job="logcluster", instance="b"}', values: "1x4 0 1x20"}
      - {series: 'up{job="other", instance="c"}', values: "0x30"}
    alert_rule_test:
      - {eval_time: 1m45s, alertname: LogClusterBrokerDown, exp_alerts: []}
      - eval_time: 3m
        alertname: LogClusterBrokerDown
        exp_alerts:
          - exp_labels: {severity: critical, job: logcluster, instance: a}
            exp_annotations: {summary: "a cannot be scraped", runbook: docs/reference/runbooks.md#logclusterbrokerdown}

  - interval: 1m
    input_series:
      - {series: 'logcluster_node_ready{instance="a"}', values: "1 0x20"}
      - {series: 'logcluster_node_ready{instance="b"}', values: "1 0x3 1x20"}
    alert_rule_test:
      - {eval_time: 5m, alertname: LogClusterNodeNotReady, exp_alerts: []}
      - eval_time: 7m
        alertname: LogClusterNodeNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a is running but not ready"
              runbook: docs/reference/runbooks.md#logclusternodenotready

  # A one-second failover must not alert; partitions that stay offline must.
  - interval: 15s
    input_series:
      - {series: 'logcluster_controller_partitions_offline{instance="a"}', values: "0x3 4 0x3 2x20"}
    alert_rule_test:
      - {eval_time: 1m30s, alertname: LogClusterPartitionsOffline, exp_alerts: []}
      - eval_time: 3m
        alertname: LogClusterPartitionsOffline
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "2 partitions have no leader and cannot be read or written"
              runbook: docs/reference/runbooks.md#logclusterpartitionsoffline

  - interval: 15s
    input_series:
      - {series: 'logcluster_partitions_under_min_in_sync{instance="a"}', values: "0x3 1x2 0x3 1x20"}
      - {series: 'logcluster_partitions_under_min_in_sync{instance="b"}', values: "0x9 2x20"}
    alert_rule_test:
      - {eval_time: 2m, alertname: LogClusterPartitionsUnderMinInSync, exp_alerts: []}
      - eval_time: 4m
        alertname: LogClusterPartitionsUnderMinInSync
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "3 partitions have too few in-sync replicas and reject writes with acks=all"
              runbook: docs/reference/runbooks.md#logclusterpartitionsundermininsync

  # A move may pause while a broker restarts.
  - interval: 1m
    input_series:
      - {series: 'logcluster_moves_stalled{instance="a"}', values: "0 2x5 0x3 2x20"}
    alert_rule_test:
      - {eval_time: 15m, alertname: LogClusterMoveStalled, exp_alerts: []}
      - eval_time: 24m
        alertname: LogClusterMoveStalled
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "2 partition moves make no progress"
              runbook: docs/reference/runbooks.md#logclustermovestalled

  - interval: 5m
    input_series:
      - {series: 'logcluster_partitions_restoring{instance="a"}', values: "0 4x90"}
    alert_rule_test:
      - {eval_time: 5h, alertname: LogClusterRestoreUnfinished, exp_alerts: []}
      - eval_time: 7h
        alertname: LogClusterRestoreUnfinished
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "4 partitions are closed to clients by an unfinished restore"
              runbook: docs/reference/runbooks.md#logclusterrestoreunfinished

  # The follower keeps up, falls behind, and dies. Then the standby is promoted.
  - interval: 1m
    input_series:
      - {series: 'logcluster_partitions_standby{instance="a"}', values: "4x29 0x10"}
      - {series: 'logcluster_standby_lag_seconds{instance="b"}', values: "1x9 120x9 600x9 stale"}
      - {series: 'logcluster_standby_report_age_seconds{instance="b"}', values: "1x19 480x20"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterStandbyLagging, exp_alerts: []}
      - eval_time: 18m
        alertname: LogClusterStandbyLagging
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The standby is 2m 0s behind its source"
              runbook: docs/reference/runbooks.md#logclusterstandbylagging
      - {eval_time: 18m, alertname: LogClusterStandbyFollowerStopped, exp_alerts: []}
      - {eval_time: 28m, alertname: LogClusterStandbyLagging, exp_alerts: []}
      - eval_time: 28m
        alertname: LogClusterStandbyFollowerStopped
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "No follower updates the 4 read-only partitions of the standby"
              runbook: docs/reference/runbooks.md#logclusterstandbyfollowerstopped
      - {eval_time: 38m, alertname: LogClusterStandbyFollowerStopped, exp_alerts: []}

  # A restart blocks a decommission only briefly.
  - interval: 1m
    input_series:
      - {series: 'logcluster_balance_partitions_blocked{instance="a"}', values: "0 2x5 0x3 2x20"}
      - {series: 'logcluster_balance_paused{instance="a"}', values: "0x31"}
    alert_rule_test:
      - {eval_time: 20m, alertname: LogClusterBalancingBlocked, exp_alerts: []}
      - eval_time: 29m
        alertname: LogClusterBalancingBlocked
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A decommission or another planned move is blocked or paused"
              runbook: docs/reference/runbooks.md#logclusterbalancingblocked

  # A rolling restart takes a few minutes.
  - interval: 1m
    input_series:
      - {series: 'logcluster_partitions_under_replicated{instance="a"}', values: "0 5x8 0x3 5x20"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterPartitionsUnderReplicated, exp_alerts: []}
      - {eval_time: 20m, alertname: LogClusterPartitionsUnderReplicated, exp_alerts: []}
      - eval_time: 24m
        alertname: LogClusterPartitionsUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "5 partitions are under-replicated"
              runbook: docs/reference/runbooks.md#logclusterpartitionsunderreplicated

  - interval: 30s
    input_series:
      - {series: 'logcluster_controller_brokers{instance="a", state="fenced"}', values: "0 1x2 0x3 1x20"}
      - {series: 'logcluster_controller_brokers{instance="a", state="draining"}', values: "3x30"}
    alert_rule_test:
      - {eval_time: 3m, alertname: LogClusterBrokerFenced, exp_alerts: []}
      - eval_time: 6m
        alertname: LogClusterBrokerFenced
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "1 brokers are fenced and cannot lead partitions"
              runbook: docs/reference/runbooks.md#logclusterbrokerfenced

  - interval: 1m
    input_series:
      - {series: 'logcluster_controller_elections_total{instance="a", kind="unclean"}', values: "0x5 1x80"}
      - {series: 'logcluster_controller_elections_total{instance="a", kind="clean"}', values: "0+1x90"}
    alert_rule_test:
      - {eval_time: 4m, alertname: LogClusterUncleanElection, exp_alerts: []}
      - eval_time: 10m
        alertname: LogClusterUncleanElection
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "An unclean leader election in the last hour may have lost acknowledged records"
              runbook: docs/reference/runbooks.md#logclusteruncleanelection
      - {eval_time: 80m, alertname: LogClusterUncleanElection, exp_alerts: []}

  - interval: 1m
    input_series:
      - {series: 'logcluster_controller_partitions_misplaced{instance="a"}', values: "0 6x20 0x9 6x90"}
    alert_rule_test:
      - {eval_time: 60m, alertname: LogClusterLeadersMisplaced, exp_alerts: []}
      - eval_time: 95m
        alertname: LogClusterLeadersMisplaced
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "6 partitions are not led by their preferred replica"
              runbook: docs/reference/runbooks.md#logclusterleadersmisplaced

  # During a short election, zero or two controllers may be active.
  - interval: 15s
    input_series:
      - {series: 'logcluster_controller_active{instance="a"}', values: "1x4 0x30"}
      - {series: 'logcluster_controller_active{instance="b"}', values: "0x5 1x10 0x20"}
    alert_rule_test:
      - {eval_time: 1m30s, alertname: LogClusterNoActiveController, exp_alerts: []}
      - {eval_time: 3m, alertname: LogClusterNoActiveController, exp_alerts: []}
      - eval_time: 5m
        alertname: LogClusterNoActiveController
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "There is no active controller: leader elections and topic changes are blocked"
              runbook: docs/reference/runbooks.md#logclusternoactivecontroller
  # Clusters are evaluated separately: two active controllers in one must not hide that another has none.
  - interval: 15s
    input_series:
      - {series: 'logcluster_controller_active{instance="a", cluster="one"}', values: "0x30"}
      - {series: 'logcluster_controller_active{instance="b", cluster="two"}', values: "1x30"}
    alert_rule_test:
      - eval_time: 2m
        alertname: LogClusterNoActiveController
        exp_alerts:
          - exp_labels: {severity: critical, cluster: one}
            exp_annotations:
              summary: "There is no active controller: leader elections and topic changes are blocked"
              runbook: docs/reference/runbooks.md#logclusternoactivecontroller
      - {eval_time: 2m, alertname: LogClusterSeveralActiveControllers, exp_alerts: []}
  - interval: 15s
    input_series:
      - {series: 'up{job="logcluster", instance="a"}', values: "0x30"}
    alert_rule_test:
      - eval_time: 2m
        alertname: LogClusterNoActiveController
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "There is no active controller: leader elections and topic changes are blocked"
              runbook: docs/reference/runbooks.md#logclusternoactivecontroller

  - interval: 15s
    input_series:
      - {series: 'logcluster_controller_active{instance="a"}', values: "1x60"}
      - {series: 'logcluster_controller_active{instance="b"}', values: "0x3 1x2 0x5 1x20"}
    alert_rule_test:
      - {eval_time: 2m, alertname: LogClusterSeveralActiveControllers, exp_alerts: []}
      - eval_time: 5m
        alertname: LogClusterSeveralActiveControllers
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "2 nodes report being the active controller"
              runbook: docs/reference/runbooks.md#logclusterseveralactivecontrollers

  - interval: 15s
    input_series:
      - {series: 'logcluster_raft_has_leader{instance="a"}', values: "1x3 0 1x3 0x20"}
      - {series: 'logcluster_raft_has_leader{instance="b"}', values: "1x40"}
    alert_rule_test:
      - {eval_time: 1m15s, alertname: LogClusterRaftWithoutLeader, exp_alerts: []}
      - eval_time: 4m
        alertname: LogClusterRaftWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a sees no leader in the metadata quorum"
              runbook: docs/reference/runbooks.md#logclusterraftwithoutleader

  - interval: 1m
    input_series:
      - {series: 'logcluster_raft_term{instance="a"}', values: "3x20 4 5 6 7 8x20"}
      - {series: 'logcluster_raft_term{instance="b"}', values: "3x20 4x40"}
    alert_rule_test:
      - {eval_time: 20m, alertname: LogClusterRaftLeaderFlapping, exp_alerts: []}
      - eval_time: 26m
        alertname: LogClusterRaftLeaderFlapping
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The metadata quorum held 5 elections in ten minutes"
              runbook: docs/reference/runbooks.md#logclusterraftleaderflapping

  - interval: 1m
    input_series:
      - {series: 'logcluster_raft_peer_lag_entries{instance="a", peer="2"}', values: "0x5 5000x20"}
      - {series: 'logcluster_raft_peer_lag_entries{instance="a", peer="1"}', values: "0x5 5000 0x20"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterRaftVoterBehind, exp_alerts: []}
      - eval_time: 12m
        alertname: LogClusterRaftVoterBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "2"}
            exp_annotations:
              summary: "Voter 2 is 5000 entries behind in the metadata log"
              runbook: docs/reference/runbooks.md#logclusterraftvoterbehind

  # Three disks of 1000: one fills by 30 an hour, one as fast but is nearly empty, one is used and does not change.
  - interval: 1m
    input_series:
      - {series: 'logcluster_log_directory_free_bytes{instance="a"}', values: "500-0.5x600"}
      - {series: 'logcluster_log_directory_free_bytes{instance="b"}', values: "950-0.5x600"}
      - {series: 'logcluster_log_directory_free_bytes{instance="c"}', values: "300x600"}
      - {series: 'logcluster_log_directory_disk_bytes{instance="a"}', values: "1000x600"}
      - {series: 'logcluster_log_directory_disk_bytes{instance="b"}', values: "1000x600"}
      - {series: 'logcluster_log_directory_disk_bytes{instance="c"}', values: "1000x600"}
    alert_rule_test:
      - {eval_time: 3h, alertname: LogClusterDiskFilling, exp_alerts: []}
      - eval_time: 6h
        alertname: LogClusterDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The disk of a will be full within a day"
              runbook: docs/reference/runbooks.md#logclusterdiskfilling
      - {eval_time: 6h, alertname: LogClusterDiskAlmostFull, exp_alerts: []}

  - interval: 1m
    input_series:
      - {series: 'logcluster_log_directory_free_bytes{instance="a"}', values: "150x5 80x20"}
      - {series: 'logcluster_log_directory_disk_bytes{instance="a"}', values: "1000x30"}
      - {series: 'logcluster_log_directory_free_bytes{instance="b"}', values: "110x30"}
      - {series: 'logcluster_log_directory_disk_bytes{instance="b"}', values: "1000x30"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterDiskAlmostFull, exp_alerts: []}
      - eval_time: 12m
        alertname: LogClusterDiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The disk of a has only 8% free space"
              runbook: docs/reference/runbooks.md#logclusterdiskalmostfull

  - interval: 1m
    input_series:
      - {series: 'logcluster_log_directory_failed{instance="a"}', values: "0x2 1x9"}
      - {series: 'logcluster_log_directory_failed{instance="b"}', values: "0x20"}
      - {series: 'logcluster_log_directory_full{instance="a"}', values: "0x20"}
      - {series: 'logcluster_log_directory_full{instance="b"}', values: "0x2 1x5 0x20"}
      - {series: 'logcluster_log_replicas_failed{instance="a"}', values: "0x2 3x20"}
      - {series: 'logcluster_log_replicas_failed{instance="b"}', values: "0x2 3x5 0x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: LogClusterDiskFull, exp_alerts: []}
      - eval_time: 4m
        alertname: LogClusterDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: b}
            exp_annotations:
              summary: "The disk of b is full, and the broker rejects new records"
              runbook: docs/reference/runbooks.md#logclusterdiskfull
      - {eval_time: 12m, alertname: LogClusterDiskFull, exp_alerts: []}
      - {eval_time: 1m, alertname: LogClusterLogDirectoryFailed, exp_alerts: []}
      - eval_time: 3m
        alertname: LogClusterLogDirectoryFailed
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The log directory of a has failed"
              runbook: docs/reference/runbooks.md#logclusterlogdirectoryfailed
      - {eval_time: 8m, alertname: LogClusterReplicasDamaged, exp_alerts: []}
      - eval_time: 14m
        alertname: LogClusterReplicasDamaged
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "3 replicas on a are damaged and have not been restored"
              runbook: docs/reference/runbooks.md#logclusterreplicasdamaged

  - interval: 1m
    input_series:
      - {series: 'logcluster_log_replicas_refusing{instance="a"}', values: "0x2 2x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: LogClusterReplicaRefusesLeader, exp_alerts: []}
      - eval_time: 5m
        alertname: LogClusterReplicaRefusesLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "2 replicas on a have committed records that their leader lacks"
              runbook: docs/reference/runbooks.md#logclusterreplicarefusesleader

  - interval: 1m
    input_series:
      - {series: 'logcluster_scrub_damaged_replicas{instance="a"}', values: "0x2 2x20"}
      - {series: 'logcluster_scrub_damaged_replicas{instance="b"}', values: "0x2 1x5 0x20"}
    alert_rule_test:
      - {eval_time: 8m, alertname: LogClusterScrubDamage, exp_alerts: []}
      - eval_time: 14m
        alertname: LogClusterScrubDamage
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The scrub found damage in 2 replicas on a that are not repaired yet"
              runbook: docs/reference/runbooks.md#logclusterscrubdamage

  - interval: 1m
    input_series:
      - {series: 'logcluster_clock_skew_seconds{instance="a"}', values: "0x2 -60x20"}
      - {series: 'logcluster_clock_skew_seconds{instance="b"}', values: "2x22"}
    alert_rule_test:
      - {eval_time: 2m, alertname: LogClusterClockSkew, exp_alerts: []}
      - eval_time: 5m
        alertname: LogClusterClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The clock of a differs from the cluster time by 60 s"
              runbook: docs/reference/runbooks.md#logclusterclockskew

  - interval: 1m
    input_series:
      - {series: 'logcluster_broker_impaired{instance="a", broker_id="1", evidence="its disk is slow or hangs"}', values: "1x20"}
      - {series: 'logcluster_broker_impaired{instance="b", broker_id="1", evidence="its disk is slow or hangs"}', values: "1x20"}
      - {series: 'logcluster_disk_slow_seconds{instance="b"}', values: "5+60x20"}
    alert_rule_test:
      - {eval_time: 0m, alertname: LogClusterBrokerImpaired, exp_alerts: []}
      - eval_time: 2m
        alertname: LogClusterBrokerImpaired
        exp_alerts:
          - exp_labels: {severity: warning, broker_id: "1", evidence: its disk is slow or hangs}
            exp_annotations:
              summary: "Broker 1 is impaired: its disk is slow or hangs"
              runbook: docs/reference/runbooks.md#logclusterbrokerimpaired
      - eval_time: 12m
        alertname: LogClusterFlushSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: "The p99 fsync latency on b is above 1 s"
              runbook: docs/reference/runbooks.md#logclusterflushslow

  - interval: 1m
    input_series:
      - {series: 'logcluster_tiering_problems{instance="a", kind="write"}', values: "0x2 2x20"}
      - {series: 'logcluster_tiering_problems{instance="b", kind="read"}', values: "0x2 1x5 0x20"}
      - {series: 'logcluster_tiering_problems{instance="b", kind="unshared"}', values: "1x25"}
    alert_rule_test:
      - {eval_time: 8m, alertname: LogClusterTieringFails, exp_alerts: []}
      - eval_time: 14m
        alertname: LogClusterTieringFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: write}
            exp_annotations:
              summary: "a cannot use the object store (write)"
              runbook: docs/reference/runbooks.md#logclustertieringfails

  - interval: 1m
    input_series:
      - {series: 'logcluster_tiering_problems{instance="a", kind="damaged"}', values: "0x2 2x5"}
      - {series: 'logcluster_tiering_problems{instance="b", kind="read"}', values: "1x10"}
    alert_rule_test:
      - {eval_time: 2m, alertname: LogClusterTieredDataDamaged, exp_alerts: []}
      - eval_time: 5m
        alertname: LogClusterTieredDataDamaged
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, kind: damaged}
            exp_annotations:
              summary: "Objects of 2 partitions led by a are missing or damaged"
              runbook: docs/reference/runbooks.md#logclustertiereddatadamaged

  - interval: 1m
    input_series:
      - {series: 'logcluster_tiering_unconfirmed_brokers{instance="a"}', values: "2x30"}
      - {series: 'logcluster_tiering_unconfirmed_brokers{instance="b"}', values: "1x3 0x30"}
    alert_rule_test:
      - {eval_time: 10m, alertname: LogClusterTieringNotShared, exp_alerts: []}
      - eval_time: 20m
        alertname: LogClusterTieringNotShared
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a keeps local segments, because 2 brokers cannot read its objects"
              runbook: docs/reference/runbooks.md#logclustertieringnotshared

  # b is catching up after tiering was enabled for a large topic.
  - interval: 1m
    input_series:
      - {series: 'logcluster_tiering_backlog_bytes{instance="a"}', values: "2000000000+100000000x60"}
      - {series: 'logcluster_tiering_backlog_bytes{instance="b"}', values: "90000000000-100000000x60"}
    alert_rule_test:
      - {eval_time: 20m, alertname: LogClusterTieringBacklog, exp_alerts: []}
      - eval_time: 45m
        alertname: LogClusterTieringBacklog
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "Uploads from a to the object store are falling behind"
              runbook: docs/reference/runbooks.md#logclustertieringbacklog

  # Of a's flushes a tenth takes over 2.5 s, of b's none over 0.1 s.
  - interval: 1m
    input_series:
      - {series: 'logcluster_log_flush_duration_seconds_bucket{instance="a", le="0.1"}', values: "0+90x40"}
      - {series: 'logcluster_log_flush_duration_seconds_bucket{instance="a", le="2.5"}', values: "0+90x40"}
      - {series: 'logcluster_log_flush_duration_seconds_bucket{instance="a", le="5.0"}', values: "0+100x40"}
      - {series: 'logcluster_log_flush_duration_seconds_bucket{instance="a", le="+Inf"}', values: "0+100x40"}
      - {series: 'logcluster_log_flush_duration_seconds_bucket{instance="b", le="0.1"}', values: "0+100x40"}
      - {series: 'logcluster_log_flush_duration_seconds_bucket{instance="b", le="+Inf"}', values: "0+100x40"}
      - {series: 'logcluster_broker_request_duration_seconds_bucket{instance="a", api="Produce", transport="lane", le="0.1"}', values: "0+90x40"}
      - {series: 'logcluster_broker_request_duration_seconds_bucket{instance="a", api="Produce", transport="lane", le="2.5"}', values: "0+90x40"}
      - {series: 'logcluster_broker_request_duration_seconds_bucket{instance="a", api="Produce", transport="lane", le="5.0"}', values: "0+100x40"}
      - {series: 'logcluster_broker_request_duration_seconds_bucket{instance="a", api="Produce", transport="lane", le="+Inf"}', values: "0+100x40"}
      # Long polls are slow by design.
      - {series: 'logcluster_broker_request_duration_seconds_bucket{instance="b", api="Fetch", transport="lane", le="2.5"}', values: "0x40"}
      - {series: 'logcluster_broker_request_duration_seconds_bucket{instance="b", api="Fetch", transport="lane", le="+Inf"}', values: "0+100x40"}
    alert_rule_test:
      - {eval_time: 8m, alertname: LogClusterFlushSlow, exp_alerts: []}
      - eval_time: 20m
        alertname: LogClusterFlushSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The p99 fsync latency on a is above 1 s"
              runbook: docs/reference/runbooks.md#logclusterflushslow
      - {eval_time: 8m, alertname: LogClusterProduceSlow, exp_alerts: []}
      - eval_time: 20m
        alertname: LogClusterProduceSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The p99 Produce latency on a is above 1 s"
              runbook: docs/reference/runbooks.md#logclusterproduceslow

  # a blocks for over half a second twice a minute; b is often slightly late, which is normal under load.
  - interval: 1m
    input_series:
      - {series: 'logcluster_event_loop_lag_seconds_bucket{instance="a", le="0.5"}', values: "0+590x10 5900+598x10"}
      - {series: 'logcluster_event_loop_lag_seconds_bucket{instance="a", le="+Inf"}', values: "0+590x10 5900+600x10"}
      - {series: 'logcluster_event_loop_lag_seconds_count{instance="a"}', values: "0+590x10 5900+600x10"}
      - {series: 'logcluster_event_loop_lag_seconds_bucket{instance="b", le="0.1"}', values: "0+300x20"}
      - {series: 'logcluster_event_loop_lag_seconds_bucket{instance="b", le="0.5"}', values: "0+600x20"}
      - {series: 'logcluster_event_loop_lag_seconds_count{instance="b"}', values: "0+600x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: LogClusterEventLoopBlocked, exp_alerts: []}
      - eval_time: 17m
        alertname: LogClusterEventLoopBlocked
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The event loop of a was repeatedly blocked for more than 0.5 s"
              runbook: docs/reference/runbooks.md#logclustereventloopblocked

  # A tenth of Produce fails on a; on b, clients request missing resources, which is a client error.
  - interval: 1m
    input_series:
      - {series: 'logcluster_broker_requests_total{instance="a", api="Produce", transport="lane", code="OK"}', values: "0+90x30"}
      - {series: 'logcluster_broker_requests_total{instance="a", api="Produce", transport="lane", code="UNAVAILABLE"}', values: "0+10x30"}
      - {series: 'logcluster_broker_requests_total{instance="b", api="Produce", transport="lane", code="OK"}', values: "0+90x30"}
      - {series: 'logcluster_broker_requests_total{instance="b", api="Produce", transport="lane", code="NOT_FOUND"}', values: "0+50x30"}
      - {series: 'logcluster_broker_requests_total{instance="b", api="Produce", transport="lane", code="INTERNAL"}', values: "0+1x30"}
    alert_rule_test:
      - {eval_time: 5m, alertname: LogClusterRequestErrors, exp_alerts: []}
      - eval_time: 15m
        alertname: LogClusterRequestErrors
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, api: Produce}
            exp_annotations:
              summary: "10% of Produce requests on a are failing"
              runbook: docs/reference/runbooks.md#logclusterrequesterrors

  - interval: 1m
    input_series:
      - {series: 'logcluster_broker_partition_errors_total{instance="a", api="Produce", error="NotEnoughReplicas"}', values: "0+120x30"}
      # After a failover clients send one request to the old leader.
      - {series: 'logcluster_broker_partition_errors_total{instance="a", api="Produce", error="NotLeaderOrFollower"}', values: "0+600x30"}
      - {series: 'logcluster_broker_partition_errors_total{instance="a", api="Fetch", error="OffsetOutOfRange"}', values: "0+600x30"}
    alert_rule_test:
      - {eval_time: 4m, alertname: LogClusterProduceRefused, exp_alerts: []}
      - eval_time: 15m
        alertname: LogClusterProduceRefused
        exp_alerts:
          - exp_labels: {severity: warning, error: NotEnoughReplicas}
            exp_annotations:
              summary: "2 batches per second are rejected with NotEnoughReplicas"
              runbook: docs/reference/runbooks.md#logclusterproducerefused

  - interval: 1m
    input_series:
      - {series: 'logcluster_broker_incidents_total{instance="a", transport="lane"}', values: "0x5 1x60"}
      - {series: 'logcluster_broker_incidents_total{instance="b", transport="lane"}', values: "7x60"}
    alert_rule_test:
      - {eval_time: 4m, alertname: LogClusterIncidents, exp_alerts: []}
      - eval_time: 8m
        alertname: LogClusterIncidents
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, transport: lane}
            exp_annotations:
              summary: "Requests on a failed with an unexpected exception"
              runbook: docs/reference/runbooks.md#logclusterincidents
      - {eval_time: 40m, alertname: LogClusterIncidents, exp_alerts: []}

  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="logcluster", instance="a"}', values: "900x30"}
      - {series: 'process_max_fds{job="logcluster", instance="a"}', values: "1000x30"}
      - {series: 'process_open_fds{job="logcluster", instance="b"}', values: "700x30"}
      - {series: 'process_max_fds{job="logcluster", instance="b"}', values: "1000x30"}
      - {series: 'process_open_fds{job="other", instance="c"}', values: "999x30"}
      - {series: 'process_max_fds{job="other", instance="c"}', values: "1000x30"}
    alert_rule_test:
      - {eval_time: 5m, alertname: LogClusterOpenFilesNearLimit, exp_alerts: []}
      - eval_time: 15m
        alertname: LogClusterOpenFilesNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: logcluster, instance: a}
            exp_annotations:
              summary: "a is at 90% of its open file limit"
              runbook: docs/reference/runbooks.md#logclusteropenfilesnearlimit

  - interval: 1m
    input_series:
      - {series: 'logcluster_lane_client_connections{instance="a"}', values: "95x20"}
      - {series: 'logcluster_lane_client_connections_max{instance="a"}', values: "100x20"}
      - {series: 'logcluster_lane_client_connections{instance="b"}', values: "85x20"}
      - {series: 'logcluster_lane_client_connections_max{instance="b"}', values: "100x20"}
      - {series: 'logcluster_kafka_connections{instance="c"}', values: "92x20"}
      - {series: 'logcluster_kafka_connections_max{instance="c"}', values: "100x20"}
    alert_rule_test:
      - {eval_time: 3m, alertname: LogClusterClientConnectionsNearLimit, exp_alerts: []}
      - eval_time: 10m
        alertname: LogClusterClientConnectionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a is at 95% of its client connection limit"
              runbook: docs/reference/runbooks.md#logclusterclientconnectionsnearlimit
          - exp_labels: {severity: warning, instance: c}
            exp_annotations:
              summary: "c is at 92% of its client connection limit"
              runbook: docs/reference/runbooks.md#logclusterclientconnectionsnearlimit

  - interval: 5m
    input_series:
      - {series: 'logcluster_settings_ignored{instance="a"}', values: "1 0x5"}
      - {series: 'logcluster_settings_ignored{instance="b"}', values: "1x6"}
    alert_rule_test:
      - {eval_time: 10m, alertname: LogClusterSettingIgnored, exp_alerts: []}
      - eval_time: 20m
        alertname: LogClusterSettingIgnored
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: "b ignores the dynamic value of a setting"
              runbook: docs/reference/runbooks.md#logclustersettingignored

  # Time starts at 0 in promtool. a expires after a day, b after ten days, c after twenty.
  - interval: 5m
    input_series:
      - {series: 'logcluster_tls_certificate_expiry_timestamp_seconds{instance="a"}', values: "86400x6"}
      - {series: 'logcluster_tls_certificate_expiry_timestamp_seconds{instance="b"}', values: "864000x6"}
      - {series: 'logcluster_tls_certificate_expiry_timestamp_seconds{instance="c"}', values: "1728000x6"}
    alert_rule_test:
      - {eval_time: 4m, alertname: LogClusterCertificateExpired, exp_alerts: []}
      - eval_time: 10m
        alertname: LogClusterCertificateExpired
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The certificate of a has expired or expires within two days"
              runbook: docs/reference/runbooks.md#logclustercertificateexpired
      - {eval_time: 10m, alertname: LogClusterCertificateExpiresSoon, exp_alerts: []}
      - eval_time: 20m
        alertname: LogClusterCertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The certificate of a expires in 23h 40m 0s"
              runbook: docs/reference/runbooks.md#logclustercertificateexpiressoon
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: "The certificate of b expires in 9d 23h 40m 0s"
              runbook: docs/reference/runbooks.md#logclustercertificateexpiressoon

  # One failed reload during a renewal, and files that stay invalid.
  - interval: 1m
    input_series:
      - {series: 'logcluster_tls_reload_failures_total{instance="a"}', values: "0+1x16"}
      - {series: 'logcluster_tls_reload_failures_total{instance="b"}', values: "0x5 1x12"}
    alert_rule_test:
      - {eval_time: 6m, alertname: LogClusterCertificateReloadFails, exp_alerts: []}
      - eval_time: 15m
        alertname: LogClusterCertificateReloadFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a cannot load its renewed certificate and is still using the old one"
              runbook: docs/reference/runbooks.md#logclustercertificatereloadfails

  # growing: behind and worse every minute. steady: as far behind, not worse. sawtooth: a batch job. young: just started.
  - interval: 1m
    input_series:
      - {series: 'logcluster_group_lag_records{group="growing", topic="t"}', values: "0+100x60"}
      - {series: 'logcluster_group_lag_seconds{group="growing", topic="t"}', values: "0+60x60"}
      - {series: 'logcluster_group_lag_records{group="steady", topic="t"}', values: "5000x60"}
      - {series: 'logcluster_group_lag_seconds{group="steady", topic="t"}', values: "900x60"}
      - {series: 'logcluster_group_lag_records{group="sawtooth", topic="t"}', values: "0+100x9 0+100x9 0+100x9 0+100x9 0+100x20"}
      - {series: 'logcluster_group_lag_seconds{group="sawtooth", topic="t"}', values: "0+60x9 0+60x9 0+60x9 0+60x9 0+60x20"}
      - {series: 'logcluster_group_lag_records{group="young", topic="t"}', values: "0+100x60"}
      - {series: 'logcluster_group_lag_seconds{group="young", topic="t"}', values: "20x60"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterConsumerLagGrowing, exp_alerts: []}
      - eval_time: 30m
        alertname: LogClusterConsumerLagGrowing
        exp_alerts:
          - exp_labels: {severity: warning, group: growing, topic: t}
            exp_annotations:
              summary: "The lag of group growing on topic t keeps growing"
              runbook: docs/reference/runbooks.md#logclusterconsumerlaggrowing

  - interval: 1m
    input_series:
      - {series: 'logcluster_group_lag_seconds{group="late", topic="t"}', values: "7200x60"}
      - {series: 'logcluster_group_lag_seconds{group="fine", topic="t"}', values: "1800x60"}
      - {series: 'logcluster_group_lag_seconds{group="once", topic="t"}', values: "0x10 7200x3 0x60"}
    alert_rule_test:
      - {eval_time: 3m, alertname: LogClusterConsumerLagHigh, exp_alerts: []}
      - eval_time: 14m
        alertname: LogClusterConsumerLagHigh
        exp_alerts:
          - exp_labels: {severity: warning, group: late, topic: t}
            exp_annotations:
              summary: "Group late is 2h 0m 0s behind on topic t"
              runbook: docs/reference/runbooks.md#logclusterconsumerlaghigh

  - interval: 15s
    input_series:
      - {series: 'logcluster_coordinator_loading_seconds{instance="a"}', values: "0x3 0+15x20"}
      - {series: 'logcluster_coordinator_loading_seconds{instance="b"}', values: "0x3 0 15 30 45 0x20"}
    alert_rule_test:
      - {eval_time: 1m45s, alertname: LogClusterCoordinatorLoading, exp_alerts: []}
      - eval_time: 3m
        alertname: LogClusterCoordinatorLoading
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "A coordinator on a has been loading for 2m 0s"
              runbook: docs/reference/runbooks.md#logclustercoordinatorloading

  # A brief leader outage also delays transactions.
  - interval: 15s
    input_series:
      - {series: 'logcluster_transaction_overdue_seconds{instance="a"}', values: "0x3 0+15x20"}
      - {series: 'logcluster_transaction_overdue_seconds{instance="b"}', values: "0x3 0 15 30 45 60 0x20"}
    alert_rule_test:
      - {eval_time: 2m, alertname: LogClusterTransactionHangs, exp_alerts: []}
      - eval_time: 3m
        alertname: LogClusterTransactionHangs
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "A transaction is 2m 0s past its timeout and blocks read_committed consumers"
              runbook: docs/reference/runbooks.md#logclustertransactionhangs

  # The check-back client may be down for a while.
  - interval: 1m
    input_series:
      - {series: 'logcluster_transaction_undecided_oldest_seconds{instance="a"}', values: "0+60x90"}
      - {series: 'logcluster_transaction_undecided_oldest_seconds{instance="b"}', values: "0+60x62 0x30"}
    alert_rule_test:
      - {eval_time: 62m, alertname: LogClusterTransactionUndecided, exp_alerts: []}
      - eval_time: 80m
        alertname: LogClusterTransactionUndecided
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "A prepared transaction has been neither committed nor aborted for 1h 20m 0s"
              runbook: docs/reference/runbooks.md#logclustertransactionundecided

  # left: has no workers. slow: one record keeps failing, the others succeed. new: just started.
  - interval: 1m
    input_series:
      - {series: 'logcluster_queue_oldest_seconds{group="left", topic="t", instance="a"}', values: "0+60x60"}
      - {series: 'logcluster_queue_oldest_seconds{group="slow", topic="t", instance="a"}', values: "0+60x60"}
      - {series: 'logcluster_queue_settlements_total{group="left", topic="t", outcome="accepted", instance="a"}', values: "500x60"}
      - {series: 'logcluster_queue_settlements_total{group="slow", topic="t", outcome="accepted", instance="b"}', values: "0+10x60"}
    alert_rule_test:
      - {eval_time: 14m, alertname: LogClusterQueueStandsStill, exp_alerts: []}
      - eval_time: 30m
        alertname: LogClusterQueueStandsStill
        exp_alerts:
          - exp_labels: {severity: warning, group: left, topic: t}
            exp_annotations:
              summary: "Group left has acknowledged no record of topic t for 15 minutes; the oldest is 30m 0s old"
              runbook: docs/reference/runbooks.md#logclusterqueuestandsstill

  # A partition that moves to another broker must not count as growth.
  - interval: 1m
    input_series:
      - {series: 'logcluster_queue_depth_records{group="growing", topic="t", instance="a"}', values: "0+100x60"}
      - {series: 'logcluster_queue_oldest_seconds{group="growing", topic="t", instance="a"}', values: "0+60x60"}
      - {series: 'logcluster_queue_depth_records{group="moved", topic="t", instance="a"}', values: "5000x9 0x60"}
      - {series: 'logcluster_queue_depth_records{group="moved", topic="t", instance="b"}', values: "0x9 5000x60"}
      - {series: 'logcluster_queue_oldest_seconds{group="moved", topic="t", instance="b"}', values: "900x60"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterQueueGrowing, exp_alerts: []}
      - eval_time: 30m
        alertname: LogClusterQueueGrowing
        exp_alerts:
          - exp_labels: {severity: warning, group: growing, topic: t}
            exp_annotations:
              summary: "The queue of group growing on topic t keeps growing"
              runbook: docs/reference/runbooks.md#logclusterqueuegrowing

  - interval: 1m
    input_series:
      - {series: 'logcluster_queue_settlements_total{group="bad", topic="t", outcome="accepted"}', values: "0+60x60"}
      - {series: 'logcluster_queue_settlements_total{group="bad", topic="t", outcome="failed"}', values: "0+30x60"}
      - {series: 'logcluster_queue_settlements_total{group="bad", topic="t", outcome="lost"}', values: "0+10x60"}
      - {series: 'logcluster_queue_settlements_total{group="good", topic="t", outcome="accepted"}', values: "0+90x60"}
      - {series: 'logcluster_queue_settlements_total{group="good", topic="t", outcome="failed"}', values: "0+10x60"}
      - {series: 'logcluster_queue_settlements_total{group="idle", topic="t", outcome="failed"}', values: "7x60"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LogClusterQueueRecordsFail, exp_alerts: []}
      - eval_time: 30m
        alertname: LogClusterQueueRecordsFail
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, topic: t}
            exp_annotations:
              summary: "40% of the deliveries from topic t to group bad are failing"
              runbook: docs/reference/runbooks.md#logclusterqueuerecordsfail

  - interval: 1m
    input_series:
      - {series: 'logcluster_queue_partitions_blocked{group="strict", topic="t", instance="a"}', values: "0x5 1x10 0x20"}
      - {series: 'logcluster_queue_partitions_blocked{group="strict", topic="t", instance="b"}', values: "0x5 1x10 0x20"}
      - {series: 'logcluster_queue_pinned_bytes{group="g", topic="t", instance="a"}', values: "1000x5 2147483648x20"}
      - {series: 'logcluster_queue_partitions_stalled{group="g", topic="t", instance="a"}', values: "0x5 2x10 0x20"}
      - {series: 'logcluster_queue_dead_letters_total{group="g", topic="t", instance="a"}', values: "0x5 3x40"}
      - {series: 'logcluster_queue_dead_letters_total{group="quiet", topic="t", instance="a"}', values: "40x60"}
    alert_rule_test:
      - {eval_time: 4m, alertname: LogClusterQueueBlocked, exp_alerts: []}
      - eval_time: 10m
        alertname: LogClusterQueueBlocked
        exp_alerts:
          - exp_labels: {severity: warning, group: strict, topic: t}
            exp_annotations:
              summary: "The queue of group strict is blocked by a failed record in 2 partitions of topic t"
              runbook: docs/reference/runbooks.md#logclusterqueueblocked
      - {eval_time: 8m, alertname: LogClusterQueuePinsLog, exp_alerts: []}
      - eval_time: 15m
        alertname: LogClusterQueuePinsLog
        exp_alerts:
          - exp_labels: {severity: warning, group: g, topic: t}
            exp_annotations:
              summary: "An unfinished record of group g keeps 2GiB of topic t on disk"
              runbook: docs/reference/runbooks.md#logclusterqueuepinslog
      - {eval_time: 4m, alertname: LogClusterQueueStalled, exp_alerts: []}
      - eval_time: 10m
        alertname: LogClusterQueueStalled
        exp_alerts:
          - exp_labels: {severity: warning, group: g, topic: t}
            exp_annotations:
              summary: "The queue of group g is stalled in 2 partitions of topic t"
              runbook: docs/reference/runbooks.md#logclusterqueuestalled
      - eval_time: 10m
        alertname: LogClusterQueueDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, group: g, topic: t}
            exp_annotations:
              summary: "Group g has new dead letters from topic t"
              runbook: docs/reference/runbooks.md#logclusterqueuedeadletters
      - {eval_time: 30m, alertname: LogClusterQueueDeadLetters, exp_alerts: []}

  # A leader change briefly delays scheduled records.
  - interval: 15s
    input_series:
      - {series: 'logcluster_schedule_late_seconds{instance="a"}', values: "0x3 0+15x20"}
      - {series: 'logcluster_schedule_late_seconds{instance="b"}', values: "0x3 0 15 30 45 0x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: LogClusterSchedulesLate, exp_alerts: []}
      - eval_time: 3m
        alertname: LogClusterSchedulesLate
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "Scheduled records are 2m 0s overdue"
              runbook: docs/reference/runbooks.md#logclusterscheduleslate

  # A message that expires was meant to.
  - interval: 1m
    input_series:
      - {series: 'logcluster_mqtt_dropped_messages_total{instance="a", cause="queue_full"}', values: "0x4 9x40"}
      - {series: 'logcluster_mqtt_dropped_messages_total{instance="a", cause="expired"}', values: "0+5x44"}
    alert_rule_test:
      - {eval_time: 3m, alertname: LogClusterMqttMessagesDropped, exp_alerts: []}
      - eval_time: 10m
        alertname: LogClusterMqttMessagesDropped
        exp_alerts:
          - exp_labels: {severity: warning, cause: queue_full}
            exp_annotations:
              summary: "MQTT messages were dropped: queue_full"
              runbook: docs/reference/runbooks.md#logclustermqttmessagesdropped
      - {eval_time: 30m, alertname: LogClusterMqttMessagesDropped, exp_alerts: []}
