//! The members after a swap from real etcd. `etcd-datadir` has a table of further histories, for all versions.

use std::collections::BTreeSet;
use std::fs;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::{Cluster, EtcdRelease, ServerBinary, free_port, http1, operator_actions, until};
use anyhow::{Context, ensure};

use super::conversion::{NEWEST, ensure_data_intact, start_etcd, switch_to_kvorum};
use super::{TIMEOUT, replace_bytes};
use crate::support::{file_checksums, prepare_single_member, try_start_member};

/// With this, etcd refuses a change only after it has entered the log.
const NOT_STRICT: &str = "--strict-reconfig-check=false";

/// The id and the peer URLs of each member, and whether it is a learner.
type Members = BTreeSet<(u64, Vec<String>, bool)>;

fn list_members(cluster: &Cluster) -> anyhow::Result<Members> {
    let members = cluster.member(0).client()?.members()?;
    Ok(members.into_iter().map(|member| (member.id, member.peer_ur_ls, member.is_learner)).collect())
}

fn unused_url() -> anyhow::Result<String> {
    Ok(format!("http://127.0.0.1:{}", free_port()?))
}

/// Returns its id.
fn add_learner(cluster: &Cluster, url: &str) -> anyhow::Result<String> {
    let output = cluster.etcdctl(&[0], &["member", "add", "new", "--learner", "--peer-urls", url])?;
    Ok(output.split_whitespace().nth(1).context("no id")?.to_owned())
}

fn ensure_refused(result: anyhow::Result<String>, reason: &str) -> anyhow::Result<()> {
    let error = result.err().with_context(|| format!("accepted instead of {reason:?}"))?;
    ensure!(error.to_string().contains(reason), "{error}");
    Ok(())
}

/// Leaves the only voter with two learners, of which etcd lists one as a voter. Returns the members as Raft has them.
fn change_members(cluster: &Cluster) -> anyhow::Result<Members> {
    let (taken, second) = (cluster.member(0).setup.peer_url(), unused_url()?);
    let update = |id, url| cluster.etcdctl(&[0], &["member", "update", id, "--peer-urls", url]);
    let removed = add_learner(cluster, &second)?;
    cluster.etcdctl(&[0], &["member", "remove", &removed])?;
    ensure_refused(cluster.etcdctl(&[0], &["member", "remove", &removed]), "member not found")?;
    ensure_refused(add_learner(cluster, &taken), "Peer URLs already exists")?;
    let first = add_learner(cluster, &unused_url()?)?;
    ensure_refused(add_learner(cluster, &unused_url()?), "too many learner")?;
    ensure_refused(update(&first, &taken), "Peer URLs already exists")?;
    update(&first, &second)?;
    add_learner(cluster, &unused_url()?)?;
    let voter = cluster.member(0).client()?.member_id()?;
    Ok(list_members(cluster)?.into_iter().map(|(id, urls, _)| (id, urls, id != voter)).collect())
}

/// Stops etcd with these changes only in its log, as after a crash.
fn without_database_commit<T>(
    cluster: &mut Cluster,
    change: impl FnOnce(&Cluster) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    cluster.member_mut(0).terminate()?;
    let path = cluster.member(0).data_dir().join("member/snap/db");
    let database = fs::read(&path)?;
    cluster.restart(0)?;
    let result = change(cluster)?;
    cluster.member_mut(0).kill()?;
    fs::write(path, database)?;
    Ok(result)
}

/// Stops etcd 3.5, and changes the cluster version in its database. Later versions have the same buckets.
fn stop_with_cluster_version(cluster: &mut Cluster, version: &str) -> anyhow::Result<()> {
    let request = http1::encode_request("GET", "/version", &[], None);
    until(TIMEOUT, || {
        let reply = http1::send_on_new_connection(cluster.member(0).address(), &request, TIMEOUT).ok()?;
        String::from_utf8_lossy(&reply.body).contains("3.5.0").then_some(())
    })
    .context("no cluster version")?;
    cluster.member_mut(0).terminate()?;
    let path = cluster.member(0).data_dir().join("member/snap/db");
    replace_bytes(&path, "clusterVersion3.5.0", &format!("clusterVersion{version}"))
}

/// Starts Kvorum in the place of the first `voters` members, which must be stopped.
fn swap_and_check(mut cluster: Cluster, voters: usize, expected: &Members) -> anyhow::Result<()> {
    for number in 0..voters {
        cluster.member_mut(number).set_program(&ServerBinary::kvorum()?);
        cluster.spawn_member(number)?;
    }
    cluster.member_mut(0).wait_ready()?;
    cluster.member(0).client()?.put("later", "write")?;
    let found = list_members(&cluster)?;
    ensure!(found == *expected, "{found:x?} instead of {expected:x?}");
    cluster.mark_passed()
}

fn ensure_swap_refused(cluster: &mut Cluster, reason: &str) -> anyhow::Result<()> {
    cluster.member_mut(0).set_program(&ServerBinary::kvorum()?);
    let files = file_checksums(&cluster.member(0).data_dir())?;
    let output = try_start_member(cluster, &[])?.unwrap_or_default();
    ensure!(output.contains(reason) && !output.contains("damaged"), "{output}");
    ensure!(file_checksums(&cluster.member(0).data_dir())? == files, "files have changed");
    Ok(())
}

