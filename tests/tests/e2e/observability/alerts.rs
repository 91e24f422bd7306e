//! A real Prometheus watches real members through failures. The shipped rules run with their thresholds, and with
//! seconds in place of their minutes and hours.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LagInjector, LagKind, LinkState, sites};
use ::tests::json::{self, base64};
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, free_port, operator_actions, repository_root, until};
use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use serde_json::json;
use testbed::disk::TmpfsDisk;

use super::prometheus::{PrometheusProcess, TIMEOUT};
use super::sites::start_paused_switchover;
use super::usage::fill_upload_queue;
use crate::quota::v2_budget::{SMALL_BUDGET, add_large_value};

const MEMBER_DOWN: &[&str] = &["etcdMembersDown warning"];
const NO_MAJORITY: &[&str] = &[
    "etcdInsufficientMembers critical",
    "etcdNoLeader critical",
    "kvorumMemberWaits warning",
    "etcdHighNumberOfFailedGRPCRequests warning",
    "etcdHighNumberOfFailedGRPCRequests critical",
    "etcdGRPCRequestsSlow critical",
    "etcdHighNumberOfFailedProposals warning",
];
const NO_TARGETS: &[&str] = &["kvorumNoTargets critical"];
const WRONG_TARGETS: &[&str] = &["kvorumTargetMissing warning", "kvorumWrongTarget warning"];
const SLOW_DISK: &[&str] =
    &["etcdHighFsyncDurations warning", "etcdHighFsyncDurations critical", "etcdHighCommitDurations warning"];
const SLOW_NETWORK: &[&str] = &["etcdMemberCommunicationSlow warning"];
const LEADER_CHANGES: &[&str] = &["etcdHighNumberOfLeaderChanges warning"];
const WRONG_CLOCK: &[&str] = &["kvorumClockDrift warning"];
const QUOTA: &[&str] = &[
    "etcdExcessiveDatabaseGrowth warning",
    "etcdDatabaseQuotaLowSpace critical",
    "kvorumAlarmRaised critical",
];
const SHORT_HISTORY: &[&str] = &["kvorumHistoryCutShort warning"];
const FULL_DISK: &[&str] = &["kvorumDiskNearlyFull warning", "kvorumDiskNearlyFull critical"];
const SPLIT_BRAIN: &[&str] = &["kvorumSplitBrain critical"];
const LEARNER_BEHIND: &[&str] = &["kvorumLearnerBehind warning"];
const STANDBY_BEHIND: &[&str] = &["kvorumStandbyBehind warning"];
const SWITCHOVER_STUCK: &[&str] = &["kvorumSwitchoverStuck warning"];
const OVERLOAD: &[&str] = &["kvorumRequestsWait warning"];
const MANY_KEYS: &[&str] = &["kvorumKeysNearMemoryLimit warning"];
const GROWTH_REFUSED: &[&str] = &["kvorumGrowthRefused critical"];
const SLOW_V2: &[&str] = &["kvorumV2RequestsSlow critical"];
const V2_FULL: &[&str] = &[
    "kvorumLimitNearlyReached warning",
    "kvorumLimitNearlyReached critical",
    "kvorumV2RequestsFail warning",
    "kvorumV2RequestsFail critical",
];
const MAINTENANCE_DUE: &[&str] = &[
    "kvorumArchiveBehind warning",
    "kvorumBackupsFail warning",
    "kvorumBackupsNotRestorable critical",
    "kvorumSnapshotOverdue warning",
    "kvorumCertificateEndsSoon warning",
    "kvorumClientsAtLimits warning",
    "kvorumConnectionsAtLimit critical",
    "kvorumLogLinesDropped warning",
    "kvorumAuditLinesLost critical",
];
/// Members reclaim space long before the first fires, and only a bug causes the second. `alerts_test.yaml` has their cases.
const NO_SCENARIO: &[&str] =
    &["etcdDatabaseHighFragmentationRatio warning", "kvorumBackupThreadEnded critical"];

/// Alerts, each as its name and severity.
type AlertSet = BTreeSet<String>;

pub(super) fn read_alert_rules() -> anyhow::Result<String> {
    Ok(fs::read_to_string(repository_root().join("docker/prometheus/alerts.yaml"))?)
}

fn start_prometheus(cluster: &Cluster) -> anyhow::Result<PrometheusProcess> {
    scrape(&(0..cluster.len()).map(|number| cluster.member(number).address()).collect::<Vec<_>>())
}

