//! A rolling upgrade from the last release, which `.ci/released` builds.

use std::fs;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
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

fn read_format(cluster: &Cluster, number: usize) -> std::io::Result<String> {
    fs::read_to_string(cluster.member(number).data_dir().join("member/format"))
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn whole_upgrade_at_a_held_level_is_killed_and_rolled_back() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    for all in [&[0, 1, 2][..], &[0]] {
        let flags = ["--bcrypt-cost=4", "--corrupt-check-time=1s", "--max-level=6"];
        let mut cluster = Cluster::start(&ClusterConfig::new(&old, all.len()).on_disk().with_flags(&flags))?;
        let load = BackgroundLoad::start(&cluster, 1, false)?;
        for number in all.iter().copied() {
            load.wait_more_operations(OPERATIONS)?;
            let member = cluster.member_mut(number);
            member.terminate()?;
            member.set_program(&new);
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
            cluster.restart(number)?;
        }
        load.wait_more_operations(OPERATIONS)?;
        load.finish()?;
        for number in all {
            let format = read_format(&cluster, *number)?;
            ensure!(format == "kvorum 6\n", "the level was not held: {format}");
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn rolling_upgrade_from_0_9_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    let old_format = "kvorum 7\n";
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let backups = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", backups.path().join("archive").display());
    let settings = ClusterConfig::new(&old, 3).on_disk().with_flags(&[
        "--bcrypt-cost=4",
        "--corrupt-check-time=1s",
        &archive,
    ]);
    let mut cluster = Cluster::start(&settings)?;
    let wait_for_format = |cluster: &Cluster, wanted: &str| {
        let has_it = |number| read_format(cluster, number).is_ok_and(|format| format == wanted);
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
        ensure!(read_format(&cluster, 1)? == old_format, "the level was raised while an old member ran");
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
