//! Runs every command of the page "Compose on three machines", with a Docker engine for each machine.
//!
//! This file has the page's procedures that several tests follow.

mod clients;
mod life_cycle;
mod network;
mod one_machine;
mod operator;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tests::until;

use self::clients::probe_without_password;
use self::network::{Network, WORKSTATION};
use self::operator::{Operator, expect_refusal};
use super::TIMEOUT;

const PAGE: &str = "operations/compose-machines.md";
const PREPARE: &str = "Prepare the files";
const START: &str = "Start the cluster";
const OPEN: &str = "Open the client port";
const MONITOR: &str = "Monitor the cluster";
const MOVE: &str = "Move from the cluster on one machine";

const MACHINES: [u8; 3] = [1, 2, 3];

fn copy_folder(network: &Network, machines: &[u8]) -> anyhow::Result<()> {
    machines
        .iter()
        .try_for_each(|machine| network.copy((WORKSTATION, "kvorum-setup/kvorum"), (*machine, "kvorum")))
}

/// Steps 1 to 3 of the start. A machine's host is `prefix` and its number.
fn install(operator: &mut Operator, prefix: &str) -> anyhow::Result<()> {
    copy_folder(operator.network, &MACHINES)?;
    for machine in MACHINES {
        let identity = |number: u8| format!("node{number} KVORUM_ADVERTISE_HOST={prefix}{number}");
        operator.run_replacing(&[machine], START, &[1, 2, 3], &[(&identity(1), &identity(machine))])?;
        let exposed = operator.network.shell(
            machine,
            "find . -name ca-key.pem -o -name 'client*.pem' -o -name '*-key.pem' -perm /077",
        )?;
        ensure!(exposed.is_empty(), "machine {machine} has {exposed}");
    }
    Ok(())
}

/// Steps 4 and 5 of the start, after which no client port may be open.
fn start_members(operator: &mut Operator, machines: &[u8]) -> anyhow::Result<()> {
    operator.run(machines, START, &[4])?;
    operator.run(machines, START, &[5])?;
    ensure!(probe_without_password(operator.network)? == 0, "a client port is open");
    Ok(())
}

fn turn_on_users(operator: &mut Operator) -> anyhow::Result<()> {
    let (open, refusal) = ("KVORUM_BIND_ADDRESS=0.0.0.0 ./restart-member", "v3 and v2 need no password");
    expect_refusal(operator.network, 1, open, refusal)?;
    let printed = operator.network.shell(1, &format!("docker compose rm --stop --force member; ! {open}"))?;
    ensure!(printed.contains(refusal), "{printed}");
    operator.run(&[1], "Turn on users", &[1])
}

fn open_client_ports(operator: &mut Operator, machines: &[u8]) -> anyhow::Result<()> {
    operator.run(machines, OPEN, &[1])?;
    operator.run(&machines[..1], OPEN, &[2])?;
    ensure!(probe_without_password(operator.network)? > 0, "the client without a password reaches no member");
    Ok(())
}

/// Starts or updates the monitoring on machine 1. Prometheus must have the alerts, and exactly these healthy targets.
fn monitor(operator: &mut Operator, hosts: [&str; 3]) -> anyhow::Result<()> {
    operator.run(&[1], MONITOR, &[1])?;
    let get = |path: &str| operator.network.shell(1, &format!("curl -fsS 127.0.0.1:9090/api/v1/{path}"));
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
    let reach = "docker compose exec grafana kvorum health --endpoint http://prometheus:9090";
    expect_refusal(operator.network, 1, reach, "404 page not found")
}

fn member_logs(network: &Network) -> String {
    let logs = [1, 2, 3, 4].map(|machine| network.shell(machine, "docker compose logs --tail 15 member"));
    logs.map(Result::unwrap_or_default).join("\n")
}
