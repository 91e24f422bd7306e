//! `kvorum demo`: it serves, survives a typed failover, and leaves nothing behind.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use ::tests::etcdctl::kvorumctl;
use ::tests::{ServerBinary, until};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::kvorumctl::TIMEOUT;

/// The demo prefers etcd's ports, which the Docker test needs too, so `.config/nextest.toml` keeps the two apart.
#[test]
fn demo_fails_over_and_leaves_nothing_behind() -> anyhow::Result<()> {
    let temporary = tempfile::tempdir()?;
    let mut demo = Command::new(ServerBinary::kvorum()?.path)
        .arg("demo")
        .env("TMPDIR", temporary.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut keyboard = demo.stdin.take().context("piped")?;
    let mut lines = BufReader::new(demo.stdout.take().context("piped")?).lines().map_while(Result::ok);
    let mut after = |words: &str| lines.find_map(|line| Some(line.split_once(words)?.1.trim().to_owned()));
    let endpoints = after("Endpoints").context("it does not start")?;
    let ctl = |words: &[&str]| kvorumctl(&[&["--endpoints", &endpoints], words].concat());
    let mut steps = || {
        ensure!(ctl(&["ls", "config/"])? == "config/mail/\nconfig/shop/\n");
        writeln!(keyboard, "kill leader")?;
        let start = after("is down; `").context("no member was killed")?;
        until(TIMEOUT, || ctl(&["put", "after", "failover"]).ok()).context("writes fail")?;
        writeln!(keyboard, "{}", start.split('`').next().unwrap_or_default())?;
        until(TIMEOUT, || ctl(&["status"]).ok().filter(|all| all.matches("follower").count() == 2))
            .context("no return")
    };
    let outcome = steps();
    kill_process(Pid::from_child(&demo), Signal::INT)?;
    ensure!(demo.wait()?.success());
    outcome?;
    ensure!(temporary.path().read_dir()?.count() == 0, "files are left");
    ensure!(endpoints.split(',').all(|url| TcpStream::connect(url.trim_start_matches("http://")).is_err()));
    Ok(())
}
