//! The Compose cluster takes writes while infra2 is stopped, is shut down, and loses the volume of infra0. Only infra1 has
//! those writes then, and Compose starts infra0 first. Clients use v2 and v3 with curl, as in the README.
//!
//! The loss of two members is repaired with the commands of the recovery page.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tests::revision_clock::{self, ensure_jumped};
use tests::until;

use super::engine::{Engine, run_command};
use super::page::{Step, read_steps};
use super::{MEMBERS, TIMEOUT, all_member_ports, etcdctl, start_compose_cluster, wait_healthy};

const ROUNDS: usize = 10;

#[test]
#[ignore = "make test-full PART=compose: needs Docker"]
fn compose_cluster_replaces_a_lost_volume_and_keeps_every_write_needs_root() -> anyhow::Result<()> {
    let engine = start_compose_cluster()?;
    let mut ids = BTreeSet::from([infra0_id()?]);
    for round in 1..=ROUNDS {
        let mut run = || {
            write_and_lose_volume(&engine, round)?;
            engine.run_compose(&["up", "-d"])?;
            check_writes(&all_member_ports(), round)?;
            ensure!(ids.insert(infra0_id()?), "infra0 has an id that it had before");
            check_health(&engine)
        };
        run().with_context(|| format!("round {round}:\n{}", logs(&engine)))?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=compose: needs Docker"]
fn compose_cluster_without_rejoin_is_repaired_by_member_replace_needs_root() -> anyhow::Result<()> {
    let engine = start_compose_cluster()?;
    let old_id = infra0_id()?;
    write_and_lose_volume(&engine, 1)?;
    let variables = tempfile::NamedTempFile::new()?;
    std::fs::write(&variables, "KVORUM_AUTO_REJOIN=false\n")?;
    let up = || engine.run_compose(&["--env-file", &variables.path().to_string_lossy(), "up", "-d"]);
    up()?;
    check_writes(&all_member_ports()[1..], 1).with_context(|| logs(&engine))?;
    until(TIMEOUT, || logs(&engine).contains("has already been bootstrapped").then_some(()))
        .with_context(|| logs(&engine))?;
    ensure!(infra0_id()? == old_id, "infra0 was replaced without a command");

    engine.run_compose(&["stop", "infra0"])?;
    engine.run_docker(&[
        "exec",
        &engine.container_id("infra1")?,
        "kvorumctl",
        "member",
        "replace",
        "infra0",
    ])?;
    up()?;
    check_writes(&all_member_ports(), 1).with_context(|| logs(&engine))?;
    ensure!(infra0_id()? != old_id, "infra0 has its old id");
    check_health(&engine)
}

#[test]
#[ignore = "make test-full PART=compose: needs Docker"]
fn compose_cluster_is_recovered_repeatedly_and_takes_an_old_member_back_needs_root() -> anyhow::Result<()> {
    let engine = start_compose_cluster()?;
    for (round, returns) in (1..).zip([false, false, true]) {
        let run = || {
            write(round)?;
            check_writes(&all_member_ports(), round)?;
            let since = revision_clock::now();
            lose_majority_and_recover(&engine, returns)?;
            check_writes(&all_member_ports(), round)?;
            let header = range(MEMBERS[0].1, "any")?["header"].take();
            let revision: u64 = header["revision"].as_str().context("a revision")?.parse()?;
            ensure_jumped(revision, since)?;
            check_health(&engine)
        };
        run().with_context(|| format!("round {round}:\n{}", logs(&engine)))?;
    }
    Ok(())
}

/// infra1 loses its volume. infra0 does too, or returns with it after the recovery.
fn lose_majority_and_recover(engine: &Engine, returns: bool) -> anyhow::Result<()> {
    let wait_log = |service: &str, text: &str| {
        let has_text =
            || engine.run_compose(&["logs", "--no-color", service]).ok()?.contains(text).then_some(());
        until(TIMEOUT, has_text).with_context(|| format!("{service} does not log {text:?}"))
    };
    engine.run_compose(&["rm", "--stop", "--force", "infra0", "infra1"])?;
    let emptied = if returns { &["infra1"][..] } else { &["infra0", "infra1"] };
    for service in emptied {
        engine.run_docker(&["volume", "rm", &format!("{}_{service}", engine.compose_project())])?;
    }
    engine.run_compose(&[&["up", "-d", "--no-deps"], emptied].concat())?;
    wait_log("infra1", "has data, but no leader")?;
    run_page_command(engine, "--lost")?;
    if returns {
        engine.run_compose(&["up", "-d"])?;
        wait_log("infra0", "this member is fenced")?;
        ensure!(range(MEMBERS[0].1, "any").is_err(), "infra0 serves the old history");
        run_page_command(engine, "--rejoin")?;
    }
    run_page_command(engine, "member list")
}

/// Runs the command of the recovery page's section for Compose that contains `text`. It must print what the page shows.
fn run_page_command(engine: &Engine, text: &str) -> anyhow::Result<()> {
    let is_it =
        |step: &Step| step.heading == "A lost volume in the Compose cluster" && step.command.contains(text);
    let step = read_steps("operations/failures.md")?.into_iter().find(is_it).context("no such command")?;
    // The test has no terminal.
    let step = step.replace("docker compose exec", "exec -T");
    let words: Vec<&str> = step.command.split_whitespace().collect();
    let mut last = String::new();
    let is_accepted = until(TIMEOUT, || {
        let result = engine.run_compose(&words);
        let has_succeeded = result.is_ok();
        last = result.unwrap_or_else(|error| error.to_string());
        let is_accepted = has_succeeded && step.accepts(has_succeeded, &last);
        (is_accepted || !step.is_repeated).then_some(is_accepted)
    });
    eprintln!("{}\n{last}", step.command);
    ensure!(is_accepted == Some(true), "`{}` prints\n{last}", step.command);
    Ok(())
}

fn write_and_lose_volume(engine: &Engine, round: usize) -> anyhow::Result<()> {
    engine.run_compose(&["stop", "infra2"])?;
    write(round)?;
    engine.run_compose(&["down"])?;
    engine.run_docker(&["volume", "rm", &format!("{}_infra0", engine.compose_project())]).map(drop)
}

fn write(round: usize) -> anyhow::Result<()> {
    let (port, key) = (MEMBERS[0].1, format!("round-{round}"));
    let put = json!({"key": BASE64_STANDARD.encode(&key), "value": BASE64_STANDARD.encode("v3")});
    wait_serving(port)?;
    curl(port, "/v3/kv/put", &["-d", &put.to_string()])?;
    curl(port, &format!("/v2/keys/{key}"), &["-X", "PUT", "-d", "value=v2"]).map(drop)
}

/// As soon as a member serves, it must have the writes of all rounds.
fn check_writes(ports: &[u16], rounds: usize) -> anyhow::Result<()> {
    for port in ports.iter().copied().rev() {
        wait_serving(port)?;
        for key in (1..=rounds).map(|round| format!("round-{round}")) {
            let v3 = range(port, &key)?;
            ensure!(v3["kvs"][0]["value"] == BASE64_STANDARD.encode("v3"), "{key} at port {port}: {v3}");
            let v2 = curl(port, &format!("/v2/keys/{key}"), &[])?;
            ensure!(v2["node"]["value"] == "v2", "{key} at port {port}: {v2}");
        }
    }
    Ok(())
}

fn check_health(engine: &Engine) -> anyhow::Result<()> {
    MEMBERS.iter().try_for_each(|(name, _)| wait_healthy(engine, name))?;
    let members = etcdctl(&all_member_ports(), &["member", "list"])?;
    ensure!(
        members.lines().count() == 3 && members.matches(", false").count() == 3,
        "not three voters: {members}"
    );
    let alarms = etcdctl(&all_member_ports(), &["alarm", "list"])?;
    ensure!(alarms.trim().is_empty(), "{alarms}");
    Ok(())
}

fn infra0_id() -> anyhow::Result<String> {
    let list = curl(MEMBERS[1].1, "/v2/members", &[])?;
    let member = list["members"].as_array().into_iter().flatten().find(|member| member["name"] == "infra0");
    Ok(member.with_context(|| format!("infra0 is not in {list}"))?["id"].to_string())
}

/// Waits for a linearizable read, which a learner refuses.
fn wait_serving(port: u16) -> anyhow::Result<()> {
    until(TIMEOUT, || range(port, "any").ok())
        .map(drop)
        .with_context(|| format!("port {port} does not serve"))
}

fn range(port: u16, key: &str) -> anyhow::Result<Value> {
    curl(port, "/v3/kv/range", &["-d", &json!({"key": BASE64_STANDARD.encode(key)}).to_string()])
}

fn curl(port: u16, path: &str, options: &[&str]) -> anyhow::Result<Value> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail-with-body", "--max-time", "10"]).args(options);
    Ok(serde_json::from_str(&run_command(curl.arg(format!("http://127.0.0.1:{port}{path}")))?)?)
}

fn logs(engine: &Engine) -> String {
    engine.run_compose(&["logs", "--no-color", "--tail=40"]).unwrap_or_else(|error| error.to_string())
}
