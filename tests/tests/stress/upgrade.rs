//! A rolling upgrade from each release, which `.ci/released` builds.

use std::fs;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::cluster::sites::{self, AUTO_REJOIN, EAST, WEST};
use ::tests::etcdctl::kvorumctl;
use ::tests::node::ServerKind;
use ::tests::{Cluster, ServerBinary, repository_root, until};
use anyhow::{Context, ensure};
use types::LEVEL;

use crate::torture::storage::load::BackgroundLoad;

/// Version 0.9.0.
pub(crate) const LAST_RELEASE: &str = "4c5d0c03";
const TIMEOUT: Duration = Duration::from_mins(1);
/// Checked operations between two steps.
const OPERATIONS: u64 = 2_000;

pub(crate) fn build_release(commit: &str) -> anyhow::Result<ServerBinary> {
    let built = Command::new(repository_root().join(".ci/released")).arg(commit).output()?;
    ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    Ok(ServerBinary { path: String::from_utf8(built.stdout)?.trim().into(), flavor: ServerKind::Kvorum })
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_1_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("1ba3b85", "kvorum 1\n")
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_2_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("ac9e4cb", "kvorum 2\n")
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_3_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("d0a6047", "kvorum 3\n")
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn rolling_upgrade_from_0_4_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("40c203f", "kvorum 6\n")
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_5_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("334a548", "kvorum 7\n")
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_6_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("8cb1922", "kvorum 7\n")
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_7_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("f295f13", "kvorum 7\n")
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn rolling_upgrade_from_0_8_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade("7c3bd95", "kvorum 7\n")
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn rolling_upgrade_from_0_9_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade(LAST_RELEASE, "kvorum 7\n")
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn whole_upgrade_at_a_held_level_is_killed_and_rolled_back() -> anyhow::Result<()> {
    const HOLD: &str = "--max-level=6";
    let (old, new) = (build_release("40c203f")?, ServerBinary::kvorum()?);
    for all in [&[0, 1, 2][..], &[0]] {
        let flags = ["--bcrypt-cost=4", "--corrupt-check-time=1s"];
        let mut cluster = Cluster::start(&ClusterConfig::new(&old, all.len()).on_disk().with_flags(&flags))?;
        let load = BackgroundLoad::start(&cluster, 1, false)?;
        for number in all.iter().copied() {
            load.wait_more_operations(OPERATIONS)?;
            let member = cluster.member_mut(number);
            member.terminate()?;
            member.set_program(&new);
            member.setup.flags.push(HOLD.to_owned());
            cluster.restart(number)?;
        }
        load.wait_more_operations(OPERATIONS)?;
        cluster.kill_members(all)?;
        cluster.start_members(all)?;
        for number in all.iter().copied() {
            load.wait_more_operations(OPERATIONS)?;
            let member = cluster.member_mut(number);
            member.kill()?;
            member.set_program(&old);
            member.setup.flags.retain(|flag| flag != HOLD);
            cluster.restart(number)?;
        }
        load.wait_more_operations(OPERATIONS)?;
        load.finish()?;
        cluster.mark_passed()?;
    }
    Ok(())
}

fn check_rolling_upgrade(commit: &str, old_format: &str) -> anyhow::Result<()> {
    let (old, new) = (build_release(commit)?, ServerBinary::kvorum()?);
    let backups = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", backups.path().join("archive").display());
    let settings = ClusterConfig::new(&old, 3).on_disk().with_flags(&[
        "--bcrypt-cost=4",
        "--corrupt-check-time=1s",
        &archive,
    ]);
    let mut cluster = Cluster::start(&settings)?;
    let format = |cluster: &Cluster, number| {
        fs::read_to_string(cluster.member(number).data_dir().join("member/format"))
    };
    let wait_for_format = |cluster: &Cluster, wanted: &str| {
        let has_it = |number| format(cluster, number).is_ok_and(|format| format == wanted);
        until(TIMEOUT, || (0..3).all(has_it).then_some(())).context("the level is not raised")
    };
    // Restores what the members have archived, whichever versions they run. It must reach a write from before.
    let ensure_restorable = |cluster: &Cluster| {
        let output = cluster.etcdctl(&[1], &["--user=root:secret", "put", "marker", "x", "-w", "json"])?;
        let wanted = serde_json::from_str::<serde_json::Value>(&output)?["header"]["revision"].clone();
        let target = format!("--data-dir={}", backups.path().join(wanted.to_string()).display());
        let restore =
            || kvorumctl(&["snapshot", "restore", &archive, &format!("--to-revision={wanted}"), &target]);
        until(TIMEOUT, || restore().ok()).map_or_else(restore, Ok)
    };
    wait_for_format(&cluster, old_format)?;
    // The old version can answer from an old state after its start, so nobody reads at single members.
    let load = BackgroundLoad::start(&cluster, 1, false)?;
    for (number, program) in [(0, &new), (1, &new), (0, &old), (0, &new), (2, &new)] {
        load.wait_more_operations(OPERATIONS)?;
        ensure!(format(&cluster, 1)? == old_format, "the level was raised while an old member ran");
        ensure_restorable(&cluster)?;
        cluster.member_mut(number).terminate()?;
        cluster.member_mut(number).set_program(program);
        cluster.restart(number)?;
    }
    let new_format = format!("kvorum {LEVEL}\n");
    wait_for_format(&cluster, &new_format)?;
    load.wait_more_operations(OPERATIONS)?;
    ensure_restorable(&cluster)?;
    let doctor =
        kvorumctl(&["--endpoints", &cluster.member(0).setup.client_url(), "--user=root:secret", "doctor"]);
    let doctor = doctor.unwrap_or_else(|warnings| warnings.to_string());
    ensure!(doctor.contains(&format!("supports level {LEVEL}; the cluster is at level {LEVEL}")), "{doctor}");

    // From now on the old version refuses the data, unless it has the same level.
    cluster.member_mut(2).terminate()?;
    cluster.member_mut(2).set_program(&old);
    if old_format != new_format {
        let started = cluster.restart(2);
        ensure!(started.is_err_and(|error| error.to_string().contains("written by a newer Kvorum")));
        cluster.member_mut(2).set_program(&new);
    }
    cluster.restart(2)?;
    load.wait_more_operations(OPERATIONS)?;
    if old_format == new_format {
        for number in [1, 0] {
            cluster.member_mut(number).terminate()?;
            cluster.member_mut(number).set_program(&old);
            cluster.restart(number)?;
            load.wait_more_operations(OPERATIONS)?;
        }
    }
    load.finish()?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=old-upgrades: builds a release"]
fn cluster_of_0_3_is_upgraded_gains_a_standby_and_switches_over_without_a_stop() -> anyhow::Result<()> {
    let (old, new) = (build_release("d0a6047")?, ServerBinary::kvorum()?);
    let flags = ["--bcrypt-cost=4", "--corrupt-check-time=1s"];
    let settings = ClusterConfig::new(&old, 3).on_disk().with_flags(&flags).with_flags(&AUTO_REJOIN);
    let mut cluster = Cluster::start(&settings)?;
    let (east, west) = ([0, 1, 2], [3, 4, 5]);
    for number in west {
        sites::add_process(&mut cluster, Some(WEST))?;
        cluster.member_mut(number).set_program(&new);
    }
    sites::list_everybody(&mut cluster);
    // The clients know both sites from the beginning.
    let load = BackgroundLoad::start(&cluster, 1, false)?;

    // This one is started too early, and must not join as a member without a site.
    cluster.spawn_member(west[0])?;
    cluster.member(west[0]).wait_log_text(&["this member has no data, and waits"])?;
    for number in east {
        load.wait_more_operations(OPERATIONS)?;
        let members = cluster.etcdctl(&[number], &["--user=root:secret", "member", "list"])?;
        ensure!(members.lines().count() == 3, "a member has joined beside an old one:\n{members}");
        let member = cluster.member_mut(number);
        member.terminate()?;
        member.set_program(&new);
        sites::set_site(&mut member.setup, Some(EAST));
        cluster.restart(number)?;
    }
    west[1..].iter().try_for_each(|number| cluster.spawn_member(*number))?;
    sites::wait_healthy(&cluster, &west)?;
    sites::wait_active(&cluster, &[east, west].concat(), EAST)?;
    load.wait_more_operations(OPERATIONS)?;

    sites::promote(&cluster, east[0], WEST, &["--user=root:secret"])?;
    sites::wait_active(&cluster, &[east, west].concat(), WEST)?;
    load.wait_more_operations(OPERATIONS)?;
    cluster.kill_members(&east)?;
    load.wait_more_operations(OPERATIONS)?;
    load.finish()?;
    cluster.mark_passed()
}
