//! What systemd and Compose do with the members' processes when the operator calls them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use ::tests::cluster::Member;
use ::tests::{Cluster, until};
use anyhow::{Context as _, bail, ensure};

use super::TIMEOUT;

/// Serves a request of the [`super::shell::Shell`] on the machine of member `machine`.
pub(super) fn serve(cluster: &mut Cluster, machine: usize, request: &[&str]) -> anyhow::Result<()> {
    match request {
        ["systemctl", words @ .., "kvorum"] => systemctl(cluster, machine, words),
        ["docker", auto_rejoin, "compose", words @ ..] => compose(cluster, auto_rejoin, words),
        _ => bail!("there is no stand-in for {request:?}"),
    }
}

/// The member's `/etc/kvorum/kvorum.conf`.
pub(super) fn config_path(member: &Member) -> PathBuf {
    member.dir().join("kvorum.conf")
}

/// Waits until the member serves.
pub(super) fn wait_serving(member: &mut Member) -> anyhow::Result<()> {
    until(TIMEOUT, || (!member.is_running() || member.is_healthy()).then_some(()))
        .with_context(|| format!("{} does not serve", member.name))?;
    ensure!(member.is_running(), "{} has exited", member.name);
    Ok(())
}

/// Stops the member cleanly, unless it has exited already.
pub(super) fn stop(member: &mut Member) -> anyhow::Result<()> {
    if member.is_running() {
        member.send_sigterm()?;
    }
    if member.pid().is_some() {
        until(TIMEOUT, || (!member.is_running()).then_some(()));
        member.wait_exit()?;
    }
    Ok(())
}

fn spawn_unless_running(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    if cluster.member_mut(number).is_running() {
        return Ok(());
    }
    stop(cluster.member_mut(number))?;
    cluster.spawn_member(number)
}

fn systemctl(cluster: &mut Cluster, machine: usize, words: &[&str]) -> anyhow::Result<()> {
    match words {
        ["stop"] => stop(cluster.member_mut(machine)),
        ["start", "--no-block"] => {
            read_config(cluster.member_mut(machine))?;
            spawn_unless_running(cluster, machine)
        }
        ["start"] => {
            systemctl(cluster, machine, &["start", "--no-block"])?;
            wait_serving(cluster.member_mut(machine))
        }
        ["restart"] => {
            systemctl(cluster, machine, &["stop"])?;
            systemctl(cluster, machine, &["start"])
        }
        _ => bail!("there is no stand-in for systemctl {words:?}"),
    }
}

/// As in systemd, the last line for a variable counts. The harness passes some settings as flags, which would override it.
fn read_config(member: &mut Member) -> anyhow::Result<()> {
    let text = fs::read_to_string(config_path(member))?;
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let variables: BTreeMap<&str, &str> =
        pairs.map(|(name, value)| (name, value.trim_matches('"'))).collect();
    let setup = &mut member.setup;
    setup.environment.clear();
    for (name, value) in variables {
        match name {
            "ETCD_NAME" => ensure!(value == setup.name, "{} is named {value}", setup.name),
            "ETCD_INITIAL_ADVERTISE_PEER_URLS" => ensure!(value == setup.peer_url(), "a wrong URL: {value}"),
            "ETCD_INITIAL_CLUSTER" => value.clone_into(&mut setup.initial_cluster),
            "ETCD_INITIAL_CLUSTER_STATE" => setup.state = if value == "new" { "new" } else { "existing" },
            _ => setup.environment.push((name.to_owned(), value.to_owned())),
        }
    }
    Ok(())
}

fn compose(cluster: &mut Cluster, auto_rejoin: &str, words: &[&str]) -> anyhow::Result<()> {
    let number =
        |service: &str| -> anyhow::Result<usize> { Ok(service.trim_start_matches("infra").parse()?) };
    match words {
        ["up", "-d"] | ["up", "-d", "--build"] => (0..cluster.len()).try_for_each(|number| {
            let (member, environment) = (cluster.member_mut(number), compose_environment(auto_rejoin));
            if member.setup.environment != environment {
                stop(member)?;
                member.setup.environment = environment;
            }
            spawn_unless_running(cluster, number)
        }),
        ["start", service] => spawn_unless_running(cluster, number(service)?),
        ["kill", service] => cluster.member_mut(number(service)?).kill(),
        ["stop", service] => stop(cluster.member_mut(number(service)?)),
        ["--profile", "monitoring", "down", "-v"] => {
            (0..cluster.len()).try_for_each(|number| stop(cluster.member_mut(number)))
        }
        _ => bail!("there is no stand-in for docker compose {words:?}"),
    }
}

/// What compose.yaml derives from `KVORUM_AUTO_REJOIN`.
fn compose_environment(auto_rejoin: &str) -> Vec<(String, String)> {
    if auto_rejoin == "unset" {
        return vec![("ETCD_AUTO_REPLACE".to_owned(), "true".to_owned())];
    }
    let names = ["ETCD_AUTO_REPLACE", "ETCD_AUTO_REJOIN", "ETCD_PEER_NETWORK_TRUSTED"];
    names.map(|name| (name.to_owned(), auto_rejoin.to_owned())).into()
}
