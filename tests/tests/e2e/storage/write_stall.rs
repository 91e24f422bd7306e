//! A member whose flushes or compactions lag behind its writes.

use std::fs;
use std::time::Duration;

use ::tests::cluster::LagInjector;
use ::tests::metrics::metric_sum;
use ::tests::{Client, Cluster, etcdctl, http1, until};
use anyhow::{Context as _, ensure};
use testbed::disk::TmpfsDisk;

use super::TIMEOUT;
use crate::support::prepare_single_member;

/// Starts the member. It can finish no file of its database until the file `held` is removed.
fn start_with_held_files(cluster: &mut Cluster, database_mib: u32) -> anyhow::Result<()> {
    let library = LagInjector::compile_library(cluster.dir())?;
    let setup = &mut cluster.member_mut(0).setup;
    library.set_ld_preload(setup);
    setup.environment.push(("TESTS_HELD_SYNCS".to_owned(), ".sst".to_owned()));
    setup.flags.push(format!("--database-memory={database_mib}MiB"));
    cluster.start_all()?;
    Ok(fs::write(cluster.member(0).dir().join("held"), "")?)
}

/// Starts the member, holds its flushes back, and writes until a put waits for them, or `count_max` keys are written.
/// Returns the number of acknowledged keys.
fn write_beside_held_flush(cluster: &mut Cluster, count_max: i64) -> anyhow::Result<i64> {
    start_with_held_files(cluster, 16)?;
    let member = cluster.member(0);
    let (client, value) =
        (Client::with_timeout(member.address(), Duration::from_secs(5))?, "v".repeat(200_000));
    let count =
        (0..100).find(|number| *number == count_max || client.put(&format!("key/{number}"), &value).is_err());
    until(TIMEOUT, || member.dir().join("held.count").exists().then_some(()))
        .context("no flush has begun")?;
    count.context("the memtables grow without a limit")
}

fn check_keys(cluster: &Cluster, count: i64) -> anyhow::Result<()> {
    let client = cluster.member(0).client()?;
    until(TIMEOUT, || client.put("later", "").ok()).context("the writes do not go on")?;
    (0..count).try_for_each(|number| client.get(&format!("key/{number}"))?.map(drop).context("a key is lost"))
}