fn scrape(targets: &[SocketAddr]) -> anyhow::Result<PrometheusProcess> {
    let rules = read_alert_rules()?;
    let lines =
        rules.lines().map(|line| if line.trim().starts_with("for: ") { "        for: 1s" } else { line });
    let mut rules =
        lines.collect::<Vec<_>>().join("\n").replace("[15m:1m]", "[10s:1s]").replace("4*60*60", "10");
    for range in ["[120s]", "[5m]", "[15m]", "[2h]", "[4h]"] {
        rules = rules.replace(range, "[10s]");
    }
    let lag = r#"kvorum_learner_lag_seconds{job=~".*etcd.*"} > "#;
    rules = rules.replace(&format!("{lag}60"), &format!("{lag}10"));
    PrometheusProcess::start(targets, &rules, "500ms")
}

fn firing_alerts(prometheus: &PrometheusProcess) -> Option<AlertSet> {
    let data = prometheus.get_json("/api/v1/alerts").ok()?;
    let alerts = data["alerts"].as_array()?.iter().filter(|alert| alert["state"] == "firing");
    let label =
        |alert: &serde_json::Value, name: &str| alert["labels"][name].as_str().unwrap_or_default().to_owned();
    Some(alerts.map(|alert| format!("{} {}", label(alert, "alertname"), label(alert, "severity"))).collect())
}

/// Repeats `act` until each of the alerts has fired. Returns all that have.
fn expect_alerts(
    prometheus: &PrometheusProcess,
    alerts: &[&str],
    mut act: impl FnMut(),
) -> anyhow::Result<AlertSet> {
    let mut fired = BTreeSet::new();
    let all = until(TIMEOUT, || {
        act();
        fired.extend(firing_alerts(prometheus)?);
        alerts.iter().all(|alert| fired.contains(*alert)).then_some(())
    });
    all.with_context(|| format!("expected {alerts:?}, but only {fired:?} fired"))?;
    Ok(fired)
}

/// Waits for a whole range of the rules in which the members serve, and no alert is even pending.
fn expect_no_alerts(prometheus: &PrometheusProcess, cluster: &Cluster) -> anyhow::Result<()> {
    let silent = until(TIMEOUT, || {
        (0..cluster.len()).for_each(|number| try_put(cluster, number));
        let scraped = prometheus.count_series("sum_over_time(up[10s]) >= 15").ok()?;
        (scraped == cluster.len() && prometheus.count_series("count_over_time(ALERTS[5s])").ok()? == 0)
            .then_some(())
    });
    silent.with_context(|| format!("alerts on a healthy cluster: {:?}", firing_alerts(prometheus)))
}

fn try_put(cluster: &Cluster, number: usize) {
    let body = json!({"key": base64("key")});
    drop(json::call_v3_with_timeout(
        cluster.member(number).address(),
        "kv/put",
        &body,
        Duration::from_millis(500),
    ));
}

fn cluster_config(size: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size).on_disk().with_flags(&["--metrics=extensive"]))
}

