//! The programs on a terminal, which `script` provides.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use ::tests::{ServerBinary, StandaloneServer, etcdctl, free_port};
use anyhow::{Context, ensure};

/// The exit code that `script` reports for a process that ends by SIGINT.
const INTERRUPTED: i32 = 130;

/// Runs a command until it prints `marker`, types `keys`, and requires it to exit with `code`. Returns the lines up to
/// the marker.
fn run_on_terminal(command: &str, marker: &str, keys: &str, code: i32) -> anyhow::Result<String> {
    let dir = tempfile::tempdir()?;
    let mut script = Command::new("script")
        .args(["--quiet", "--return", "--command", &format!("exec {command}"), "/dev/null"])
        .current_dir(dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut keyboard = script.stdin.take().context("piped")?;
    let mut lines = BufReader::new(script.stdout.take().context("piped")?).lines().map_while(Result::ok);
    let mut printed = String::new();
    while !printed.contains(marker) {
        printed += &lines.next().with_context(|| format!("it ended without {marker:?}: {printed}"))?;
        printed.push('\n');
    }
    keyboard.write_all(keys.as_bytes())?;
    let rest: Vec<String> = lines.collect();
    let status = script.wait()?;
    ensure!(status.code() == Some(code), "{status}: {rest:#?}");
    Ok(printed)
}

#[test]
#[ignore = "make test-interop: needs script"]
fn terminal_shows_startup_summary_unless_etcd_logging_is_requested() -> anyhow::Result<()> {
    let (client, peer) = (format!("http://127.0.0.1:{}", free_port()?), free_port()?);
    let flags = format!(
        "--listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls=http://127.0.0.1:{peer}"
    );
    let program = ServerBinary::kvorum()?.path.display().to_string();
    let summary = run_on_terminal(&format!("{program} {flags}"), "Ctrl-C", "\x03", INTERRUPTED)?;
    ensure!(summary.contains(&format!("Console   {client}/ui/")) && !summary.contains('{'), "{summary}");
    for first in ["etcd", "--log-level=info"] {
        let log = run_on_terminal(
            &format!("{program} {first} {flags}"),
            "ready to serve client requests",
            "\x03",
            INTERRUPTED,
        )?;
        ensure!(log.lines().all(|line| line.starts_with('{') && !line.contains(" { ")), "{log}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs script"]
fn top_exits_cleanly_on_q() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    run_on_terminal(
        &format!("{} --endpoints={} top", etcdctl::kvorumctl_path()?.display(), node.url()),
        "leader",
        "q",
        0,
    )
    .map(drop)
}

#[test]
#[ignore = "make test-interop: needs script"]
fn v2_password_is_typed_twice_on_a_terminal_and_piped_once() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let ctl =
        format!("ETCDCTL_API=2 {} --endpoints={} user", etcdctl::kvorumctl_path()?.display(), node.url());
    // The terminal keeps what is typed before the prompt.
    let run = |command: String, keys, code| {
        run_on_terminal(&format!("sh -c 'echo ready; {command}'"), "ready", keys, code)
    };
    run(format!("{ctl} add ana"), "mistyped\nintended\n", 1)?;
    run(format!("{ctl} get ana"), "", 1)?;
    run(format!("{ctl} add ana"), "intended\nintended\n", 0)?;
    run(format!("{ctl} passwd ana"), "mistyped\nchanged\n", 1)?;
    run(format!("{ctl} passwd ana"), "changed\nchanged\n", 0)?;
    run(format!("echo piped | {ctl} add bob"), "", 0).map(drop)
}

#[test]
#[ignore = "make test-interop: needs script"]
fn typed_password_keeps_its_tab() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let endpoints = format!("--endpoints={}", node.url());
    for words in ["user add root:a\tb", "user grant-role root root", "auth enable"] {
        etcdctl::kvorumctl(&[endpoints.as_str()].into_iter().chain(words.split(' ')).collect::<Vec<_>>())?;
    }
    let command =
        format!("sh -c 'echo ready; {} {endpoints} --user=root get a'", etcdctl::kvorumctl_path()?.display());
    run_on_terminal(&command, "ready", "a\tb\n", 0).map(drop)
}
