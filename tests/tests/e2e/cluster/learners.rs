//! A learner never hurts the voters, whether it is dead, slow, cut off, full or corrupt. These tests run with Kvorum only.

use std::time::Duration;

use ::tests::cluster::{BackgroundWriter, ClusterConfig, LagInjector, LagKind, LinkState, Member};
use ::tests::metrics::metric_sum;
use ::tests::operator_actions::{etcdctl_with_retry, register_member, wait_voters};
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use testbed::disk::TmpfsDisk;

use crate::support::{insert_key_offline, live_database};

const TIMEOUT: Duration = Duration::from_mins(1);
/// The size of a small disk, and of the large values that fill it.
const DISK_BYTES: u64 = 400 << 20;
const LARGE_BYTES: usize = 1 << 20;

fn config(voters: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, voters))
}

/// Adds a learner without starting it, and returns its number.
fn register_learner(cluster: &mut Cluster) -> anyhow::Result<usize> {
    register_member(cluster, &[0], &["--learner"])
}

fn start_learner(cluster: &mut Cluster, learner: usize) -> anyhow::Result<()> {
    cluster.spawn_member(learner)?;
    wait_current(cluster, learner)
}

/// Waits until the learner has a write that is made now.
fn wait_current(cluster: &Cluster, learner: usize) -> anyhow::Result<()> {
    wait_marker(cluster.member(learner), &write_marker(cluster)?)
}

fn write_marker(cluster: &Cluster) -> anyhow::Result<String> {
    let value = random_value(16);
    cluster.member(0).client()?.put("marker", &value)?;
    Ok(value)
}

fn wait_marker(learner: &Member, value: &str) -> anyhow::Result<()> {
    let client = learner.client()?;
    until(3 * TIMEOUT, || client.get_serializable("marker").ok()?.filter(|found| found == value))
        .map(drop)
        .context("the learner does not catch up")
}

/// The last process is a learner, which must catch up, get its vote, and have the data of the others.
fn promote_and_compare(cluster: &Cluster) -> anyhow::Result<()> {
    let learner = cluster.len() - 1;
    wait_current(cluster, learner)?;
    let id = cluster.member(learner).client()?.member_id()?;
    etcdctl_with_retry(cluster, &[0], &["member", "promote", &format!("{id:x}")])?;
    wait_voters(cluster, cluster.len())?;
    cluster.wait_equal_hashes(&(0..cluster.len()).collect::<Vec<_>>()).map(drop)
}

/// A value that compression hardly reduces.
fn random_value(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), bytes)
}

fn write_values(cluster: &Cluster, count: usize, value: impl Fn() -> String) -> anyhow::Result<()> {
    let client = Client::with_timeout(cluster.member(0).address(), TIMEOUT)?;
    (0..count).try_for_each(|number| client.put(&format!("value-{number}"), &value()).map(drop))
}

fn expect_promotion_refused(cluster: &Cluster, id: u64) -> anyhow::Result<()> {
    let result = cluster.etcdctl(&[0], &["member", "promote", &format!("{id:x}")]);
    let error = result.err().context("the learner was promoted")?.to_string();
    ensure!(error.contains("in sync with leader"), "{error}");
    Ok(())
}

fn lag_seconds(member: &Member) -> anyhow::Result<f64> {
    metric_sum(member.address(), "kvorum_learner_lag_seconds", "")
}

/// Waits until the learner has been behind for three election timeouts.
fn wait_lagging(member: &Member) -> anyhow::Result<()> {
    until(TIMEOUT, || lag_seconds(member).ok().filter(|lag| *lag > 3.0)).map(drop).context("there is no lag")
}

fn alarms(cluster: &Cluster) -> anyhow::Result<String> {
    cluster.etcdctl(&[0], &["alarm", "list"])
}

#[test]
fn paused_slow_and_dead_learners_are_not_promoted_needs_cc() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?)?;
    // With these, the learner always has the nine tenths of the log that are enough for etcd.
    write_values(&cluster, 200, String::new)?;
    let learner = register_learner(&mut cluster)?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(learner).setup);
    start_learner(&mut cluster, learner)?;
    let id = cluster.member(learner).client()?.member_id()?;

    cluster.member(learner).pause()?;
    expect_promotion_refused(&cluster, id)?;
    cluster.member(learner).resume()?;
    wait_current(&cluster, learner)?;

    // It answers, but stores nothing.
    cluster.member(learner).inject_lag(LagKind::SyncLag, Duration::from_hours(1))?;
    let client = cluster.member(0).client()?;
    let lags = || {
        client.put("key", "missed").ok()?;
        lag_seconds(cluster.member(learner)).ok().filter(|lag| *lag > 3.0)
    };
    until(TIMEOUT, lags).context("there is no lag")?;
    expect_promotion_refused(&cluster, id)?;

    cluster.kill_members(&[learner])?;
    expect_promotion_refused(&cluster, id)?;
    cluster.member(learner).inject_lag(LagKind::SyncLag, Duration::ZERO)?;
    cluster.spawn_member(learner)?;
    promote_and_compare(&cluster)?;
    cluster.mark_passed()
}

