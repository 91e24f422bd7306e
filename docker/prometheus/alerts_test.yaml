# Run with `promtool test rules docker/prometheus/alerts_test.yaml`. For each alert there is a case in which it fires,
# and one in which it does not fire, or not yet.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: two of three members stop
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '1+0x40'}
      - {series: 'up{job="etcd", instance="b"}', values: '1+0x4 0+0x36'}
      - {series: 'up{job="etcd", instance="c"}', values: '1+0x4 0+0x36'}
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: '1+0x4 0+0x36'}
    alert_rule_test:
      - {eval_time: 4m, alertname: etcdInsufficientMembers}
      - eval_time: 10m
        alertname: etcdInsufficientMembers
        exp_alerts:
          - exp_labels: {job: etcd, severity: critical}
            exp_annotations:
              description: "etcd: voters that are up: 1. This is no majority, so writes fail."
              runbook: "Start the missing members. Only if their data is lost for good, run `kvorum recover` beside a survivor: docs/operations/failures.md, A majority fails."
      - {eval_time: 5m, alertname: etcdNoLeader}
      - eval_time: 10m
        alertname: etcdNoLeader
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations:
              description: "etcd: a has no leader."
              runbook: "Repair the network, or start the missing members. Only if their data is lost for good, run `kvorum recover`: docs/operations/failures.md, A majority fails."
      - {eval_time: 20m, alertname: etcdMembersDown}
      - eval_time: 30m
        alertname: etcdMembersDown
        exp_alerts:
          - exp_labels: {job: etcd, severity: warning}
            exp_annotations:
              description: "etcd: members that are down or that others cannot reach: 2."
              runbook: "Start them again, or replace them: docs/operations/failures.md, A few followers fail."

  - name: one of three members stops, and the others have a majority
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '1+0x10'}
      - {series: 'up{job="etcd", instance="b"}', values: '1+0x10'}
      - {series: 'up{job="etcd", instance="c"}', values: '0+0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: etcdInsufficientMembers}

  - name: the standby site and one voter stop, and the others have a majority
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="e1"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="e2"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="e3"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="w1"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="w2"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="w3"}', values: '0x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="e1"}', values: '0x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="e2"}', values: '0x10'}
      - {series: 'kvorum_site_voters{job="etcd", instance="e1", site="east"}', values: '3x10'}
      - {series: 'kvorum_site_voters{job="etcd", instance="e1", site="west"}', values: '0x10'}
      - {series: 'kvorum_site_active{job="etcd", instance="e1", site="east"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: etcdInsufficientMembers}

  - name: two of three voters stop beside a standby site
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="e1"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="e2"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="e3"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="w1"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="w2"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="w3"}', values: '1x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="e1"}', values: '0x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="w1"}', values: '1x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="w2"}', values: '1x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="w3"}', values: '1x10'}
      - {series: 'kvorum_site_voters{job="etcd", instance="w1", site="east"}', values: '3x10'}
      - {series: 'kvorum_site_voters{job="etcd", instance="w1", site="west"}', values: '0x10'}
      - {series: 'kvorum_site_active{job="etcd", instance="w1", site="east"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 10m
        alertname: etcdInsufficientMembers
        exp_alerts:
          - exp_labels: {job: etcd, severity: critical}
            exp_annotations:
              description: "etcd: voters that are up: 1. This is no majority, so writes fail."
              runbook: "Start the missing members. Only if their data is lost for good, run `kvorum recover` beside a survivor: docs/operations/failures.md, A majority fails."

  - name: the active site stops
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="e1"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="e2"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="e3"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="w1"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="w2"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="w3"}', values: '1x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="w1"}', values: '1x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="w2"}', values: '1x10'}
      - {series: 'etcd_server_is_learner{job="etcd", instance="w3"}', values: '1x10'}
      - {series: 'kvorum_site_voters{job="etcd", instance="w1", site="east"}', values: '3x10'}
      - {series: 'kvorum_site_voters{job="etcd", instance="w1", site="west"}', values: '0x10'}
      - {series: 'kvorum_site_active{job="etcd", instance="w1", site="east"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 10m
        alertname: etcdInsufficientMembers
        exp_alerts:
          - exp_labels: {job: etcd, severity: critical}
            exp_annotations:
              description: "etcd: voters that are up: 0. This is no majority, so writes fail."
              runbook: "Start the missing members. Only if their data is lost for good, run `kvorum recover` beside a survivor: docs/operations/failures.md, A majority fails."

  - name: the leader changes constantly, and once in the other cluster
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="a"}', values: '1+0x5 2+1x10 12+0x10'}
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="b"}', values: '1+0x5 2+1x10 12+0x10'}
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd-quiet", instance="c"}', values: '1+0x5 2+0x20'}
    alert_rule_test:
      - {eval_time: 6m, alertname: etcdHighNumberOfLeaderChanges}
      - eval_time: 17m
        alertname: etcdHighNumberOfLeaderChanges
        exp_alerts:
          - exp_labels: {job: etcd, severity: warning}
            exp_annotations:
              description: "etcd: the leader changed 11 times in 15 minutes."
              runbook: "Check for slow disks, an overloaded machine or a bad network: see the slow requests in the log. Then check --election-timeout."

  - name: one put in ten fails, and no range
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}', values: '0+90x30'}
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: '0+10x30'}
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: '0+90x30'}
      # Requests that the client cancels are no failures of the member.
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Canceled"}', values: '0+90x30'}
    alert_rule_test:
      - eval_time: 8m
        alertname: etcdHighNumberOfFailedGRPCRequests
        exp_alerts: &put_fails
          - exp_labels: {job: etcd, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Put, severity: critical}
            exp_annotations: &put_fails_text
              description: "etcd: 10.0 % of Put requests fail on a."
              runbook: "See the codes in grpc_server_handled_total, and the errors that clients report."
      - eval_time: 20m
        alertname: etcdHighNumberOfFailedGRPCRequests
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Put, severity: critical}
            exp_annotations: *put_fails_text
          - exp_labels: {job: etcd, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Put, severity: warning}
            exp_annotations: *put_fails_text

  # Prometheus interpolates linearly within a bucket: if all values are in the first one, p99 is 0.99 of its upper
  # bound.
  - name: everything takes up to two seconds, which only a defragmentation may
    interval: 1m
    input_series:
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Put", le="2"}', values: '0+100x30'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Put", le="+Inf"}', values: '0+100x30'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Range", le="0.1"}', values: '0+100x30'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Range", le="+Inf"}', values: '0+100x30'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Defragment", le="2"}', values: '0+100x30'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Defragment", le="+Inf"}', values: '0+100x30'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="b", le="2"}', values: '0+100x30'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="b", le="+Inf"}', values: '0+100x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="2"}', values: '0+100x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: '0+100x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="b", le="0.1"}', values: '0+100x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="b", le="+Inf"}', values: '0+100x30'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="2"}', values: '0+100x30'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: '0+100x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: etcdGRPCRequestsSlow
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, grpc_method: Put, severity: critical}
            exp_annotations:
              description: "etcd: the p99 latency of Put on a is 1.98s."
              runbook: "The log has a line for each slow request, with the time of each step: docs/operations/monitoring.md, Slow requests."
      - eval_time: 20m
        alertname: etcdMemberCommunicationSlow
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, To: b, severity: warning}
            exp_annotations:
              description: "etcd: the p99 round trip between a and b takes 1.98s."
              runbook: "Check the network between them, and whether a machine is short of CPU time."
      - eval_time: 20m
        alertname: etcdHighFsyncDurations
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations: &slow_sync
              description: "etcd: the p99 time to sync the log to disk on a is 1.98s."
              runbook: "The disk is too slow, or another process writes to it. Move the log to its own disk with --wal-dir."
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations: *slow_sync
      - eval_time: 20m
        alertname: etcdHighCommitDurations
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: the p99 time to write the database of a to disk is 1.98s."
              runbook: "The disk of the data directory is too slow, or transactions are very large."

  - name: ten writes per second fail, and ten connections per second are rejected
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="a"}', values: '0+600x40'}
      - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="b"}', values: '0+60x40'}
      - {series: 'kvorum_gateway_limits_total{job="etcd", instance="a", limit="calls"}', values: '0+300x40'}
      - {series: 'kvorum_gateway_limits_total{job="etcd", instance="a", limit="idle"}', values: '0+300x40'}
      - {series: 'kvorum_gateway_limits_total{job="etcd", instance="b", limit="idle"}', values: '0+30x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: etcdHighNumberOfFailedProposals
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: 10 writes per second fail on a."
              runbook: "There is no leader or no majority: docs/operations/failures.md, A majority fails."
      - eval_time: 35m
        alertname: kvorumClientsAtLimits
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: a rejects 10 requests and connections per second because of its limits."
              runbook: "The label limit of kvorum_gateway_limits_total names the limit, and `kvorumctl top` the heaviest clients: docs/operations/limits.md."

  - name: requests wait most of the time at a, in one burst at b, and briefly at c
    interval: 30s
    input_series:
      - {series: 'kvorum_queue_oldest_seconds{job="etcd", instance="a", queue="scans"}', values: '4+0x5 0 4+0x5 0 4+0x5 0 4+0x5 0 4+0x5'}
      - {series: 'kvorum_queue_oldest_seconds{job="etcd", instance="a", queue="reads"}', values: '0+0x40'}
      - {series: 'kvorum_queue_oldest_seconds{job="etcd", instance="b", queue="scans"}', values: '0+0x11 30 60 90 0+0x25'}
      - {series: 'kvorum_queue_oldest_seconds{job="etcd", instance="c", queue="scans"}', values: '0.5+0x40'}
    alert_rule_test:
      - {eval_time: 4m, alertname: kvorumRequestsWait}
      - eval_time: 11m
        alertname: kvorumRequestsWait
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, queue: scans, severity: warning}
            exp_annotations:
              description: "etcd: requests wait for 4s in the queue scans of a."
              runbook: "`kvorumctl top` and the log name the heaviest client: docs/operations/monitoring.md, Who causes the load."

  - name: a uses little of its database, b grows, c is nearly full, d has no quota
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: '1000000000+0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}', values: '400000000+0x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: '2000000000+0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="b"}', values: '10000000+20000000x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}', values: '10000000+20000000x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="b"}', values: '2000000000+0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="c"}', values: '1960000000+0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="c"}', values: '1900000000+0x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="c"}', values: '2000000000+0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="d"}', values: '10000000+20000000x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="d"}', values: '10000000+20000000x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="d"}', values: '-1+0x60'}
    alert_rule_test:
      - eval_time: 30m
        alertname: etcdDatabaseQuotaLowSpace
        exp_alerts:
          - exp_labels: {job: etcd, instance: c, severity: critical}
            exp_annotations:
              description: "etcd: the database of c uses 98 % of its quota."
              runbook: "Delete keys or compact the history."
      - eval_time: 45m
        alertname: etcdExcessiveDatabaseGrowth
        exp_alerts:
          - exp_labels: {job: etcd, instance: b, severity: warning}
            exp_annotations:
              description: "etcd: the database of b will reach its quota within four hours at the current rate."
              runbook: "Delete keys or compact the history, and find out which client writes so much."
      - eval_time: 30m
        alertname: etcdDatabaseHighFragmentationRatio
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: only 40% of the database of a is in use."
              runbook: "The space is reclaimed automatically. `etcdctl defrag` does it at once, without blocking requests."

  - name: a forced member serves beside its cluster, and is stopped
    interval: 1m
    input_series:
      - {series: 'kvorum_split_brain{job="etcd", instance="a"}', values: '1+0x5 0+0x5'}
    alert_rule_test:
      - eval_time: 1m
        alertname: kvorumSplitBrain
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations:
              description: "etcd: a is one side of a split brain: two histories of the cluster accept writes."
              runbook: "Choose one history, and stop the members of the other: docs/operations/failures.md, Two histories."
      - {eval_time: 10m, alertname: kvorumSplitBrain}

  - name: a member is fenced until it rejoins, and another one starts for a long time
    interval: 1m
    input_series:
      - {series: 'kvorum_member_state{job="etcd", instance="a", state="fenced", next_step="rejoin"}', values: '1+0x2 0+0x8'}
      - {series: 'kvorum_member_state{job="etcd", instance="a", state="fenced", next_step="start-members"}', values: '_x3 1+0x2 0+0x5'}
      - {series: 'kvorum_member_state{job="etcd", instance="b", state="starting", next_step="none"}', values: '1+0x11'}
    alert_rule_test:
      - {eval_time: 2m, alertname: kvorumMemberWaits}
      - eval_time: 4m
        alertname: kvorumMemberWaits
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, state: fenced, severity: warning}
            exp_annotations:
              description: "etcd: a runs, but is fenced."
              runbook: "`kvorumctl status` shows the reason and the next step: docs/operations/startup.md."
      - {eval_time: 10m, alertname: kvorumMemberWaits}

  - name: a learner is cut off, and catches up
    interval: 1m
    input_series:
      - {series: 'kvorum_learner_lag_seconds{job="etcd", instance="a"}', values: '0+60x10 1+0x5'}
    alert_rule_test:
      - {eval_time: 5m, alertname: kvorumLearnerBehind}
      - eval_time: 10m
        alertname: kvorumLearnerBehind
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: the learner a was last current 10m 0s ago."
              runbook: "Check its disk and its network to the leader, or remove it: docs/operations/members.md."
      - {eval_time: 13m, alertname: kvorumLearnerBehind}

  - name: the standby falls behind, stops answering, and catches up
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="etcd", instance="e1"}', values: '1x15'}
      - {series: 'kvorum_site_lag_seconds{job="etcd", instance="e1", site="east"}', values: '0x15'}
      - {series: 'kvorum_site_lag_seconds{job="etcd", instance="e1", site="west"}', values: '0.1 0.1 30 60 90 120 Inf Inf Inf 0.1x6'}
    alert_rule_test:
      - {eval_time: 3m, alertname: kvorumStandbyBehind}
      - eval_time: 5m
        alertname: kvorumStandbyBehind
        exp_alerts:
          - exp_labels: {job: etcd, site: west, severity: warning}
            exp_annotations:
              description: "etcd: a failover to west would lose 2m 0s of writes."
              runbook: "`kvorumctl site list` names the cause. Check that site's members and the link to it: docs/operations/standby.md, Monitoring."
      - eval_time: 7m
        alertname: kvorumStandbyBehind
        exp_alerts:
          - exp_labels: {job: etcd, site: west, severity: warning}
            exp_annotations:
              description: "etcd: a failover to west would lose an unknown amount of writes."
              runbook: "`kvorumctl site list` names the cause. Check that site's members and the link to it: docs/operations/standby.md, Monitoring."
      - {eval_time: 10m, alertname: kvorumStandbyBehind}

  - name: a member that is cut off does not know the lag, but the leader does
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="etcd", instance="e1"}', values: '1x10'}
      - {series: 'etcd_server_is_leader{job="etcd", instance="e2"}', values: '0x10'}
      - {series: 'kvorum_site_lag_seconds{job="etcd", instance="e1", site="west"}', values: '0.1x10'}
      - {series: 'kvorum_site_lag_seconds{job="etcd", instance="e2", site="west"}', values: 'Inf Inf Inf Inf Inf Inf'}
    alert_rule_test:
      - {eval_time: 5m, alertname: kvorumStandbyBehind}

  - name: only the standby answers, and falls behind
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="etcd", instance="w1"}', values: '0x10'}
      - {series: 'kvorum_site_lag_seconds{job="etcd", instance="w1", site="west"}', values: '0+60x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: kvorumStandbyBehind
        exp_alerts:
          - exp_labels: {job: etcd, site: west, severity: warning}
            exp_annotations:
              description: "etcd: a failover to west would lose 5m 0s of writes."
              runbook: "`kvorumctl site list` names the cause. Check that site's members and the link to it: docs/operations/standby.md, Monitoring."

  - name: a switchover pauses and finishes, a member has missed it, and the other cluster has no active site
    interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="etcd", instance="e1"}', values: '1x20'}
      - {series: 'kvorum_site_active{job="etcd", instance="e1", site="east"}', values: '1 0x19'}
      - {series: 'kvorum_site_active{job="etcd", instance="e1", site="west"}', values: '0 1x19'}
      - {series: 'kvorum_site_voters{job="etcd", instance="e1", site="east"}', values: '3 2x10 0x8'}
      - {series: 'kvorum_site_voters{job="etcd", instance="e1", site="west"}', values: '0 1x10 3x8'}
      - {series: 'etcd_server_is_leader{job="etcd", instance="e2"}', values: '0x20'}
      - {series: 'kvorum_site_active{job="etcd", instance="e2", site="east"}', values: '0x20'}
      - {series: 'kvorum_site_active{job="etcd", instance="e2", site="west"}', values: '1x20'}
      - {series: 'kvorum_site_voters{job="etcd", instance="e2", site="east"}', values: '3x20'}
      - {series: 'etcd_server_is_leader{job="etcd-spread", instance="a"}', values: '1x20'}
      - {series: 'kvorum_site_active{job="etcd-spread", instance="a", site="north"}', values: '0x20'}
      - {series: 'kvorum_site_voters{job="etcd-spread", instance="a", site="north"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 4m, alertname: kvorumSwitchoverStuck}
      - eval_time: 10m
        alertname: kvorumSwitchoverStuck
        exp_alerts:
          - exp_labels: {job: etcd, site: east, severity: warning}
            exp_annotations:
              description: "etcd: voters that stay in the site east, which is not active: 2."
              runbook: "`kvorumctl site list` shows what the switchover waits for. Repair that member, or promote the old site again: docs/operations/standby.md, Switch over."
      - {eval_time: 15m, alertname: kvorumSwitchoverStuck}

  - name: NOSPACE is raised by one member, seen by two, and disarmed
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="etcd", instance="a", server_id="8e9e05c52164694d", alarm_type="NOSPACE"}', values: '1+0x20 0+0x20'}
      - {series: 'etcd_debugging_server_alarms{job="etcd", instance="b", server_id="8e9e05c52164694d", alarm_type="NOSPACE"}', values: '1+0x20 0+0x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: kvorumAlarmRaised
        exp_alerts:
          - exp_labels: {job: etcd, server_id: 8e9e05c52164694d, alarm_type: NOSPACE, severity: critical}
            exp_annotations:
              description: "etcd: member 8e9e05c52164694d has raised the alarm NOSPACE. It stays active until it is disarmed."
              runbook: "NOSPACE rejects writes: run `kvorumctl alarm resolve`; docs/operations/failures.md, Leave NOSPACE. CORRUPT: docs/operations/failures.md, The CORRUPT alarm."
      - {eval_time: 30m, alertname: kvorumAlarmRaised}

  - name: the disk of a is nearly full, that of b will be, that of c has enough space
    interval: 1m
    input_series:
      - {series: 'kvorum_disk_free_bytes{job="etcd", instance="a"}', values: '536870912+0x60'}
      - {series: 'kvorum_disk_free_bytes{job="etcd", instance="b"}', values: '13958643712-107374182.4x60'}
      - {series: 'kvorum_disk_free_bytes{job="etcd", instance="c"}', values: '13958643712+0x60'}
    alert_rule_test:
      - eval_time: 60m
        alertname: kvorumDiskNearlyFull
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations:
              description: "etcd: the disk of a has only 512MiB free."
              runbook: &full_disk "Free disk space. Below 64 MiB the member rejects writes: docs/operations/failures.md, A full disk."
          - exp_labels: {job: etcd, instance: b, severity: warning}
            exp_annotations:
              description: "etcd: the disk of b will be full within four hours at the current rate; 7GiB are free."
              runbook: *full_disk

  - name: a snapshot fails on a, the archive on b, and nothing on c
    interval: 1m
    input_series:
      - {series: 'kvorum_snapshots_failed_total{job="etcd", instance="a"}', values: '0+0x10 1+0x50'}
      - {series: 'kvorum_archive_failures_total{job="etcd", instance="b"}', values: '0+1x60'}
      - {series: 'kvorum_snapshots_failed_total{job="etcd", instance="c"}', values: '3+0x60'}
    alert_rule_test:
      - eval_time: 40m
        alertname: kvorumBackupsFail
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: a could not write to --snapshot-dir or --archive-dir."
              runbook: &backups "The log has the reason, mostly missing space or permissions: docs/operations/backup.md."
          - exp_labels: {job: etcd, instance: b, severity: warning}
            exp_annotations:
              description: "etcd: b could not write to --snapshot-dir or --archive-dir."
              runbook: *backups

  - name: the archive of a stands still, and that of b keeps up
    interval: 1m
    input_series:
      - {series: 'kvorum_archive_last_timestamp_seconds{job="etcd", instance="a"}', values: '0+60x10 600+0x20'}
      - {series: 'kvorum_archive_last_timestamp_seconds{job="etcd", instance="b"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: kvorumArchiveBehind
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: the archive of a lacks the writes of the last minutes."
              runbook: "Its disk or its object store is slow or down: docs/operations/object-storage.md."

  - name: the archive of a has no snapshot, b writes only snapshots, and the snapshot thread of c has ended
    interval: 1m
    input_series:
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="etcd", instance="a"}', values: '0+0x60'}
      - {series: 'kvorum_archive_index{job="etcd", instance="a"}', values: '5+1x60'}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="etcd", instance="b"}', values: '0+0x60'}
      - {series: 'kvorum_snapshot_last_timestamp_seconds{job="etcd", instance="b"}', values: '0+0x60'}
      - {series: 'kvorum_snapshot_interval_seconds{job="etcd", instance="b"}', values: '3600+0x60'}
      - {series: 'kvorum_backup_thread_up{job="etcd", instance="b", kind="snapshot"}', values: '1+0x60'}
      - {series: 'kvorum_snapshot_last_timestamp_seconds{job="etcd", instance="c"}', values: '0+0x60'}
      - {series: 'kvorum_snapshot_interval_seconds{job="etcd", instance="c"}', values: '600+0x60'}
      - {series: 'kvorum_backup_thread_up{job="etcd", instance="c", kind="snapshot"}', values: '0+0x60'}
    alert_rule_test:
      - eval_time: 50m
        alertname: kvorumBackupsNotRestorable
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations:
              description: "etcd: the backups of a cannot be restored up to now."
              runbook: "The log has the reason, and kvorumctl snapshot list shows what is left: docs/operations/backup.md."
      - eval_time: 50m
        alertname: kvorumSnapshotOverdue
        exp_alerts:
          - exp_labels: {job: etcd, instance: c, severity: warning}
            exp_annotations:
              description: "etcd: c has missed an automatic snapshot."
              runbook: "Its disk or its object store is slow or down: docs/operations/backup.md."
      - eval_time: 50m
        alertname: kvorumBackupThreadEnded
        exp_alerts:
          - exp_labels: {job: etcd, instance: c, kind: snapshot, severity: critical}
            exp_annotations:
              description: "etcd: the snapshot thread of c has ended."
              runbook: "The log has the reason. Restart the member."

  - name: the certificate of a expires in ten days, that of b in a hundred
    interval: 1m
    input_series:
      - {series: 'kvorum_tls_certificate_not_after_seconds{job="etcd", instance="a", listener="client", file="cert"}', values: '864000+0x130'}
      - {series: 'kvorum_tls_certificate_not_after_seconds{job="etcd", instance="b", listener="client", file="cert"}', values: '8640000+0x130'}
    alert_rule_test:
      - eval_time: 2h
        alertname: kvorumCertificateEndsSoon
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, listener: client, file: cert, severity: warning}
            exp_annotations:
              description: "etcd: a certificate of a (client cert) expires in 9d 22h 0m 0s."
              runbook: "Replace the certificate file. No restart is needed."

  - name: a has too many connections, a wrong clock and a blocked log, and b is fine
    interval: 1m
    input_series:
      - {series: 'kvorum_connections{job="etcd", instance="a", listener="client"}', values: '950+0x20'}
      - {series: 'kvorum_connections{job="etcd", instance="b", listener="client"}', values: '650+0x20'}
      - {series: 'kvorum_connections_max{job="etcd", instance="a", listener="client"}', values: '1000+0x20'}
      - {series: 'kvorum_connections_max{job="etcd", instance="b", listener="client"}', values: '1000+0x20'}
      - {series: 'kvorum_peer_clock_offset_seconds{job="etcd", instance="a", Remote="c1"}', values: '-30+0x20'}
      - {series: 'kvorum_peer_clock_offset_seconds{job="etcd", instance="b", Remote="c1"}', values: '0.5+0x20'}
      - {series: 'kvorum_log_lines_dropped_total{job="etcd", instance="a"}', values: '0+5x20'}
      - {series: 'kvorum_log_lines_dropped_total{job="etcd", instance="b"}', values: '7+0x20'}
      - {series: 'kvorum_audit_lines_lost_total{job="etcd", instance="a"}', values: '0+0x8 1+0x11'}
      - {series: 'kvorum_audit_lines_lost_total{job="etcd", instance="b"}', values: '7+0x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: kvorumAuditLinesLost
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations:
              description: "etcd: the audit log of a has lost lines."
              runbook: "Its output is blocked or full, and calls go on unrecorded: docs/operations/audit.md."
      - eval_time: 10m
        alertname: kvorumConnectionsAtLimit
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, listener: client, severity: critical}
            exp_annotations:
              description: "etcd: a has 950 client connections, and new ones will have to wait."
              runbook: "Find the client that leaks connections, or raise the limit of open files: docs/operations/limits.md."
      - eval_time: 10m
        alertname: kvorumClockDrift
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, Remote: c1, severity: warning}
            exp_annotations:
              description: "etcd: the clocks of a and member c1 differ by 30s."
              runbook: "v2 keys with a TTL end that much early or late. Repair the time synchronization."
      - eval_time: 10m
        alertname: kvorumLogLinesDropped
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: a drops log lines."
              runbook: "Its log output is blocked or full. Check the container runtime, the journal or the disk."

  - name: the keys of one member near its memory limit, and another has no limit
    interval: 1m
    input_series:
      - {series: 'kvorum_memory_limit_bytes{job="etcd", instance="a"}', values: '100+0x10'}
      - {series: 'kvorum_memory_bytes{job="etcd", instance="a", part="key_index"}', values: '30+0x10'}
      - {series: 'kvorum_memory_bytes{job="etcd", instance="a", part="v2_tree"}', values: '5+0x10'}
      - {series: 'kvorum_memory_bytes{job="etcd", instance="a", part="leases"}', values: '15+0x10'}
      - {series: 'kvorum_memory_bytes{job="etcd", instance="a", part="value_cache"}', values: '10+0x10'}
      - {series: 'kvorum_memory_limit_bytes{job="etcd", instance="b"}', values: '0+0x10'}
      - {series: 'kvorum_memory_bytes{job="etcd", instance="b", part="key_index"}', values: '30+0x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: kvorumKeysNearMemoryLimit}
      - eval_time: 10m
        alertname: kvorumKeysNearMemoryLimit
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: warning}
            exp_annotations:
              description: "etcd: the live keys of a use 50% of its memory limit."
              runbook: "Raise the limit, or delete keys: docs/operations/limits.md, The memory limit."

  - name: one download and one import soon after the start are no trend, and a wait for a lock is no slow call
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: '1x60'}
      - {series: 'kvorum_disk_free_bytes{job="etcd", instance="a"}', values: '40000000000+0x3 30000000000+0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: '0+0x3 400000000+0x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: '2000000000+0x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Lock", le="1"}', values: '0+0x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_type="unary", grpc_method="Lock", le="+Inf"}', values: '0+60x60'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 1h, exp_samples: []}

  - name: v2 has filled its budget at a, which also keeps refusing growth; b nears a limit, and has refused once
    interval: 1m
    input_series:
      - {series: 'kvorum_limit_used_ratio{job="etcd", instance="a", limit="v2-budget"}', values: '1+0x20'}
      - {series: 'kvorum_limit_used_ratio{job="etcd", instance="a", limit="leases"}', values: '0.7+0x20'}
      - {series: 'kvorum_limit_used_ratio{job="etcd", instance="b", limit="watches"}', values: '0.9+0x20'}
      - {series: 'kvorum_limit_used_ratio{job="etcd", instance="b", limit="quota"}', values: '0.9+0x20'}
      - {series: 'kvorum_memory_refusals_total{job="etcd", instance="a"}', values: '0+1x20'}
      - {series: 'kvorum_memory_refusals_total{job="etcd", instance="b"}', values: '0 50+0x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: kvorumLimitNearlyReached
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, limit: v2-budget, severity: warning}
            exp_annotations:
              description: "etcd: a uses 100% of the limit v2-budget."
              runbook: "Free some of it, or raise it: docs/operations/limits.md, Which limit is near."
          - exp_labels: {job: etcd, instance: a, limit: v2-budget, severity: critical}
            exp_annotations:
              description: "etcd: a uses 100% of the limit v2-budget."
              runbook: "Free some of it, or raise it: docs/operations/limits.md, Which limit is near."
          - exp_labels: {job: etcd, instance: b, limit: watches, severity: warning}
            exp_annotations:
              description: "etcd: b uses 90% of the limit watches."
              runbook: "Free some of it, or raise it: docs/operations/limits.md, Which limit is near."
      - eval_time: 12m
        alertname: kvorumGrowthRefused
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, severity: critical}
            exp_annotations:
              description: "etcd: a keeps refusing writes for lack of memory."
              runbook: "Raise the memory limit, or delete keys: docs/operations/limits.md, When keys fill the memory."

  - name: v2 writes fail and are slow at a; at b, keys are missing and conditions fail
    interval: 1m
    input_series:
      - {series: 'etcd_http_received_total{job="etcd", instance="a", method="PUT"}', values: '0+100x20'}
      - {series: 'etcd_http_received_total{job="etcd", instance="b", method="PUT"}', values: '0+100x20'}
      - {series: 'etcd_http_failed_total{job="etcd", instance="a", method="PUT", code="500"}', values: '0+10x20'}
      - {series: 'etcd_http_failed_total{job="etcd", instance="b", method="PUT", code="404"}', values: '0+10x20'}
      - {series: 'etcd_http_failed_total{job="etcd", instance="b", method="PUT", code="412"}', values: '0+10x20'}
      - {series: 'etcd_http_successful_duration_seconds_bucket{job="etcd", instance="a", method="PUT", le="0.256"}', values: '0+0x20'}
      - {series: 'etcd_http_successful_duration_seconds_bucket{job="etcd", instance="a", method="PUT", le="+Inf"}', values: '0+90x20'}
      - {series: 'etcd_http_successful_duration_seconds_bucket{job="etcd", instance="b", method="PUT", le="0.128"}', values: '0+80x20'}
      - {series: 'etcd_http_successful_duration_seconds_bucket{job="etcd", instance="b", method="PUT", le="+Inf"}', values: '0+80x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: kvorumV2RequestsFail
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, method: PUT, severity: warning}
            exp_annotations:
              description: "etcd: 10.0 % of v2 PUT requests fail on a."
              runbook: "`kvorumctl status` shows a missing leader or a limit that is reached. Clients get the cause in error 300."
          - exp_labels: {job: etcd, instance: a, method: PUT, severity: critical}
            exp_annotations:
              description: "etcd: 10.0 % of v2 PUT requests fail on a."
              runbook: "`kvorumctl status` shows a missing leader or a limit that is reached. Clients get the cause in error 300."
      - eval_time: 12m
        alertname: kvorumV2RequestsSlow
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, method: PUT, severity: critical}
            exp_annotations:
              description: "etcd: the p99 latency of v2 PUT on a is 256ms."
              runbook: "The log has a line for each slow request, with the time of each step: docs/operations/monitoring.md, Slow requests."

  - name: b compacts for its quota soon after its restart, and then needs no compaction for an hour
    interval: 1m
    input_series:
      - {series: 'kvorum_history_cut_short{job="etcd", instance="a"}', values: '0x70'}
      - {series: 'kvorum_history_cut_short{job="etcd", instance="b"}', values: '0x4 1x59 0x5'}
      - {series: 'kvorum_history_seconds{job="etcd", instance="a"}', values: '3600+60x4 1800+60x65'}
      - {series: 'kvorum_history_seconds{job="etcd", instance="b"}', values: '0+60x70'}
    alert_rule_test:
      - {eval_time: 4m, alertname: kvorumHistoryCutShort}
      - eval_time: 5m
        alertname: kvorumHistoryCutShort
        exp_alerts:
          - exp_labels: {job: etcd, severity: warning}
            exp_annotations:
              description: "etcd: the history was cut short to stay within the quota. It reaches back at least 30m 0s."
              runbook: "If clients need more history, raise the quota, delete keys, or write less: docs/operations/storage.md, Compaction at the quota."
      - {eval_time: 65m, alertname: kvorumHistoryCutShort}

  - name: no job has etcd in its name
    interval: 1m
    input_series:
      - {series: 'up{job="store", instance="a"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: kvorumNoTargets}
      - eval_time: 6m
        alertname: kvorumNoTargets
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              description: "Prometheus has no target in any job with etcd in its name, so no other alert can fire."
              runbook: "Check the job's name and its service discovery: docs/operations/monitoring.md, Missing metrics."

  - name: the targets of one of two clusters vanish
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '0x260'}
      - {series: 'up{job="other-etcd", instance="b"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 9m, alertname: kvorumNoTargets}
      - eval_time: 16m
        alertname: kvorumNoTargets
        exp_alerts:
          - exp_labels: {job: other-etcd, severity: critical}
            exp_annotations:
              description: "Prometheus has no target in the job other-etcd, so no other alert can fire."
              runbook: "Check the job's name and its service discovery: docs/operations/monitoring.md, Missing metrics."
      - {eval_time: 255m, alertname: kvorumNoTargets}

  - name: b has no target, and is then removed from the cluster
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '1x30'}
      - {series: 'etcd_network_known_peers{job="etcd", instance="a", Local="a", Remote="a"}', values: '1x30'}
      - {series: 'etcd_network_known_peers{job="etcd", instance="a", Local="a", Remote="b"}', values: '1x24 0x5'}
    alert_rule_test:
      - {eval_time: 19m, alertname: kvorumTargetMissing}
      - eval_time: 21m
        alertname: kvorumTargetMissing
        exp_alerts:
          - exp_labels: {job: etcd, severity: warning}
            exp_annotations:
              description: "etcd: members for which Prometheus has no target: 1."
              runbook: "Compare the job's targets with `kvorumctl member list`: docs/operations/monitoring.md, Missing metrics."
      - {eval_time: 26m, alertname: kvorumTargetMissing}

  - name: a serves, b waits without data, c is a proxy, d is down, e is another program, f is a mirror, and g a probe
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="b"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="c"}', values: '1x10'}
      - {series: 'up{job="etcd", instance="d"}', values: '0x10'}
      - {series: 'up{job="etcd", instance="e"}', values: '1x10'}
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: '1x10'}
      - {series: 'kvorum_member_state{job="etcd", instance="b", state="waiting", next_step="restore"}', values: '1x10'}
      - {series: 'kvorum_proxy_connections{job="etcd", instance="c"}', values: '0x10'}
      - {series: 'up{job="etcd-mirror", instance="f"}', values: '1x10'}
      - {series: 'kvorumctl_mirror_source_up{job="etcd-mirror", instance="f"}', values: '1x10'}
      - {series: 'up{job="etcd-probe", instance="g"}', values: '1x10'}
      - {series: 'probe_success{job="etcd-probe", instance="g"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: kvorumWrongTarget}
      - eval_time: 6m
        alertname: kvorumWrongTarget
        exp_alerts:
          - exp_labels: {job: etcd, instance: e, severity: warning}
            exp_annotations:
              description: "etcd: e answers, but not with the metrics of a member or a proxy."
              runbook: "Correct the target's port, or move it to another job: docs/operations/monitoring.md, Missing metrics."
