//! A NOSPACE alarm stays after its cause is gone. The log then says so, and `alarm resolve` deletes no history.

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, json, until};
use anyhow::{Context as _, ensure};
use serde_json::json;

use super::TIMEOUT;
use super::nospace::{QUOTA, current_revision, fill_quota};
use super::resolve::{expect_refusal, resolve};

const LEFTOVER: &str = "the NOSPACE alarm still rejects writes";

pub(super) fn start_full_cluster(size: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(&[QUOTA]))?;
    raise_alarm(&cluster)?;
    Ok(cluster)
}

/// While a member is reclaiming space, it refuses writes without an alarm.
fn raise_alarm(cluster: &Cluster) -> anyhow::Result<()> {
    let is_raised = || cluster.etcdctl(&[0], &["alarm", "list"]).is_ok_and(|list| list.contains("NOSPACE"));
    until(TIMEOUT, || fill_quota(cluster, 0).ok().filter(|()| is_raised())).context("no alarm is raised")
}

fn restart_with(cluster: &mut Cluster, number: usize, flags: &[&str]) -> anyhow::Result<()> {
    let member = cluster.member_mut(number);
    member.terminate()?;
    member.setup.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    // It is not healthy during the alarm.
    cluster.spawn_member(number)
}

fn reports(cluster: &Cluster, number: usize) -> usize {
    cluster.member(number).log().matches(LEFTOVER).count()
}

/// The members are not healthy during the alarm.
fn wait_all_serve(cluster: &Cluster, size: usize) -> anyhow::Result<()> {
    let serves = |number| cluster.member(number).client().and_then(|client| client.get("a")).is_ok();
    until(TIMEOUT, || (0..size).all(serves).then_some(())).context("a member does not serve")
}

/// The alarm has stayed, and nothing but disarming it is missing.
fn disarm_and_write(cluster: &Cluster) -> anyhow::Result<()> {
    let result = resolve(cluster, &["--yes"], "")?;
    ensure!(result["disarmed"] == true && result["compactedRevision"].is_null(), "{result}");
    cluster.member(0).client()?.put("after", "v").map(drop)
}

#[test]
fn history_stays_until_and_after_all_members_have_a_larger_quota() -> anyhow::Result<()> {
    let mut cluster = start_full_cluster(3)?;
    restart_with(&mut cluster, 0, &["--quota-backend-bytes=1GiB"])?;
    wait_all_serve(&cluster, 3)?;
    expect_refusal(&cluster, &["--yes"], "", "the quota is still too small")?;
    ensure!(reports(&cluster, 1) + reports(&cluster, 2) == 0, "a full member calls its alarm left over");
    restart_with(&mut cluster, 1, &["--quota-backend-bytes=1GiB"])?;
    restart_with(&mut cluster, 2, &["--quota-backend-bytes=-1"])?;
    wait_all_serve(&cluster, 3)?;
    // Any of them may have been the first to raise it.
    let most =
        until(TIMEOUT, || (0..3).map(|number| reports(&cluster, number)).max().filter(|most| *most > 0));
    ensure!(most == Some(1), "the logs report it {most:?} times");
    disarm_and_write(&cluster)?;
    cluster.member(0).client()?.compact(2).context("the history was deleted")?;
    cluster.mark_passed()
}

#[test]
fn each_alarm_whose_space_was_freed_is_reported_without_a_restart() -> anyhow::Result<()> {
    let cluster = start_full_cluster(1)?;
    for count in 1..=2 {
        if count > 1 {
            raise_alarm(&cluster)?;
        }
        cluster.etcdctl(&[0], &["compact", &current_revision(&cluster)?])?;
        until(TIMEOUT, || (reports(&cluster, 0) == count).then_some(())).context("the log is silent")?;
        disarm_and_write(&cluster)?;
    }
    cluster.mark_passed()
}

#[test]
fn auto_disarm_ends_the_alarm_of_a_member_whose_quota_was_turned_off() -> anyhow::Result<()> {
    let mut cluster = start_full_cluster(1)?;
    restart_with(&mut cluster, 0, &["--quota-backend-bytes=-1", "--auto-disarm"])?;
    until(TIMEOUT, || cluster.member(0).client().ok()?.put("after", "v").ok()).context("the alarm stays")?;
    cluster.mark_passed()
}

/// A restored backup has such alarms.
#[test]
fn alarm_of_a_former_member_is_reported_and_not_ended() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&["--auto-disarm"]);
    let cluster = Cluster::start(&config)?;
    let alarm = json!({"action": "ACTIVATE", "memberID": "7", "alarm": "NOSPACE"});
    json::call_v3(cluster.member(0).address(), "maintenance/alarm", &alarm)?;
    cluster.member(0).wait_log_text(&[LEFTOVER])?;
    disarm_and_write(&cluster)?;
    cluster.mark_passed()
}

#[test]
fn alarm_is_left_over_after_a_small_raise_of_the_quota() -> anyhow::Result<()> {
    let mut cluster = start_full_cluster(1)?;
    // A start can change the size, so it is measured after one.
    restart_with(&mut cluster, 0, &["--quota-backend-bytes=1GiB"])?;
    wait_all_serve(&cluster, 1)?;
    let status = json::call_v3(cluster.member(0).address(), "maintenance/status", &json!({}))?;
    let size: u64 = status["dbSize"].as_str().context("no size")?.parse()?;
    cluster.member(0).wait_log_text(&[LEFTOVER])?;
    let exceeded = |cluster: &Cluster| cluster.member(0).log().matches("the database has exceeded").count();
    let before = exceeded(&cluster);
    restart_with(&mut cluster, 0, &[&format!("--quota-backend-bytes={}", size * 100 / 94)])?;
    wait_all_serve(&cluster, 1)?;
    until(TIMEOUT, || (reports(&cluster, 0) == 2).then_some(())).context("the log is silent")?;
    ensure!(exceeded(&cluster) == before, "the log calls the database full");
    cluster.etcdctl(&[0], &["alarm", "disarm"])?;
    cluster.member(0).client()?.put("after", "v")?;
    cluster.mark_passed()
}
