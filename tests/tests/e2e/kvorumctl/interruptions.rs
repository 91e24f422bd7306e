//! Long-running commands that are interrupted by Ctrl-C, a dead endpoint or a full disk. Each must report what was
//! done and what was not, and leave no partial file under its final name.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};

use ::tests::etcdctl::kvorumctl_path as kvorumctl;
use ::tests::until;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::kvorumctl::{DEAD_URL, TIMEOUT, TestMember, run_with_env, stderr_text};
use crate::support::file_names;

/// Starts kvorumctl so that Ctrl-C stops it, as in a terminal.
pub(crate) fn spawn_ctl(words: &[&str]) -> anyhow::Result<Child> {
    let child = Command::new("/usr/bin/env")
        .arg("--default-signal=INT")
        .arg(kvorumctl()?)
        .env_clear()
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    child.context("start kvorumctl")
}

fn interrupt_and_wait(child: Child) -> anyhow::Result<Output> {
    kill_process(Pid::from_child(&child), Signal::INT)?;
    Ok(child.wait_with_output()?)
}

#[test]
fn ctrl_c_reports_progress_and_leaves_no_files() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name).display().to_string();
    let (member, frozen) = (TestMember::start()?, TestMember::start()?);
    let client = frozen.client()?;
    let revision = client.put("stop/a", "1")?;
    let endpoints = format!("--endpoints={}", frozen.url());
    let export = format!("--endpoints={}", member.url());
    member.client()?.put("stop/b", "2")?;
    let lines = file("in.jsonl");
    ensure!(
        run_with_env(&[&export, "export", "--prefix=stop/", &lines], &[])?.status.success(),
        "something to import"
    );

    // Interrupt it only after it has shown an event.
    let mut watch = spawn_ctl(&[&endpoints, "watch", "stop/", "--prefix", "--rev=1"])?;
    let mut out = BufReader::new(watch.stdout.take().context("it was piped")?).lines();
    ensure!(out.any(|line| line.is_ok_and(|line| line == "stop/a")), "the event is not shown");
    let output = interrupt_and_wait(watch)?;
    let sentence = format!(
        "watch stopped after 1 event, the last at revision {revision}; continue with --rev={}\n",
        revision + 1
    );
    ensure!(output.status.code() == Some(130) && stderr_text(&output) == sentence, "{output:?}");
    let mut check = spawn_ctl(&[&endpoints, "check", "perf"])?;
    let wrote =
        || client.get_prefix("/etcdctl-check-perf/").ok().filter(|list| list.kvs.len() > 10).map(drop);
    until(TIMEOUT, wrote).context("it writes")?;
    ensure!(check.try_wait()?.is_none(), "it ended too early");
    let output = interrupt_and_wait(check)?;
    let text = stderr_text(&output);
    ensure!(
        output.status.code() == Some(130)
            && text.contains("check stopped after ")
            && text.contains("its keys were deleted"),
        "{output:?}"
    );
    ensure!(client.get_prefix("/etcdctl-check-perf/")?.kvs.is_empty(), "the keys were not deleted");

    // The other commands wait for a member that does not respond.
    frozen.member().pause()?;
    let (saved, exported) = (file("save.db"), file("out.jsonl"));
    let cases: [(&[&str], &str, i32); 7] = [
        (&["snapshot", "save", &saved], "nothing was saved", 5),
        (&["export", &exported], "was not written", 130),
        (&["import", &lines], "import stopped: 0 created", 130),
        (&["keys", "stat"], "there is no result", 130),
        (&["defrag"], "defrag stopped: finished: none; ", 130),
        (&["migrate", "--prefix=v2/"], "migrate stopped: 0 keys were written", 130),
        (&["make-mirror", &member.url()], "make-mirror stopped after writing or deleting 0 keys", 130),
    ];
    for (words, sentence, status) in cases {
        let all: Vec<&str> =
            [endpoints.as_str(), "--command-timeout=300s"].into_iter().chain(words.iter().copied()).collect();
        let child = spawn_ctl(&all)?;
        // It handles signals once it is connected. The kernel accepts connections for the paused member.
        until(TIMEOUT, || has_tcp_connection(child.id()).then_some(()))
            .with_context(|| format!("{words:?} does not connect"))?;
        let output = interrupt_and_wait(child)?;
        ensure!(
            output.status.code() == Some(status) && stderr_text(&output).contains(sentence),
            "{words:?}: {output:?}"
        );
        ensure!(file_names(dir.path())? == ["in.jsonl"], "{words:?} leaves {:?}", file_names(dir.path())?);
    }
    frozen.member().resume()?;
    member.mark_passed()?;
    frozen.mark_passed()
}