#[test]
fn learner_over_its_quota_stops_no_write_and_stays_a_learner() -> anyhow::Result<()> {
    const EXCEEDED: &str = "this learner has exceeded its --quota-backend-bytes";
    let mut cluster = Cluster::start(&config(1)?)?;
    let learner = register_learner(&mut cluster)?;
    cluster.member_mut(learner).setup.flags.push("--quota-backend-bytes=2000000".to_owned());
    start_learner(&mut cluster, learner)?;
    write_values(&cluster, 20, || random_value(200_000))?;
    cluster.member(learner).wait_log_text(&[EXCEEDED])?;
    wait_current(&cluster, learner)?;
    expect_promotion_refused(&cluster, cluster.member(learner).client()?.member_id()?)?;

    cluster.member_mut(learner).terminate()?;
    let flags = &mut cluster.member_mut(learner).setup.flags;
    flags.extend(["--auto-rejoin", "--peer-network-trusted"].map(str::to_owned));
    start_learner(&mut cluster, learner)?;
    let client = cluster.member(0).client()?;
    let is_promoted = || client.members().ok()?.iter().all(|member| !member.is_learner).then_some(());
    ensure!(until(Duration::from_secs(2), is_promoted).is_none(), "it has promoted itself");
    wait_current(&cluster, learner)?;
    assert_eq!(alarms(&cluster)?, "");

    cluster.member_mut(learner).terminate()?;
    cluster.member_mut(learner).setup.flags.retain(|flag| !flag.starts_with("--quota"));
    cluster.spawn_member(learner)?;
    wait_voters(&cluster, 2)?;
    cluster.mark_passed()
}

#[test]
fn learner_that_is_cut_off_forgets_its_leader_and_reports_its_lag() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?.with_links())?;
    let learner = register_learner(&mut cluster)?;
    start_learner(&mut cluster, learner)?;
    let (member, voter) = (cluster.member(learner), cluster.member(0).client()?.status()?);
    let client = member.client()?;
    let wait_leader = |id| until(TIMEOUT, || client.status().ok().filter(|status| status.leader == id));

    cluster.links().partition(&[0], &[learner], LinkState::Silent);
    wait_leader(0).context("it still reports a leader")?;
    wait_lagging(member)?;
    assert_eq!(lag_seconds(cluster.member(0))? as u64, 0);
    cluster.links().heal();
    let status = wait_leader(voter.leader).context("it does not find its leader")?;
    until(TIMEOUT, || lag_seconds(member).ok().filter(|lag| *lag < 2.0)).context("the lag stays")?;
    assert_eq!(status.raft_term, voter.raft_term);
    cluster.mark_passed()
}

#[test]
fn corrupt_learners_that_agree_get_the_alarm_and_do_not_outvote_the_voter() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&config(1)?.with_flags(&["--max-learners=2", "--corrupt-check-time=500ms"]))?;
    let mut ids = Vec::new();
    for _ in 0..2 {
        let learner = register_learner(&mut cluster)?;
        start_learner(&mut cluster, learner)?;
        ids.push(cluster.member(learner).client()?.member_id()?);
    }
    let marker = write_marker(&cluster)?;
    (1..3).try_for_each(|learner| wait_marker(cluster.member(learner), &marker))?;
    for learner in [1, 2] {
        cluster.member_mut(learner).terminate()?;
        insert_key_offline(&live_database(cluster.member(learner))?)?;
    }
    // The voter is paused, so that no check finds only one of the two.
    cluster.member(0).pause()?;
    (1..3).try_for_each(|learner| cluster.spawn_member(learner))?;
    let have_started = || (1..3).all(|learner| cluster.member(learner).has_started_raft()).then_some(());
    until(TIMEOUT, have_started).context("the learners do not start")?;
    cluster.member(0).resume()?;

    let raised = until(TIMEOUT, || alarms(&cluster).ok().filter(|alarms| alarms.lines().count() >= 2));
    let mut raised: Vec<_> =
        raised.context("there are no two alarms")?.lines().map(|line| line.trim().to_owned()).collect();
    let mut expected: Vec<_> = ids.iter().map(|id| format!("memberID:{id} alarm:CORRUPT")).collect();
    raised.sort();
    expected.sort();
    assert_eq!(raised, expected);
    write_values(&cluster, 10, String::new)?;
    assert_eq!(cluster.member(0).client()?.get("ghost")?, None);
    cluster.member(1).wait_log_text(&["data differs from the others"])?;
    expect_promotion_refused(&cluster, ids[0])?;
    cluster.mark_passed()
}

