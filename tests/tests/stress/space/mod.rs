//! Searches for mixes of data whose dead rows fill the quota or the volume.
//!
//! A seed gives the data: values from 50 bytes to 1 MB, compressible or not, under prefixes that stay unchanged, are
//! overwritten, are deleted, expire, or are queues, also in v2. The seed also chooses the member's memory and its restarts.
//!
//! The size of the data after a full defragmentation, with the history of one round, is then made two thirds of the quota, a
//! quarter of the volume, or both. Each of 24 rounds replaces a twentieth of the data, and compacts. A seed fails if a write is
//! refused, or if the size in use is wrong by more than a fifth.
//!
//! Each seed takes most of a minute, and needs root. `SPACE_SEED` is the first seed, and `SPACE_SEEDS` their number.

mod history;
mod mix;
mod writer;

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::{Client, Cluster, ServerBinary, json};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testbed::disk::TmpfsDisk;

use self::mix::{Mix, ROUND_DIVISOR};
use self::writer::Writer;
use crate::soak::number_from_env;

const TIMEOUT: Duration = Duration::from_mins(2);
/// It and the next one overwrite few large values beside many small ones that never change. After a change of the generator,
/// choose such seeds again.
const FIRST_SEED: u64 = 17;
const QUOTA_BYTES_MIN: u64 = 400 << 20;
const VOLUME_BYTES_MIN: u64 = 1 << 30;
const ROUNDS: u32 = 24;
/// The writers keep to a rate that the machine can merge: a round takes at least this long,
const ROUND_TIME_MIN: Duration = Duration::from_millis(600);
/// and at most this many begin during one merge.
const ROUNDS_PER_MERGE_MAX: u32 = 3;

#[test]
#[ignore = "make test-full PART=storage: takes long, and needs root"]
fn dead_rows_fill_neither_quota_nor_volume_needs_root() -> anyhow::Result<()> {
    let first = number_from_env("SPACE_SEED")?.unwrap_or(FIRST_SEED);
    let seeds = first..first + number_from_env("SPACE_SEEDS")?.unwrap_or(2);
    let fails =
        |seed: &u64| check_seed(*seed).inspect_err(|error| eprintln!("seed {seed}: {error:#}")).is_err();
    let failed: Vec<u64> = seeds.filter(fails).collect();
    ensure!(failed.is_empty(), "these values of SPACE_SEED fail: {failed:?}");
    Ok(())
}

fn db_size(member: &Member) -> anyhow::Result<u64> {
    Ok(metric_sum(member.address(), "etcd_mvcc_db_total_size_in_bytes", "")? as u64)
}

fn compact(member: &Member) -> anyhow::Result<()> {
    let client = Client::with_timeout(member.address(), TIMEOUT)?;
    client.compact(client.put("compacted", "yes")?)
}

/// Returns the DB size after it.
fn defragment(member: &Member) -> anyhow::Result<u64> {
    json::call_v3_with_timeout(member.address(), "maintenance/defragment", &serde_json::json!({}), TIMEOUT)?;
    db_size(member)
}

/// A tmpfs, unless `TEST_FILE_SYSTEM` names another kind.
fn mount_volume(member: &Member, name: &str, bytes: u64) -> anyhow::Result<TmpfsDisk> {
    let dir = member.dir().join(name);
    match std::env::var("TEST_FILE_SYSTEM") {
        Ok(kind) => TmpfsDisk::mount_image(&dir, &kind, bytes),
        Err(_) => TmpfsDisk::mount(&dir, bytes),
    }
}

fn check_seed(seed: u64) -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(seed);
    let mix = Mix::draw(&mut random);
    eprintln!("mix {seed}: {mix:?}");
    let flags = ["--data-dir=disk/data", &format!("--memory-limit={}MiB", mix.memory_mib)];
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&flags);
    let mut cluster = Cluster::new_unstarted(&config)?;
    let mut disk = mount_volume(cluster.member(0), "disk", 8 << 30)?;
    cluster.start_all()?;
    let mut writer = Writer::new(cluster.member(0).address(), seed);
    writer.load(&mix)?;

    let live = defragment(cluster.member(0))?;
    let with_history = |bytes: u64| bytes + bytes / ROUND_DIVISOR;
    if mix.is_volume_tight {
        let physical = metric_sum(cluster.member(0).address(), "kvorum_database_physical_bytes", "")? as u64;
        // The data moves to another volume, because XFS cannot shrink.
        let tight =
            mount_volume(cluster.member(0), "tight", VOLUME_BYTES_MIN.max(4 * with_history(physical)))?;
        cluster.member_mut(0).terminate()?;
        ensure!(Command::new("mv").arg(disk.dir().join("data")).arg(tight.dir()).status()?.success());
        cluster.member_mut(0).setup.flags.push("--data-dir=tight/data".to_owned());
        cluster.restart(0)?;
        disk = tight;
    }
    if mix.is_quota_tight {
        let quota = QUOTA_BYTES_MIN.max(with_history(live) / 2 * 3);
        cluster.member_mut(0).setup.flags.push(format!("--quota-backend-bytes={quota}"));
    }

    let (mut peak, mut rounds_in_merge) = (live, 0);
    for round in 0..ROUNDS {
        if round == 0 || random.random_ratio(2, ROUNDS) {
            if random.random() {
                cluster.member_mut(0).kill()?;
            } else {
                cluster.member_mut(0).terminate()?;
            }
            cluster.restart(0)?;
        }
        let (member, began) = (cluster.member(0), Instant::now());
        let written = writer.write_round(&mix).and_then(|()| compact(member));
        peak = peak.max(db_size(member)?);
        written.with_context(|| {
            format!("round {round}, with {} MiB for {} MiB of live data", peak >> 20, live >> 20)
        })?;
        // Reason to sleep: this is the rate of the writers.
        thread::sleep(ROUND_TIME_MIN.saturating_sub(began.elapsed()));
        let merges = metric_sum(member.address(), "etcd_disk_defrag_inflight", "")?;
        rounds_in_merge = if merges == 0.0 { 0 } else { rounds_in_merge + 1 };
        if rounds_in_merge > ROUNDS_PER_MERGE_MAX {
            wait_metric(member.address(), "etcd_disk_defrag_inflight", "", ..=0.0)
                .context("a merge does not end")?;
        }
    }

    let member = cluster.member(0);
    let in_use = wait_metric(
        member.address(),
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "",
        ..=(live + live / 5) as f64,
    )
    .context("dead rows count as in use")? as u64;
    let left = defragment(member)?;
    ensure!(in_use >= left - left / 5, "{in_use} bytes were in use, and {left} are left");
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm is active");
    ensure!(!member.log().contains("the disk is almost full"), "writes were refused between two rounds");
    let [live, peak, in_use, left] = [live, peak, in_use, left].map(|bytes| bytes >> 20);
    eprintln!(
        "seed {seed}: {live} MiB live, at most {peak} stored; {in_use} in use before the defragmentation, {left} after it"
    );
    drop(disk);
    cluster.mark_passed()
}
