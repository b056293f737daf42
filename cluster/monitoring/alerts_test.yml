# Unit tests of alerts.yml: each alert is silent at first, and then fires with the expected labels.
rule_files: [alerts.yml]
tests:
  - name: "NodeDown: one of two nodes stops"
    interval: 1m
    input_series:
      - series: up{job="replog", instance="n1"}
        values: 1 1 0 0 0
      - series: up{job="replog", instance="n2"}
        values: 1x4
      - series: up{job="other", instance="n3"}
        values: 0x4
    alert_rule_test:
      - {eval_time: 2m, alertname: ReplogNodeDown}
      - eval_time: 3m
        alertname: ReplogNodeDown
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "n1 does not answer scrapes."
              runbook: docs/monitoring.md#replognodedown
  - name: "ClusterDown: the second node stops later"
    interval: 1m
    input_series:
      - series: up{job="replog", instance="n1"}
        values: 0x5
      - series: up{job="replog", instance="n2"}
        values: 1 1 1 0 0 0
    alert_rule_test:
      - {eval_time: 2m, alertname: ReplogClusterDown}
      - eval_time: 4m
        alertname: ReplogClusterDown
        exp_alerts:
          - exp_labels: {job: replog, severity: critical}
            exp_annotations:
              summary: "No node of replog answers scrapes."
              runbook: docs/monitoring.md#replogclusterdown
  - name: "ClusterAbsent: the last target disappears"
    interval: 1m
    input_series:
      - series: up{job="replog", instance="n1"}
        values: 1 stale
      - series: up{job="replog", instance="n2"}
        values: 1x4 stale
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplogClusterAbsent}
      - eval_time: 8m
        alertname: ReplogClusterAbsent
        exp_alerts:
          - exp_labels: {job: replog, severity: critical}
            exp_annotations:
              summary: "A replog cluster has no scrape targets."
              runbook: docs/monitoring.md#replogclusterabsent
  - name: "MembersMissing: one target disappears"
    interval: 1m
    input_series:
      - series: up{job="replog", instance="n1"}
        values: 1x30
      - series: up{job="replog", instance="n2"}
        values: 1x7 stale
      - series: replog_voters{job="replog", instance="n1"}
        values: 2x30
      - series: replog_learners{job="replog", instance="n1"}
        values: 0x30
    alert_rule_test:
      - {eval_time: 7m, alertname: ReplogMembersMissing}
      - eval_time: 14m
        alertname: ReplogMembersMissing
        exp_alerts:
          - exp_labels: {job: replog, severity: warning}
            exp_annotations:
              summary: "replog has fewer scrape targets than members."
              runbook: docs/monitoring.md#replogmembersmissing
  - name: "ClusterNotReady: the last ready node stops serving"
    interval: 1m
    input_series:
      - series: replog_ready{job="replog", instance="n1"}
        values: 0x30
      - series: replog_ready{job="replog", instance="n2"}
        values: 1x4 0x20
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplogClusterNotReady}
      - eval_time: 8m
        alertname: ReplogClusterNotReady
        exp_alerts:
          - exp_labels: {job: replog, severity: critical}
            exp_annotations:
              summary: "No node of replog is ready."
              runbook: docs/monitoring.md#replogclusternotready
  - name: "NodeNotReady: a restart does not count"
    interval: 1m
    input_series:
      - series: replog_ready{job="replog", instance="n1"}
        values: 1 0 0 1x4 0x20
    alert_rule_test:
      - {eval_time: 7m, alertname: ReplogNodeNotReady}
      - eval_time: 14m
        alertname: ReplogNodeNotReady
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "n1 is not ready."
              runbook: docs/monitoring.md#replognodenotready
  - name: "LearnerNotPromoted: a readmitted node stays a learner"
    interval: 1m
    input_series:
      - series: replog_learners_pending{job="replog", instance="n1"}
        values: 0 1 1 0x14 1x20
    alert_rule_test:
      - {eval_time: 17m, alertname: ReplogLearnerNotPromoted}
      - eval_time: 34m
        alertname: ReplogLearnerNotPromoted
        exp_alerts:
          - exp_labels: {job: replog, severity: warning}
            exp_annotations:
              summary: "A learner of replog has not become a voter."
              runbook: docs/monitoring.md#reploglearnernotpromoted
  - name: "TooFewVoters: five become three, and later one"
    interval: 1m
    input_series:
      - series: replog_voters{job="replog", instance="n1"}
        values: 5 3x16 1x20
    alert_rule_test:
      - {eval_time: 17m, alertname: ReplogTooFewVoters}
      - eval_time: 34m
        alertname: ReplogTooFewVoters
        exp_alerts:
          - exp_labels: {job: replog, severity: warning}
            exp_annotations:
              summary: "replog has fewer voters than intended."
              runbook: docs/monitoring.md#replogtoofewvoters
  - name: "SeveralLeaders: an overlap at an election does not count"
    interval: 1m
    input_series:
      - series: replog_is_leader{job="replog", instance="n1"}
        values: 1x30
      - series: replog_is_leader{job="replog", instance="n2"}
        values: 0 1 0 0 0 1x20
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplogSeveralLeaders}
      - eval_time: 8m
        alertname: ReplogSeveralLeaders
        exp_alerts:
          - exp_labels: {job: replog, severity: critical}
            exp_annotations:
              summary: "The nodes of replog form more than one cluster."
              runbook: docs/monitoring.md#replogseveralleaders
  - name: "NoLeader: a node that waits to join does not count"
    interval: 1m
    input_series:
      - series: replog_has_leader{job="replog", instance="n1"}
        values: 1 1 0 0
      - series: replog_voters{job="replog", instance="n1"}
        values: 3x3
      - series: replog_has_leader{job="replog", instance="n2"}
        values: 0x3
      - series: replog_voters{job="replog", instance="n2"}
        values: 0x3
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogNoLeader}
      - eval_time: 3m
        alertname: ReplogNoLeader
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 has no leader."
              runbook: docs/monitoring.md#replognoleader
  - name: "FrequentElections: a rolling restart does not count"
    interval: 1m
    input_series:
      - series: replog_leader_changes_total{job="replog", instance="n1"}
        values: 0+1x20
      - series: replog_leader_changes_total{job="replog", instance="n2"}
        values: 0 1 2 3 4 5x15
    alert_rule_test:
      - {eval_time: 5m, alertname: ReplogFrequentElections}
      - eval_time: 15m
        alertname: ReplogFrequentElections
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "n1 has seen more than 8 leader changes in 15 minutes."
              runbook: docs/monitoring.md#replogfrequentelections
  - name: "FollowerLagging: the replication state may change meanwhile"
    interval: 1m
    input_series:
      - series: replog_peer_lag_entries{job="replog", instance="n1", peer="n2", state="probe"}
        values: 200000x5 stale
      - series: replog_peer_lag_entries{job="replog", instance="n1", peer="n2", state="snapshot"}
        values: _x6 200000x9
    alert_rule_test:
      - {eval_time: 9m, alertname: ReplogFollowerLagging}
      - eval_time: 11m
        alertname: ReplogFollowerLagging
        exp_alerts:
          - exp_labels: {job: replog, peer: n2, severity: warning}
            exp_annotations:
              summary: "n2 is more than 100,000 entries behind the leader."
              runbook: docs/monitoring.md#replogfollowerlagging
  - name: "RequestErrors: redirects and the clients' own errors do not count"
    interval: 1m
    input_series:
      - series: replog_requests_total{job="replog", instance="n1", api="etcd"}
        values: 0+100x20
      - series: replog_request_errors_total{job="replog", instance="n1", api="etcd", code="UNAVAILABLE"}
        values: 0+10x20
      - series: replog_requests_total{job="replog", instance="n1", api="native"}
        values: 0+100x20
      - series: replog_request_errors_total{job="replog", instance="n1", api="native", code="NOT_LEADER"}
        values: 0+40x20
      - series: replog_request_errors_total{job="replog", instance="n1", api="native", code="COMMAND_FAILED"}
        values: 0+40x20
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplogRequestErrors}
      - eval_time: 10m
        alertname: ReplogRequestErrors
        exp_alerts:
          - exp_labels: {job: replog, api: etcd, severity: critical}
            exp_annotations:
              summary: "More than 5% of the etcd requests fail on the server."
              runbook: docs/monitoring.md#replogrequesterrors
  - name: "SlowRequests: maintenance calls may be slow"
    interval: 1m
    input_series:
      - series: replog_request_duration_seconds_bucket{job="replog", instance="n1", api="etcd", operation="KV/Put", le="0.5"}
        values: 0+0x30
      - series: replog_request_duration_seconds_bucket{job="replog", instance="n1", api="etcd", operation="KV/Put", le="1.0"}
        values: 0+60x30
      - series: replog_request_duration_seconds_bucket{job="replog", instance="n1", api="etcd", operation="KV/Put", le="+Inf"}
        values: 0+60x30
      - series: replog_request_duration_seconds_bucket{job="replog", instance="n1", api="etcd", operation="KV/Compact", le="0.5"}
        values: 0+0x30
      - series: replog_request_duration_seconds_bucket{job="replog", instance="n1", api="etcd", operation="KV/Compact", le="1.0"}
        values: 0+60x30
      - series: replog_request_duration_seconds_bucket{job="replog", instance="n1", api="etcd", operation="KV/Compact", le="+Inf"}
        values: 0+60x30
    alert_rule_test:
      - {eval_time: 9m, alertname: ReplogSlowRequests}
      - eval_time: 15m
        alertname: ReplogSlowRequests
        exp_alerts:
          - exp_labels: {job: replog, api: etcd, operation: KV/Put, severity: warning}
            exp_annotations:
              summary: "The p99 latency of KV/Put is above 500 ms."
              runbook: docs/monitoring.md#replogslowrequests
  - name: "SlowDisk: every sync takes over 250 ms"
    interval: 1m
    input_series:
      - series: replog_persist_duration_seconds_bucket{job="replog", instance="n1", le="0.25"}
        values: 0+0x30
      - series: replog_persist_duration_seconds_bucket{job="replog", instance="n1", le="1.0"}
        values: 0+60x30
      - series: replog_persist_duration_seconds_bucket{job="replog", instance="n1", le="+Inf"}
        values: 0+60x30
    alert_rule_test:
      - {eval_time: 9m, alertname: ReplogSlowDisk}
      - eval_time: 15m
        alertname: ReplogSlowDisk
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "The p99 fsync latency of n1 is above 250 ms."
              runbook: docs/monitoring.md#replogslowdisk
  - name: "DiskFillingUp: slow growth does not count"
    interval: 1m
    input_series:
      - series: replog_disk_headroom_bytes{job="replog", instance="n1"}
        values: 10000-100x60
      - series: replog_disk_headroom_bytes{job="replog", instance="n2"}
        values: 10000-1x60
    alert_rule_test:
      - {eval_time: 20m, alertname: ReplogDiskFillingUp}
      - eval_time: 50m
        alertname: ReplogDiskFillingUp
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "The disk of n1 will be too full for writes within four hours."
              runbook: docs/monitoring.md#replogdiskfillingup
  - name: "DiskFull: writes are refused"
    interval: 1m
    input_series:
      - series: replog_disk_low{job="replog", instance="n1"}
        values: 0 0 1 1
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogDiskFull}
      - eval_time: 3m
        alertname: ReplogDiskFull
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "The disk of n1 is too full for writes."
              runbook: docs/monitoring.md#replogdiskfull
  - name: "MemoryFull: writes are refused"
    interval: 1m
    input_series:
      - series: replog_memory_low{job="replog", instance="n1"}
        values: 0 0 1 1
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogMemoryFull}
      - eval_time: 3m
        alertname: ReplogMemoryFull
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 is too near its memory limit for writes."
              runbook: docs/monitoring.md#replogmemoryfull
  - name: "QuotaNearlyFull: the store grows past 80%"
    interval: 1m
    input_series:
      - series: replog_kv_size_bytes{job="replog", instance="n1"}
        values: 79x9 81x9
      - series: replog_kv_quota_bytes{job="replog", instance="n1"}
        values: 100x19
    alert_rule_test:
      - {eval_time: 9m, alertname: ReplogQuotaNearlyFull}
      - eval_time: 16m
        alertname: ReplogQuotaNearlyFull
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "The store on n1 uses more than 80% of its quota."
              runbook: docs/monitoring.md#replogquotanearlyfull
  - name: "StoreAlarm: one alert for all nodes"
    interval: 1m
    input_series:
      - series: replog_kv_alarm{job="replog", instance="n1", alarm="NOSPACE"}
        values: 0 0 1 1
      - series: replog_kv_alarm{job="replog", instance="n2", alarm="NOSPACE"}
        values: 0 0 1 1
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogStoreAlarm}
      - eval_time: 3m
        alertname: ReplogStoreAlarm
        exp_alerts:
          - exp_labels: {job: replog, alarm: NOSPACE, severity: critical}
            exp_annotations:
              summary: "The NOSPACE alarm is raised, so the etcd API refuses writes."
              runbook: docs/monitoring.md#replogstorealarm
  - name: "BackupStale: uploads stop"
    interval: 1m
    input_series:
      - series: replog_backup_age_seconds{job="replog", instance="n1"}
        values: 3+60x10
      # The leader has no backup_to, unlike a follower.
      - series: replog_is_leader{job="unset", instance="n1"}
        values: 1x10
      - series: replog_backup_failing{job="unset", instance="n2"}
        values: 0x10
      - series: replog_is_leader{job="uploads", instance="n1"}
        values: 1x10
      - series: replog_backup_failing{job="uploads", instance="n1"}
        values: 0x10
      - series: replog_backup_age_seconds{job="uploads", instance="n1"}
        values: 3x10
      - series: replog_is_leader{job="no backups", instance="n1"}
        values: 1x10
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplogBackupStale}
      - eval_time: 7m
        alertname: ReplogBackupStale
        exp_alerts:
          - exp_labels: {job: unset, severity: critical}
            exp_annotations:
              summary: "The continuous backup is more than five minutes old."
              runbook: docs/monitoring.md#replogbackupstale
          - exp_labels: {job: replog, severity: critical}
            exp_annotations:
              summary: "The continuous backup is more than five minutes old."
              runbook: docs/monitoring.md#replogbackupstale
  - name: "BackupFailing: a short outage does not count"
    interval: 1m
    input_series:
      - series: replog_backup_failing{job="replog", instance="n1"}
        values: 1x15
      - series: replog_backup_failing{job="replog", instance="n2"}
        values: 1 1 0x13
    alert_rule_test:
      - {eval_time: 9m, alertname: ReplogBackupFailing}
      - eval_time: 11m
        alertname: ReplogBackupFailing
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "Backup uploads or cleanups fail on n1."
              runbook: docs/monitoring.md#replogbackupfailing
  - name: "BackupUnverified: the retries fail too"
    interval: 1m
    input_series:
      - series: replog_backup_unverified{job="replog", instance="n1"}
        values: 1 1 0 1x20
    alert_rule_test:
      - {eval_time: 16m, alertname: ReplogBackupUnverified}
      - eval_time: 19m
        alertname: ReplogBackupUnverified
        exp_alerts:
          - exp_labels: {job: replog, severity: critical}
            exp_annotations:
              summary: "The leader cannot verify that the newest backup is intact."
              runbook: docs/monitoring.md#replogbackupunverified
  - name: "BackupGap: a loss, also in the first sample"
    interval: 1m
    input_series:
      - series: replog_backup_gaps_total{job="replog", instance="n1"}
        values: _ _ 1 1
      - series: replog_backup_gaps_total{job="replog", instance="n2"}
        values: 0 0 0 0
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogBackupGap}
      - eval_time: 3m
        alertname: ReplogBackupGap
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "n1 reports that the continuous backup has lost restore points."
              runbook: docs/monitoring.md#replogbackupgap
  - name: "StorageRepaired: a repair at startup, in the first sample"
    interval: 1m
    input_series:
      - series: replog_repairs_total{job="replog", instance="n1", kind="log_repaired"}
        values: _ _ 1 1
      - series: replog_repairs_total{job="replog", instance="n1", kind="disk_low"}
        values: 0 1 2 3
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogStorageRepaired}
      - eval_time: 3m
        alertname: ReplogStorageRepaired
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, kind: log_repaired, severity: warning}
            exp_annotations:
              summary: "n1 has reported log_repaired."
              runbook: docs/monitoring.md#replogstoragerepaired
  - name: "LogUnrepairable: no peer has the entries"
    interval: 1m
    input_series:
      - series: replog_log_unrepairable{job="replog", instance="n1"}
        values: 1x9
    alert_rule_test:
      - {eval_time: 4m, alertname: ReplogLogUnrepairable}
      - eval_time: 6m
        alertname: ReplogLogUnrepairable
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 has corrupt log entries that no peer can supply."
              runbook: docs/monitoring.md#reploglogunrepairable
  - name: "NodeFenced and HistoryConflict: a wiped founder meets its cluster"
    interval: 1m
    input_series:
      - series: replog_fenced{job="replog", instance="n1"}
        values: 0 0 1x5
      - series: replog_history_conflicts{job="replog", instance="n2", kind="foreign"}
        values: 0 0 1x5
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogNodeFenced}
      - {eval_time: 2m, alertname: ReplogHistoryConflict}
      - eval_time: 2m
        alertname: ReplogNodeFenced
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 is fenced, and serves nothing until it is recovered or reset."
              runbook: docs/monitoring.md#replognodefenced
      - eval_time: 4m
        alertname: ReplogHistoryConflict
        exp_alerts:
          - exp_labels: {job: replog, instance: n2, kind: foreign, severity: critical}
            exp_annotations:
              summary: "n2 refuses a node with incompatible data (foreign)."
              runbook: docs/monitoring.md#reploghistoryconflict
  - name: "HistoryReplaced: all volumes are lost; an empty node that joins does not count"
    interval: 1m
    input_series:
      - series: replog_history_info{job="replog", instance="n1", history_id="a"}
        values: 1x9 stale
      - series: replog_history_info{job="replog", instance="n2"}
        values: 1 1 stale
      - series: replog_history_info{job="replog", instance="n2", history_id="a"}
        values: _ _ 1x7 stale
      - series: replog_history_info{job="replog", instance="n3", history_id="b"}
        values: _x120 1x9
    alert_rule_test:
      - {eval_time: 8m, alertname: ReplogHistoryReplaced}
      - eval_time: 125m
        alertname: ReplogHistoryReplaced
        exp_alerts:
          - exp_labels: {job: replog, severity: warning}
            exp_annotations:
              summary: "replog was founded again, restored or recovered, and may lack earlier writes."
              runbook: docs/monitoring.md#reploghistoryreplaced
  - name: "StateDiverged: a digest differs"
    interval: 1m
    input_series:
      - series: replog_state_divergences_total{job="replog", instance="n1"}
        values: 0 0 1 1
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogStateDiverged}
      - eval_time: 3m
        alertname: ReplogStateDiverged
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 has found that the nodes' states differ."
              runbook: docs/monitoring.md#replogstatediverged
  - name: "StateDisputed: no state has a majority"
    interval: 1m
    input_series:
      - series: replog_state_disputed{job="replog", instance="n1"}
        values: 0 0 1 1 0
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogStateDisputed}
      - eval_time: 3m
        alertname: ReplogStateDisputed
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 has found that the nodes' states differ, and none has a majority."
              runbook: docs/monitoring.md#replogstatedisputed
      - {eval_time: 4m, alertname: ReplogStateDisputed}
  - name: "RolloutBlocked: an ordinary rollout does not count"
    interval: 1m
    input_series:
      - series: replog_rollout_state{job="replog", instance="n1"}
        values: 0 1 2 2 2 0
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogRolloutBlocked}
      - eval_time: 4m
        alertname: ReplogRolloutBlocked
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: critical}
            exp_annotations:
              summary: "n1 cannot continue with its code version until an operator acts."
              runbook: docs/monitoring.md#replogrolloutblocked
  - name: "RolloutUnfinished: an ordinary rollout does not count"
    interval: 1m
    input_series:
      - series: replog_rollout_state{job="replog", instance="n1"}
        values: 0 1x70
    alert_rule_test:
      - {eval_time: 50m, alertname: ReplogRolloutUnfinished}
      - eval_time: 65m
        alertname: ReplogRolloutUnfinished
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "n1 has seen different code versions for an hour."
              runbook: docs/monitoring.md#replogrolloutunfinished
  - name: "StateMachineFailing: the first failure creates the series; a rejected command does not count"
    interval: 1m
    input_series:
      - series: replog_application_failures_total{job="replog", instance="n1", hook="apply"}
        values: 1+1x3
      - series: replog_application_failures_total{job="replog", instance="n1", hook="snapshot"}
        values: _ _ 1 1
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogStateMachineFailing}
      - eval_time: 3m
        alertname: ReplogStateMachineFailing
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, hook: snapshot, severity: warning}
            exp_annotations:
              summary: "The state machine's snapshot has failed on n1."
              runbook: docs/monitoring.md#replogstatemachinefailing
  - name: "CertificateExpiring: less than a week is left"
    interval: 1m
    input_series:
      - series: replog_certificate_seconds_left{job="replog", instance="n1"}
        values: 604900-60x10
    alert_rule_test:
      - {eval_time: 1m, alertname: ReplogCertificateExpiring}
      - eval_time: 8m
        alertname: ReplogCertificateExpiring
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, severity: warning}
            exp_annotations:
              summary: "The certificate or CA of n1 expires within a week."
              runbook: docs/monitoring.md#replogcertificateexpiring
  - name: "DeadLetters: one alert for the cluster, until the letters are redelivered"
    interval: 1m
    input_series:
      - series: replog_events_consumer_dead_letters{job="replog", instance="n1", consumer="billing"}
        values: 0 3x14 0x5
      - series: replog_events_consumer_dead_letters{job="replog", instance="n2", consumer="billing"}
        values: 0 3x14 0x5
      - series: replog_events_consumer_dead_letters{job="replog", instance="n1", consumer="mailer"}
        values: 0x20
      - series: replog_warnings{job="replog", instance="n1", kind="event_dead_letters"}
        values: 0 1x14 0x5
    alert_rule_test:
      - {eval_time: 3m, alertname: ReplogDeadLetters}
      - eval_time: 7m
        alertname: ReplogDeadLetters
        exp_alerts:
          - exp_labels: {job: replog, consumer: billing, severity: warning}
            exp_annotations:
              summary: "The consumer billing has 3 dead letters."
              runbook: docs/monitoring.md#replogdeadletters
      - {eval_time: 14m, alertname: ReplogNodeWarning}
      - {eval_time: 18m, alertname: ReplogDeadLetters}
  - name: "NodeWarning: a reload has failed, while a rotation of certificates was only half done for a moment"
    interval: 1m
    input_series:
      - series: replog_warnings{job="replog", instance="n1", kind="config_reload_failed"}
        values: 1x15
      - series: replog_warnings{job="replog", instance="n1", kind="certificate_reload_failed"}
        values: 1 1 0x13
    alert_rule_test:
      - {eval_time: 5m, alertname: ReplogNodeWarning}
      - eval_time: 11m
        alertname: ReplogNodeWarning
        exp_alerts:
          - exp_labels: {job: replog, instance: n1, kind: config_reload_failed, severity: warning}
            exp_annotations:
              summary: "n1 reports config_reload_failed."
              runbook: docs/monitoring.md#replognodewarning
  - name: "SettingsDiffer: a rolling restart is left unfinished"
    interval: 1m
    input_series:
      - series: replog_peers_with_other_settings{job="replog", instance="n1"}
        values: 1x70
    alert_rule_test:
      - {eval_time: 30m, alertname: ReplogSettingsDiffer}
      - eval_time: 61m
        alertname: ReplogSettingsDiffer
        exp_alerts:
          - exp_labels: {job: replog, severity: warning}
            exp_annotations:
              summary: "The nodes have had different cluster settings for an hour."
              runbook: docs/monitoring.md#replogsettingsdiffer
