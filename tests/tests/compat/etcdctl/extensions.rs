//! What kvorumctl does in addition to etcdctl: it continues when a member fails, reports which endpoint failed and
//! why, has its own output formats, and can be called as etcdctl.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_path as kvorumctl;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};

use crate::etcdctl::process::{EtcdctlBinary, EtcdctlProcess};

/// Timeout for stream output after its member was killed.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An endpoint without a server.
const DEAD_URL: &str = "http://127.0.0.1:1";

fn run_with_env(program: &Path, words: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<Output> {
    let mut command = Command::new(program);
    command.env_clear().args(words).envs(variables.iter().copied()).stdin(std::process::Stdio::null());
    command.output().with_context(|| format!("run {}", program.display()))
}

fn stdout_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn txn_names_the_missing_empty_line() -> anyhow::Result<()> {
    let error = stderr_text(&run_with_env(&kvorumctl()?, &["--endpoints", DEAD_URL, "txn"], &[])?);
    ensure!(error.starts_with("Error: EOF\nhint: ") && error.contains("empty line"), "{error}");
    Ok(())
}

#[test]
fn kvorumctl_fails_over_to_other_endpoints() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let tool = kvorumctl()?;
    let url = |number: usize| cluster.member(number).setup.client_url();
    let all = cluster.wait_leader_among(&[0, 1, 2])?;
    let others = cluster.other_members(all);
    let (leader, next, last) = (url(all), url(others[0]), url(others[1]));
    let endpoints = format!("--endpoints={DEAD_URL},{leader},{next},{last}");
    let endpoints = endpoints.as_str();

    let put = run_with_env(&tool, &[endpoints, "put", "foo", "1"], &[])?;
    ensure!(put.status.success() && stdout_text(&put) == "OK\n", "a dead endpoint is not skipped: {put:?}");
    let granted = run_with_env(&tool, &[endpoints, "lease", "grant", "5"], &[])?;
    let lease = stdout_text(&granted).split(' ').nth(1).context("a lease")?.to_owned();
    // The leader is used first, and is then killed.
    let words = |verb: &[&str]| -> Vec<String> {
        let endpoints = format!("--endpoints={leader},{next},{last}");
        std::iter::once(endpoints).chain(verb.iter().map(ToString::to_string)).collect()
    };
    let dir = tempfile::tempdir()?;
    let program = EtcdctlBinary { path: tool.clone(), api: "3" };
    let mut watch = EtcdctlProcess::start(&program, &words(&["watch", "foo", "--rev=1"]), dir.path())?;
    let mut kept = EtcdctlProcess::start(&program, &words(&["lease", "keep-alive", &lease]), dir.path())?;
    watch.wait_for_stdout("1", TIMEOUT)?;
    kept.wait_for_stdout("keepalived", TIMEOUT)?;
    cluster.member_mut(all).kill()?;
    for value in ["2", "3"] {
        // Without a leader, a member may return an error, and kvorumctl does not repeat writes.
        let taken = until(TIMEOUT, || {
            let put = run_with_env(&tool, &[endpoints, "put", "foo", value], &[]).ok()?;
            put.status.success().then_some(())
        });
        ensure!(taken.is_some(), "no other member accepts the write");
        watch.wait_for_stdout(&format!("PUT\nfoo\n{value}"), TIMEOUT)?;
    }
    kept.wait_for_stdout("keepalived", TIMEOUT)?;
    let left = run_with_env(&tool, &[endpoints, "lease", "timetolive", &lease], &[])?;
    ensure!(stdout_text(&left).contains("remaining"), "the lease was not kept alive: {left:?}");

    // If all endpoints fail, the error lists each one with its reason.
    let dead = format!("--endpoints={DEAD_URL},{}", words(&[])[0].split_once('=').context("a flag")?.1);
    let dead = dead.split(',').take(2).collect::<Vec<_>>().join(",");
    let failed = run_with_env(&tool, &[&dead, "--command-timeout=1s", "get", "foo"], &[])?;
    let output = stderr_text(&failed);
    ensure!(failed.status.code() == Some(1) && failed.stdout.is_empty(), "it fails: {failed:?}");
    ensure!(
        output.starts_with("Error: context deadline exceeded\n"),
        "this is not etcdctl's message: {output}"
    );
    for part in [DEAD_URL, &leader, "refused", "hint: "] {
        ensure!(output.contains(part), "{part} is not in: {output}");
    }
    drop((watch, kept));
    cluster.mark_passed()
}

