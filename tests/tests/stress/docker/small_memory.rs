//! The Compose cluster with 128 MiB for each member serves a job queue in v2 directories, beside the subnet leases of
//! Flannel. Few keys exist at any time, so no member may run out of memory. `COMPOSE_ROUNDS` sets the length.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::{env, fs, thread};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tests::http1::{self, LineStream};
use tests::metrics::metric_sum;
use tests::v2::{V2Client, V2Response};

use super::engine::{Engine, print_uncaptured, run_command};
use super::page::read_steps;
use super::{MEMBERS, TIMEOUT, start_compose_cluster_with};

const MEMORY_LIMIT_BYTES: u64 = 128 << 20;
const ROUNDS: usize = 20_000;
const JOBS_PER_ROUND: usize = 6;
/// One host renews its subnet after this many rounds.
const RENEWAL_INTERVAL: usize = 20;
const SUBNETS: &str = "/coreos.com/network/subnets";
const SUBNET_TTL: (&str, &str) = ("ttl", "86400");

#[test]
#[ignore = "make test-full PART=compose-memory: needs Docker"]
fn small_compose_cluster_serves_directory_deletes_without_restart_needs_root() -> anyhow::Result<()> {
    let rounds = env::var("COMPOSE_ROUNDS").map_or(Ok(ROUNDS), |text| text.parse())?;
    let limit = json!({"mem_limit": MEMORY_LIMIT_BYTES, "memswap_limit": MEMORY_LIMIT_BYTES});
    let services: Value = MEMBERS.iter().map(|(name, _)| (*name, limit.clone())).collect();
    let limits = tempfile::NamedTempFile::with_suffix(".yaml")?;
    fs::write(&limits, json!({"services": services}).to_string())?;
    let engine =
        start_compose_cluster_with(&["--file", "compose.yaml", "--file", &limits.path().to_string_lossy()])?;
    for member in 0..MEMBERS.len() {
        let limit = metric_sum(address(member), "kvorum_memory_limit_bytes", "")? as u64;
        ensure!(limit == MEMORY_LIMIT_BYTES, "member {member} has a limit of {limit} bytes");
    }

    let served = run_rounds(rounds).and_then(|()| check_readme_commands());
    // A restart explains a failed request, so it is reported first.
    check_no_restart(&engine).with_context(|| format!("the clients ended with {served:?}"))?;
    served.with_context(|| engine.run_compose(&["logs", "--no-color", "--tail=20"]).unwrap_or_default())?;
    for (member, (name, _)) in MEMBERS.iter().enumerate() {
        let resident = metric_sum(address(member), "process_resident_memory_bytes", "")? as u64 >> 20;
        print_uncaptured(&format!("docker: {name} has {resident} MiB resident after {rounds} rounds"));
    }
    Ok(())
}

/// Spreads the clients over the members.
fn address(client: usize) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, MEMBERS[client % MEMBERS.len()].1).into()
}

fn clients(count: usize) -> Vec<V2Client> {
    (0..count).map(|client| V2Client::new(&[address(client)], TIMEOUT)).collect()
}

fn send(
    client: &mut V2Client,
    method: &str,
    path: &str,
    form: &[(&str, &str)],
) -> anyhow::Result<V2Response> {
    let response = client.request(method, path, form)?;
    ensure!(response.status < 300, "{method} {path}: {}", response.body);
    Ok(response)
}

