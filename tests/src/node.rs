//! A single server process, Kvorum or etcd, started with the same flags and its own folder and ports.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::{env, thread};

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::port;
use crate::process::Process;
use crate::wait::{TIMEOUT, until};

/// Maximum number of starts, each with new ports, if another process takes a port first.
const STARTS_MAX: usize = 3;

/// Whether a program is Kvorum or etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// Kvorum.
    Kvorum,
    /// etcd.
    Etcd,
}

/// The etcd versions that Kvorum is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// 3.4.23, from Debian 12.
    V3_4,
    /// 3.5.16, from Debian 13.
    V3_5,
}

impl Release {
    /// Both versions.
    pub const ALL: [Self; 2] = [Self::V3_4, Self::V3_5];

    /// The version number.
    pub fn version(self) -> &'static str {
        match self {
            Self::V3_4 => "3.4.23",
            Self::V3_5 => "3.5.16",
        }
    }

    /// The path of one of its programs: `etcd`, `etcdctl`, and since 3.5 `etcdutl`.
    pub fn program(self, name: &str) -> anyhow::Result<PathBuf> {
        let path = match self {
            Self::V3_4 => Path::new("/usr/bin").join(name),
            Self::V3_5 => cache_dir()?.join("etcd-3.5.16/usr/bin").join(name),
        };
        ensure!(path.is_file(), "there is no {}; run `make test`, which installs it", path.display());
        Ok(path)
    }
}

/// A server program on this machine.
#[derive(Clone, Debug)]
pub struct Program {
    /// Its path.
    pub path: PathBuf,
    /// Whether it is Kvorum or etcd.
    pub flavor: Flavor,
}

impl Program {
    /// The Kvorum binary: `KVORUM_BINARY` if set, otherwise the one that cargo built next to the tests.
    pub fn kvorum() -> anyhow::Result<Self> {
        let path = if let Some(path) = env::var_os("KVORUM_BINARY") {
            PathBuf::from(path)
        } else {
            let test = env::current_exe().context("where this test is")?;
            test.parent().and_then(Path::parent).context("the target folder")?.join("kvorum")
        };
        ensure!(path.is_file(), "there is no {}; run `make test`, which builds it first", path.display());
        Ok(Self { path, flavor: Flavor::Kvorum })
    }

    /// etcd 3.4.23 from Debian, unless `ETCD_BINARY` names another one.
    pub fn etcd() -> anyhow::Result<Self> {
        let path = env::var_os("ETCD_BINARY").map_or_else(|| PathBuf::from("/usr/bin/etcd"), PathBuf::from);
        ensure!(
            path.is_file(),
            "there is no {}; run `make test`, which installs etcd-server",
            path.display()
        );
        Ok(Self { path, flavor: Flavor::Etcd })
    }

    /// This version of etcd.
    pub fn release(release: Release) -> anyhow::Result<Self> {
        match release {
            Release::V3_4 => Self::etcd(),
            Release::V3_5 => Ok(Self { path: release.program("etcd")?, flavor: Flavor::Etcd }),
        }
    }

    /// Runs the program with `flags` until it exits, for starts that must fail. It is killed if it keeps running.
    pub fn run(&self, flags: &[&str]) -> anyhow::Result<Output> {
        let mut child = Command::new(&self.path)
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("start {}", self.path.display()))?;
        let ended = until(TIMEOUT, || child.try_wait().ok().flatten());
        if ended.is_none() {
            child.kill().context("kill the process")?;
        }
        let output = child.wait_with_output().context("collect the output")?;
        ensure!(
            ended.is_some(),
            "it kept running with {flags:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(output)
    }
}

/// The cache folder that all checkouts share, as in the Makefile.
pub fn cache_dir() -> anyhow::Result<PathBuf> {
    let named = env::var_os("KVORUM_CACHE").map(PathBuf::from);
    let usual = || env::home_dir().map(|home| home.join(".cache/kvorum"));
    named.or_else(usual).context("neither KVORUM_CACHE nor a home folder is known")
}

/// A server with its folder and two ports. Dropping it stops the process and deletes the folder. If the test failed,
/// the log is printed first.
#[derive(Debug)]
pub struct Node {
    process: Process,
    folder: TempDir,
    client_port: u16,
    peer_port: u16,
    flags: Vec<String>,
}

impl Node {
    /// Starts a server with an empty folder and waits until it is ready. `flags` are added to the usual ones.
    pub fn start(program: &Program, flags: &[&str]) -> anyhow::Result<Self> {
        let mut last = None;
        for _ in 0..STARTS_MAX {
            let (client_port, peer_port) = port::free_pair().context("find free ports")?;
            let folder =
                tempfile::Builder::new().prefix("kvorum-test-").tempdir().context("make a folder")?;
            let mut node = Self {
                process: Process::new("it", program.clone(), folder.path().to_owned()),
                folder,
                client_port,
                peer_port,
                flags: flags.iter().map(ToString::to_string).collect(),
            };
            match node.restart() {
                Ok(()) => return Ok(node),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("no start was tried")?)
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.client_port).into()
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// The port for other members.
    pub fn peer_port(&self) -> u16 {
        self.peer_port
    }

    /// The folder with its data.
    pub fn data_dir(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Whether it is Kvorum or etcd.
    pub fn flavor(&self) -> Flavor {
        self.process.program().flavor
    }

    /// Starts the process with the existing data and waits until it is ready.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Starts the process without waiting.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        let (client, peer) = (self.url(), format!("http://127.0.0.1:{}", self.peer_port));
        let flags = [
            ("--name", "default"),
            ("--data-dir", "data"),
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", &format!("default={peer}")),
        ];
        self.process.spawn(&flags, &self.flags, &[])
    }

    /// Waits until it reports that it is healthy and knows the cluster version.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let address = self.address();
        self.process.wait_ready(address)
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.kill()
    }

    /// Sends SIGTERM, waits until the process exits, and returns its status.
    pub fn terminate(&mut self) -> anyhow::Result<ExitStatus> {
        self.process.signal(Signal::TERM)?;
        self.process.wait_exit()
    }

    /// Whether the process is running.
    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            let program = self.process.program().path.display();
            eprintln!("the log of {program} ends with:\n{}", self.log_tail());
        }
    }
}
