//! Runs every command of the page "Compose on three machines", with a Docker engine and an sshd for each machine.
//!
//! This file has the page's procedures that several tests follow.

mod apply;
mod clients;
mod interruption;
mod life_cycle;
mod membership;
mod network;
mod one_machine;
mod operator;
mod secure_cluster;
mod upgrade;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tests::{repository_root, until};

use self::network::{Network, WORKSTATION};
use self::operator::{Operator, expect_refusal};
use super::TIMEOUT;
use super::page::read_steps;

const PAGE: &str = "operations/compose-machines.md";
const REFERENCE: &str = "reference/cluster-folders.md";
const START: &str = "Start the cluster";
const ADD_USER: &str = "Add a user";
const CHANGE: &str = "Change the cluster";
const UPGRADE: &str = "Upgrade and roll back";
const RESTORE: &str = "Restore";

const MACHINES: [u8; 3] = [1, 2, 3];
const CONTAINER: &str = "kvorum-machine-member-1";

#[test]
fn guide_for_three_machines_and_its_reference_stay_short() -> anyhow::Result<()> {
    let mut words = 0;
    for page in [PAGE, REFERENCE] {
        words +=
            std::fs::read_to_string(repository_root().join("docs").join(page))?.split_whitespace().count();
    }
    ensure!(words <= 1800, "the two pages have {words} words");
    let steps = read_steps(PAGE)?;
    for (heading, commands_max) in [(START, 3), (CHANGE, 1), (UPGRADE, 1), (RESTORE, 1)] {
        let section = steps.iter().filter(|step| step.heading == heading);
        let commands: usize = section.map(|step| step.command.split("&&").count()).sum();
        ensure!((1..=commands_max).contains(&commands), "{heading:?} has {commands} commands");
    }
    Ok(())
}

/// Starts the page's cluster, and adds the user of the application.
fn start_cluster(network: &Network) -> anyhow::Result<()> {
    let mut operator = Operator::new(network, PAGE)?;
    operator.run(&[WORKSTATION], START, &[1])?;
    operator.run(&[WORKSTATION], ADD_USER, &[1]).map(drop)
}

/// Runs only `cluster init`, and gives the client without a password a certificate from the new CA.
fn write_folders(operator: &mut Operator) -> anyhow::Result<()> {
    operator.run_matching(WORKSTATION, START, "cluster init")?;
    let script = "mkdir probe; cp prod/admin/ca*.pem probe; prod/admin/kvorumctl tls init --dir=probe --hosts=localhost";
    operator.network.shell(WORKSTATION, script).map(drop)
}

/// What Docker knows about the machine's member, in the form of this template.
fn inspect_member(network: &Network, machine: u8, template: &str) -> anyhow::Result<String> {
    network.shell(machine, &format!("docker inspect --format '{template}' {CONTAINER}"))
}

/// The variables with which the machine's member runs.
fn member_variables(network: &Network, machine: u8) -> anyhow::Result<String> {
    inspect_member(network, machine, "{{range .Config.Env}}{{println .}}{{end}}")
}

fn ensure_variable(network: &Network, machines: &[u8], variable: &str) -> anyhow::Result<()> {
    for machine in machines {
        let variables = member_variables(network, *machine)?;
        ensure!(variables.lines().any(|line| line == variable), "machine {machine} has {variables}");
    }
    Ok(())
}

/// The members on these machines must run the build that has this name on the workstation.
fn ensure_image(network: &Network, machines: &[u8], image: &str) -> anyhow::Result<()> {
    let id = network.shell(WORKSTATION, &format!("docker image inspect --format '{{{{.Id}}}}' {image}"))?;
    for machine in machines {
        ensure!(
            inspect_member(network, *machine, "{{.Image}}")? == id,
            "machine {machine} does not run {image}"
        );
    }
    Ok(())
}

/// The machine's Prometheus must have the alerts, and exactly the members on these hosts as healthy targets.
fn check_monitoring(network: &Network, machine: u8, hosts: &[impl AsRef<str>]) -> anyhow::Result<()> {
    let get = |path: &str| network.shell(machine, &format!("curl -fsS 127.0.0.1:9090/api/v1/{path}"));
    let are_up = || {
        let reply: Value = serde_json::from_str(&get("targets").ok()?).ok()?;
        let targets = reply["data"]["activeTargets"].as_array()?;
        let is_up = |host: &str| {
            targets.iter().any(|target| {
                target["labels"]["instance"] == format!("{host}:2382") && target["health"] == "up"
            })
        };
        (targets.len() == hosts.len() && hosts.iter().all(|host| is_up(host.as_ref()))).then_some(())
    };
    until(TIMEOUT, are_up).with_context(|| format!("the targets are {:?}", get("targets")))?;
    ensure!(get("rules")?.contains("etcdNoLeader"), "Prometheus has no alerts");
    // Prometheus has no /health, so its 404 shows that Grafana's container reaches the data source.
    let reach = "docker exec kvorum-machine-grafana-1 kvorum health --endpoint http://prometheus:9090";
    expect_refusal(network, machine, reach, "404 page not found")
}

fn member_logs(network: &Network) -> String {
    let script = format!("docker logs {CONTAINER} 2>&1 | grep -v 'rejected connection' | tail -n 15");
    let logs = network.running_machines().filter_map(|machine| {
        Some(format!("the log of machine {machine}:\n{}", network.shell(machine, &script).ok()?))
    });
    logs.collect::<Vec<_>>().join("\n")
}