/// Whether a process has an established TCP connection, so that it has started its work.
fn has_tcp_connection(id: u32) -> bool {
    let (Ok(files), Ok(table)) =
        (fs::read_dir(format!("/proc/{id}/fd")), fs::read_to_string("/proc/net/tcp"))
    else {
        return false;
    };
    let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    let sockets: Vec<String> = targets
        .filter_map(|target| Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect();
    // State 01 is an established connection. The tenth column is the socket.
    let up = table.lines().filter(|line| line.split_whitespace().nth(3) == Some("01"));
    up.filter_map(|line| line.split_whitespace().nth(9)).any(|socket| sockets.iter().any(|own| own == socket))
}

#[test]
fn error_names_the_dead_endpoint() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name).display().to_string();
    let lines = file("in.jsonl");
    member.client()?.put("stop/a", "1")?;
    ensure!(
        member.run_kvorumctl(&["export", "--prefix=stop/", &lines])?.status.success(),
        "something to import"
    );
    let (saved, exported) = (file("save.db"), file("out.jsonl"));
    let cases: [(&[&str], &str); 8] = [
        (&["snapshot", "save", &saved], "nothing was saved"),
        (&["import", &lines], "0 created"),
        (&["make-mirror", &member.url()], "nothing was written or deleted"),
        (&["export", &exported], "was not written"),
        (&["keys", "stat"], "deadline"),
        (&["defrag"], "Failed to defragment"),
        (&["migrate", "--prefix=v2/"], "deadline"),
        (&["check", "perf"], "deadline"),
    ];
    for (words, sentence) in cases {
        let all: Vec<&str> = ["--endpoints", DEAD_URL, "--command-timeout=1s"]
            .into_iter()
            .chain(words.iter().copied())
            .collect();
        let output = run_with_env(&all, &[])?;
        let text = stderr_text(&output);
        ensure!(
            !output.status.success() && text.contains(sentence) && text.contains(DEAD_URL),
            "{words:?}: {output:?}"
        );
        ensure!(file_names(dir.path())? == ["in.jsonl"], "{words:?} leaves {:?}", file_names(dir.path())?);
    }
    // The target of a mirror does not exist.
    member.client()?.put("here", "1")?;
    let words = ["--endpoints", &member.url(), "--command-timeout=1s", "make-mirror", DEAD_URL];
    let output = run_with_env(&words, &[])?;
    let text = stderr_text(&output);
    ensure!(
        !output.status.success() && text.contains("nothing was written") && text.contains(DEAD_URL),
        "{output:?}"
    );
    // Like etcdctl's, a watch waits for an endpoint. kvorumctl also reports it.
    let mut watch = spawn_ctl(&["--endpoints", DEAD_URL, "watch", "nothing"])?;
    let mut lines = BufReader::new(watch.stderr.take().context("it was piped")?).lines();
    let response = lines.by_ref().map_while(Result::ok).any(|line| line.starts_with("no member answers"));
    ensure!(response, "it does not report that it waits");
    kill_process(Pid::from_child(&watch), Signal::INT)?;
    let last = lines.map_while(Result::ok).last().unwrap_or_default();
    ensure!(watch.wait()?.code() == Some(130) && last == "watch stopped: no events were received", "{last}");
    member.mark_passed()
}

/// Simulates a full disk with a limit on the file size, which needs no root privileges.
#[test]
fn full_disk_leaves_no_partial_file() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let client = member.client()?;
    let large = "x".repeat(100_000);
    for number in 0..5 {
        client.put(&format!("full/{number}"), &large)?;
    }
    let dir = tempfile::tempdir()?;
    for words in ["export --prefix=full/ file", "snapshot save file"] {
        let line = format!("trap '' XFSZ; ulimit -f 64; exec \"$0\" --endpoints={} {words}", member.url());
        let output =
            Command::new("sh").args(["-c", &line]).arg(kvorumctl()?).current_dir(dir.path()).output()?;
        let text = stderr_text(&output);
        ensure!(!output.status.success() && text.contains("File too large"), "{words}: {output:?}");
        ensure!(
            text.contains("nothing") && file_names(dir.path())?.is_empty(),
            "{words}: {text} {:?}",
            file_names(dir.path())?
        );
    }
    let line = format!("exec \"$0\" --endpoints={} export --prefix=full/ > /dev/full", member.url());
    let output = Command::new("sh").args(["-c", &line]).arg(kvorumctl()?).output()?;
    ensure!(output.status.code() == Some(6) && stderr_text(&output).contains("No space left"), "{output:?}");
    member.mark_passed()
}
