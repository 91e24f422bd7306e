//! `kvorumctl alarm resolve` frees space and disarms NOSPACE.

use std::io::{BufRead as _, BufReader, Seek as _, Write as _};
use std::process::{Command, Output, Stdio};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_command;
use ::tests::{Cluster, ServerBinary, json, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::TIMEOUT;
use super::leftover_alarm::start_full_cluster;
use super::nospace::{QUOTA, current_revision, incompressible_value};

fn resolve_command(cluster: &Cluster) -> anyhow::Result<Command> {
    let (mut command, url) = (kvorumctl_command()?, cluster.member(0).setup.client_url());
    command.args(["--endpoints", &url, "--command-timeout=1m", "alarm", "resolve", "-w", "json"]);
    Ok(command)
}

fn run(cluster: &Cluster, flags: &[&str], answer: &str) -> anyhow::Result<Output> {
    let mut input = tempfile::tempfile()?;
    input.write_all(answer.as_bytes())?;
    input.rewind()?;
    Ok(resolve_command(cluster)?.args(flags).stdin(input).output()?)
}

pub(super) fn resolve(cluster: &Cluster, flags: &[&str], answer: &str) -> anyhow::Result<Value> {
    let output = run(cluster, flags, answer)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The command must fail with this text, and leave the alarm and the history.
pub(super) fn expect_refusal(
    cluster: &Cluster,
    flags: &[&str],
    answer: &str,
    text: &str,
) -> anyhow::Result<()> {
    let output = run(cluster, flags, answer)?;
    ensure!(
        output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(text),
        "{output:?}"
    );
    ensure!(alarms(cluster)?.contains("NOSPACE"), "the alarm is disarmed");
    ensure_history_is_kept(cluster)
}

fn ensure_history_is_kept(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.etcdctl(&[0], &["get", "a", "--rev=1"]).map(drop).context("the history is deleted")
}

fn alarms(cluster: &Cluster) -> anyhow::Result<String> {
    cluster.etcdctl(&[0], &["alarm", "list"])
}

fn activate(cluster: &Cluster, alarm: &str) -> anyhow::Result<()> {
    let request = json!({"action": "ACTIVATE", "memberID": "7", "alarm": alarm});
    json::call_v3(cluster.member(0).address(), "maintenance/alarm", &request).map(drop)
}

#[test]
fn history_is_deleted_only_with_consent_and_only_once_while_a_member_is_down() -> anyhow::Result<()> {
    let mut cluster = start_full_cluster(3)?;
    cluster.kill_members(&[2])?;
    let client = cluster.member(0).client()?;
    let value = until(TIMEOUT, || client.get("/load/1/key").ok()).context("no leader")?;
    let revision: i64 = current_revision(&cluster)?.parse()?;
    expect_refusal(&cluster, &[], "", &format!("up to the current revision {revision} must be deleted"))?;
    expect_refusal(&cluster, &[], "no\n", "not confirmed")?;

    let result = resolve(&cluster, &[], "yes\n")?;
    ensure!(result["disarmed"] == true && result["compactedRevision"] == revision, "{result}");
    ensure!(result["unchecked"].as_array().is_some_and(|names| names.len() == 1), "{result}");
    ensure!(value.is_some() && client.get("/load/1/key")? == value, "a current value is lost");
    let first = client.put("a", "1")?;
    client.put("a", "2")?;

    let again = resolve(&cluster, &["--yes"], "")?;
    ensure!(again["disarmed"] == false && again["compactedRevision"].is_null(), "{again}");
    cluster.etcdctl(&[0], &["get", "a", &format!("--rev={first}")])?;
    cluster.mark_passed()
}

#[test]
fn run_that_was_killed_after_its_compaction_is_completed_without_a_question() -> anyhow::Result<()> {
    let cluster = start_full_cluster(1)?;
    let mut child =
        resolve_command(&cluster)?.arg("--yes").stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stderr.take().context("piped")?).lines().map_while(Result::ok);
    let has_compacted = lines.any(|line| line.starts_with("compacting")) && lines.next().is_some();
    child.kill()?;
    child.wait()?;
    ensure!(has_compacted, "it has ended before its compaction");
    resolve(&cluster, &[], "")?;
    cluster.member(0).client()?.put("after", "v")?;
    cluster.mark_passed()
}

#[test]
fn temporary_key_of_an_interrupted_run_is_deleted() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let client = cluster.member(0).client()?;
    client.put("__kvorumctl/nospace", "")?;
    activate(&cluster, "NOSPACE")?;
    resolve(&cluster, &[], "")?;
    assert_eq!(client.get("__kvorumctl/nospace")?, None);
    cluster.mark_passed()
}

#[test]
fn corrupt_alarm_is_never_disarmed_and_keeps_the_history() -> anyhow::Result<()> {
    let cluster = start_full_cluster(1)?;
    activate(&cluster, "CORRUPT")?;
    expect_refusal(&cluster, &["--yes"], "", "CORRUPT")?;
    cluster.mark_passed()?;

    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    activate(&cluster, "CORRUPT")?;
    activate(&cluster, "NOSPACE")?;
    resolve(&cluster, &[], "")?;
    ensure!(alarms(&cluster)?.trim() == "memberID:7 alarm:CORRUPT", "{:?}", alarms(&cluster));
    cluster.mark_passed()
}

/// The data is in the names of the keys, which a deletion records once more.
#[test]
fn live_keys_that_fill_the_quota_are_reported_and_their_deletion_frees_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[QUOTA]))?;
    let client = cluster.member(0).client()?;
    client.put("a", "1")?;
    client.put("a", "2")?;
    let refusal =
        (0..100_000).find_map(|number| client.put(&format!("/{}", incompressible_value(number)), "").err());
    ensure!(refusal.is_some() && alarms(&cluster)?.contains("NOSPACE"), "{refusal:?}");
    expect_refusal(&cluster, &["--yes"], "", "the live keys alone fill the quota")?;

    cluster.etcdctl(&[0], &["--command-timeout=1m", "del", "--prefix", "/"])?;
    let deleted: i64 = current_revision(&cluster)?.parse()?;
    let result = resolve(&cluster, &["--yes"], "")?;
    ensure!(result["compactedRevision"].as_i64() > Some(deleted), "{result}");
    ensure!(alarms(&cluster)?.is_empty() && client.get_prefix("_")?.kvs.is_empty(), "something is left");
    client.put("after", "v")?;
    cluster.mark_passed()
}
