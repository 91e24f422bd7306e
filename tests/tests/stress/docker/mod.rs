//! Tests the image and compose.yaml on a Docker engine. The image can be used like etcd's, and can write only to its
//! volume. Three members start, are scraped by Prometheus, continue after the leader's container was killed, take it
//! back, and leave nothing behind.
//!
//! If no engine is running, Debian's engine is installed and started for this test only.
//!
//! The builder image does not compile `kvorum`, but uses the program that cargo built for the other tests. Compiling
//! it again would take longer than the rest of the test. `docker/stand-ins` without arguments creates a builder that
//! compiles.

mod engine;
mod guide;
mod lost_volume;
mod machines;
mod monitoring;
#[path = "../../e2e/procedures/page.rs"]
mod page;
mod small_memory;

use std::net::{Ipv4Addr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use tests::{ServerBinary, until};

use crate::docker::engine::{Engine, IMAGE};

/// The members of compose.yaml and their published ports.
const MEMBERS: [(&str, u16); 3] = [("infra0", 2379), ("infra1", 22379), ("infra2", 32379)];
/// Timeout for containers to become healthy.
const TIMEOUT: Duration = Duration::from_mins(2);
/// How long writes may fail during an election.
const GAP_MAX: Duration = Duration::from_secs(15);

#[test]
#[ignore = "make test-full PART=compose: needs Docker"]
fn compose_cluster_survives_leader_kill_and_restart_needs_root() -> anyhow::Result<()> {
    let began = Instant::now();
    let engine = start_compose_cluster()?;
    let up = began.elapsed();
    check_has_no_shell(&engine)?;
    check_etcd_aliases(&engine)?;
    check_hardened_container(&engine)?;
    for (name, _) in MEMBERS {
        check_unprivileged(&engine, &engine.container_id(name)?)?;
    }
    check_etcdctl_tables()?;
    check_advertised_urls(&engine)?;
    monitoring::check_prometheus(&engine)?;

    put(&all_member_ports(), "before", "1")?;
    let leader = leader_index()?;
    let others: Vec<u16> = all_member_ports().into_iter().filter(|port| *port != MEMBERS[leader].1).collect();
    let container = engine.container_id(MEMBERS[leader].0)?;
    engine.run_docker(&["kill", &container])?;
    let killed = Instant::now();
    until(GAP_MAX, || put(&others, "during", "2").ok()).context("writes still fail")?;
    let gap = killed.elapsed();
    for number in 0..20 {
        put(&others, &format!("during-{number}"), "3")?;
    }
    engine.run_docker(&["start", &container])?;
    wait_healthy(&engine, MEMBERS[leader].0)?;
    let port = MEMBERS[leader].1;
    until(TIMEOUT, || serializable_get(port, "during-19").filter(|value| value == "3"))
        .context("it lags behind")?;
    check_etcdctl_tables()?;
    check_options(&engine)?;

    engine.run_compose(&["--profile", "monitoring", "down", "-v"])?;
    let left = engine.run_docker(&[
        "volume",
        "ls",
        "--quiet",
        "--filter",
        &format!("name={}", engine.compose_project()),
    ])?;
    ensure!(left.trim().is_empty(), "volumes are left behind: {left}");
    engine::print_uncaptured(&format!(
        "docker: up in {up:.1?}, first write {gap:.1?} after the leader was killed"
    ));
    Ok(())
}

/// Builds the image, and starts the cluster as the README says.
fn start_compose_cluster() -> anyhow::Result<Engine> {
    start_compose_cluster_with(&[])
}

/// The same with options of Compose itself.
fn start_compose_cluster_with(options: &[&str]) -> anyhow::Result<Engine> {
    let engine = Engine::find_or_start()?;
    for (_, port) in MEMBERS {
        let free = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
        free.with_context(|| format!("port {port}, which compose.yaml publishes, is taken"))?;
    }
    engine.build_base_images(&ServerBinary::kvorum()?.path)?;
    engine.run_compose(&[options, &["up", "-d", "--build"]].concat())?;
    for (name, _) in MEMBERS {
        wait_healthy(&engine, name)?;
    }
    Ok(engine)
}

/// Turns on backups, rejoining and the audit log in the running cluster, and takes a member's volume away.
fn check_options(engine: &Engine) -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let variables =
        "KVORUM_ARCHIVE_DIR=/var/lib/kvorum/backups\nKVORUM_AUTO_REJOIN=true\nKVORUM_AUDIT_LOG_PATH=stdout\n";
    std::fs::write(&file, variables)?;
    engine.run_compose(&["rm", "--stop", "--force", "infra2"])?;
    engine.run_docker(&["volume", "rm", &format!("{}_infra2", engine.compose_project())])?;
    engine.run_compose(&["--env-file", &file.path().to_string_lossy(), "up", "-d"])?;
    let container = engine.container_id("infra2")?;
    until(TIMEOUT, || put(&[MEMBERS[2].1], "rejoined", "4").ok()).context("it is no voter")?;
    let wait_output = |words: &[&str], text: &str| {
        let has_text = || engine.run_docker(words).ok()?.contains(text).then_some(());
        until(TIMEOUT, has_text).with_context(|| format!("{words:?} does not print {text}"))
    };
    wait_output(&["logs", &container], r#""written":["rejoined"]"#)?;
    wait_output(
        &["exec", &container, "kvorumctl", "snapshot", "list", "/var/lib/kvorum/backups"],
        "snapshot-",
    )?;
    check_snapshot_tools(engine, &container)
}

fn all_member_ports() -> Vec<u16> {
    MEMBERS.iter().map(|(_, port)| *port).collect()
}

fn endpoints_flag(ports: &[u16]) -> String {
    let urls: Vec<String> = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
    format!("--endpoints={}", urls.join(","))
}

fn etcdctl(ports: &[u16], words: &[&str]) -> anyhow::Result<String> {
    let endpoints = endpoints_flag(ports);
    let mut all = vec!["--dial-timeout=2s", "--command-timeout=5s", &endpoints];
    all.extend(words);
    engine::run_command(std::process::Command::new("etcdctl").env("ETCDCTL_API", "3").args(all))
}

fn put(ports: &[u16], key: &str, value: &str) -> anyhow::Result<()> {
    etcdctl(ports, &["put", key, value]).map(drop)
}

/// A serializable read from one member.
fn serializable_get(port: u16, key: &str) -> Option<String> {
    let text = etcdctl(&[port], &["get", "--consistency=s", "--print-value-only", key]).ok()?;
    Some(text.trim().to_owned())
}

/// The index in [`MEMBERS`] of the leader, if all members agree.
fn leader_index() -> anyhow::Result<usize> {
    let text = etcdctl(&all_member_ports(), &["endpoint", "status", "-w", "json"])?;
    let statuses: Vec<Value> = serde_json::from_str(&text).context("etcdctl prints JSON")?;
    let leads = |status: &Value| {
        status["Status"]["leader"] == status["Status"]["header"]["member_id"]
            && status["Status"]["leader"].as_u64().is_some_and(|leader| leader != 0)
    };
    let Some(leader) = statuses.iter().find(|status| leads(status)) else { bail!("no leader: {text}") };
    let endpoint = leader["Endpoint"].as_str().unwrap_or_default();
    let found = MEMBERS.iter().position(|(_, port)| endpoint.ends_with(&format!(":{port}")));
    found.with_context(|| format!("no member has {endpoint}"))
}

/// The first commands from the documentation.
fn check_etcdctl_tables() -> anyhow::Result<()> {
    let status = etcdctl(&all_member_ports(), &["endpoint", "status", "-w", "table"])?;
    for (_, port) in MEMBERS {
        ensure!(status.contains(&format!("http://127.0.0.1:{port} ")), "{status}");
    }
    let leaders = status.lines().filter(|line| line.split('|').any(|cell| cell.trim() == "true")).count();
    ensure!(leaders == 1, "one leads: {status}");
    let members = etcdctl(&all_member_ports(), &["member", "list"])?;
    for (number, (name, port)) in MEMBERS.into_iter().enumerate() {
        let row = format!("started, {name}, http://{name}:2380, http://172.30.79.1{number}:{port}, false");
        ensure!(members.contains(&row), "{row} is not in: {members}");
    }
    Ok(())
}

/// Debian's etcdctl on this machine and in a fourth container, and `kvorumctl` in a member's.
fn check_advertised_urls(engine: &Engine) -> anyhow::Result<()> {
    let network = format!("--network={}_default", engine.compose_project());
    let run =
        ["run", "--rm", &network, "--volume=/usr/bin/etcdctl:/etcdctl:ro", "--entrypoint=/etcdctl", "--env"];
    for (api, words) in
        [("2", &["mk", "/k", "v"][..]), ("2", &["rm", "/k"]), ("3", &["endpoint", "health", "--cluster"])]
    {
        let inside = [&format!("ETCDCTL_API={api}"), IMAGE, "--endpoints=http://infra1:2379"];
        engine.run_docker(&[&run[..], &inside, words].concat())?;
        let words: Vec<String> = words.iter().map(|word| word.replace("/k", "/host")).collect();
        engine::run_command(
            std::process::Command::new("etcdctl")
                .env("ETCDCTL_API", api)
                .arg(endpoints_flag(&[2379]))
                .args(words),
        )?;
    }
    let status = engine.run_docker(&["exec", &engine.container_id("infra2")?, "kvorumctl", "status"])?;
    ensure!(status.matches("follower").count() == 2, "{status}");
    Ok(())
}

fn wait_healthy(engine: &Engine, name: &str) -> anyhow::Result<()> {
    let container = engine.container_id(name)?;
    let healthy = until(TIMEOUT, || {
        let status =
            engine.run_docker(&["inspect", "--format", "{{.State.Health.Status}}", &container]).ok()?;
        (status.trim() == "healthy").then_some(())
    });
    if healthy.is_none() {
        let log = engine
            .run_docker(&["logs", "--tail", "20", &container])
            .unwrap_or_else(|error| error.to_string());
        bail!("{name} does not become healthy; its log:\n{log}");
    }
    Ok(())
}

/// Health checks and members must work although the image contains only kvorum.
fn check_has_no_shell(engine: &Engine) -> anyhow::Result<()> {
    let shell = engine.run_docker(&["run", "--rm", "--entrypoint", "/bin/sh", IMAGE, "-c", "true"]);
    ensure!(shell.is_err(), "there is a shell in the image");
    let version = engine.run_docker(&["run", "--rm", IMAGE, "--version"])?;
    ensure!(version.contains("Kvorum Version: "), "{version}");
    Ok(())
}

/// Under etcd's names, the programs must print etcd's output.
fn check_etcd_aliases(engine: &Engine) -> anyhow::Result<()> {
    let run = |name: &str, word: &str| {
        engine.run_docker(&["run", "--rm", "--entrypoint", &format!("/usr/local/bin/{name}"), IMAGE, word])
    };
    let etcd = run("etcd", "--version")?;
    ensure!(etcd.starts_with("etcd Version: 3.") && etcd.contains("Go OS/Arch: "), "{etcd}");
    let etcdctl = run("etcdctl", "version")?;
    ensure!(etcdctl.starts_with("etcdctl version: 3.") && etcdctl.contains("\nAPI version: 3."), "{etcdctl}");
    let etcdutl = run("etcdutl", "version")?;
    ensure!(etcdutl.starts_with("etcdutl version: 3."), "{etcdutl}");
    // etcd's documentation starts its image with the program's path, because that image has no entry point.
    let etcd = engine.run_docker(&["run", "--rm", IMAGE, "/usr/local/bin/etcd", "--version"])?;
    ensure!(etcd.starts_with("etcd Version: 3."), "{etcd}");
    let etcdctl = engine.run_docker(&["run", "--rm", IMAGE, "etcdctl", "version"])?;
    ensure!(etcdctl.starts_with("etcdctl version: 3."), "{etcdctl}");
    let own = run("kvorumctl", "version")?;
    ensure!(own.starts_with("kvorumctl version: "), "{own}");
    Ok(())
}

/// The process must run as an unprivileged user, and be able to write only to its volume.
fn check_unprivileged(engine: &Engine, container: &str) -> anyhow::Result<()> {
    let owners = engine.run_docker(&["top", container, "-eo", "pid,uid"])?;
    let owners: Vec<&str> =
        owners.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1)).collect();
    ensure!(!owners.is_empty() && owners.iter().all(|owner| *owner == "65532"), "it runs as {owners:?}");
    let read_only =
        engine.run_docker(&["inspect", "--format", "{{.HostConfig.ReadonlyRootfs}}", container])?;
    ensure!(read_only.trim() == "true", "its root file system can be written to: {read_only}");
    let copied = engine.run_docker(&["cp", "Cargo.toml", &format!("{container}:/usr/local/bin/")]);
    ensure!(copied.is_err(), "its root file system was written to");
    Ok(())
}

