//! A rolling upgrade from the last release, which `.ci/released` builds.

use std::process::Command;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl;
use ::tests::node::ServerKind;
use ::tests::operator_actions::save_snapshot;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, repository_root, revision_clock, until};
use anyhow::{Context, ensure};
use types::{LEVEL, PREVIOUS_LEVEL, SERVING_LEVEL_MIN};

use crate::torture::storage::load::BackgroundLoad;

/// Version 0.10.0.
pub(crate) const LAST_RELEASE: &str = "ad2cb37d";
const ROOT: &str = "--user=root:secret";
const TIMEOUT: Duration = Duration::from_mins(1);
/// Checked operations between two steps.
const OPERATIONS: u64 = 2_000;

pub(crate) fn build_release(commit: &str) -> anyhow::Result<ServerBinary> {
    let built = Command::new(repository_root().join(".ci/released")).arg(commit).output()?;
    ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    Ok(ServerBinary { path: String::from_utf8(built.stdout)?.trim().into(), flavor: ServerKind::Kvorum })
}

fn raise_level(cluster: &Cluster, members: &[usize], flags: &[&str]) -> anyhow::Result<String> {
    let endpoints: Vec<_> = members.iter().map(|number| cluster.member(*number).setup.client_url()).collect();
    kvorumctl(&[&["--endpoints", &endpoints.join(","), "raise-level"], flags].concat())
}

