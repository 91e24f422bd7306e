//! `lock` and `elect`: a holder stops before another one can start, and neither holders nor waiters mind ordinary faults.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{kvorumctl, kvorumctl_command};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{TIMEOUT, TestMember};

/// Work that is hard to stop: it ignores SIGTERM, and has an orphan in another session. Both hold a lock on the file `busy`.
const STUBBORN_WORK: &str =
    "trap '' TERM; exec 9> busy; flock 9; (setsid sleep 120 &); echo started; sleep 120";

/// A running kvorumctl in a directory of its own, which is killed on drop.
struct Running {
    child: Child,
    dir: TempDir,
}

impl Running {
    fn start(endpoints: &str, words: &[&str]) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let log = fs::File::create(dir.path().join("log"))?;
        let mut command = kvorumctl_command()?;
        command
            .env("PATH", "/usr/bin:/bin")
            .args(["--endpoints", endpoints])
            .args(words)
            .process_group(0)
            .current_dir(dir.path());
        Ok(Self { child: command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?, dir })
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn wait_for(&self, text: &str) -> anyhow::Result<()> {
        until(TIMEOUT, || self.log().contains(text).then_some(()))
            .with_context(|| format!("no {text:?}: {}", self.log()))
    }

    fn wait_exit(&mut self) -> anyhow::Result<Option<i32>> {
        let status = until(TIMEOUT, || self.child.try_wait().ok().flatten());
        Ok(status.with_context(|| format!("it does not exit: {}", self.log()))?.code())
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Whether a process of [`STUBBORN_WORK`] still runs.
fn is_busy(dir: &Path) -> anyhow::Result<bool> {
    Ok(!Command::new("flock").args(["-n", "busy", "true"]).current_dir(dir).status()?.success())
}

fn all_endpoints(cluster: &Cluster) -> String {
    (0..cluster.len()).map(|number| cluster.member(number).setup.client_url()).collect::<Vec<_>>().join(",")
}

#[test]
fn command_is_stopped_before_the_next_holder_starts() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    for signal in [Signal::STOP, Signal::KILL] {
        let mut first =
            Running::start(&member.url(), &["lock", "--ttl=5", "job", "--", "sh", "-c", STUBBORN_WORK])?;
        first.wait_for("started")?;
        first.signal(signal)?;
        let busy = first.dir.path().join("busy").display().to_string();
        let mut second = Running::start(&member.url(), &["lock", "job", "--", "flock", "-n", &busy, "true"])?;
        ensure!(second.wait_exit()? == Some(0), "{signal:?}: both ran at once: {}", second.log());
        first.signal(Signal::CONT)?;
        ensure!(first.wait_exit()? != Some(0));
        first.wait_for("the command was stopped")?;
    }
    member.mark_passed()
}

#[test]
fn holders_stop_when_their_member_hangs() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let mut command =
        Running::start(&member.url(), &["lock", "--ttl=5", "job", "--", "sh", "-c", STUBBORN_WORK])?;
    let mut holder = Running::start(&member.url(), &["lock", "--ttl=5", "plain"])?;
    command.wait_for("started")?;
    holder.wait_for("plain/")?;
    member.member().pause()?;
    for running in [&mut command, &mut holder] {
        ensure!(
            running.wait_exit()? == Some(1) && running.log().contains("could not be renewed"),
            "{}",
            running.log()
        );
    }
    ensure!(!is_busy(command.dir.path())?);
    member.member().resume()?;
    member.mark_passed()
}

#[test]
fn holders_stop_when_their_key_or_lease_is_removed() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let endpoints = format!("--endpoints={}", member.url());
    for revokes in [false, true] {
        for (words, ready) in [
            (&["lock", "--ttl=600", "job", "--", "sh", "-c", STUBBORN_WORK][..], "started"),
            (&["lock", "--ttl=600", "job"], "job/"),
            (&["elect", "job", "me"], "job/"),
        ] {
            let mut holder = Running::start(&member.url(), words)?;
            holder.wait_for(ready)?;
            let key = kvorumctl(&[&endpoints, "get", "job/", "--prefix", "--keys-only"])?;
            let (key, lease) = (key.trim(), key.trim().trim_start_matches("job/"));
            let removal = if revokes { &["lease", "revoke", lease][..] } else { &["del", key] };
            kvorumctl(&[&[endpoints.as_str()], removal].concat())?;
            ensure!(
                holder.wait_exit()? == Some(1) && holder.log().contains("was deleted"),
                "{}",
                holder.log()
            );
            ensure!(!is_busy(holder.dir.path())?);
        }
    }
    member.mark_passed()
}

#[test]
fn children_of_a_terminated_command_end_before_the_lock_is_released() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let work = "exec 9> busy; flock 9; sleep 120 & kill $$; wait";
    let mut holder = Running::start(&member.url(), &["lock", "--ttl=600", "job", "--", "sh", "-c", work])?;
    ensure!(holder.wait_exit()? == Some(255) && !is_busy(holder.dir.path())?, "{}", holder.log());
    ensure!(member.client()?.get_prefix("job/")?.kvs.is_empty());
    member.mark_passed()
}