/// Defines a test for each scenario, which fails unless its alerts have fired, and `EXPECTED` with the alerts of all.
macro_rules! scenarios {
    ($(#[$level:meta] $test:ident: $scenario:ident => $($alerts:ident),+;)*) => {
        const EXPECTED: &[&[&str]] = &[$($($alerts,)+)*];
        $(
            #[test]
            #[$level]
            fn $test() -> anyhow::Result<()> {
                let fired = $scenario()?;
                for alert in [$($alerts),+].concat() {
                    ensure!(fired.contains(alert), "{alert} has not fired, only {fired:?}");
                }
                Ok(())
            }
        )*
    };
}

scenarios! {
    #[ignore = "make test-interop: needs Prometheus"]
    alerts_are_silent_until_a_member_and_then_the_majority_is_down:
        trigger_member_down_alerts => MEMBER_DOWN, NO_MAJORITY;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_for_missing_and_wrong_targets: misconfigure_targets => NO_TARGETS, WRONG_TARGETS;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_for_slowness_elections_and_clock_drift_needs_cc:
        trigger_slow_cluster_alerts => SLOW_DISK, SLOW_NETWORK, LEADER_CHANGES, WRONG_CLOCK;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_the_quota_fills: fill_quota => QUOTA;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_the_quota_cuts_the_history_short: cut_history_short => SHORT_HISTORY;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_the_disk_fills_needs_root: fill_disk => FULL_DISK;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_for_a_split_brain: force_member_behind_partition => SPLIT_BRAIN;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_for_a_learner_that_is_cut_off: cut_off_learner => LEARNER_BEHIND;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_report_an_absent_standby_but_no_lost_majority: stop_standby => STANDBY_BEHIND;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_for_a_paused_switchover: pause_switchover => SWITCHOVER_STUCK;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_requests_wait: overload_member => OVERLOAD;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_keys_fill_the_memory: fill_memory => MANY_KEYS;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_v2_fills_its_budget: fill_v2_budget => V2_FULL;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_v2_fills_the_memory: fill_memory_with_v2 => V2_FULL, GROWTH_REFUSED;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_while_v2_is_slow: delay_v2_writes => SLOW_V2;
    #[ignore = "make test-full PART=monitoring: takes long"]
    alerts_fire_for_backups_certificates_connections_and_the_log: trigger_maintenance_alerts => MAINTENANCE_DUE;
}

#[test]
fn every_shipped_alert_has_a_scenario() -> anyhow::Result<()> {
    let rules = read_alert_rules()?;
    let name = |rule: &str| {
        Some(format!("{} {}", rule.lines().next()?, rule.split_once("{severity: ")?.1.split_once('}')?.0))
    };
    let shipped: AlertSet = rules.split("- alert: ").skip(1).filter_map(name).collect();
    let tested = EXPECTED.concat().into_iter().chain(NO_SCENARIO.iter().copied());
    assert_eq!(shipped, tested.map(str::to_owned).collect());
    Ok(())
}

fn trigger_member_down_alerts() -> anyhow::Result<AlertSet> {
    let mut cluster = Cluster::start(&cluster_config(3)?)?;
    let prometheus = start_prometheus(&cluster)?;
    expect_no_alerts(&prometheus, &cluster)?;
    cluster.member_mut(2).kill()?;
    let mut fired = expect_alerts(&prometheus, MEMBER_DOWN, || try_put(&cluster, 0))?;
    ensure!(!fired.contains(NO_MAJORITY[0]), "{fired:?}");
    cluster.member_mut(1).kill()?;
    let clients = || thread::scope(|scope| (0..12).for_each(|_| drop(scope.spawn(|| try_put(&cluster, 0)))));
    fired.extend(expect_alerts(&prometheus, NO_MAJORITY, clients)?);
    cluster.mark_passed().map(|()| fired)
}

fn misconfigure_targets() -> anyhow::Result<AlertSet> {
    let cluster = Cluster::start(&cluster_config(3)?)?;
    let without_targets = scrape(&[])?;
    let mut fired = expect_alerts(&without_targets, NO_TARGETS, || {})?;
    // The first Prometheus stands in for another program at a member's port.
    let prometheus = scrape(&[cluster.member(0).address(), without_targets.address()])?;
    fired.extend(expect_alerts(&prometheus, WRONG_TARGETS, || {})?);
    cluster.mark_passed().map(|()| fired)
}

fn trigger_slow_cluster_alerts() -> anyhow::Result<AlertSet> {
    let mut cluster = Cluster::new_unstarted(&cluster_config(3)?.with_links())?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(2).setup);
    cluster.start_all()?;
    let prometheus = start_prometheus(&cluster)?;
    cluster.member(2).inject_lag(LagKind::SyncLag, Duration::from_millis(1200))?;
    let mut fired = expect_alerts(&prometheus, SLOW_DISK, || try_put(&cluster, 0))?;
    cluster.member(2).inject_lag(LagKind::SyncLag, Duration::ZERO)?;
    cluster.links().set_both_directions(0, 2, LinkState::Slow(Duration::from_millis(120)));
    fired.extend(expect_alerts(&prometheus, SLOW_NETWORK, || {})?);
    cluster.links().heal();
    let clients = [cluster.member(0).client()?, cluster.member(1).client()?, cluster.member(2).client()?];
    let ids = [clients[1].member_id()?, clients[2].member_id()?, clients[0].member_id()?];
    let pass_on = || clients.iter().zip(ids).for_each(|(client, next)| drop(client.move_leader(next)));
    let during_elections = expect_alerts(&prometheus, LEADER_CHANGES, pass_on)?;
    ensure!(!during_elections.contains(WRONG_CLOCK[0]), "{during_elections:?}");
    fired.extend(during_elections);
    cluster.member_mut(2).kill()?;
    cluster.member_mut(2).setup.environment.push(("TESTS_CLOCK_AHEAD_S".to_owned(), "30".to_owned()));
    cluster.restart(2)?;
    fired.extend(expect_alerts(&prometheus, WRONG_CLOCK, || {})?);
    cluster.member(0).wait_log_text(&["prober found high clock drift"])?;
    cluster.mark_passed().map(|()| fired)
}