/// Restores the first member's directory into a new cluster, which is not started.
fn restore_from_data_dir(source: &Cluster) -> anyhow::Result<Cluster> {
    let target = prepare_single_member()?;
    let [from, to] = [source, &target].map(|cluster| cluster.member(0).data_dir().display().to_string());
    kvorumctl(
        &[&["snapshot", "restore", "--from-data-dir", &from, "--data-dir", &to], &KEEP_HISTORY[..]].concat(),
    )?;
    Ok(target)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn swap_keeps_rafts_roles_from_before_and_after_the_snapshot() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        for snapshots in ["--snapshot-count=2", "--snapshot-count=1000"] {
            let mut cluster = start_etcd(release, 1, &[NOT_STRICT, snapshots])?;
            let expected = change_members(&cluster)?;
            for _ in 0..5 {
                cluster.member(0).client()?.put("filler", "")?;
            }
            cluster.member_mut(0).terminate()?;
            swap_and_check(cluster, 1, &expected).with_context(|| format!("{release:?} {snapshots}"))?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn changes_only_in_the_log_get_the_checks_of_3_4() -> anyhow::Result<()> {
    let mut cluster = start_etcd(EtcdRelease::V3_4, 1, &[NOT_STRICT])?;
    let expected = without_database_commit(&mut cluster, change_members)?;
    swap_and_check(cluster, 1, &expected)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn uncertain_change_stops_the_swap_until_etcd_has_run_but_not_a_restore() -> anyhow::Result<()> {
    let mut cluster = start_etcd(NEWEST, 1, &[NOT_STRICT])?;
    let expected = without_database_commit(&mut cluster, change_members)?;
    ensure_swap_refused(&mut cluster, "do not show whether etcd accepted a change of member")?;

    let mut restored = restore_from_data_dir(&cluster)?;
    restored.restart(0)?;
    ensure_data_intact(&restored, 0)?;
    ensure!(list_members(&restored)?.len() == 1);
    restored.mark_passed()?;

    cluster.member_mut(0).set_program(&ServerBinary::etcd_release(NEWEST)?);
    cluster.restart(0)?;
    cluster.member(0).client()?.put("any", "key")?;
    cluster.member_mut(0).terminate()?;
    swap_and_check(cluster, 1, &expected)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn members_come_from_the_database_since_3_6() -> anyhow::Result<()> {
    for version in ["3.6.0", "3.7.0"] {
        let mut cluster = start_etcd(NEWEST, 1, &[NOT_STRICT])?;
        let first = add_learner(&cluster, &unused_url()?)?;
        ensure_refused(add_learner(&cluster, &unused_url()?), "too many learner")?;
        cluster.etcdctl(&[0], &["member", "remove", &first])?;
        add_learner(&cluster, &unused_url()?)?;
        let expected = list_members(&cluster)?;
        stop_with_cluster_version(&mut cluster, version)?;
        swap_and_check(cluster, 1, &expected)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn directory_of_a_later_version_is_neither_swapped_nor_restored() -> anyhow::Result<()> {
    let reason = "this is etcd 3.8: move the data with a snapshot";
    let mut cluster = start_etcd(NEWEST, 1, &[])?;
    stop_with_cluster_version(&mut cluster, "3.8.0")?;
    ensure_swap_refused(&mut cluster, reason)?;
    ensure_refused(restore_from_data_dir(&cluster).map(|_| String::new()), reason)?;
    cluster.mark_passed()
}

/// 3.5.16 leaves it a learner in its database.
#[test]
#[ignore = "make test-interop: needs etcd"]
fn promoted_learner_stays_a_voter() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let mut cluster = start_etcd(release, 1, &[NOT_STRICT])?;
        let learner = operator_actions::register_member(&mut cluster, &[0], &["--learner"])?;
        cluster.spawn_member(learner)?;
        let (id, ..) = list_members(&cluster)?.into_iter().find(|member| member.2).context("no learner")?;
        operator_actions::etcdctl_with_retry(&cluster, &[0], &["member", "promote", &format!("{id:x}")])?;
        cluster.wait_ready()?;
        let expected = list_members(&cluster)?;
        switch_to_kvorum(&mut cluster, &[0, 1])?;
        swap_and_check(cluster, 2, &expected)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn members_that_etcds_force_new_cluster_removed_stay_removed() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let mut cluster = start_etcd(release, 3, &[])?;
        (0..3).try_for_each(|number| cluster.member_mut(number).kill())?;
        cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
        cluster.restart(0)?;
        let expected = list_members(&cluster)?;
        ensure!(expected.len() == 1, "{expected:x?}");
        cluster.member_mut(0).kill()?;
        cluster.member_mut(0).setup.flags.pop();
        swap_and_check(cluster, 1, &expected)?;
    }
    Ok(())
}

/// The database keeps the ConfState of the backup, and after a restore by 3.4 also its member list.
#[test]
#[ignore = "make test-interop: needs etcd"]
fn members_of_a_restored_backup_do_not_return() -> anyhow::Result<()> {
    let source = start_etcd(NEWEST, 3, &[])?;
    let snapshot = source.dir().join("snapshot.db").display().to_string();
    source.etcdctl(&[0], &["snapshot", "save", &snapshot])?;
    for version in ["3.5.0", "3.6.0"] {
        let mut cluster =
            Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::etcd_release(NEWEST)?, 1))?;
        let member = cluster.member(0);
        let output = std::process::Command::new(EtcdRelease::V3_4.program("etcdctl")?)
            .args(["snapshot", "restore", &snapshot, "--name", &member.setup.name, "--data-dir"])
            .arg(member.data_dir())
            .args(["--initial-cluster", &member.setup.initial_cluster])
            .args(["--initial-advertise-peer-urls", &member.setup.peer_url()])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        cluster.restart(0)?;
        cluster.member(0).client()?.put("any", "key")?;
        let expected = list_members(&cluster)?;
        stop_with_cluster_version(&mut cluster, version)?;
        swap_and_check(cluster, 1, &expected)?;
    }
    source.mark_passed()
}
