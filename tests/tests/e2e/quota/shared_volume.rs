//! Merges, backups, the log and the clients share a volume without taking each other's space.
//!
//! A job is kept running by holding the syncs of its files, for as long as the file `held` exists.

use std::fs;

use ::tests::cluster::{LagInjector, Member};
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::v2::V2Client;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use testbed::disk::TmpfsDisk;

use super::TIMEOUT;
use super::dead_rows::{compact, noise, prepare_member, wait_size_below, write_history};

const MIB: u64 = 1 << 20;
const DATA: &str = "--data-dir=disk/data";
const DEFERRED: &str = "the defragmentation waits, because the disk has no room";

/// A stopped member whose files have 80 MB of live values, and as many in their history.
fn prepare_history(flags: &[&str]) -> anyhow::Result<(Cluster, TmpfsDisk)> {
    let mut cluster = prepare_member(flags)?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), 1024 * MIB)?;
    cluster.start_all()?;
    write_history(cluster.member(0), 80, 2, &noise(1_000_000))?;
    cluster.member_mut(0).terminate()?;
    Ok((cluster, disk))
}

/// Starts the member, and holds the syncs that `thread` makes of large files whose paths contain `path`.
fn start_holding(cluster: &mut Cluster, thread: &str, path: &str) -> anyhow::Result<()> {
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    let held =
        [("TESTS_HELD_SYNCS", path), ("TESTS_HELD_THREAD", thread), ("TESTS_HELD_BYTES_MIN", "1000000")];
    cluster
        .member_mut(0)
        .setup
        .environment
        .extend(held.map(|(name, value)| (name.to_owned(), value.to_owned())));
    fs::write(cluster.member(0).dir().join("held"), "")?;
    cluster.restart(0)
}

/// A member that has begun a backup of 160 MB, on a volume that had `free_mib` before.
fn start_backup(free_mib: u64) -> anyhow::Result<(Cluster, TmpfsDisk)> {
    let (mut cluster, disk) = prepare_history(&[DATA, "--wal-dir=wal"])?;
    disk.fill_except(free_mib * MIB)?;
    cluster.member_mut(0).setup.flags.push("--snapshot-dir=disk/backups".to_owned());
    start_holding(&mut cluster, "snapshots", "/backups/")?;
    let count = cluster.member(0).dir().join("held.count");
    until(TIMEOUT, || count.exists().then_some(())).context("the backup does not begin")?;
    Ok((cluster, disk))
}

fn release(member: &Member) -> anyhow::Result<()> {
    Ok(fs::remove_file(member.dir().join("held"))?)
}

#[test]
#[ignore = "make test-interop: needs root"]
fn clients_leave_the_space_of_a_running_merge_without_an_alarm_needs_root() -> anyhow::Result<()> {
    let (mut cluster, disk) = prepare_history(&[DATA])?;
    start_holding(&mut cluster, "rocksdb:low", ".sst")?;
    disk.fill_except(260 * MIB)?;
    let (member, client, value) = (cluster.member(0), cluster.member(0).client()?, noise(1_000_000));
    compact(member)?;
    wait_metric(member.address(), "kvorum_disk_reserved_bytes", "", 50_000_001.0..)
        .context("no merge begins")?;
    let refusal = (0..300).find_map(|key| client.put(&format!("new/{key}"), &value).err());
    ensure!(refusal.is_some_and(|error| format!("{error:#}").contains("database space exceeded")));
    let response = V2Client::new(&[member.address()], TIMEOUT).request("PUT", "/new", &[("value", "v")])?;
    ensure!(response.status == 507, "{}", response.body);
    member.wait_log_text(&["needs the rest of the disk"])?;
    client.delete("000")?;
    ensure!(
        !member.log().contains("the disk is almost full")
            && cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty()
    );
    release(member)?;
    until(TIMEOUT, || client.put("after", "v").ok()).context("writes stay refused")?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn merge_waits_for_a_backup_only_if_both_do_not_fit_needs_root() -> anyhow::Result<()> {
    for (free_mib, fits_both) in [(340, false), (600, true)] {
        let (cluster, disk) = start_backup(free_mib)?;
        let member = cluster.member(0);
        compact(member)?;
        if fits_both {
            wait_size_below(member, 90_000_000)?;
        } else {
            member.wait_log_text(&[DEFERRED])?;
        }
        member.client()?.put("meanwhile", "v")?;
        ensure!(
            member.log().contains(DEFERRED) != fits_both
                && metric_sum(member.address(), "kvorum_snapshots_saved_total", "").unwrap_or_default()
                    == 0.0
        );
        release(member)?;
        member.wait_log_text(&["wrote an automatic snapshot"])?;
        wait_size_below(member, 90_000_000)?;
        ensure!(
            metric_sum(member.address(), "kvorum_snapshots_failed_total", "").unwrap_or_default() == 0.0
                && !member.log().contains("the disk is almost full")
        );
        drop(disk);
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root"]
fn backup_is_given_up_before_a_client_is_refused_needs_root() -> anyhow::Result<()> {
    let (cluster, disk) = start_backup(340)?;
    let (member, client, value) = (cluster.member(0), cluster.member(0).client()?, noise(1_000_000));
    (0..160).try_for_each(|key| client.put(&format!("new/{key}"), &value).map(drop))?;
    release(member)?;
    member.wait_log_text(&["the snapshot was given up"])?;
    client.put("after", "v")?;
    ensure!(!member.log().contains("the disk is almost full"));
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn small_volume_of_the_log_causes_no_merge_and_no_refusal_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_member(&["--wal-dir=small/wal"])?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("small"), 256 * MIB)?;
    cluster.start_all()?;
    let (member, client, value) = (cluster.member(0), cluster.member(0).client()?, noise(1_000_000));
    write_history(member, 200, 1, &value)?;
    let merges = || {
        metric_sum(member.address(), "etcd_disk_backend_defrag_duration_seconds_count", "")
            .map_or(0, |sum| sum as u64)
    };
    let before = merges();
    (0..25).try_for_each(|key| client.put(&format!("{key:03}"), &value).map(drop))?;
    compact(member)?;
    let is_measured =
        |status: &proto::etcdserverpb::StatusResponse| status.db_size - status.db_size_in_use > 20_000_000;
    until(TIMEOUT, || client.status().ok().filter(is_measured))
        .context("the dead rows are not measured, or merged")?;
    // It runs after any merge that the dead rows have started.
    cluster.etcdctl(&[0], &["--command-timeout=1m", "defrag"])?;
    ensure!(merges() == before + 1, "a ninth of the database was merged away");
    drop(disk);
    cluster.mark_passed()
}
