//! Starts and stops a server process, and reads its log.
//!
//! INVARIANT: every process started here is stopped here, by its process id, regardless of how the test ends.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use testbed::small_machine::{MachineLimits, SmallMachine};

use crate::http1;
use crate::node::{ServerBinary, ServerKind};
use crate::wait::{TIMEOUT, until};

/// A Kvorum or etcd process. [`crate::StandaloneServer`] and [`crate::cluster::Member`] add ports and flags to it.
#[derive(Debug)]
pub struct Process {
    /// `--name`.
    pub name: String,
    /// The program for its next start.
    pub program: ServerBinary,
    dir: PathBuf,
    child: Option<Child>,
    /// The length of the log before the last start.
    log_offset: usize,
    machine: SmallMachine,
}

impl Process {
    /// Creates a process without starting it. All its files are in `dir`.
    pub(crate) fn new(name: &str, program: ServerBinary, dir: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            program,
            dir,
            child: None,
            log_offset: 0,
            machine: SmallMachine::default(),
        }
    }

    /// Uses another program from the next start on.
    pub fn set_program(&mut self, program: &ServerBinary) {
        self.program = program.clone();
    }

    /// Limits its memory and its disk. Call it before the first start. It needs root.
    pub fn set_machine_limits(&mut self, limits: MachineLimits) -> anyhow::Result<()> {
        self.machine = SmallMachine::create(&self.dir, limits)?;
        Ok(())
    }

    /// The machine that it runs on, which stays the same when it is restarted.
    pub fn machine(&self) -> &SmallMachine {
        &self.machine
    }

    /// Whether it is Kvorum or etcd.
    pub fn server_kind(&self) -> ServerKind {
        self.program.flavor
    }

    /// Its working directory, which contains its log and data.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The process id, if it is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The program with `subcommand`, the flags that all test servers have, and `flags`.
    pub(crate) fn command(
        &self,
        subcommand: &[&str],
        flags: &[String],
        environment: &[(String, String)],
    ) -> Command {
        let mut command = self.machine.command(&self.program.path);
        let data_dir = self.machine.relative_data_dir();
        command.args(subcommand).args(["--name", &self.name, "--data-dir", data_dir, "--enable-v2=true"]);
        if self.program.flavor == ServerKind::Etcd {
            command.args(["--logger=zap", "--log-outputs=stderr"]);
        }
        command
            .args(flags)
            .env_remove("ETCD_BINARY")
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        command
    }

    /// The command `kvorum recover` for its data directory, with a closed standard input.
    pub fn recover_command(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(&self.program.path);
        command.args(["recover", &format!("--data-dir={}", self.data_dir().display())]).args(flags);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs `kvorum recover` for its data directory, with a closed standard input.
    pub fn recover(&self, flags: &[&str]) -> anyhow::Result<Output> {
        self.recover_command(flags).output().context("run kvorum recover")
    }

    /// Starts it with the flags that all test servers have, followed by `flags`. Does not wait.
    pub(crate) fn launch(
        &mut self,
        flags: &[String],
        environment: &[(String, String)],
    ) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "{} is already running", self.name);
        let log = File::options().create(true).append(true).open(self.log_path()).context("open the log")?;
        self.log_offset = log.metadata()?.len() as usize;
        let child = self
            .command(&[], flags, environment)
            .stdout(log.try_clone().context("share the log")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {}", self.program.path.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Waits until it reports that it is healthy (it has a leader and can read) and knows the cluster version.
    pub(crate) fn wait_healthy(&mut self, address: SocketAddr) -> anyhow::Result<()> {
        let mut ended = None;
        // It may have to write a whole snapshot to its throttled volume first.
        let timeout = if self.machine.has_volume() { 3 * TIMEOUT } else { TIMEOUT };
        let ready = until(timeout, || {
            ended = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            (ended.is_some() || is_healthy(address)).then_some(())
        });
        let name = &self.name;
        if let Some(status) = ended {
            self.child = None;
            bail!("{name} exited during its start with {status}; its log:\n{}", self.log_tail());
        }
        ensure!(ready.is_some(), "{name} is not ready after {timeout:?}; its log:\n{}", self.log_tail());
        Ok(())
    }

    /// Waits until it exits; returns its status.
    pub fn wait_exit(&mut self) -> anyhow::Result<ExitStatus> {
        let child = self.child.as_mut().context("it is not running")?;
        let status = until(TIMEOUT, || child.try_wait().ok().flatten());
        let status = status.with_context(|| {
            format!("{} is still running after {TIMEOUT:?}; its log:\n{}", self.name, self.log_tail())
        })?;
        self.child = None;
        Ok(status)
    }

    /// Kills it with SIGKILL, also when it is paused.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().with_context(|| format!("{} is not running", self.name))?;
        child.kill().context("kill -9")?;
        child.wait().context("wait for the killed process")?;
        Ok(())
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("a process id")?;
        kill_process(pid, signal).context("send a signal")
    }

    /// Whether it is running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// The complete log.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// What it has logged since its last start.
    pub fn log_since_start(&self) -> String {
        let bytes = fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.log_offset..).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        const LINES_MAX: usize = 40;
        let text = self.log();
        let lines: Vec<&str> = text.lines().collect();
        let last = lines.get(lines.len().saturating_sub(LINES_MAX)..).unwrap_or_default();
        format!("    {}", last.join("\n    "))
    }

    /// The directory with its data.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join(self.machine.relative_data_dir())
    }

    /// Sends SIGTERM without waiting.
    pub fn send_sigterm(&self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGTERM and waits until the process exits.
    pub fn terminate(&mut self) -> anyhow::Result<ExitStatus> {
        self.send_sigterm()?;
        self.wait_exit()
    }

    /// Pauses the process (SIGSTOP): its sockets stay open, but it does nothing.
    pub fn pause(&self) -> anyhow::Result<()> {
        pause(self.child.as_ref().with_context(|| format!("{} is not running", self.name))?)
    }

    /// Resumes a paused process (SIGCONT).
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Waits until the log contains one of these texts. Quotes may be escaped in the log.
    pub fn wait_log_text(&self, words: &[&str]) -> anyhow::Result<()> {
        let found = until(TIMEOUT, || {
            let log = self.log().replace("\\\"", "\"");
            words.iter().any(|word| log.contains(word)).then_some(())
        });
        found.with_context(|| {
            format!("{} never logged one of {words:?}; its log:\n{}", self.name, self.log_tail())
        })
    }

    /// Waits for a log line that contains all of these texts, and returns it.
    pub fn wait_log_line(&self, words: &[&str]) -> anyhow::Result<String> {
        let has_all = |line: &&str| words.iter().all(|word| line.contains(word));
        until(2 * TIMEOUT, || self.log().lines().find(has_all).map(str::to_owned))
            .with_context(|| format!("no line of {} has {words:?}:\n{}", self.name, self.log()))
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.child.is_some() && self.kill().is_err() {
            eprintln!("{} could not be ended", self.name);
        }
    }
}

