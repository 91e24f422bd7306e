//! Torture of members that have 128 MiB of memory and volumes of 10 MB/s, and that write automatic snapshots and an archive. The
//! kernel may kill none of them.
//!
//! Each round has one step under load before its random faults. In the first, a member that lags catches up from a Raft snapshot.
//! In the last, a fourth member joins. In those between, an operator saves a snapshot. In the end, the backups are restored.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::wait_metric;
use ::tests::{Cluster, ServerBinary, client, json, operator_actions};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use rand::RngExt as _;
use serde_json::{Value, json};
use testbed::small_machine::MachineLimits;

use super::noisy_clients::txn_request;
use super::outages::fetch_current_revision;
use super::proxies::compact_and_check_watchers;
use super::{ROUND_TIMEOUT, TortureRun, number_from_env, with_seed};

const LIMITS: MachineLimits =
    MachineLimits { memory_bytes: Some(128 << 20), disk_bytes_per_second: Some(10_000_000) };
/// One for each step.
const ROUNDS_MIN: u64 = 3;
/// The least number of operations in a round.
const OPERATIONS: u64 = 1_000;

/// The database holds 32 MiB that do not compress, beside the keys of the clients.
const FILL_KEYS: usize = 64;
const FILL_VALUE_BYTES: usize = 512 << 10;
const FILL_WRITES_MAX: usize = 1_000;

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn members_on_small_machines_are_not_killed_needs_root() -> anyhow::Result<()> {
    with_seed(|seed| run_torture(seed, number_from_env("TORTURE_ROUNDS").unwrap_or(0).max(ROUNDS_MIN)))
}

fn run_torture(seed: u64, rounds: u64) -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links().on_disk();
    let mut cluster = Cluster::new_unstarted(&config)?;
    (0..cluster.len()).try_for_each(|number| configure_member(&mut cluster, number))?;
    // The fill would take most of the test's time with the throttle.
    set_throttled(&cluster, false)?;
    cluster.start_all()?;
    let mut torture = TortureRun::new(cluster, None, seed);
    let ran = run_rounds(&mut torture, rounds);
    // An OOM kill explains any other error, so it comes first.
    check_no_oom_kills(&mut torture).and(ran).inspect_err(|_| eprintln!("{}", torture.report))?;
    eprint!("{}", torture.finish()?);
    Ok(())
}

fn configure_member(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let archive = format!("--archive-dir={}", archive_dir(cluster).display());
    let member = cluster.member_mut(number);
    member.setup.flags.extend([archive, "--snapshot-every=15s".to_owned(), "--snapshot-keep=3".to_owned()]);
    member.set_machine_limits(LIMITS)
}

fn archive_dir(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("backups")
}

fn saved_snapshot(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("saved.db")
}

fn set_throttled(cluster: &Cluster, is_throttled: bool) -> anyhow::Result<()> {
    (0..cluster.len()).try_for_each(|number| cluster.member(number).machine().set_throttled(is_throttled))
}

fn run_rounds(torture: &mut TortureRun, rounds: u64) -> anyhow::Result<()> {
    torture.start_watchers()?;
    // A restore cannot combine the files that members wrote before they agreed on the id.
    (0..torture.cluster.len()).try_for_each(|number| torture.cluster.member(number).wait_history_id())?;
    let leader = torture.cluster.wait_leader()?;
    let lagging = torture.cluster.other_members(leader)[0];
    torture.cluster.member_mut(lagging).kill()?;
    let fill_revisions = fill_until_wal_truncated(torture, leader, lagging).context("the fill")?;
    set_throttled(&torture.cluster, true)?;
    let throttled_at = SystemTime::now();
    for round in 1..=rounds {
        let step_and_faults = |torture: &mut TortureRun| {
            match round {
                1 => catch_up_from_snapshot(torture, lagging)?,
                _ if round == rounds => add_member(torture)?,
                _ => save_snapshots(torture, throttled_at)?,
            }
            torture.cause_random_faults()
        };
        torture
            .run_under_load(OPERATIONS, step_and_faults)
            .and_then(|()| torture.heal_and_check(fill_revisions))
            .and_then(|()| compact_and_check_watchers(torture))
            .with_context(|| format!("round {round} of {rounds}"))?;
    }
    check_backups_restore(torture)
}

