//! Disk space and compaction: a database that has exceeded its quota is recovered with the usual etcd steps, and
//! history is compacted automatically.
//!
//! `CLUSTER_OF=etcd` runs the steps with etcd, to check that they are correct.

mod cleanup;
mod compaction_at_quota;
mod dead_rows;
mod from_etcd;
mod full_disk;
mod leftover_alarm;
mod nospace;
mod reclaim;
mod resolve;
mod shared_volume;
mod slow_watchers;
pub(crate) mod v2_budget;

use std::time::Duration;

use ::tests::Cluster;
use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::etcdctl::kvorumctl;
use ::tests::until;
use anyhow::{Context, ensure};

/// A retention that is over while the test runs.
const RETENTION: &str = "--auto-compaction-retention=1s";
/// Timeout on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn auto_compaction_removes_old_revisions() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&[RETENTION]))?;
    cluster.wait_leader()?;
    let client = cluster.member(0).client()?;
    let old = client.put("a", "1")?.to_string();
    let mut number = 1;
    // An old revision is only compacted when newer ones exist.
    let compacted = until(TIMEOUT, || {
        number += 1;
        client.put("a", &number.to_string()).ok()?;
        let past = cluster.etcdctl(&[1], &["get", "a", "--rev", &old]);
        past.err().map(|error| error.to_string())
    });
    let why = compacted.context("the history was not compacted")?;
    ensure!(why.contains("required revision has been compacted"), "{why}");
    ensure!(client.get("a")? == Some(number.to_string()), "the newest value is wrong");
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn auto_disarm_clears_nospace_after_compaction() -> anyhow::Result<()> {
    let program = ::tests::ServerBinary::kvorum()?;
    let settings = ClusterConfig::new(&program, 1).with_flags(&[nospace::QUOTA, "--auto-disarm"]);
    let cluster = Cluster::start(&settings)?;
    nospace::fill_quota(&cluster, 0)?;
    let revision = nospace::current_revision(&cluster)?;
    cluster.etcdctl(&[0], &["compact", &revision])?;
    let is_back = until(TIMEOUT, || cluster.etcdctl(&[0], &["put", "again", "1"]).ok());
    ensure!(is_back.is_some(), "writes do not work again:\n{}", cluster.member(0).log_tail());
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "the alarm is still active");
    cluster.member(0).wait_log_text(&["disarming this member's NOSPACE alarm"])?;
    cluster.mark_passed()
}

#[test]
fn restore_from_an_archive_does_not_bring_compacted_history_back_into_the_quota() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", dir.path().join("archive").display());
    let settings =
        ClusterConfig::new(&::tests::ServerBinary::kvorum()?, 1).with_flags(&[nospace::QUOTA, &archive]);
    let mut cluster = Cluster::start(&settings)?;
    let snapshot = dir.path().join("first.db").display().to_string();
    cluster.member(0).client()?.put("first", "1")?;
    cluster.etcdctl(&[0], &["snapshot", "save", &snapshot])?;
    for _ in 0..2 {
        nospace::fill_quota(&cluster, 0)?;
        cluster.etcdctl(
            &[0],
            &["--command-timeout=1m", "compact", "--physical", &nospace::current_revision(&cluster)?],
        )?;
        cluster.etcdctl(&[0], &["--command-timeout=1m", "defrag"])?;
        cluster.etcdctl(&[0], &["alarm", "disarm"])?;
    }
    let last = format!("--to-revision={}", cluster.member(0).client()?.put("last", "2")?);
    let keys = cluster.etcdctl(&[0], &["get", "--prefix", ""])?;
    let target = format!("--data-dir={}", dir.path().join("restored").display());
    let url = cluster.member(0).setup.peer_url();
    let (list, own) =
        (format!("--initial-cluster=default={url}"), format!("--initial-advertise-peer-urls={url}"));
    let restore = || kvorumctl(&["snapshot", "restore", &snapshot, &archive, &last, &target, &list, &own]);
    // The archive gets the last write within a second.
    until(TIMEOUT, || restore().ok()).map_or_else(restore, Ok)?;

    let member = cluster.member_mut(0);
    member.terminate()?;
    member.setup.flags = vec![nospace::QUOTA.to_owned(), target];
    cluster.restart(0)?;
    ensure!(cluster.etcdctl(&[0], &["get", "--prefix", ""])? == keys, "the keys differ");
    cluster.member(0).client()?.put("again", "3")?;
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm is active");
    cluster.mark_passed()
}

#[test]
fn doctor_reports_an_alarm_once() -> anyhow::Result<()> {
    let settings = ClusterConfig::new(&::tests::ServerBinary::kvorum()?, 1).with_flags(&[nospace::QUOTA]);
    let cluster = Cluster::start(&settings)?;
    nospace::fill_quota(&cluster, 0)?;
    let doctor = kvorumctl(&["--endpoints", &cluster.member(0).setup.client_url(), "doctor"]);
    let report = doctor.err().context("the doctor finds nothing")?.to_string();
    ensure!(report.contains("NOSPACE on member") && !report.contains("alarm:NOSPACE"), "{report}");
    ensure!(report.contains("`alarm resolve`"), "{report}");
    cluster.mark_passed()
}