fn fill_quota() -> anyhow::Result<AlertSet> {
    let cluster = Cluster::start(&cluster_config(3)?.with_flags(&["--quota-backend-bytes=3000000"]))?;
    let prometheus = start_prometheus(&cluster)?;
    expect_no_alerts(&prometheus, &cluster)?;
    let client = cluster.member(0).client()?;
    let random = |length| rand::rng().sample_iter(rand::distr::Alphanumeric).take(length).map(char::from);
    let fired = expect_alerts(&prometheus, QUOTA, || {
        drop(client.put(&random(8).collect::<String>(), &random(50_000).collect::<String>()));
    })?;
    cluster.mark_passed().map(|()| fired)
}

fn cut_history_short() -> anyhow::Result<AlertSet> {
    let flags = ["--quota-backend-bytes=3000000", "--auto-compaction-at-quota"];
    let cluster = Cluster::start(&cluster_config(1)?.with_flags(&flags))?;
    let (prometheus, client) = (start_prometheus(&cluster)?, cluster.member(0).client()?);
    let random = |length| rand::rng().sample_iter(rand::distr::Alphanumeric).take(length).map(char::from);
    let fired = expect_alerts(&prometheus, SHORT_HISTORY, || {
        drop(client.put("key", &random(50_000).collect::<String>()));
    })?;
    cluster.mark_passed().map(|()| fired)
}

fn fill_disk() -> anyhow::Result<AlertSet> {
    let mut cluster = Cluster::new_unstarted(&cluster_config(1)?)?;
    let disk = TmpfsDisk::mount(&cluster.member(0).data_dir(), 256 << 20)?;
    cluster.start_all()?;
    let prometheus = start_prometheus(&cluster)?;
    let mut fired = expect_alerts(&prometheus, &FULL_DISK[1..], || {})?;
    disk.fill()?;
    fired.extend(expect_alerts(&prometheus, FULL_DISK, || {})?);
    drop(disk);
    cluster.mark_passed().map(|()| fired)
}

fn fill_memory() -> anyhow::Result<AlertSet> {
    let cluster =
        Cluster::start(&cluster_config(1)?.with_flags(&["--memory-limit=8MiB", "--refuse-growth=false"]))?;
    let (prometheus, client) = (start_prometheus(&cluster)?, cluster.member(0).client()?);
    (0..40).try_for_each(|number| client.put(&format!("{number:02}").repeat(50_000), "").map(drop))?;
    let fired = expect_alerts(&prometheus, MANY_KEYS, || {})?;
    cluster.mark_passed().map(|()| fired)
}

fn fill_v2_budget() -> anyhow::Result<AlertSet> {
    fill_v2(SMALL_BUDGET, V2_FULL)
}

fn fill_memory_with_v2() -> anyhow::Result<AlertSet> {
    fill_v2("--memory-limit=4000000", &[V2_FULL, GROWTH_REFUSED].concat())
}

fn fill_v2(limit: &str, alerts: &[&str]) -> anyhow::Result<AlertSet> {
    let cluster = Cluster::start(&cluster_config(1)?.with_flags(&[limit]))?;
    let prometheus = start_prometheus(&cluster)?;
    let mut v2 = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
    until(TIMEOUT, || add_large_value(&mut v2).err()).context("there is no limit")?;
    let fired = expect_alerts(&prometheus, alerts, || drop(v2.request("POST", "/queue", &[])))?;
    cluster.mark_passed().map(|()| fired)
}

fn delay_v2_writes() -> anyhow::Result<AlertSet> {
    let cluster = Cluster::start(&cluster_config(2)?.with_links().with_timing(100, 3000))?;
    let prometheus = start_prometheus(&cluster)?;
    cluster.links().set_both_directions(0, 1, LinkState::Slow(Duration::from_millis(120)));
    let mut v2 = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
    let fired = expect_alerts(&prometheus, SLOW_V2, || drop(v2.request("PUT", "/key", &[])))?;
    cluster.mark_passed().map(|()| fired)
}

fn overload_member() -> anyhow::Result<AlertSet> {
    let cluster = Cluster::start(&cluster_config(1)?)?;
    let prometheus = start_prometheus(&cluster)?;
    let address = cluster.member(0).address();
    let mut uploads = fill_upload_queue(address)?;
    // The member ends uploads that stall for long.
    let fired = expect_alerts(&prometheus, OVERLOAD, || {
        if metric_sum(address, "kvorum_queue_length", "uploads").is_ok_and(|waiting| waiting < 1.0) {
            uploads.extend(fill_upload_queue(address).into_iter().flatten());
        }
    })?;
    drop(uploads);
    expect_no_alerts(&prometheus, &cluster)?;
    cluster.mark_passed().map(|()| fired)
}

