//! Runs every command of the page "Compose on three machines" and of its reference, with a Docker engine for each machine.
//!
//! This file has the page's procedures that several tests follow.

mod adoption;
mod clients;
mod life_cycle;
mod lockout;
mod network;
mod one_machine;
mod operator;
mod secure_cluster;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tests::{repository_root, until};

use self::network::{Network, WORKSTATION};
use self::operator::{Operator, expect_refusal};
use super::TIMEOUT;
use super::page::read_steps;

const PAGE: &str = "operations/compose-machines.md";
const START: &str = "Start the cluster";
const CHANGE: &str = "Change a setting";
const REPLACE: &str = "Replace a dead machine";
const RESTORE: &str = "Restore";

const MACHINES: [u8; 3] = [1, 2, 3];

#[test]
fn page_for_three_machines_stays_short() -> anyhow::Result<()> {
    let words =
        std::fs::read_to_string(repository_root().join("docs").join(PAGE))?.split_whitespace().count();
    ensure!(words <= 1000, "the page has {words} words");
    let steps = read_steps(PAGE)?;
    for (heading, commands_max) in [(START, 8), (REPLACE, 10), (RESTORE, 10)] {
        let section = steps.iter().filter(|step| step.heading == heading);
        let commands: usize = section.map(|step| step.command.split("&&").count()).sum();
        ensure!((1..=commands_max).contains(&commands), "{heading:?} has {commands} commands");
    }
    Ok(())
}

fn copy_image(operator: &mut Operator, machines: &[u8], image: &str) -> anyhow::Result<()> {
    for machine in machines {
        let changes = [("kvorum", image), ("1 docker", &format!("{machine} docker"))];
        operator.run_replacing(&[WORKSTATION], "Copy the image", &[1], &changes)?;
    }
    Ok(())
}

/// Runs only `cluster init`, and gives the client without a password a certificate from the new CA.
fn write_folders(operator: &mut Operator) -> anyhow::Result<()> {
    operator.run_matching(WORKSTATION, START, "cluster init")?;
    let script = "mkdir probe; cp prod/admin/ca*.pem probe; prod/admin/kvorumctl tls init --dir=probe --hosts=localhost";
    operator.network.shell(WORKSTATION, script).map(drop)
}

/// Edits the description with these arguments of sed.
fn edit_description(network: &Network, arguments: &str) -> anyhow::Result<()> {
    network.shell(WORKSTATION, &format!("sed -i {arguments} prod/cluster.yaml")).map(drop)
}

/// The variables with which the machine's member runs.
fn member_variables(network: &Network, machine: u8) -> anyhow::Result<String> {
    network.shell(
        machine,
        "docker inspect --format '{{range .Config.Env}}{{println .}}{{end}}' kvorum-machine-member-1",
    )
}

/// Starts or updates the monitoring of node1. Prometheus must have the alerts, and exactly these healthy targets.
fn monitor(operator: &mut Operator, machine: u8, hosts: [&str; 3]) -> anyhow::Result<()> {
    let changes = [("1 node1", &*format!("{machine} node1"))];
    operator.run_replacing(&[WORKSTATION], "Monitor the cluster", &[1], &changes)?;
    let get =
        |path: &str| operator.network.shell(machine, &format!("curl -fsS 127.0.0.1:9090/api/v1/{path}"));
    let are_up = || {
        let reply: Value = serde_json::from_str(&get("targets").ok()?).ok()?;
        let targets = reply["data"]["activeTargets"].as_array()?;
        let is_up = |host: &&str| {
            targets.iter().any(|target| {
                target["labels"]["instance"] == format!("{host}:2382") && target["health"] == "up"
            })
        };
        (targets.len() == hosts.len() && hosts.iter().all(is_up)).then_some(())
    };
    until(TIMEOUT, are_up).with_context(|| format!("the targets are {:?}", get("targets")))?;
    ensure!(get("rules")?.contains("etcdNoLeader"), "Prometheus has no alerts");
    // Prometheus has no /health, so its 404 shows that Grafana's container reaches the data source.
    let reach = "docker exec kvorum-machine-grafana-1 kvorum health --endpoint http://prometheus:9090";
    expect_refusal(operator.network, machine, reach, "404 page not found")
}

fn member_logs(network: &Network) -> String {
    let logs = (1..WORKSTATION).map(|machine| {
        network.shell(
            machine,
            "docker logs kvorum-machine-member-1 2>&1 | grep -v 'rejected connection' | tail -n 15",
        )
    });
    logs.flatten().collect::<Vec<_>>().join("\n")
}