#[test]
fn signal_for_the_process_group_reaches_the_command_once() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    // The child reports the start: bash puts off a signal that arrives just before it forks, until that child has ended.
    let work = "trap 'sleep 1; echo cleaned' EXIT; sh -c 'echo started; exec sleep 120'";
    let mut holder = Running::start(&member.url(), &["lock", "--ttl=600", "job", "--", "bash", "-c", work])?;
    holder.wait_for("started")?;
    rustix::process::kill_process_group(Pid::from_child(&holder.child), Signal::TERM)?;
    ensure!(holder.wait_exit()? == Some(255) && holder.log().contains("cleaned"), "{}", holder.log());
    member.mark_passed()
}

#[test]
fn children_of_a_shell_that_traps_an_interrupt_end_before_the_lock_is_released() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let work = "trap 'exit 130' USR1; exec 9> busy; flock 9; sleep 120 & kill -USR1 $$; wait";
    let mut holder = Running::start(&member.url(), &["lock", "--ttl=600", "job", "--", "sh", "-c", work])?;
    ensure!(holder.wait_exit()? == Some(130) && !is_busy(holder.dir.path())?, "{}", holder.log());
    member.mark_passed()
}

#[test]
fn command_outlasts_the_loss_of_each_member() -> anyhow::Result<()> {
    const TTL: Duration = Duration::from_secs(8);
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let (ttl, work) = (format!("--ttl={}", TTL.as_secs()), "mkfifo input; echo started; cat input");
    let mut holder =
        Running::start(&all_endpoints(&cluster), &["lock", &ttl, "job", "--", "sh", "-c", work])?;
    holder.wait_for("started")?;
    for number in 0..cluster.len() {
        cluster.member(number).pause()?;
        let exit = until(TTL, || holder.child.try_wait().ok().flatten());
        ensure!(exit.is_none(), "while member {number} hangs: {}", holder.log());
        cluster.kill_members(&[number])?;
        cluster.start_members(&[number])?;
        cluster.wait_ready()?;
    }
    fs::write(holder.dir.path().join("input"), "typed\n")?;
    ensure!(holder.wait_exit()? == Some(0) && holder.log() == "started\ntyped\n", "{}", holder.log());
    cluster.mark_passed()
}

#[test]
fn clients_with_short_tokens_outlive_restarts_of_all_members() -> anyhow::Result<()> {
    const USER: &str = "--user=root:secret";
    let keys = tempfile::tempdir()?;
    let key = keys.path().join("key");
    fs::write(&key, "a key for this test, which is long enough for HS256")?;
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=2s", key.display());
    for tokens in ["--auth-token-ttl=2", &jwt] {
        let settings =
            ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&[tokens, "--bcrypt-cost=4"]);
        let mut cluster = Cluster::start(&settings)?;
        let endpoints = all_endpoints(&cluster);
        let ctl = |words: &[&str]| kvorumctl(&[&["--endpoints", &endpoints, USER], words].concat());
        ::tests::etcdctl::create_users(|words| ctl(words).map(drop))?;
        let granted = ctl(&["lease", "grant", "600"])?;
        let lease = granted.split(' ').nth(1).context("an id")?;
        ctl(&["put", "job/first", "", "--lease", lease])?;
        ctl(&["put", "chief/first", "old", "--lease", lease])?;
        let start = |words: &[&str]| Running::start(&endpoints, &[&[USER], words].concat());
        let mut waiter = start(&["lock", "job", "echo", "locked"])?;
        let (candidate, listener) = (start(&["elect", "chief", "new"])?, start(&["elect", "chief", "-l"])?);
        let watcher = start(&["watch", "job/first", "--rev=1"])?;
        let short = ctl(&["lease", "grant", "20"])?;
        let keeper = start(&["lease", "keep-alive", short.split(' ').nth(1).context("an id")?])?;
        let count = |prefix| {
            ctl(&["get", prefix, "--prefix", "--keys-only"]).map(|keys| keys.matches(prefix).count())
        };
        until(TIMEOUT, || (count("job/").ok()? + count("chief/").ok()? == 4).then_some(()))
            .context("they wait")?;
        for _ in 0..2 {
            cluster.kill_members(&[0, 1, 2])?;
            cluster.start_members(&[0, 1, 2])?;
            cluster.wait_ready()?;
            // Meanwhile the new tokens expire too.
            let exit = until(Duration::from_secs(3), || waiter.child.try_wait().ok().flatten());
            ensure!(exit.is_none(), "{tokens}: {}", waiter.log());
        }
        let renewals = keeper.log().matches("keepalived").count();
        ctl(&["lease", "revoke", lease])?;
        ensure!(waiter.wait_exit()? == Some(0) && waiter.log() == "locked\n", "{tokens}: {}", waiter.log());
        candidate.wait_for("new")?;
        listener.wait_for("new")?;
        watcher.wait_for("DELETE")?;
        until(TIMEOUT, || (keeper.log().matches("keepalived").count() > renewals).then_some(()))
            .with_context(|| keeper.log())?;
        cluster.mark_passed()?;
    }
    Ok(())
}
