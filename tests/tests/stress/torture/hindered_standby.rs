//! A standby that is throttled, frozen, full or absent causes no failed write and no election at the active site.
//! Afterwards it catches up, and can be promoted.

use std::time::{Duration, Instant};
use std::{fs, thread};

use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::cluster::{BackgroundWriter, ClusterConfig, LinkState, WriteReport};
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use testbed::disk::TmpfsDisk;

const ACTIVE: [usize; 3] = [0, 1, 2];
const STANDBY: [usize; 3] = [3, 4, 5];
const ALL: [usize; 6] = [0, 1, 2, 3, 4, 5];
const ROUND_TRIP: Duration = Duration::from_millis(80);
const TIMEOUT: Duration = Duration::from_mins(1);
/// Twice as many MiB as the leader always keeps of its log. It keeps more until it has flushed its database.
const LARGE_WRITES: usize = 128;
const LARGE_WRITES_MAX: usize = 2000;
const DISK_BYTES: u64 = 400 << 20;
const QUOTA: &str = "--quota-backend-bytes=2000000";

#[test]
#[ignore = "make test-full PART=standby: writes hundreds of megabytes"]
fn throttled_standby_does_not_disturb_the_active_site() -> anyhow::Result<()> {
    // That is at most 320 KiB per second.
    check_link_state(LinkState::Slow(Duration::from_millis(200)))
}

#[test]
#[ignore = "make test-full PART=standby: writes hundreds of megabytes"]
fn unreachable_standby_does_not_disturb_the_active_site() -> anyhow::Result<()> {
    check_link_state(LinkState::Silent)
}