fn replace_program(cluster: &mut Cluster, number: usize, program: &ServerBinary) -> anyhow::Result<()> {
    cluster.member_mut(number).terminate()?;
    cluster.member_mut(number).set_program(program);
    cluster.restart(number)
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn whole_upgrade_is_killed_and_rolled_back() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    for (all, with_tls) in [(&[0, 1, 2][..], false), (&[0, 1, 2], true), (&[0], false)] {
        let flags = ["--bcrypt-cost=4", "--corrupt-check-time=1s"];
        let settings = ClusterConfig::new(&old, all.len()).on_disk().with_flags(&flags);
        let mut cluster = Cluster::start(&if with_tls { settings.with_tls() } else { settings })?;
        cluster.wait_level(PREVIOUS_LEVEL)?;
        let load = BackgroundLoad::start(&cluster, 1, false)?;
        for number in all.iter().copied() {
            load.wait_more_operations(OPERATIONS)?;
            replace_program(&mut cluster, number, &new)?;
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
        cluster.wait_level(PREVIOUS_LEVEL)?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn rolling_upgrade_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade(|settings| settings)
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn rolling_upgrade_with_tls_and_a_rollback_loses_nothing() -> anyhow::Result<()> {
    check_rolling_upgrade(ClusterConfig::with_tls)
}

fn check_rolling_upgrade(configure: fn(ClusterConfig) -> ClusterConfig) -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let backups = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", backups.path().join("archive").display());
    let settings = ClusterConfig::new(&old, 3).on_disk().with_flags(&[
        "--bcrypt-cost=4",
        "--corrupt-check-time=1s",
        &archive,
    ]);
    let mut cluster = Cluster::start(&configure(settings))?;
    // Restores what the members have archived, whichever versions they run. It must reach a write from before.
    let ensure_restorable = |cluster: &Cluster| {
        let output = cluster.etcdctl(&[1], &["--user=root:secret", "put", "marker", "x", "-w", "json"])?;
        let wanted = serde_json::from_str::<serde_json::Value>(&output)?["header"]["revision"].clone();
        let target = format!("--data-dir={}", backups.path().join(wanted.to_string()).display());
        let restore =
            || kvorumctl(&["snapshot", "restore", &archive, &format!("--to-revision={wanted}"), &target]);
        until(TIMEOUT, || restore().ok()).map_or_else(restore, Ok)
    };
    cluster.wait_level(PREVIOUS_LEVEL)?;
    let load = BackgroundLoad::start(&cluster, 1, true)?;
    for (number, program) in [(0, &new), (1, &new), (0, &old), (0, &new), (2, &new)] {
        load.wait_more_operations(OPERATIONS)?;
        let refusal =
            raise_level(&cluster, &[2, 1, 0], &[ROOT]).err().context("it rises beside an old member")?;
        ensure!(refusal.to_string().contains("an older version"), "{refusal}");
        ensure_restorable(&cluster)?;
        replace_program(&mut cluster, number, program)?;
    }
    load.wait_more_operations(OPERATIONS)?;
    ensure!(raise_level(&cluster, &[2], &[ROOT])?.contains(&format!("from {PREVIOUS_LEVEL} to {LEVEL}")));
    cluster.wait_level(LEVEL)?;
    load.wait_more_operations(OPERATIONS)?;
    ensure_restorable(&cluster)?;
    let doctor =
        kvorumctl(&["--endpoints", &cluster.member(0).setup.client_url(), "--user=root:secret", "doctor"]);
    let doctor = doctor.unwrap_or_else(|warnings| warnings.to_string());
    ensure!(doctor.contains(&format!("supports level {LEVEL}; the cluster is at level {LEVEL}")), "{doctor}");

    cluster.member_mut(2).terminate()?;
    ensure_refused_by(&mut cluster, 2, &old)?;
    cluster.member_mut(2).set_program(&new);
    cluster.restart(2)?;
    load.wait_more_operations(OPERATIONS)?;
    load.finish()?;
    cluster.mark_passed()
}

fn ensure_refused_by(cluster: &mut Cluster, number: usize, old: &ServerBinary) -> anyhow::Result<()> {
    cluster.member_mut(number).set_program(old);
    let started = cluster.restart(number);
    ensure!(started.is_err_and(|error| error.to_string().contains("written by a newer Kvorum")));
    Ok(())
}

/// Checks the saved key of each API, writes it again, and returns the revision and the v2 index of these writes.
fn write_both_apis(member: &Member, saved: Option<&str>) -> anyhow::Result<[u64; 2]> {
    let mut v2 = V2Client::new(&[member.address()], TIMEOUT);
    let node = v2.request_with_retry("PUT", "/key", &[("value", "saved")])?;
    assert_eq!(node.body["prevNode"]["value"].as_str(), saved);
    assert_eq!(member.client()?.get("key")?.as_deref(), saved);
    Ok([member.client()?.put("key", "saved")?.unsigned_abs(), node.modified_index()])
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn last_release_restores_a_jumped_snapshot_and_opens_a_restore_until_its_level_rises() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let mut cluster = Cluster::start(&ClusterConfig::new(&new, 1))?;
    write_both_apis(cluster.member(0), None)?;
    let file = save_snapshot(&cluster, 0)?.display().to_string();
    let restore = |cluster: &mut Cluster, program: &ServerBinary| {
        let member = cluster.member_mut(0);
        member.kill()?;
        member.wipe()?;
        member.set_program(program);
        let output = member.restore_command(&[&file, "--yes"]).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    let since = revision_clock::now();
    restore(&mut cluster, &new)?;
    cluster.restart(0)?;
    raise_level(&cluster, &[0], &[])?;
    cluster.wait_level(LEVEL)?;
    cluster.member_mut(0).terminate()?;
    ensure_refused_by(&mut cluster, 0, &old)?;
    cluster.member_mut(0).set_program(&new);
    cluster.restart(0)?;
    write_both_apis(cluster.member(0), Some("saved"))?;
    save_snapshot(&cluster, 0)?;
    let lost = write_both_apis(cluster.member(0), Some("saved"))?;
    let lost_term = cluster.member(0).client()?.status()?.raft_term;
    lost.into_iter().try_for_each(|number| revision_clock::ensure_jumped(number, since))?;

    for program in [&old, &new] {
        restore(&mut cluster, program)?;
        cluster.member_mut(0).set_program(&old);
        cluster.restart(0)?;
        let now = write_both_apis(cluster.member(0), Some("saved"))?;
        ensure!(now[0] > lost[0] && now[1] > lost[1], "{now:?} follows {lost:?}");
        ensure!(cluster.member(0).client()?.status()?.raft_term > lost_term, "the term has gone back");
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgraded_member_that_has_recovered_its_cluster_is_rolled_back() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let mut cluster = Cluster::start(&ClusterConfig::new(&old, 3))?;
    cluster.wait_level(PREVIOUS_LEVEL)?;
    (0..3).try_for_each(|number| replace_program(&mut cluster, number, &new))?;
    write_both_apis(cluster.member(0), None)?;
    cluster.kill_members(&[1, 2])?;
    cluster.member(0).wait_no_leader()?;
    let output = cluster.member(0).recover(&["--lost=m2,m3", "--yes"])?;
    ensure!(output.status.success(), "{output:?}");
    cluster.member_mut(0).wait_ready()?;
    replace_program(&mut cluster, 0, &old)?;
    write_both_apis(cluster.member(0), Some("saved"))?;
    cluster.mark_passed()
}

/// Its leader does not raise the level, and its backups have provisional ids.
#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn cluster_capped_at_level_2_is_upgraded_and_continues_its_archive() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let backups = tempfile::tempdir()?;
    let archive = backups.path().join("archive");
    let flag = format!("--archive-dir={}", archive.display());
    let mut cluster = Cluster::start(&ClusterConfig::new(&old, 3).with_flags(&["--max-level=2", &flag]))?;
    cluster.wait_level(2)?;
    let find_snapshot = || {
        let mut paths = archive.read_dir().ok()?.flatten().map(|entry| entry.path());
        paths.find(|path| path.extension().is_some_and(|end| end == "db"))
    };
    let provisional = until(TIMEOUT, find_snapshot).context("no snapshot is written")?.display().to_string();
    write_both_apis(cluster.member(0), None)?;
    let leader = cluster.wait_leader()?;
    for step in 1..=3 {
        replace_program(&mut cluster, (leader + step) % 3, &new)?;
        cluster.wait_level(SERVING_LEVEL_MIN)?;
    }
    let [revision, _] = write_both_apis(cluster.member(0), Some("saved"))?;
    let target = format!("--data-dir={}", backups.path().join("restored").display());
    let restore = || {
        kvorumctl(&[
            "snapshot",
            "restore",
            &provisional,
            &flag,
            &format!("--to-revision={revision}"),
            &target,
        ])
    };
    until(TIMEOUT, || restore().ok()).map_or_else(restore, Ok)?;
    cluster.mark_passed()
}
