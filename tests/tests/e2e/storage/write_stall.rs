//! A member whose flushes lag behind its writes.

use std::fs;
use std::time::Duration;

use ::tests::cluster::LagInjector;
use ::tests::disk::TmpfsDisk;
use ::tests::{Client, Cluster, http1, until};
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, prepare_single_member};

/// Starts the member, holds its flushes back, and writes until a put waits for them, or `count_max` keys are written.
/// Returns the number of acknowledged keys.
fn write_beside_held_flush(cluster: &mut Cluster, count_max: i64) -> anyhow::Result<i64> {
    let library = LagInjector::compile_library(cluster.dir())?;
    let setup = &mut cluster.member_mut(0).setup;
    library.set_ld_preload(setup);
    setup.environment.push(("TESTS_HELD_SYNCS".to_owned(), ".sst".to_owned()));
    setup.flags.push("--database-memory=16MiB".to_owned());
    cluster.start_all()?;
    let member = cluster.member(0);
    fs::write(member.dir().join("held"), "")?;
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