/// The commands that unpack a snapshot find a temporary directory, which is a volume of its own.
fn check_snapshot_tools(engine: &Engine, container: &str) -> anyhow::Result<()> {
    let run = |words: &[&str]| engine.run_docker(&[&["exec", container, "kvorumctl"], words].concat());
    run(&["snapshot", "save", "/tmp/saved.db"])?;
    for (words, expected) in [
        (&["snapshot", "status", "-w", "json", "/tmp/saved.db"][..], "\"totalKey\""),
        (&["hashkv", "-w", "json", "/tmp/saved.db"], "\"hash\""),
        (&["snapshot", "restore", "--dry-run", "--archive-dir=/var/lib/kvorum/backups"], "reached revision"),
    ] {
        let printed = run(words)?;
        ensure!(printed.contains(expected), "{words:?} prints {printed}");
    }
    let format = "{{range .Mounts}}{{.Name}} at {{.Destination}};{{end}}";
    let mounts = engine.run_docker(&["inspect", "--format", format, container])?;
    ensure!(mounts.contains("-tmp at /tmp;"), "{mounts}");
    Ok(())
}

/// Runs the image as strict Kubernetes manifests do: with a read-only root file system, without capabilities, and
/// under etcd's name.
fn check_hardened_container(engine: &Engine) -> anyhow::Result<()> {
    let name = format!("{}-strict", engine.compose_project());
    let started = engine.run_docker(&[
        "run",
        "--detach",
        "--name",
        &name,
        "--read-only",
        "--cap-drop=ALL",
        "--security-opt=no-new-privileges",
        "--volume",
        &format!("{name}:/var/lib/kvorum"),
        "--entrypoint",
        "/usr/local/bin/etcd",
        IMAGE,
        "--data-dir=/var/lib/kvorum/data",
    ]);
    let checked = started.and_then(|_| {
        let put = &["exec", &name, "/usr/local/bin/etcdctl", "put", "strict", "yes"];
        let done = until(TIMEOUT, || engine.run_docker(put).ok());
        done.with_context(|| engine.run_docker(&["logs", "--tail", "20", &name]).unwrap_or_default())?;
        for path in ["/usr/local/bin/etcdctl", "/usr/local/bin/kvorumctl"] {
            let get = engine.run_docker(&["exec", &name, path, "get", "strict", "--print-value-only"])?;
            ensure!(get.trim() == "yes", "{path}: {get}");
        }
        check_unprivileged(engine, &name)
    });
    // Clean up even after a failure, because the engine may not be ours.
    drop(engine.run_docker(&["rm", "--force", &name]));
    drop(engine.run_docker(&["volume", "rm", "--force", &name]));
    checked
}