fn check_link_state(link: LinkState) -> anyhow::Result<()> {
    let mut cluster = prepare()?;
    check_active_site_undisturbed(&mut cluster, |cluster| {
        cluster.links().partition(&ACTIVE, &STANDBY, link);
        write_until_snapshots_are_needed(cluster, |cluster| {
            cluster.links().heal();
            Ok(())
        })
    })?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=standby: writes hundreds of megabytes"]
fn frozen_standby_does_not_disturb_the_active_site() -> anyhow::Result<()> {
    let mut cluster = prepare()?;
    check_active_site_undisturbed(&mut cluster, |cluster| {
        STANDBY.iter().try_for_each(|number| cluster.member(*number).pause())?;
        write_until_snapshots_are_needed(cluster, |cluster| {
            STANDBY.iter().try_for_each(|number| cluster.member(*number).resume())
        })
    })?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=standby: writes hundreds of megabytes"]
fn stopped_standby_does_not_disturb_the_active_site() -> anyhow::Result<()> {
    let mut cluster = prepare()?;
    check_active_site_undisturbed(&mut cluster, |cluster| {
        cluster.kill_members(&STANDBY)?;
        write_until_snapshots_are_needed(cluster, |cluster| {
            STANDBY.iter().try_for_each(|number| cluster.spawn_member(*number))
        })
    })?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=standby: needs root, and writes hundreds of megabytes"]
fn standby_with_full_disks_does_not_disturb_the_active_site_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare()?;
    let mount = |number: &usize| TmpfsDisk::mount(&cluster.member(*number).data_dir(), DISK_BYTES);
    let disks = STANDBY.iter().map(mount).collect::<anyhow::Result<Vec<_>>>()?;
    check_active_site_undisturbed(&mut cluster, |cluster| {
        disks.iter().try_for_each(TmpfsDisk::fill)?;
        STANDBY.iter().try_for_each(|number| cluster.member(*number).wait_log_text(&["the disk is full"]))?;
        write_until_snapshots_are_needed(cluster, |_| disks.iter().try_for_each(TmpfsDisk::remove_filler))
    })?;
    cluster.kill_members(&STANDBY)?;
    drop(disks);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=standby: takes long"]
fn standby_over_its_quota_does_not_disturb_the_active_site() -> anyhow::Result<()> {
    let mut cluster = prepare()?;
    for number in STANDBY {
        cluster.member_mut(number).setup.flags.push(QUOTA.to_owned());
    }
    check_active_site_undisturbed(&mut cluster, |cluster| {
        let began = Instant::now();
        write_values(cluster, 20, || Alphanumeric.sample_string(&mut rand::rng(), 200_000))?;
        let exceeded = ["has exceeded its --quota-backend-bytes"];
        STANDBY.iter().try_for_each(|number| cluster.member(*number).wait_log_text(&exceeded))?;
        check_standby_stays_unfit(cluster, began)?;
        for number in STANDBY {
            cluster.member_mut(number).terminate()?;
            cluster.member_mut(number).setup.flags.retain(|flag| flag != QUOTA);
        }
        sites::start_standby(cluster, &STANDBY)
    })?;
    cluster.mark_passed()
}

/// Starts the active site, and adds the standby without starting it.
fn prepare() -> anyhow::Result<Cluster> {
    let config =
        ClusterConfig::new(&ServerBinary::kvorum()?, ACTIVE.len()).with_links().with_timing(200, 3000);
    let mut cluster = sites::start_east(&config)?;
    sites::prepare_standby(&mut cluster, WEST, STANDBY.len())?;
    cluster.links().set_round_trip(&ACTIVE, &STANDBY, ROUND_TRIP);
    Ok(cluster)
}

/// Starts the standby. Clients write at every member of the active site while `hinder` runs, and until the standby has
/// caught up. Then the standby is promoted, and must have all writes.
fn check_active_site_undisturbed(
    cluster: &mut Cluster,
    hinder: impl FnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    sites::start_standby(cluster, &STANDBY)?;
    cluster.wait_leader()?;
    let before = leaders_and_terms(cluster)?;
    let start = |number: &usize| {
        BackgroundWriter::start(cluster.member(*number).address(), &format!("k{number}-"), TIMEOUT)
    };
    let writers = ACTIVE.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    hinder(cluster)?;
    sites::wait_healthy(cluster, &ALL)?;
    writers.iter().try_for_each(|writer| writer.wait_more_writes(10))?;
    let reports = writers.into_iter().map(BackgroundWriter::finish).collect::<anyhow::Result<Vec<_>>>()?;
    reports.iter().try_for_each(WriteReport::check_no_failures)?;
    assert_eq!(leaders_and_terms(cluster)?, before);
    assert_eq!(cluster.etcdctl(&ACTIVE, &["alarm", "list"])?, "");

    cluster.wait_equal_hashes(&ALL)?;
    sites::promote(cluster, ACTIVE[0], WEST, &[])?;
    sites::wait_active(cluster, &ALL, WEST)?;
    let client = Client::with_timeout(cluster.member(STANDBY[0]).address(), TIMEOUT)?;
    reports.iter().try_for_each(|report| report.check_no_lost_writes(&client))
}

fn leaders_and_terms(cluster: &Cluster) -> anyhow::Result<Vec<(u64, u64)>> {
    let statuses = ACTIVE.iter().map(|number| cluster.member(*number).client()?.status());
    statuses.map(|status| status.map(|status| (status.leader, status.raft_term))).collect()
}

/// Writes more than the leader keeps of its log. After `repair`, each member of the standby must fetch a snapshot.
fn write_until_snapshots_are_needed(
    cluster: &mut Cluster,
    repair: impl FnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let snapshots = |cluster: &Cluster| {
        STANDBY.map(|number| cluster.member(number).log().matches("fetched a snapshot").count())
    };
    let (began, before) = (Instant::now(), snapshots(cluster));
    // The leader keeps its log for as long as the snapshots with which the standby has joined, which is a minute.
    let has_no_snapshot = |number: &usize| {
        let dir = cluster.member(*number).data_dir().join("member/snap");
        fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
    };
    until(3 * TIMEOUT, || ACTIVE.iter().all(has_no_snapshot).then_some(())).context("a snapshot is kept")?;
    let mut writes = 0;
    while writes < LARGE_WRITES || !ACTIVE.iter().all(|number| cluster.member(*number).has_truncated_wal()) {
        ensure!(writes < LARGE_WRITES_MAX, "the log is never truncated");
        write_values(cluster, 16, || "x".repeat(1 << 20))?;
        writes += 16;
    }
    check_standby_stays_unfit(cluster, began)?;
    repair(cluster)?;
    sites::wait_healthy(cluster, &ALL)?;
    cluster.wait_equal_hashes(&ALL)?;
    let after = snapshots(cluster);
    ensure!(
        before.iter().zip(after).all(|(before, after)| after > *before),
        "snapshots: {before:?}, {after:?}"
    );
    Ok(())
}

fn write_values(cluster: &Cluster, count: usize, value: impl Fn() -> String) -> anyhow::Result<()> {
    let client = Client::with_timeout(cluster.member(ACTIVE[0]).address(), TIMEOUT)?;
    let write = |number| client.put(&format!("value-{number}"), &value()).map(drop);
    (0..count).try_for_each(write).context("a large write fails")
}

/// Lets the fault last for three election timeouts. The active site must have noticed it, and must keep its votes.
fn check_standby_stays_unfit(cluster: &Cluster, began: Instant) -> anyhow::Result<()> {
    // Reason to sleep: this is the length of the fault.
    thread::sleep(cluster.settings().three_election_timeouts().saturating_sub(began.elapsed()));
    let refusal =
        sites::promote(cluster, ACTIVE[0], WEST, &[]).err().context("an unfit standby is promoted")?;
    ensure!(refusal.to_string().contains("must be current"), "{refusal}");
    let list = sites::list(cluster.member(ACTIVE[0]).address())?;
    let standby = &list.site(WEST).context("the standby is not listed")?.members;
    ensure!(list.has_all_votes(EAST) && standby.iter().all(|member| !member.problem.is_empty()), "{list:?}");
    Ok(())
}