fn put_key(cluster: &Cluster, client: &Client, is_v2: bool, key: &str, value: &str) -> anyhow::Result<()> {
    if !is_v2 {
        return client.put(key, value).map(drop);
    }
    let (form, body) = (
        ("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned()),
        format!("value={value}"),
    );
    let request = http1::encode_request("PUT", &format!("/v2/keys/{key}"), &[form], Some(body.as_bytes()));
    let status = http1::send_on_new_connection(cluster.member(0).address(), &request, TIMEOUT)?.status;
    ensure!(matches!(status, 200 | 201), "status {status}");
    Ok(())
}

/// The capacity of the queue for large writes.
fn large_writes_kib(cluster: &Cluster) -> anyhow::Result<u64> {
    Ok(metric_sum(cluster.member(0).address(), "kvorum_queue_capacity", "large-writes")? as u64 >> 10)
}

#[test]
fn lagging_flush_slows_heavy_writers_down_and_spares_light_ones() -> anyhow::Result<()> {
    let value = "v".repeat(100_000);
    for is_v2 in [false, true] {
        let mut cluster = prepare_single_member()?;
        start_with_held_files(&mut cluster, 32)?;
        let client = cluster.member(0).client()?;
        let put = |key: &str, value: &str| put_key(&cluster, &client, is_v2, key, value);
        let queue_kib = || large_writes_kib(&cluster);
        // This fills two memtables, which stops nobody. v2 stores each value again in its history.
        (0..if is_v2 { 60 } else { 120 }).try_for_each(|_| put("large", &value))?;
        until(TIMEOUT, || queue_kib().ok().filter(|kib| *kib < 4096)).context("the queue stays wide")?;
        while queue_kib()? > 8 {
            put("large", &value)?;
        }
        (0..20).try_for_each(|_| put("small", "value"))?;

        fs::remove_file(cluster.member(0).dir().join("held"))?;
        until(TIMEOUT, || queue_kib().ok().filter(|kib| *kib == 4096)).context("the queue stays narrow")?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn slow_flush_stops_no_member() -> anyhow::Result<()> {
    let mut cluster = prepare_single_member()?;
    let count = write_beside_held_flush(&mut cluster, i64::MAX)?;
    let probe = http1::encode_request("GET", "/livez", &[], None);
    ensure!(http1::send_on_new_connection(cluster.member(0).address(), &probe, TIMEOUT)?.status == 200);
    fs::remove_file(cluster.member(0).dir().join("held"))?;
    check_keys(&cluster, count)?;
    cluster.mark_passed()
}

#[test]
fn lagging_compaction_slows_heavy_writers_down_and_is_named() -> anyhow::Result<()> {
    let value = "v".repeat(1_000_000);
    for is_v2 in [false, true] {
        let mut cluster = prepare_single_member()?;
        cluster
            .member_mut(0)
            .setup
            .environment
            .push(("TESTS_HELD_THREAD".to_owned(), "rocksdb:low".to_owned()));
        cluster.member_mut(0).setup.flags.push("--warning-unary-request-duration=20ms".to_owned());
        start_with_held_files(&mut cluster, 32)?;
        let (member, client) = (cluster.member(0), cluster.member(0).client()?);
        let put = |key: &str, value: &str| put_key(&cluster, &client, is_v2, key, value);
        let queue_kib = || large_writes_kib(&cluster);
        // If the queue stayed wide, the database would stop all writes, and a put would time out.
        while queue_kib()? > 1024 {
            put("large", &value)?;
            put("small", "value")?;
        }
        let is_logged =
            || put("large", &value).ok().filter(|()| member.log_since_start().contains("has a write stall"));
        until(TIMEOUT, is_logged).context("the slow log does not name the stall")?;
        let doctor = etcdctl::kvorumctl_command()?
            .args(["--endpoints", &member.setup.client_url(), "doctor"])
            .output()?;
        ensure!(String::from_utf8_lossy(&doctor.stdout).contains("write stall"), "{doctor:?}");

        fs::remove_file(member.dir().join("held"))?;
        until(TIMEOUT, || queue_kib().ok().filter(|kib| *kib == 4096)).context("the queue stays narrow")?;
        put("large", &value)?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root"]
fn flush_that_finds_no_space_during_a_stall_ends_the_member_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_single_member()?;
    let dir = cluster.member(0).dir().to_owned();
    // On a large disk, RocksDB would find the free space that it wants, and resume.
    let disk = TmpfsDisk::mount(&dir.join("disk"), 1 << 30)?;
    cluster.member_mut(0).setup.flags.push("--data-dir=disk/data".to_owned());
    let count = write_beside_held_flush(&mut cluster, i64::MAX)?;
    fs::rename(dir.join("held"), dir.join("full"))?;
    ensure!(cluster.member_mut(0).wait_exit()?.code() == Some(1));
    let log = cluster.member(0).log_since_start();
    ensure!(log.contains("No space left") && !log.contains("has not stopped in time"), "{log}");
    fs::remove_file(dir.join("full"))?;
    cluster.restart(0)?;
    check_keys(&cluster, count)?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn failed_member_exits_although_its_flush_hangs() -> anyhow::Result<()> {
    let mut cluster = prepare_single_member()?;
    let dir = cluster.member(0).dir().to_owned();
    // This fills one memtable. A stall could keep the next put from reaching the log.
    let count = write_beside_held_flush(&mut cluster, 20)?;
    fs::write(dir.join("full"), "")?;
    ensure!(cluster.member(0).client()?.put("unsynced", "").is_err());
    until(TIMEOUT, || (!cluster.member_mut(0).is_running()).then_some(())).context("the member stays")?;
    ensure!(cluster.member_mut(0).wait_exit()?.code() == Some(1));
    ensure!(cluster.member(0).log_since_start().contains("has not stopped in time"));
    ["held", "full"].iter().try_for_each(|name| fs::remove_file(dir.join(name)))?;
    cluster.restart(0)?;
    check_keys(&cluster, count)?;
    cluster.mark_passed()
}
