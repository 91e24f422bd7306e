//! The server programs, Kvorum and etcd, and a single server with its own directory and ports.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, thread};

use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::port;
use crate::process::{Process, url_flags};
use crate::programs::built_program;
use crate::wait::{TIMEOUT, until};

/// Maximum number of starts, each with new ports, if another process takes a port first.
const STARTS_MAX: usize = 3;

/// Whether a program is Kvorum or etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// Kvorum.
    Kvorum,
    /// etcd.
    Etcd,
}

/// The etcd versions that Kvorum is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EtcdRelease {
    /// 3.4, from Debian 12.
    V3_4,
    /// 3.5, from Debian 13.
    V3_5,
}

impl EtcdRelease {
    /// Both versions.
    pub const ALL: [Self; 2] = [Self::V3_4, Self::V3_5];

    /// The major and minor version.
    pub fn version(self) -> &'static str {
        match self {
            Self::V3_4 => "3.4",
            Self::V3_5 => "3.5",
        }
    }

    /// The full version, as the installed program reports it.
    pub fn installed_version(self) -> anyhow::Result<String> {
        let text = String::from_utf8(ServerBinary::etcd_release(self)?.run(&["--version"])?.stdout)?;
        let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        version.map(str::to_owned).with_context(|| format!("etcd reports no version: {text}"))
    }

    /// The path of one of its programs: `etcd`, `etcdctl`, and since 3.5 `etcdutl`.
    pub fn program(self, name: &str) -> anyhow::Result<PathBuf> {
        let path = match self {
            Self::V3_4 => Path::new("/usr/bin").join(name),
            Self::V3_5 => cache_dir()?.join("etcd-3.5/usr/bin").join(name),
        };
        ensure!(path.is_file(), "there is no {}; run `make test-interop`, which installs it", path.display());
        Ok(path)
    }
}

/// A server program on this machine.
#[derive(Clone, Debug)]
pub struct ServerBinary {
    /// Its path.
    pub path: PathBuf,
    /// Whether it is Kvorum or etcd.
    pub flavor: ServerKind,
}

impl ServerBinary {
    /// The Kvorum binary: `KVORUM_BINARY` if set, otherwise the one that cargo built for the tests.
    pub fn kvorum() -> anyhow::Result<Self> {
        let path = if let Some(path) = env::var_os("KVORUM_BINARY") {
            PathBuf::from(path)
        } else {
            built_program("kvorum")?
        };
        ensure!(path.is_file(), "there is no {}; run `make test`, which builds it first", path.display());
        Ok(Self { path, flavor: ServerKind::Kvorum })
    }

    /// etcd 3.4 from Debian, unless `ETCD_BINARY` names another one.
    pub fn etcd() -> anyhow::Result<Self> {
        let path = env::var_os("ETCD_BINARY").map_or_else(|| PathBuf::from("/usr/bin/etcd"), PathBuf::from);
        ensure!(
            path.is_file(),
            "there is no {}; run `make test-interop`, which installs etcd-server",
            path.display()
        );
        Ok(Self { path, flavor: ServerKind::Etcd })
    }

    /// This version of etcd.
    pub fn etcd_release(release: EtcdRelease) -> anyhow::Result<Self> {
        match release {
            EtcdRelease::V3_4 => Self::etcd(),
            EtcdRelease::V3_5 => Ok(Self { path: release.program("etcd")?, flavor: ServerKind::Etcd }),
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

/// The cache directory that all checkouts share, as in the Makefile.
pub fn cache_dir() -> anyhow::Result<PathBuf> {
    let named = env::var_os("KVORUM_CACHE").map(PathBuf::from);
    let usual = || env::home_dir().map(|home| home.join(".cache/kvorum"));
    named.or_else(usual).context("neither KVORUM_CACHE nor a home directory is known")
}

/// A server with a temporary directory and two ports. Dropping it kills the process and deletes the directory. If the
/// test has panicked, the log is printed first.
#[derive(Debug)]
pub struct StandaloneServer {
    /// The port for clients.
    pub client_port: u16,
    /// The port for other members.
    pub peer_port: u16,
    /// The flags for its next start.
    pub flags: Vec<String>,
    process: Process,
    // Declared after the process, which must be killed before its files are deleted.
    _dir: TempDir,
}

impl StandaloneServer {
    /// Creates a server without starting it. `flags` gets its client port and its peer port.
    pub fn new(
        program: &ServerBinary,
        name: &str,
        flags: impl FnOnce(u16, u16) -> Vec<String>,
    ) -> anyhow::Result<Self> {
        let (client_port, peer_port) = port::free_port_pair().context("find free ports")?;
        let dir = tempfile::Builder::new().prefix("kvorum-test-").tempdir().context("make a directory")?;
        let process = Process::new(name, program.clone(), dir.path().to_owned());
        Ok(Self { client_port, peer_port, flags: flags(client_port, peer_port), process, _dir: dir })
    }

    /// Starts a single member with plain HTTP, and waits until it is ready. `flags` are added to the usual ones.
    pub fn start(program: &ServerBinary, flags: &[&str]) -> anyhow::Result<Self> {
        let mut last = None;
        for _ in 0..STARTS_MAX {
            let mut node = Self::new(program, "default", |client_port, peer_port| {
                let peer_url = format!("http://127.0.0.1:{peer_port}");
                let mut all = url_flags(client_port, peer_port, &peer_url);
                all.push(format!("--initial-cluster=default={peer_url}"));
                all.extend(flags.iter().map(ToString::to_string));
                all
            })?;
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

    /// The URL for clients, if its flags enable TLS.
    pub fn https_url(&self) -> String {
        format!("https://{}", self.address())
    }

    /// Starts the process with the existing data and waits until it is ready.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Starts the process without waiting.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        self.process.launch(&self.flags, &[])
    }

    /// Waits until it reports over plain HTTP that it is healthy and knows the cluster version.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        self.process.wait_healthy(self.address())
    }
}

impl Deref for StandaloneServer {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for StandaloneServer {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

impl Drop for StandaloneServer {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the log of {} ({:?}) ends with:\n{}", self.name, self.server_kind(), self.log_tail());
        }
    }
}
