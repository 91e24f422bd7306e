//! Every member serves requests, also while others are stopped and started.

use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use ::tests::Cluster;
use ::tests::cluster::{BackgroundWriter, ClusterConfig, program_under_test};
use anyhow::{Context, ensure};

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Both programs end themselves by the signal they received.
const SIGTERM: i32 = 15;

/// More than a member keeps in its log for a disconnected member.
const LARGE_KEYS: usize = 150;
const LARGE_BYTES: usize = 1 << 20;

#[test]
fn acknowledged_write_is_visible_on_every_member() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let clients = (0..3).map(|number| cluster.member(number).client()).collect::<anyhow::Result<Vec<_>>>()?;
    for round in 0..60 {
        let value = round.to_string();
        let writer = &clients[round % 3];
        writer.put("k", &value)?;
        for reader in &clients {
            let read = reader.get("k")?;
            ensure!(read.as_deref() == Some(value.as_str()), "round {round} reads {read:?}");
        }
    }
    for reader in &clients[1..] {
        clients[0].delete("k")?;
        ensure!(reader.get("k")?.is_none(), "a removed key is still read");
    }
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn rolling_restart_fails_no_request_at_other_members() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let mut reports = Vec::new();
    for number in 0..3 {
        let others = cluster.other_members(number);
        let writers = others
            .iter()
            .map(|other| {
                BackgroundWriter::start(
                    cluster.member(*other).address(),
                    &format!("{number}-{other}-"),
                    TIMEOUT,
                )
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        let led = cluster.wait_leader()? == number;
        let status = cluster.member_mut(number).terminate()?;
        // A leader transfers its leadership, so it learns of its successor before it exits.
        let log = cluster.member(number).log();
        let (_, stopping) = log.rsplit_once("received signal").context("the signal is logged")?;
        let knows_successor = ["elected leader", "changed leader"].iter().any(|text| stopping.contains(text));
        ensure!(!led || knows_successor, "the leader exited without a successor: {stopping}");
        writers.iter().try_for_each(|writer| writer.wait_more_writes(20))?;
        cluster.restart(number)?;
        for writer in writers {
            writer.wait_more_writes(20)?;
            reports.push(writer.finish()?);
        }
        ensure!(status.success() || status.signal() == Some(SIGTERM), "SIGTERM: it exited with {status}");
    }
    for report in &reports {
        report.check_no_failures()?;
        report.check_no_lost_writes(&cluster.member(0).client()?)?;
    }
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn killing_all_members_loses_no_acknowledged_write() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).on_disk())?;
    let mut reports = Vec::new();
    for round in 0..3 {
        let writer = BackgroundWriter::start(cluster.member(round).address(), &format!("{round}-"), TIMEOUT)?;
        writer.wait_more_writes(100)?;
        for number in 0..3 {
            cluster.member_mut(number).kill()?;
        }
        reports.push(writer.finish()?);
        cluster.start_all()?;
        for report in &reports {
            report.check_no_lost_writes(&cluster.member(2).client()?)?;
        }
        cluster.wait_equal_hashes(&[0, 1, 2])?;
    }
    cluster.mark_passed()
}

#[test]
fn lagging_member_catches_up_from_a_snapshot() -> anyhow::Result<()> {
    // etcd keeps a fixed number of entries. With this flag, it discards those that the stopped member needs.
    let settings = ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--snapshot-count=10"]);
    let mut cluster = Cluster::start(&settings)?;
    cluster.member_mut(2).kill()?;
    cluster.wait_leader()?;
    let client = cluster.member(0).client()?;
    let large = "x".repeat(LARGE_BYTES);
    for number in 0..LARGE_KEYS {
        client.put(&format!("large-{number:04}"), &large)?;
    }
    let writer = BackgroundWriter::start(cluster.member(1).address(), "k", TIMEOUT)?;
    cluster.restart(2)?;
    writer.wait_more_writes(20)?;
    let report = writer.finish()?;
    report.check_no_lost_writes(&cluster.member(2).client()?)?;
    let (revision, _) = cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(revision > LARGE_KEYS as i64, "revision {revision}");
    // Data from the snapshot and later writes must survive a power failure.
    cluster.member_mut(2).kill()?;
    client.put("after", "1")?;
    cluster.restart(2)?;
    ensure!(cluster.member(2).client()?.get("after")?.as_deref() == Some("1"), "a write is missing");
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}
