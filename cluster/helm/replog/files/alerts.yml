# Prometheus alerts for replog. Each cluster is one scrape job (per namespace), whose name contains "replog".
# Test a change with: promtool test rules alerts_test.yml
groups:
  - name: replog
    rules:
      - alert: ReplogNodeDown
        expr: up{job=~".*replog.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes."
          runbook: docs/monitoring.md#replognodedown
      - alert: ReplogClusterDown
        expr: max by (namespace, job) (up{job=~".*replog.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} answers scrapes."
          runbook: docs/monitoring.md#replogclusterdown
      - alert: ReplogClusterAbsent
        expr: |-
          count by (namespace, job) (last_over_time(up{job=~".*replog.*"}[1d])) unless count by (namespace, job) (up{job=~".*replog.*"})
          or (absent(up{job=~".*replog.*"}) unless on () last_over_time(up{job=~".*replog.*"}[1d]))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A replog cluster has no scrape targets."
          runbook: docs/monitoring.md#replogclusterabsent
      - alert: ReplogMembersMissing
        expr: count by (namespace, job) (up{job=~".*replog.*"}) < max by (namespace, job) (replog_voters + replog_learners)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has fewer scrape targets than members."
          runbook: docs/monitoring.md#replogmembersmissing
      - alert: ReplogClusterNotReady
        expr: max by (namespace, job) (replog_ready) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} is ready."
          runbook: docs/monitoring.md#replogclusternotready
      - alert: ReplogNodeNotReady
        expr: replog_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          runbook: docs/monitoring.md#replognodenotready
      - alert: ReplogLearnerNotPromoted
        expr: max by (namespace, job) (replog_learners_pending) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A learner of {{ $labels.job }} has not become a voter."
          runbook: docs/monitoring.md#reploglearnernotpromoted
      - alert: ReplogTooFewVoters
        expr: max by (namespace, job) (replog_voters) < clamp_max(max by (namespace, job) (max_over_time(replog_voters[1d])), 3)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has fewer voters than intended."
          runbook: docs/monitoring.md#replogtoofewvoters
      - alert: ReplogSeveralLeaders
        expr: sum by (namespace, job) (replog_is_leader) > 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The nodes of {{ $labels.job }} form more than one cluster."
          runbook: docs/monitoring.md#replogseveralleaders
      - alert: ReplogNoLeader
        expr: replog_has_leader == 0 and replog_voters > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          runbook: docs/monitoring.md#replognoleader
      - alert: ReplogFrequentElections
        expr: increase(replog_leader_changes_total[15m]) > 8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen more than 8 leader changes in 15 minutes."
          runbook: docs/monitoring.md#replogfrequentelections
      - alert: ReplogFollowerLagging
        expr: max by (namespace, job, peer) (replog_peer_lag_entries) > 100000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} is more than 100,000 entries behind the leader."
          runbook: docs/monitoring.md#replogfollowerlagging
      - alert: ReplogRequestErrors
        expr: |-
          sum by (namespace, job, api) (rate(replog_request_errors_total{code=~"UNAVAILABLE|DEADLINE_EXCEEDED|OUTCOME_UNKNOWN|BUSY|RESOURCE_EXHAUSTED|DISK_FULL|DATA_LOSS|INTERNAL"}[5m]))
          / sum by (namespace, job, api) (rate(replog_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "More than 5% of the {{ $labels.api }} requests fail on the server."
          runbook: docs/monitoring.md#replogrequesterrors
      - alert: ReplogSlowRequests
        expr: |-
          histogram_quantile(0.99, sum by (namespace, job, api, operation, le) (
            rate(replog_request_duration_seconds_bucket{operation=~"propose|query|KV/(Put|Range|DeleteRange|Txn)"}[5m])
          )) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 latency of {{ $labels.operation }} is above 500 ms."
          runbook: docs/monitoring.md#replogslowrequests
      - alert: ReplogSlowDisk
        expr: histogram_quantile(0.99, rate(replog_persist_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is above 250 ms."
          runbook: docs/monitoring.md#replogslowdisk
      - alert: ReplogDiskFillingUp
        expr: predict_linear(replog_disk_headroom_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be too full for writes within four hours."
          runbook: docs/monitoring.md#replogdiskfillingup
      - alert: ReplogDiskFull
        expr: replog_disk_low == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is too full for writes."
          runbook: docs/monitoring.md#replogdiskfull
      - alert: ReplogMemoryFull
        expr: replog_memory_low == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is too near its memory limit for writes."
          runbook: docs/monitoring.md#replogmemoryfull
      - alert: ReplogQuotaNearlyFull
        expr: replog_kv_size_bytes / replog_kv_quota_bytes > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The store on {{ $labels.instance }} uses more than 80% of its quota."
          runbook: docs/monitoring.md#replogquotanearlyfull
      - alert: ReplogStoreAlarm
        expr: max by (namespace, job, alarm) (replog_kv_alarm) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.alarm }} alarm is raised, so the etcd API refuses writes."
          runbook: docs/monitoring.md#replogstorealarm
      - alert: ReplogBackupStale
        # A leader without backup_to exports no age.
        expr: |-
          max by (namespace, job) (replog_backup_age_seconds) > 300
          or (
            count by (namespace, job) (replog_backup_failing and replog_backup_failing offset 5m)
            and count by (namespace, job) (replog_is_leader == 1)
            unless count by (namespace, job) (last_over_time(replog_backup_age_seconds[5m]))
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The continuous backup is more than five minutes old."
          runbook: docs/monitoring.md#replogbackupstale
      - alert: ReplogBackupFailing
        expr: replog_backup_failing == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Backup uploads or cleanups fail on {{ $labels.instance }}."
          runbook: docs/monitoring.md#replogbackupfailing
      - alert: ReplogBackupUnverified
        expr: max by (namespace, job) (replog_backup_unverified) == 1
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "The leader cannot verify that the newest backup is intact."
          runbook: docs/monitoring.md#replogbackupunverified
      - alert: ReplogBackupGap
        expr: |-
          increase(replog_backup_gaps_total[1h]) > 0
          or (replog_backup_gaps_total > 0 unless replog_backup_gaps_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports that the continuous backup has lost restore points."
          runbook: docs/monitoring.md#replogbackupgap
      - alert: ReplogStorageRepaired
        expr: |-
          increase(replog_repairs_total{kind!~"disk_.*|memory_low"}[1h]) > 0
          or (replog_repairs_total{kind!~"disk_.*|memory_low"} > 0 unless replog_repairs_total{kind!~"disk_.*|memory_low"} offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has reported {{ $labels.kind }}."
          runbook: docs/monitoring.md#replogstoragerepaired
      - alert: ReplogLogUnrepairable
        expr: replog_log_unrepairable > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has corrupt log entries that no peer can supply."
          runbook: docs/monitoring.md#reploglogunrepairable
      - alert: ReplogNodeFenced
        expr: replog_fenced > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is fenced, and serves nothing until it is recovered or reset."
          runbook: docs/monitoring.md#replognodefenced
      - alert: ReplogHistoryConflict
        expr: replog_history_conflicts > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses a node with incompatible data ({{ $labels.kind }})."
          runbook: docs/monitoring.md#reploghistoryconflict
      - alert: ReplogHistoryReplaced
        expr: |-
          count by (namespace, job) (
            count by (namespace, job, history_id) (last_over_time(replog_history_info{history_id!=""}[1d]))
          ) > 1
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} was founded again, restored or recovered, and may lack earlier writes."
          runbook: docs/monitoring.md#reploghistoryreplaced
      - alert: ReplogStateDiverged
        expr: increase(replog_state_divergences_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found that the nodes' states differ."
          runbook: docs/monitoring.md#replogstatediverged
      - alert: ReplogStateDisputed
        expr: replog_state_disputed == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found that the nodes' states differ, and none has a majority."
          runbook: docs/monitoring.md#replogstatedisputed
      - alert: ReplogRolloutBlocked
        expr: replog_rollout_state == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot continue with its code version until an operator acts."
          runbook: docs/monitoring.md#replogrolloutblocked
      - alert: ReplogRolloutUnfinished
        expr: replog_rollout_state == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen different code versions for an hour."
          runbook: docs/monitoring.md#replogrolloutunfinished
      - alert: ReplogStateMachineFailing
        expr: |-
          increase(replog_application_failures_total{hook!~"apply|query"}[1h]) > 0
          or (replog_application_failures_total{hook!~"apply|query"} > 0 unless replog_application_failures_total{hook!~"apply|query"} offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "The state machine's {{ $labels.hook }} has failed on {{ $labels.instance }}."
          runbook: docs/monitoring.md#replogstatemachinefailing
      - alert: ReplogCertificateExpiring
        expr: replog_certificate_seconds_left < 7 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate or CA of {{ $labels.instance }} expires within a week."
          runbook: docs/monitoring.md#replogcertificateexpiring
      - alert: ReplogDeadLetters
        expr: max by (namespace, job, consumer) (replog_events_consumer_dead_letters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The consumer {{ $labels.consumer }} has {{ $value }} dead letters."
          runbook: docs/monitoring.md#replogdeadletters
      - alert: ReplogNodeWarning
        expr: replog_warnings{kind!="event_dead_letters"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.kind }}."
          runbook: docs/monitoring.md#replognodewarning
      - alert: ReplogSettingsDiffer
        expr: max by (namespace, job) (replog_peers_with_other_settings) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The nodes have had different cluster settings for an hour."
          runbook: docs/monitoring.md#replogsettingsdiffer
