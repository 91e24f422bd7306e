//! Freeing space never stops writes, and v2 cannot use up the space of v3.

use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testbed::disk::TmpfsDisk;

const TIMEOUT: Duration = Duration::from_mins(1);

/// A member with 100 MB of keys in random order, on a disk that has `free_mib` left.
fn start_on_small_disk(free_mib: u64) -> anyhow::Result<(Cluster, TmpfsDisk)> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), 600 << 20)?;
    // The WAL is elsewhere, because it prepares and removes segments at times of its own.
    cluster.member_mut(0).setup.flags.extend(["--data-dir=disk/data", "--wal-dir=wal"].map(str::to_owned));
    cluster.start_all()?;
    let (client, mut random) = (cluster.member(0).client()?, StdRng::seed_from_u64(1));
    let value = Alphanumeric.sample_string(&mut random, 500_000);
    for _ in 0..200 {
        client.put(&format!("k/{}", random.random::<u32>()), &value)?;
    }
    // Afterwards the database has nothing left to rewrite, which would take the free space for a while.
    cluster.etcdctl(&[0], &["--command-timeout=1m", "defrag"])?;
    let used = || {
        let space = rustix::fs::statvfs(disk.dir()).ok()?;
        Some((space.f_blocks - space.f_bavail) * space.f_frsize).filter(|used| *used < 105_000_000)
    };
    let used = until(TIMEOUT, used).context("the replaced files stay")?;
    disk.resize(used + (free_mib << 20))?;
    let free = || metric_sum(cluster.member(0).address(), "kvorum_disk_free_bytes", "").ok();
    until(TIMEOUT, || free().filter(|free| *free < 1e8)).context("the member does not notice")?;
    Ok((cluster, disk))
}

#[test]
#[ignore = "make test-interop: needs root"]
fn delete_and_compact_free_an_almost_full_disk_needs_root() -> anyhow::Result<()> {
    let (cluster, disk) = start_on_small_disk(25)?;
    cluster.member(0).wait_log_text(&["the disk is almost full"])?;
    let client = cluster.member(0).client()?;
    until(TIMEOUT, || client.put("a", "b").err()).context("writes are accepted")?;
    cluster.etcdctl(&[0], &["del", "--prefix", "k/"])?;
    let revision = client.status()?.header.context("a header")?.revision;
    cluster.etcdctl(&[0], &["compact", &revision.to_string()])?;
    until(TIMEOUT, || client.put("a", "b").ok()).context("writes stay refused")?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn defrag_without_space_is_refused_and_writes_continue_needs_root() -> anyhow::Result<()> {
    let (cluster, disk) = start_on_small_disk(85)?;
    let client = cluster.member(0).client()?;
    // New rows at both ends, so that a defragmentation has to rewrite every file.
    let write = || ["a", "z"].iter().try_for_each(|key| client.put(key, "b").map(drop));
    let refused = until(TIMEOUT, || write().map(|()| cluster.etcdctl(&[0], &["defrag"]).err()).transpose());
    let refused = refused.context("it is never refused")??.to_string();
    ensure!(refused.contains("cannot defragment: the disk has no room"), "{refused}");
    write()?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn v2_quota_exhaustion_blocks_neither_v3_writes_nor_deletes() -> anyhow::Result<()> {
    let cluster = Cluster::start(
        &ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&["--quota-backend-bytes=4MiB"]),
    )?;
    let mut v2 = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
    let value = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 100_000);
    for _ in 0..100 {
        ensure!(
            v2.request("PUT", "/same", &[("value", &value), ("ttl", "600")])?.status < 300,
            "overwritten values count"
        );
    }
    let refused = until(TIMEOUT, || {
        v2.request("POST", "/queue", &[("value", &value)]).ok().filter(|response| response.status != 201)
    });
    let refused = refused.context("v2 has no limit")?;
    ensure!(refused.body.to_string().contains("database space exceeded"), "{refused:?}");
    cluster.member(0).client()?.put("a", "b")?;
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty());
    ensure!(v2.request("PUT", "/same", &[("refresh", "true"), ("ttl", "600")])?.status == 200);
    ensure!(v2.request("DELETE", "/queue?recursive=true", &[])?.status == 200);
    until(TIMEOUT, || {
        v2.request("PUT", "/again", &[("value", "x")]).ok().filter(|response| response.status == 201)
    })
    .context("v2 stays full")?;
    cluster.mark_passed()
}
