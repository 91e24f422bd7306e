//! A member says what state it is in, and what to do, through every tool.

use std::fs;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl;
use ::tests::http1::{Reply, encode_request, send_on_new_connection};
use ::tests::metrics::wait_metric;
use ::tests::operator_actions::{add_member, register_member};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use super::{
    ALL, ALREADY_BOOTSTRAPPED, TIMEOUT, config, expect_fenced, expect_log, expect_value, lose_volumes, start,
    write,
};
use crate::recovery::{recover, rejoin};

fn get(member: &Member, path: &str) -> anyhow::Result<Reply> {
    Ok(send_on_new_connection(member.address(), &encode_request("GET", path, &[], None), TIMEOUT)?)
}

fn expect_condition(member: &Member, state: &str, reason: &str, next_step: &str) -> anyhow::Result<()> {
    let has_all = |text: &str| [state, reason, next_step].iter().all(|part| text.contains(part));
    expect_log(member, &[state, reason, next_step])?;
    let labels = format!(r#"state="{state}",next_step="{next_step}""#);
    wait_metric(member.address(), "kvorum_member_state", &labels, 1.0..)
        .context("the metric lacks the state")?;
    for path in ["/health", "/ui/"] {
        let reply = get(member, path)?;
        ensure!(reply.status == 503 && has_all(&reply.body_text()), "{path}: {}", reply.body_text());
    }
    assert_eq!(get(member, "/livez")?.status, 200);
    for command in [&["status"][..], &["doctor"], &["status", "--user=root:secret"]] {
        let printed = kvorumctl(&[command, &["--endpoints", &member.setup.client_url()]].concat());
        ensure!(printed.as_ref().is_err_and(|error| has_all(&error.to_string())), "{command:?}: {printed:?}");
    }
    Ok(())
}

/// `status` with all endpoints must fail with this text, although the first one lists only itself.
fn expect_status(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let endpoints = ALL.map(|number| cluster.member(number).setup.client_url()).join(",");
    let printed = kvorumctl(&["status", "--command-timeout=30s", "--endpoints", &endpoints]);
    ensure!(printed.as_ref().is_err_and(|error| error.to_string().contains(text)), "{printed:?}");
    Ok(())
}

#[test]
fn member_without_peers_says_that_it_waits_with_and_without_data() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    cluster.spawn_member(0)?;
    expect_condition(cluster.member(0), "waiting", "cannot be asked", "start-members")?;
    cluster.start_members(&[1, 2])?;
    write(&cluster, &ALL, "first")?;
    cluster.kill_members(&ALL)?;
    cluster.spawn_member(0)?;
    expect_condition(cluster.member(0), "waiting", "no quorum", "start-members")?;
    cluster.mark_passed()
}

#[test]
fn fenced_member_says_so_and_sends_clients_on() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.kill_members(&[1, 2])?;
    recover(cluster.member(0), &["--lost=m2,m3"])?;
    cluster.spawn_member(1)?;
    expect_condition(cluster.member(1), "fenced", "a recovery has replaced", "rejoin")?;
    assert_eq!(get(cluster.member(1), "/v2/keys/")?.status, 503);
    cluster.etcdctl(&[1, 0], &["put", "key", "second"])?;
    expect_status(&cluster, "fenced")?;
    rejoin(cluster.member(1))?;
    expect_condition(cluster.member(1), "waiting", "recovered without this member", "add-member")?;
    cluster.mark_passed()
}

#[test]
fn added_member_with_the_state_new_is_told_to_change_that() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    let added = register_member(&mut cluster, &[0], &[])?;
    super::spawn_once_with(&mut cluster, added, &["--initial-cluster-state=new"])?;
    expect_condition(cluster.member(added), "waiting", "lists this member", "set-state-existing")?;
    cluster.mark_passed()
}

#[test]
fn emptied_first_member_is_fenced_by_a_late_contact_unless_that_is_overruled() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    (0..2).try_for_each(|_| add_member(&mut cluster, &[0]).map(drop))?;
    write(&cluster, &ALL, "first")?;
    (1..3).try_for_each(|number| cluster.member_mut(number).terminate().map(drop))?;
    lose_volumes(&mut cluster, &[0])?;
    cluster.restart(0)?;
    write(&cluster, &[0], "alone")?;
    cluster.start_members(&[1, 2])?;
    expect_fenced(cluster.member_mut(0), ALREADY_BOOTSTRAPPED)?;

    let dir = cluster.member(0).data_dir().join("member");
    fs::rename(dir.join("fenced"), dir.join("overruled"))?;
    cluster.restart(0)?;
    ALL.into_iter().try_for_each(|number| expect_log(cluster.member(number), &["split brain"]))?;
    expect_status(&cluster, "choose-history")?;
    expect_value(&cluster, &[0], "alone")?;
    expect_value(&cluster, &[1, 2], "first")?;
    cluster.mark_passed()
}

#[test]
fn killed_restore_prevents_an_empty_bootstrap() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    write(&cluster, &[0], "first")?;
    let snapshot = ::tests::operator_actions::save_snapshot(&cluster, 0)?;
    super::lose_volumes(&mut cluster, &[0])?;
    let leftover = cluster.member(0).data_dir().join("restore.tmp");
    fs::create_dir_all(leftover.join("member"))?;
    cluster.spawn_member(0)?;
    expect_condition(cluster.member(0), "waiting", "restore.tmp", "restore")?;
    let restore = || ::tests::operator_actions::restore_snapshot(&cluster, 0, &snapshot, "tests");
    let refusal = format!("{:?}", restore());
    assert!(refusal.contains("stop the member"), "{refusal}");
    fs::remove_dir_all(leftover)?;
    expect_condition(cluster.member(0), "waiting", "was removed from its data directory", "restore")?;
    restore()?;
    expect_value(&cluster, &[0], "first")?;
    cluster.mark_passed()
}

#[test]
fn member_rejoins_its_serving_cluster_after_an_abandoned_restore() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config()?.with_flags(&["--auto-replace"]))?;
    write(&cluster, &ALL, "first")?;
    cluster.kill_members(&[1, 2])?;
    lose_volumes(&mut cluster, &[0])?;
    let leftover = cluster.member(0).data_dir().join("restore.tmp");
    fs::create_dir_all(leftover.join("member"))?;
    cluster.spawn_member(0)?;
    expect_log(cluster.member(0), &["restore.tmp"])?;
    fs::remove_dir_all(leftover)?;
    expect_log(cluster.member(0), &["was removed from its data directory"])?;
    cluster.start_members(&[1, 2])?;
    expect_value(&cluster, &ALL, "first")?;
    cluster.mark_passed()
}

#[test]
fn rejected_learner_does_not_hide_that_voters_are_down() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config()?.with_flags(&["--strict-reconfig-check=false"]))?;
    // That port is open, and has no TLS.
    let url = format!("https://{}", cluster.member(0).address());
    cluster.etcdctl(&[0], &["member", "add", "m4", "--learner", "--peer-urls", &url])?;
    cluster.kill_members(&[1, 2])?;
    let health = until(TIMEOUT, || {
        Some(get(cluster.member(0), "/health").ok()?.body_text())
            .filter(|text| text.contains("no quorum") && text.contains("TLS"))
    });
    ensure!(health.as_ref().is_some_and(|text| text.contains("start-members")), "{health:?}");
    let report =
        format!("{:?}", kvorumctl(&["doctor", "--endpoints", &cluster.member(0).setup.client_url()]));
    ensure!(report.contains("start the missing members") && report.contains("TLS rejects"), "{report}");
    cluster.mark_passed()
}