fn trigger_maintenance_alerts() -> anyhow::Result<AlertSet> {
    let (metrics, https) = (free_port()?, free_port()?);
    let mut cluster = Cluster::new_unstarted(&cluster_config(1)?.with_flags(&[
        &format!("--listen-metrics-urls=http://127.0.0.1:{metrics},https://127.0.0.1:{https}"),
        "--cert-file=cert.pem",
        "--key-file=key.pem",
        "--archive-dir=archive",
        "--snapshot-every=1s",
        "--log-outputs=stderr,/dev/full",
        "--audit-log-path=audit.log",
    ]))?;
    let dir = cluster.member(0).dir().to_owned();
    // The two logs must have different paths.
    std::os::unix::fs::symlink("/dev/full", dir.join("audit.log"))?;
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=member -days 5 \
                   -keyout key.pem -out cert.pem";
    ensure!(
        Command::new("openssl").args(request.split_whitespace()).current_dir(&dir).output()?.status.success()
    );
    cluster.start_all()?;
    let prometheus = start_prometheus(&cluster)?;
    let mut leaked: VecDeque<_> = (0..270).map(|_| TcpStream::connect(("127.0.0.1", metrics))).collect();
    let fired = expect_alerts(&prometheus, MAINTENANCE_DUE, || {
        drop(fs::remove_dir_all(dir.join("archive")).and_then(|()| fs::write(dir.join("archive"), "")));
        try_put(&cluster, 0);
        leaked.pop_front();
        leaked.push_back(TcpStream::connect(("127.0.0.1", metrics)));
        // A member logs each defragmentation.
        drop(json::call_v3(cluster.member(0).address(), "maintenance/defragment", &json!({})));
    })?;
    cluster.member(0).wait_log_text(&["reached the limit of connections"])?;
    cluster.mark_passed().map(|()| fired)
}

fn force_member_behind_partition() -> anyhow::Result<AlertSet> {
    let mut cluster = Cluster::start(&cluster_config(3)?.with_links())?;
    cluster.member_mut(2).terminate()?;
    cluster.links().partition(&[2], &[0, 1], LinkState::Cut);
    cluster.member_mut(2).setup.flags.push("--force-new-cluster".to_owned());
    cluster.restart(2)?;
    cluster.links().heal();
    let fired = expect_alerts(&start_prometheus(&cluster)?, SPLIT_BRAIN, || {})?;
    let doctor =
        ::tests::etcdctl::kvorumctl(&["doctor", "--endpoints", &cluster.member(0).setup.client_url()]);
    ensure!(
        doctor.is_err_and(|findings| findings.to_string().contains("split brain")),
        "doctor does not report it"
    );
    cluster.mark_passed().map(|()| fired)
}

fn cut_off_learner() -> anyhow::Result<AlertSet> {
    let mut cluster = Cluster::start(&cluster_config(1)?.with_links())?;
    let learner = operator_actions::register_member(&mut cluster, &[0], &["--learner"])?;
    cluster.spawn_member(learner)?;
    let prometheus = start_prometheus(&cluster)?;
    // Only a member that has been a learner for longer than the threshold, and has stayed current, has this series.
    let current = "kvorum_learner_lag_seconds < 5 and sum_over_time(etcd_server_is_learner[20s]) >= 25";
    until(TIMEOUT, || prometheus.count_series(current).ok().filter(|count| *count == 1))
        .context("the learner is not current")?;
    cluster.links().partition(&[0], &[learner], LinkState::Cut);
    let fired = expect_alerts(&prometheus, LEARNER_BEHIND, || {})?;
    cluster.mark_passed().map(|()| fired)
}

fn stop_standby() -> anyhow::Result<AlertSet> {
    let mut cluster = sites::start(&cluster_config(1)?, 2)?;
    let prometheus = start_prometheus(&cluster)?;
    expect_no_alerts(&prometheus, &cluster)?;
    cluster.kill_members(&[1, 2])?;
    let fired = expect_alerts(&prometheus, &[STANDBY_BEHIND, MEMBER_DOWN].concat(), || {})?;
    let lost_majority = r#"count_over_time(ALERTS{alertname="etcdInsufficientMembers"}[5s])"#;
    ensure!(prometheus.count_series(lost_majority)? == 0, "the standby counts for the majority");
    cluster.mark_passed().map(|()| fired)
}

fn pause_switchover() -> anyhow::Result<AlertSet> {
    let cluster = start_paused_switchover()?;
    let fired = expect_alerts(&start_prometheus(&cluster)?, SWITCHOVER_STUCK, || {})?;
    cluster.mark_passed().map(|()| fired)
}