#[test]
fn kvorumctl_has_extra_formats_variables_and_program_names() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let tool = kvorumctl()?;
    let url = cluster.member(0).setup.client_url();
    let endpoints = [("ETCDCTL_ENDPOINTS", url.as_str()), ("PATH", "/usr/bin:/bin")];
    let at = |words: &[&str]| run_with_env(&tool, words, &endpoints);
    for (key, value) in [("a", "1"), ("b", "2")] {
        ensure!(at(&["put", key, value])?.status.success(), "the endpoints in the environment are not used");
    }
    let lines = stdout_text(&at(&["get", "", "--prefix", "-w", "jsonl"])?);
    let keys: Vec<serde_json::Value> = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let values: Vec<&str> = keys.iter().filter_map(|key| key["value"].as_str()).collect();
    ensure!(values == ["MQ==", "Mg=="], "not one line per key: {lines}");
    let yaml = stdout_text(&at(&["get", "a", "-w", "yaml"])?);
    ensure!(yaml.contains("kvs:\n- key: YQ==\n") && yaml.contains("\ncount: 1\n"), "{yaml}");

    let stronger = [("ETCDCTL_ENDPOINTS", DEAD_URL), ("KVORUMCTL_ENDPOINTS", url.as_str())];
    ensure!(
        stdout_text(&run_with_env(&tool, &["get", "b"], &stronger)?) == "b\n2\n",
        "the wrong variable has precedence"
    );

    let dir = tempfile::tempdir()?;
    let etcdctl = dir.path().join("etcdctl");
    symlink(&tool, &etcdctl)?;
    let both = run_with_env(&etcdctl, &["--endpoints", &url, "get", "a"], &endpoints)?;
    ensure!(both.status.code() == Some(1) && stderr_text(&both).contains("is shadowed by"), "{both:?}");
    ensure!(
        stdout_text(&run_with_env(&etcdctl, &["version"], &[])?).starts_with("etcdctl version: 3."),
        "it does not behave like the program it is called as"
    );
    let version = stdout_text(&run_with_env(&etcdctl, &["--version"], &[("ETCDCTL_API", "2")])?);
    ensure!(
        version.starts_with("etcdctl version: 3.") && version.ends_with("\nAPI version: 2\n"),
        "{version}"
    );
    let unknown = run_with_env(&etcdctl, &["nonsense"], &[])?;
    let sentence = "Error: unknown command \"nonsense\" for \"etcdctl\"\n";
    ensure!(unknown.status.code() == Some(1) && stderr_text(&unknown).starts_with(sentence), "{unknown:?}");
    for shell in ["bash", "zsh", "fish"] {
        let script = stdout_text(&run_with_env(&tool, &["completion", shell], &[])?);
        ensure!(script.contains("move-leader") && script.contains("kvorumctl"), "completion for {shell}");
    }

    // A snapshot appears under its final name only when it is complete, and no partial file remains.
    let file = dir.path().join("backup.db");
    let path = file.display().to_string();
    ensure!(at(&["snapshot", "save", &path])?.status.success() && file.is_file(), "a snapshot");
    let endpoints = [("ETCDCTL_ENDPOINTS", DEAD_URL)];
    let other = dir.path().join("other.db").display().to_string();
    let failed = run_with_env(&tool, &["--command-timeout=1s", "snapshot", "save", &other], &endpoints)?;
    ensure!(failed.status.code() == Some(5), "etcdctl's status: {failed:?}");
    let names: Vec<_> =
        std::fs::read_dir(dir.path())?.map(|entry| Ok(entry?.file_name())).collect::<anyhow::Result<_>>()?;
    ensure!(names.len() == 2, "a partial file was left: {names:?}");
    cluster.mark_passed()
}
