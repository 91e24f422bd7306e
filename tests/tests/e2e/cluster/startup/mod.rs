//! A starting member never endangers its cluster, whatever is on its disk. These tests run with Kvorum only.

mod attributes;
mod auto_replace;
mod config_check;
mod copies;
mod defaults;
mod fencing;
mod first_start;
mod lost_data;
mod restarts;
mod rollback;
mod states;

use std::fs;
use std::path::Path;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::operator_actions::restore_with_history;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};

pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const ALL: [usize; 3] = [0, 1, 2];
pub(crate) const AUTO_REJOIN: [&str; 2] = ["--auto-rejoin", "--peer-network-trusted"];
pub(crate) const FORCE: &str = "--force-new-cluster";
const FENCED: &str = "this member is fenced";
pub(crate) const REPLACED: &str = "replaced by --force-new-cluster";
const ALREADY_BOOTSTRAPPED: &str = "has already been bootstrapped";

pub(crate) fn config() -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, 3))
}

/// Three members that have the value `first`.
pub(crate) fn start(config: &ClusterConfig) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(config)?;
    write(&cluster, &ALL, "first")?;
    Ok(cluster)
}

/// Sets the only key, when these members have a leader, and waits until each has the value.
pub(crate) fn write(cluster: &Cluster, members: &[usize], value: &str) -> anyhow::Result<()> {
    cluster.member(cluster.wait_leader_among(members)?).client()?.put("key", value)?;
    expect_value(cluster, members, value)
}

/// The first linearizable read that each of these members serves must have this value.
pub(crate) fn expect_value(cluster: &Cluster, members: &[usize], value: &str) -> anyhow::Result<()> {
    for member in members.iter().map(|number| cluster.member(*number)) {
        let client = member.client()?;
        let found = until(TIMEOUT, || client.get("key").ok())
            .with_context(|| format!("{} does not serve", member.name))?;
        ensure!(found.as_deref() == Some(value), "{} has {found:?} instead of {value}", member.name);
    }
    Ok(())
}

/// Kills these members, and deletes their data.
pub(crate) fn lose_volumes(cluster: &mut Cluster, members: &[usize]) -> anyhow::Result<()> {
    cluster.kill_members(members)?;
    members.iter().try_for_each(|number| cluster.member(*number).wipe())
}

/// Starts a member with flags that its later starts do not get. Does not wait.
pub(crate) fn spawn_once_with(cluster: &mut Cluster, number: usize, flags: &[&str]) -> anyhow::Result<()> {
    let usual = cluster.member(number).setup.flags.clone();
    cluster.member_mut(number).setup.flags.extend(flags.iter().map(ToString::to_string));
    cluster.spawn_member(number)?;
    cluster.member_mut(number).setup.flags = usual;
    Ok(())
}

/// Starts a member, and waits until it has crashed at a failpoint.
pub(crate) fn crash_at(cluster: &mut Cluster, number: usize, failpoint: &str) -> anyhow::Result<()> {
    let member = cluster.member_mut(number);
    member.setup.environment.push(("KVORUM_FAILPOINT".to_owned(), format!("{failpoint}:1")));
    member.spawn()?;
    member.setup.environment.pop();
    let status = member.wait_exit()?;
    ensure!(status.code().is_none(), "it exited with {status} before {failpoint}");
    Ok(())
}

/// Waits until the member's last process has logged a line with all of these texts.
pub(crate) fn expect_log(member: &Member, texts: &[&str]) -> anyhow::Result<()> {
    let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
    until(TIMEOUT, || member.log_since_start().lines().any(has_all).then_some(()))
        .with_context(|| format!("{} does not log {texts:?}", member.name))
}

fn expect_no_data(member: &Member) -> anyhow::Result<()> {
    let entry = fs::read_dir(member.data_dir()).into_iter().flatten().next();
    ensure!(entry.is_none(), "{} has created {entry:?}", member.name);
    Ok(())
}

/// The member must keep running for this reason, with an empty directory.
pub(crate) fn expect_waiting(member: &mut Member, reason: &str) -> anyhow::Result<()> {
    expect_log(member, &["this member has no data, and waits", reason])?;
    ensure!(member.is_running() && !member.is_healthy(), "{} does not wait", member.name);
    expect_no_data(member)
}

pub(crate) fn expect_exit(member: &mut Member, texts: &[&str]) -> anyhow::Result<()> {
    let (status, log) = (member.wait_exit()?, member.log_since_start());
    ensure!(status.code() == Some(1), "{} exited with {status}", member.name);
    ensure!(texts.iter().all(|text| log.contains(text)), "{} exited without {texts:?}", member.name);
    Ok(())
}

/// The member must exit with a recorded verdict, and its next start must name the cause.
pub(crate) fn expect_fenced(member: &mut Member, cause: &str) -> anyhow::Result<()> {
    member.wait_exit()?;
    ensure!(member.is_fenced(), "{} exited without recording a verdict", member.name);
    let report =
        ServerBinary::kvorum()?.run(&["verify", "--data-dir", &member.data_dir().to_string_lossy()])?;
    ensure!(
        String::from_utf8_lossy(&report.stdout).contains("is fenced"),
        "verify does not say so: {report:?}"
    );
    expect_fenced_start(member, cause)
}

fn expect_fenced_start(member: &mut Member, cause: &str) -> anyhow::Result<()> {
    member.spawn()?;
    expect_exit(member, &[FENCED, cause])
}

pub(crate) fn wait_raft_started(member: &Member) -> anyhow::Result<()> {
    until(TIMEOUT, || member.has_started_raft().then_some(()))
        .with_context(|| format!("{} does not start", member.name))
}

/// Starts a single member with the data that `snapshot restore` makes out of `source`, with its history and leases.
pub(crate) fn start_restored(source: &[&str]) -> anyhow::Result<Cluster> {
    let mut restored = Cluster::new_unstarted(&ClusterConfig { size: 1, ..config()? })?;
    restore_with_history(restored.member(0), source, "restored")?;
    restored.start_all()?;
    Ok(restored)
}

/// `snapshot restore --from-data-dir` must make a member with this value out of `dir`.
pub(crate) fn expect_restorable(dir: &Path, value: &str) -> anyhow::Result<()> {
    let restored = start_restored(&[&format!("--from-data-dir={}", dir.display())])?;
    expect_value(&restored, &[0], value)?;
    restored.mark_passed()
}