/// Overwrites large values until every member that is behind needs a snapshot, and compacts them. Returns the number of writes.
fn fill_until_wal_truncated(
    torture: &mut TortureRun,
    leader: usize,
    lagging: usize,
) -> anyhow::Result<usize> {
    let mut value = vec![0_u8; FILL_VALUE_BYTES];
    torture.rng.fill(value.as_mut_slice());
    let (value, cluster) = (Bytes::from(value), &torture.cluster);
    let put = |key: String, value: Bytes| {
        Op::RequestPut(PutRequest { key: key.into(), value, ..PutRequest::default() })
    };
    let mut kv = KvClient::new(torture.route.connect(leader, ROUND_TIMEOUT)?);
    let running = cluster.other_members(lagging);
    let mut writes = 0;
    while writes < FILL_KEYS || running.iter().any(|number| !cluster.member(*number).has_truncated_wal()) {
        ensure!(writes < FILL_WRITES_MAX, "the WAL is never truncated");
        // The watchers expect an event in every revision.
        let watched = put("key-fill".to_owned(), Bytes::from_static(b"x"));
        let large = put(format!("fill/{}", writes % FILL_KEYS), value.clone());
        client::runtime().block_on(kv.txn(txn_request([watched, large])))?;
        writes += 1;
    }
    let revision = fetch_current_revision(&cluster.member(leader).client()?)?;
    torture.watchers()?.wait_for_revision(revision)?;
    let compaction = json!({"revision": revision, "physical": true});
    json::call_v3_with_timeout(
        cluster.member(leader).address(),
        "kv/compaction",
        &compaction,
        ROUND_TIMEOUT,
    )?;
    Ok(writes)
}

/// Starts a member that has never installed a snapshot, and waits until it has done so and serves reads.
fn catch_up_from_snapshot(torture: &mut TortureRun, number: usize) -> anyhow::Result<()> {
    torture.cluster.restart(number)?;
    let member = torture.cluster.member(number);
    member.wait_log_text(&["installed a snapshot"])?;
    Ok(writeln!(torture.report, "  {} has caught up from a snapshot", member.name)?)
}

fn add_member(torture: &mut TortureRun) -> anyhow::Result<()> {
    let number = operator_actions::register_member(&mut torture.cluster, &[0, 1, 2], &[])?;
    configure_member(&mut torture.cluster, number)?;
    catch_up_from_snapshot(torture, number)
}

/// Saves and checks a snapshot of a random member. Then waits until each member has an automatic one from after `since`.
fn save_snapshots(torture: &mut TortureRun, since: SystemTime) -> anyhow::Result<()> {
    let cluster = &torture.cluster;
    let member = cluster.member(torture.rng.random_range(0..cluster.len()));
    let revision = fetch_current_revision(&member.client()?)?;
    let file = saved_snapshot(cluster).display().to_string();
    kvorumctl(&["--endpoints", &member.setup.client_url(), "snapshot", "save", &file])?;
    let status: Value = serde_json::from_str(&kvorumctl(&["snapshot", "status", &file, "-w", "json"])?)?;
    ensure!(
        status["revision"].as_i64() >= Some(revision),
        "the snapshot lacks revision {revision}: {status}"
    );
    let bytes = fs::metadata(&file)?.len() as usize;
    ensure!(bytes >= FILL_KEYS * FILL_VALUE_BYTES, "the snapshot has only {bytes} bytes");
    let seconds = since.duration_since(UNIX_EPOCH)?.as_secs_f64();
    for address in (0..cluster.len()).map(|number| cluster.member(number).address()) {
        wait_metric(address, "kvorum_snapshot_last_timestamp_seconds", "", seconds..)?;
    }
    Ok(writeln!(torture.report, "  {} has saved a snapshot of {} MiB", member.name, bytes >> 20)?)
}

/// The saved snapshot must restore, and the automatic backups must reach the current revision.
fn check_backups_restore(torture: &mut TortureRun) -> anyhow::Result<()> {
    let cluster = &torture.cluster;
    kvorumctl(&["snapshot", "restore", "--dry-run", &saved_snapshot(cluster).to_string_lossy()])?;
    let client = cluster.member(0).client()?;
    let revision = fetch_current_revision(&client)?;
    let applied = client.status()?.raft_applied_index as f64;
    for number in 0..cluster.len() {
        wait_metric(cluster.member(number).address(), "kvorum_archive_index", "", applied..)?;
    }
    let archive = format!("--archive-dir={}", archive_dir(cluster).display());
    let output = kvorumctl(&["snapshot", "restore", "--dry-run", &archive])?;
    let reached = output.split_once("reached revision ").and_then(|(_, rest)| rest.split(' ').next());
    let reached = reached.and_then(|number| number.parse::<i64>().ok());
    ensure!(reached >= Some(revision), "the backups do not reach revision {revision}: {output}");
    Ok(write!(torture.report, "  {output}")?)
}

/// Also adds each member's memory to the report.
fn check_no_oom_kills(torture: &mut TortureRun) -> anyhow::Result<()> {
    let mut killed = Vec::new();
    for number in 0..torture.cluster.len() {
        let member = torture.cluster.member(number);
        let (kills, mebibytes) =
            (member.machine().oom_kills()?, member.machine().peak_anonymous_bytes() >> 20);
        writeln!(
            torture.report,
            "  {}: peak anonymous memory {mebibytes} MiB, {kills} OOM kills",
            member.name
        )?;
        if kills > 0 {
            killed.push(&member.name);
        }
    }
    ensure!(killed.is_empty(), "the kernel has killed {killed:?} for lack of memory");
    Ok(())
}