/// Sends SIGSTOP, and waits until all threads have stopped. The signal wakes one thread, and the others keep serving
/// until that one gets a processor.
pub(crate) fn pause(child: &Child) -> anyhow::Result<()> {
    let pid = Pid::from_child(child);
    kill_process(pid, Signal::STOP).context("send a signal")?;
    let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(pid), options).map(drop).context("wait until the process has stopped")
}

/// Whether the server at this address reports that it is healthy, and knows the cluster version.
pub(crate) fn is_healthy(address: SocketAddr) -> bool {
    let get = |target: &str| -> io::Result<http1::Reply> {
        http1::send_on_new_connection(
            address,
            &http1::encode_request("GET", target, &[], None),
            Duration::from_secs(2),
        )
    };
    let healthy = get("/health").is_ok_and(|reply| reply.status == 200);
    healthy && get("/version").is_ok_and(|reply| !reply.body_text().contains("not_decided"))
}

/// The flags for plain HTTP on these loopback ports. `peer_url` is advertised to other members.
pub(crate) fn url_flags(client_port: u16, peer_port: u16, peer_url: &str) -> Vec<String> {
    vec![
        format!("--listen-client-urls=http://127.0.0.1:{client_port}"),
        format!("--advertise-client-urls=http://127.0.0.1:{client_port}"),
        format!("--listen-peer-urls=http://127.0.0.1:{peer_port}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
    ]
}