/// While `action` hinders the learner, three voters must accept all writes. Afterwards the learner must catch up.
fn check_voters_refuse_nothing(
    cluster: &Cluster,
    action: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let start = |number: usize| {
        BackgroundWriter::start(cluster.member(number).address(), &format!("k{number}-"), TIMEOUT)
    };
    let writers = (0..3).map(start).collect::<anyhow::Result<Vec<_>>>()?;
    action()?;
    for writer in writers {
        writer.wait_more_writes(10)?;
        writer.finish()?.check_no_failures()?;
    }
    assert_eq!(alarms(cluster)?, "");
    promote_and_compare(cluster)
}

#[test]
#[ignore = "make test-full PART=standby: writes hundreds of megabytes"]
fn voters_refuse_nothing_while_a_learner_is_paused_or_throttled() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?.with_links().on_disk().with_timing(100, 3000))?;
    let learner = register_learner(&mut cluster)?;
    start_learner(&mut cluster, learner)?;
    let load = || write_values(&cluster, 100, || "x".repeat(LARGE_BYTES));
    check_voters_refuse_nothing(&cluster, || {
        cluster.member(learner).pause()?;
        load()?;
        cluster.links().partition(&[0, 1, 2], &[learner], LinkState::Slow(Duration::from_millis(200)));
        cluster.member(learner).resume()?;
        load()?;
        wait_lagging(cluster.member(learner))?;
        cluster.links().heal();
        Ok(())
    })?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn voters_refuse_nothing_while_the_disk_of_a_learner_is_full_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?.with_timing(100, 3000))?;
    let learner = register_learner(&mut cluster)?;
    let disk = TmpfsDisk::mount(&cluster.member(learner).data_dir(), DISK_BYTES)?;
    start_learner(&mut cluster, learner)?;
    let id = cluster.member(learner).client()?.member_id()?;
    check_voters_refuse_nothing(&cluster, || {
        disk.fill()?;
        cluster.member(learner).wait_log_text(&["the disk is full"])?;
        expect_promotion_refused(&cluster, id)?;
        write_values(&cluster, 50, || "x".repeat(LARGE_BYTES))?;
        wait_lagging(cluster.member(learner))?;
        disk.remove_filler()
    })?;
    cluster.kill_members(&[learner])?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn stalled_snapshot_is_abandoned_before_the_disk_of_the_leader_is_low_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?.with_links())?;
    let disk = TmpfsDisk::mount(&cluster.member(0).data_dir(), DISK_BYTES)?;
    cluster.start_all()?;
    write_values(&cluster, 20, || random_value(LARGE_BYTES))?;
    let learner = register_learner(&mut cluster)?;
    cluster.links().partition(&[0], &[learner], LinkState::Slow(Duration::from_millis(50)));
    cluster.spawn_member(learner)?;
    cluster.member(learner).wait_log_text(&["fetching a snapshot"])?;
    // At 64 KiB for each delay, the transfer would take more than a minute.
    cluster.links().partition(&[0], &[learner], LinkState::Slow(Duration::from_millis(300)));

    // The log gets more than fits on the disk, while the database stays small.
    let (client, large) =
        (Client::with_timeout(cluster.member(0).address(), TIMEOUT)?, "x".repeat(LARGE_BYTES));
    for _ in 0..DISK_BYTES / LARGE_BYTES as u64 + 50 {
        let revision = client.put("large", &large)?;
        if revision % 10 == 0 {
            // Otherwise the history that is not removed yet fills much of this disk, at the speed of memory.
            let compact = serde_json::json!({"revision": revision, "physical": true});
            ::tests::json::call_v3_with_timeout(
                cluster.member(0).address(),
                "kv/compaction",
                &compact,
                TIMEOUT,
            )?;
        }
    }
    let log = cluster.member(0).log();
    ensure!(log.contains("abandoned a snapshot") && !log.contains("the disk is almost full"), "{log}");
    cluster.links().heal();
    promote_and_compare(&cluster)?;
    cluster.kill_members(&[0])?;
    drop(disk);
    cluster.mark_passed()
}
