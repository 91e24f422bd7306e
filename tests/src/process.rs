//! A server process on this machine: its folder and log, how it starts and stops.
//!
//! INVARIANT: every process started here is stopped here, by its process id, regardless of how the test ends.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::http1;
use crate::node::{Flavor, Program};
use crate::wait::{TIMEOUT, until};

/// A server process; see the module documentation.
#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    program: Program,
    dir: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// Creates a process without starting it. All its files are in `folder`. `name` is used in messages.
    pub(crate) fn new(name: &str, program: Program, dir: PathBuf) -> Self {
        Self { name: name.to_owned(), program, dir, child: None }
    }

    /// Its program.
    pub(crate) fn program(&self) -> &Program {
        &self.program
    }

    /// Uses another program from the next start on.
    pub(crate) fn set_program(&mut self, program: Program) {
        self.program = program;
    }

    /// The folder of its log and data.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The process id, if it is running.
    pub(crate) fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts it with these flags, the flags that all test servers have, and `more`. Does not wait.
    pub(crate) fn spawn(
        &mut self,
        flags: &[(&str, &str)],
        more: &[String],
        environment: &[(String, String)],
    ) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "{} is already running", self.name);
        let log = File::options().create(true).append(true).open(self.log_path()).context("open the log")?;
        let mut command = Command::new(&self.program.path);
        for (flag, value) in flags {
            command.args([flag, value]);
        }
        command.arg("--enable-v2=true");
        if self.program.flavor == Flavor::Etcd {
            command.args(["--logger=zap", "--log-outputs=stderr"]);
        }
        let child = command
            .args(more)
            .env_remove("ETCD_BINARY")
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share the log")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {}", self.program.path.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Waits until it reports that it is healthy (it has a leader and can read) and knows the cluster version.
    pub(crate) fn wait_ready(&mut self, address: SocketAddr) -> anyhow::Result<()> {
        let mut ended = None;
        let ready = until(TIMEOUT, || {
            ended = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            (ended.is_some() || is_healthy(address)).then_some(())
        });
        let name = &self.name;
        if let Some(status) = ended {
            self.child = None;
            bail!("{name} exited during its start with {status}; its log:\n{}", self.log_tail());
        }
        ensure!(ready.is_some(), "{name} is not ready after {TIMEOUT:?}; its log:\n{}", self.log_tail());
        Ok(())
    }

    /// Waits until it exits; returns its status.
    pub(crate) fn wait_exit(&mut self) -> anyhow::Result<ExitStatus> {
        let child = self.child.as_mut().context("it is not running")?;
        let status = until(TIMEOUT, || child.try_wait().ok().flatten());
        let status = status.with_context(|| {
            format!("{} is still running after {TIMEOUT:?}; its log:\n{}", self.name, self.log_tail())
        })?;
        self.child = None;
        Ok(status)
    }

    /// Kills it with SIGKILL, also when it is paused.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().with_context(|| format!("{} is not running", self.name))?;
        child.kill().context("kill -9")?;
        child.wait().context("wait for the killed process")?;
        Ok(())
    }

    /// Sends it a signal.
    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("a process id")?;
        kill_process(pid, signal).context("send a signal")
    }

    /// Whether it is running.
    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// The complete log.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        const LINES_MAX: usize = 40;
        let text = self.log();
        let lines: Vec<&str> = text.lines().collect();
        let last = lines.get(lines.len().saturating_sub(LINES_MAX)..).unwrap_or_default();
        format!("    {}", last.join("\n    "))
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

/// Whether the server at this address reports that it is healthy, and knows the cluster version.
pub(crate) fn is_healthy(address: SocketAddr) -> bool {
    let get = |target: &str| -> io::Result<http1::Reply> {
        http1::exchange(address, &http1::request("GET", target, &[], None), Duration::from_secs(2))
    };
    let healthy = get("/health").is_ok_and(|reply| reply.status == 200);
    healthy && get("/version").is_ok_and(|reply| !reply.body_text().contains("not_decided"))
}
