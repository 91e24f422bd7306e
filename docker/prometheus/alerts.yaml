# The alerts of etcd's mixin, with the same names and thresholds, and some of our own. docs/operations/monitoring.md
# explains them. alerts_test.yaml has a test for each.
groups:
  - name: etcd
    rules:
      - alert: etcdMembersDown
        expr: |-
          max without (endpoint) (
            sum without (instance) (up{job=~".*etcd.*"} == bool 0)
            or
            count without (To) (
              sum without (instance) (rate(etcd_network_peer_sent_failures_total{job=~".*etcd.*"}[120s])) > 0.01
            )
          ) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: members that are down or that others cannot reach: {{ $value }}."
          runbook: "Start them again, or replace them: docs/operations/failures.md, A few followers fail."
      - alert: etcdInsufficientMembers
        # The mixin counts every target as a voter. With sites, an absent standby would then look like a lost majority, and
        # a running one would hide it.
        expr: |-
          (
            sum(up{job=~".*etcd.*"} == bool 1) without (instance) < ((count(up{job=~".*etcd.*"}) without (instance) + 1) / 2)
            unless max without (instance, site) (kvorum_site_active{job=~".*etcd.*"}) == 1
          ) or (
            sum without (instance) (1 - etcd_server_is_learner{job=~".*etcd.*"})
              < (max without (instance) (sum without (site) (kvorum_site_voters{job=~".*etcd.*"})) + 1) / 2
            and max without (instance, site) (kvorum_site_active{job=~".*etcd.*"}) == 1
          )
        for: 3m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: voters that are up: {{ $value }}. This is no majority, so writes fail."
          runbook: "Start the missing members. Only if their data is lost for good, run `kvorum recover` beside a survivor: docs/operations/failures.md, A majority fails."
      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} has no leader."
          runbook: "Repair the network, or start the missing members. Only if their data is lost for good, run `kvorum recover`: docs/operations/failures.md, A majority fails."
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase((max without (instance) (etcd_server_leader_changes_seen_total{job=~".*etcd.*"}) or 0*absent(etcd_server_leader_changes_seen_total{job=~".*etcd.*"}))[15m:1m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the leader changed {{ $value | printf \"%.0f\" }} times in 15 minutes."
          runbook: "Check for slow disks, an overloaded machine or a bad network: see the slow requests in the log. Then check --election-timeout."
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |-
          100 * sum(rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) without (grpc_type, grpc_code)
            /
          sum(rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) without (grpc_type, grpc_code)
            > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $value | printf \"%.1f\" }} % of {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}."
          runbook: "See the codes in grpc_server_handled_total, and the errors that clients report."
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |-
          100 * sum(rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) without (grpc_type, grpc_code)
            /
          sum(rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) without (grpc_type, grpc_code)
            > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $value | printf \"%.1f\" }} % of {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}."
          runbook: "See the codes in grpc_server_handled_total, and the errors that clients report."
      # Only works with --metrics=extensive. Unlike the mixin, it leaves out the calls that wait for other clients.
      - alert: etcdGRPCRequestsSlow
        expr: histogram_quantile(0.99, sum(rate(grpc_server_handling_seconds_bucket{job=~".*etcd.*", grpc_method!~"Defragment|Lock|Campaign", grpc_type="unary"}[5m])) without(grpc_type)) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the p99 latency of {{ $labels.grpc_method }} on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: "The log has a line for each slow request, with the time of each step: docs/operations/monitoring.md, Slow requests."
      - alert: etcdMemberCommunicationSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the p99 round trip between {{ $labels.instance }} and {{ $labels.To }} takes {{ $value | humanizeDuration }}."
          runbook: "Check the network between them, and whether a machine is short of CPU time."
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $value | printf \"%.0f\" }} writes per second fail on {{ $labels.instance }}."
          runbook: "There is no leader or no majority: docs/operations/failures.md, A majority fails."
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the p99 time to sync the log to disk on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: "The disk is too slow, or another process writes to it. Move the log to its own disk with --wal-dir."
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the p99 time to sync the log to disk on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: "The disk is too slow, or another process writes to it. Move the log to its own disk with --wal-dir."
      - alert: etcdHighCommitDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the p99 time to write the database of {{ $labels.instance }} to disk is {{ $value | humanizeDuration }}."
          runbook: "The disk of the data directory is too slow, or transactions are very large."
      - alert: etcdDatabaseQuotaLowSpace
        expr: (last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[5m]) / last_over_time(etcd_server_quota_backend_bytes{job=~".*etcd.*"}[5m])) * 100 > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the database of {{ $labels.instance }} uses {{ $value | printf \"%.0f\" }} % of its quota."
          runbook: "Delete keys or compact the history."
      - alert: etcdExcessiveDatabaseGrowth
        # A member without a quota reports -1.
        # The mixin lacks the second condition, which is that of kvorumDiskNearlyFull.
        expr: |-
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[4h], 4*60*60) > (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0)
          and etcd_server_quota_backend_bytes{job=~".*etcd.*"} - etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}
            < (etcd_server_quota_backend_bytes{job=~".*etcd.*"} - min_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[4h])) * 2 / 3
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the database of {{ $labels.instance }} will reach its quota within four hours at the current rate."
          runbook: "Delete keys or compact the history, and find out which client writes so much."
      - alert: etcdDatabaseHighFragmentationRatio
        expr: (last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}[5m]) / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[5m])) < 0.5 and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} > 104857600
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: only {{ $value | humanizePercentage }} of the database of {{ $labels.instance }} is in use."
          runbook: "The space is reclaimed automatically. `etcdctl defrag` does it at once, without blocking requests."
  - name: kvorum
    rules:
      # A rule is silent if its metrics are absent. etcdMembersDown reports a target that does not answer, and the next three
      # rules report the other causes.
      - alert: kvorumNoTargets
        # absent() alone would miss a cluster that has vanished beside another one. It takes any series, because federation may bring no `up`.
        expr: |-
          group by (job) (last_over_time(up{job=~".*etcd.*"}[4h])) unless group by (job) (up{job=~".*etcd.*"})
          or on () absent({job=~".*etcd.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          description: "Prometheus has no target in {{ with $labels.job }}the job {{ . }}{{ else }}any job with etcd in its name{{ end }}, so no other alert can fire."
          runbook: "Check the job's name and its service discovery: docs/operations/monitoring.md, Missing metrics."
      - alert: kvorumTargetMissing
        expr: max by (job) (sum by (job, instance) (etcd_network_known_peers{job=~".*etcd.*"})) - count by (job) (up{job=~".*etcd.*"}) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: members for which Prometheus has no target: {{ $value }}."
          runbook: "Compare the job's targets with `kvorumctl member list`: docs/operations/monitoring.md, Missing metrics."
      - alert: kvorumWrongTarget
        # A member that has not opened its data has only its state. Proxies, mirrors and blackbox probes often share the name.
        expr: |-
          up{job=~".*etcd.*"} == 1
          unless on (job, instance) {__name__=~"etcd_server_has_leader|kvorum_member_state|kvorum_proxy_connections|kvorumctl_mirror_source_up|probe_success", job=~".*etcd.*"}
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} answers, but not with the metrics of a member or a proxy."
          runbook: "Correct the target's port, or move it to another job: docs/operations/monitoring.md, Missing metrics."
      - alert: kvorumSplitBrain
        expr: kvorum_split_brain{job=~".*etcd.*"} > 0
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} is one side of a split brain: two histories of the cluster accept writes."
          runbook: "Choose one history, and stop the members of the other: docs/operations/failures.md, Two histories."
      - alert: kvorumMemberWaits
        expr: max without (next_step) (kvorum_member_state{job=~".*etcd.*", state=~"waiting|fenced"}) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} runs, but is {{ $labels.state }}."
          runbook: "`kvorumctl status` shows the reason and the next step: docs/operations/startup.md."
      - alert: kvorumLearnerBehind
        expr: kvorum_learner_lag_seconds{job=~".*etcd.*"} > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the learner {{ $labels.instance }} was last current {{ $value | humanizeDuration }} ago."
          runbook: "Check its disk and its network to the leader, or remove it: docs/operations/members.md."
      - alert: kvorumStandbyBehind
        # The leader's view, because a member that is cut off may have missed a switchover. An unknown lag is +Inf.
        expr: |-
          (
            max without (instance) (kvorum_site_lag_seconds{job=~".*etcd.*"} and ignoring (site) etcd_server_is_leader{job=~".*etcd.*"} == 1)
            or min without (instance) (kvorum_site_lag_seconds{job=~".*etcd.*"})
          ) > 10
        for: 2m
        labels: {severity: warning}
        annotations:
          description: '{{ $labels.job }}: a failover to {{ $labels.site }} would lose {{ if eq (print $value) "+Inf" }}an unknown amount{{ else }}{{ $value | humanizeDuration }}{{ end }} of writes.'
          runbook: "`kvorumctl site list` names the cause. Check that site's members and the link to it: docs/operations/standby.md, Monitoring."
      - alert: kvorumSwitchoverStuck
        # Voters may be in several sites as long as none is active.
        expr: |-
          max without (instance) (
            kvorum_site_voters{job=~".*etcd.*"} > 0 and kvorum_site_active{job=~".*etcd.*"} == 0
            and ignoring (site) max without (site) (kvorum_site_active{job=~".*etcd.*"}) == 1
            and ignoring (site) etcd_server_is_leader{job=~".*etcd.*"} == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: voters that stay in the site {{ $labels.site }}, which is not active: {{ $value }}."
          runbook: "`kvorumctl site list` shows what the switchover waits for. Repair that member, or promote the old site again: docs/operations/standby.md, Switch over."
      - alert: kvorumAlarmRaised
        expr: max without (instance) (etcd_debugging_server_alarms{job=~".*etcd.*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: member {{ $labels.server_id }} has raised the alarm {{ $labels.alarm_type }}. It stays active until it is disarmed."
          runbook: "NOSPACE rejects writes: run `kvorumctl alarm resolve`; docs/operations/failures.md, Leave NOSPACE. CORRUPT: docs/operations/failures.md, The CORRUPT alarm."
      - alert: kvorumHistoryCutShort
        # Only the member that has compacted knows why. The one that has run longest knows best how much history is left.
        expr: |-
          max without (instance) (kvorum_history_seconds{job=~".*etcd.*"})
          and max without (instance) (kvorum_history_cut_short{job=~".*etcd.*"}) > 0
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the history was cut short to stay within the quota. It reaches back at least {{ $value | humanizeDuration }}."
          runbook: "If clients need more history, raise the quota, delete keys, or write less: docs/operations/storage.md, Compaction at the quota."
      - alert: kvorumDiskNearlyFull
        # In a short history, a single write looks like a steep trend. So a third of the free space must also be gone.
        expr: |-
          kvorum_disk_free_bytes{job=~".*etcd.*"} < max_over_time(kvorum_disk_free_bytes{job=~".*etcd.*"}[4h]) * 2 / 3
          and predict_linear(kvorum_disk_free_bytes{job=~".*etcd.*"}[4h], 4*60*60) < 0
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the disk of {{ $labels.instance }} will be full within four hours at the current rate; {{ $value | humanize1024 }}B are free."
          runbook: "Free disk space. Below 64 MiB the member rejects writes: docs/operations/failures.md, A full disk."
      - alert: kvorumDiskNearlyFull
        expr: kvorum_disk_free_bytes{job=~".*etcd.*"} < 1073741824
        for: 5m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B free."
          runbook: "Free disk space. Below 64 MiB the member rejects writes: docs/operations/failures.md, A full disk."
      - alert: kvorumKeysNearMemoryLimit
        # A member without a limit reports 0.
        expr: sum without (part) (kvorum_memory_bytes{job=~".*etcd.*", part=~"key_index|leases|v2_tree"}) / (kvorum_memory_limit_bytes{job=~".*etcd.*"} > 0) > 0.4
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the live keys of {{ $labels.instance }} use {{ $value | humanizePercentage }} of its memory limit."
          runbook: "Raise the limit, or delete keys: docs/operations/limits.md, The memory limit."
      - alert: kvorumLimitNearlyReached
        # The quota has etcd's alerts.
        expr: kvorum_limit_used_ratio{job=~".*etcd.*", limit!="quota"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} uses {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}."
          runbook: "Free some of it, or raise it: docs/operations/limits.md, Which limit is near."
      - alert: kvorumLimitNearlyReached
        expr: kvorum_limit_used_ratio{job=~".*etcd.*", limit!="quota"} > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} uses {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}."
          runbook: "Free some of it, or raise it: docs/operations/limits.md, Which limit is near."
      - alert: kvorumGrowthRefused
        expr: rate(kvorum_memory_refusals_total{job=~".*etcd.*"}[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} keeps refusing writes for lack of memory."
          runbook: "Raise the memory limit, or delete keys: docs/operations/limits.md, When keys fill the memory."
      - alert: kvorumV2RequestsFail
        # As in etcd, the metric also counts missing keys and failed conditions, with a code below 500.
        expr: 100 * sum without (code) (rate(etcd_http_failed_total{job=~".*etcd.*", code=~"5.."}[5m])) / rate(etcd_http_received_total{job=~".*etcd.*"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $value | printf \"%.1f\" }} % of v2 {{ $labels.method }} requests fail on {{ $labels.instance }}."
          runbook: "`kvorumctl status` shows a missing leader or a limit that is reached. Clients get the cause in error 300."
      - alert: kvorumV2RequestsFail
        expr: 100 * sum without (code) (rate(etcd_http_failed_total{job=~".*etcd.*", code=~"5.."}[5m])) / rate(etcd_http_received_total{job=~".*etcd.*"}[5m]) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $value | printf \"%.1f\" }} % of v2 {{ $labels.method }} requests fail on {{ $labels.instance }}."
          runbook: "`kvorumctl status` shows a missing leader or a limit that is reached. Clients get the cause in error 300."
      - alert: kvorumV2RequestsSlow
        expr: histogram_quantile(0.99, rate(etcd_http_successful_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the p99 latency of v2 {{ $labels.method }} on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: "The log has a line for each slow request, with the time of each step: docs/operations/monitoring.md, Slow requests."
      - alert: kvorumBackupsFail
        expr: increase(kvorum_snapshots_failed_total{job=~".*etcd.*"}[2h]) > 0 or increase(kvorum_archive_failures_total{job=~".*etcd.*"}[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} could not write to --snapshot-dir or --archive-dir."
          runbook: "The log has the reason, mostly missing space or permissions: docs/operations/backup.md."
      - alert: kvorumArchiveBehind
        expr: time() - kvorum_archive_last_timestamp_seconds{job=~".*etcd.*"} > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the archive of {{ $labels.instance }} lacks the writes of the last minutes."
          runbook: "Its disk or its object store is slow or down: docs/operations/object-storage.md."
      - alert: kvorumBackupsNotRestorable
        expr: time() - kvorum_backup_restorable_timestamp_seconds{job=~".*etcd.*"} > 60 and kvorum_archive_index{job=~".*etcd.*"}
        for: 15m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the backups of {{ $labels.instance }} cannot be restored up to now."
          runbook: "The log has the reason, and kvorumctl snapshot list shows what is left: docs/operations/backup.md."
      - alert: kvorumSnapshotOverdue
        expr: time() - kvorum_snapshot_last_timestamp_seconds{job=~".*etcd.*"} > 2 * kvorum_snapshot_interval_seconds{job=~".*etcd.*"} + 60
        for: 15m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} has missed an automatic snapshot."
          runbook: "Its disk or its object store is slow or down: docs/operations/backup.md."
      - alert: kvorumBackupThreadEnded
        expr: kvorum_backup_thread_up{job=~".*etcd.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the {{ $labels.kind }} thread of {{ $labels.instance }} has ended."
          runbook: "The log has the reason. Restart the member."
      - alert: kvorumCertificateEndsSoon
        expr: kvorum_tls_certificate_not_after_seconds{job=~".*etcd.*"} - time() < 14 * 24 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: a certificate of {{ $labels.instance }} ({{ $labels.listener }} {{ $labels.file }}) expires in {{ $value | humanizeDuration }}."
          runbook: "Replace the certificate file. No restart is needed."
      - alert: kvorumClientsAtLimits
        expr: sum without (limit) (rate(kvorum_gateway_limits_total{job=~".*etcd.*"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} rejects {{ $value | printf \"%.0f\" }} requests and connections per second because of its limits."
          runbook: "The label limit of kvorum_gateway_limits_total names the limit, and `kvorumctl top` the heaviest clients: docs/operations/limits.md."
      - alert: kvorumRequestsWait
        # The median, so that a single burst does not alert, and a queue that is empty now and then still does.
        expr: quantile_over_time(0.5, kvorum_queue_oldest_seconds{job=~".*etcd.*"}[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: requests wait for {{ $value | humanizeDuration }} in the queue {{ $labels.queue }} of {{ $labels.instance }}."
          runbook: "`kvorumctl top` and the log name the heaviest client: docs/operations/monitoring.md, Who causes the load."
      - alert: kvorumConnectionsAtLimit
        expr: kvorum_connections{job=~".*etcd.*"} > 0.7 * kvorum_connections_max{job=~".*etcd.*"}
        for: 5m
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} has {{ $value }} {{ $labels.listener }} connections, and new ones will have to wait."
          runbook: "Find the client that leaks connections, or raise the limit of open files: docs/operations/limits.md."
      - alert: kvorumClockDrift
        expr: abs(kvorum_peer_clock_offset_seconds{job=~".*etcd.*"}) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: the clocks of {{ $labels.instance }} and member {{ $labels.Remote }} differ by {{ $value | humanizeDuration }}."
          runbook: "v2 keys with a TTL end that much early or late. Repair the time synchronization."
      - alert: kvorumLogLinesDropped
        expr: increase(kvorum_log_lines_dropped_total{job=~".*etcd.*"}[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          description: "{{ $labels.job }}: {{ $labels.instance }} drops log lines."
          runbook: "Its log output is blocked or full. Check the container runtime, the journal or the disk."
      - alert: kvorumAuditLinesLost
        expr: increase(kvorum_audit_lines_lost_total{job=~".*etcd.*"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          description: "{{ $labels.job }}: the audit log of {{ $labels.instance }} has lost lines."
          runbook: "Its output is blocked or full, and calls go on unrecorded: docs/operations/audit.md."