/// Each host waits for the next renewal of a subnet. Neither the jobs nor the refreshes may end that wait.
fn run_rounds(rounds: usize) -> anyhow::Result<()> {
    let (mut workers, mut hosts) = (clients(JOBS_PER_ROUND), clients(MEMBERS.len()));
    let mut index = 0;
    for (host, client) in hosts.iter_mut().enumerate() {
        index = renew_subnet(client, host)?;
    }
    for first in (0..rounds).step_by(RENEWAL_INTERVAL) {
        let waits =
            (0..hosts.len()).map(|host| start_wait(host, index + 1)).collect::<Result<Vec<_>, _>>()?;
        for round in first..rounds.min(first + RENEWAL_INTERVAL) {
            run_jobs(&mut workers, round).with_context(|| format!("round {round}"))?;
            let host = round % hosts.len();
            send(
                &mut hosts[host],
                "PUT",
                &subnet(host),
                &[("refresh", "true"), ("prevExist", "true"), SUBNET_TTL],
            )?;
        }
        let host = first % hosts.len();
        index = renew_subnet(&mut hosts[host], host)?;
        for mut wait in waits {
            let event: Value =
                serde_json::from_str(&wait.receive()?.context("a wait has ended without an event")?)?;
            ensure!(event["node"]["modifiedIndex"] == index, "the wait for index {index} got {event}");
        }
    }
    for client in &mut hosts {
        ensure!(client.request("GET", "/jobs?quorum=true", &[])?.status == 404, "jobs are left");
        ensure!(send(client, "GET", SUBNETS, &[])?.nodes().len() == MEMBERS.len(), "a subnet is lost");
    }
    Ok(())
}

/// The owner keeps `/jobs` from being empty, so that its deletion covers those of all earlier jobs.
fn run_jobs(workers: &mut [V2Client], round: usize) -> anyhow::Result<()> {
    let owner = round % workers.len();
    send(&mut workers[owner], "PUT", "/jobs/owner", &[("value", "scheduler")])?;
    thread::scope(|scope| {
        let mut jobs = Vec::new();
        for (job, worker) in workers.iter_mut().enumerate() {
            jobs.push(scope.spawn(move || {
                send(worker, "PUT", &format!("/jobs/{round}-{job}/state"), &[("value", "running")])?;
                send(worker, "DELETE", &format!("/jobs/{round}-{job}?recursive=true"), &[]).map(drop)
            }));
        }
        jobs.into_iter().try_for_each(|job| job.join().expect("a job does not panic"))
    })?;
    send(&mut workers[owner], "DELETE", "/jobs?recursive=true", &[]).map(drop)
}

fn subnet(host: usize) -> String {
    format!("{SUBNETS}/10.1.{host}.0-24")
}

/// Returns the index of the event.
fn renew_subnet(client: &mut V2Client, host: usize) -> anyhow::Result<u64> {
    let value = json!({"PublicIP": format!("192.0.2.{host}"), "BackendType": "vxlan"}).to_string();
    Ok(send(client, "PUT", &subnet(host), &[("value", &value), SUBNET_TTL])?.modified_index())
}

fn start_wait(host: usize, index: u64) -> anyhow::Result<LineStream> {
    let target = format!("/v2/keys{SUBNETS}?wait=true&recursive=true&waitIndex={index}");
    let mut wait =
        LineStream::open(address(host), &http1::encode_request("GET", &target, &[], None), TIMEOUT)?;
    wait.read_head()?;
    Ok(wait)
}

fn check_readme_commands() -> anyhow::Result<()> {
    let expected = [r#""action":"set""#, r#""value":"Hello world""#, r#""revision":"#, r#""value":"cmVk""#];
    let mut steps = read_steps("../README.md")?;
    steps.retain(|step| step.command.starts_with("curl "));
    ensure!(steps.len() == expected.len(), "the README has other curl commands: {steps:?}");
    for (step, text) in steps.iter().zip(expected) {
        let printed = run_command(Command::new("sh").args(["-c", &step.command]))?;
        ensure!(printed.contains(text), "{} prints {printed}", step.command);
    }
    Ok(())
}

fn check_no_restart(engine: &Engine) -> anyhow::Result<()> {
    let format = "{{.State.Status}}, {{.RestartCount}} restarts, out of memory: {{.State.OOMKilled}}";
    for (name, _) in MEMBERS {
        let state = engine.run_docker(&["inspect", "--format", format, &engine.container_id(name)?])?;
        ensure!(state.trim() == "running, 0 restarts, out of memory: false", "{name} is {state}");
    }
    Ok(())
}
