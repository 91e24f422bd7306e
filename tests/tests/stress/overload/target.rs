//! The member that is attacked, with certificates created by `kvorumctl tls init`.
//!
//! INVARIANT: every process started here is stopped here, by its process id, regardless of how the test ends.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use telemetry::Registry;
use tempfile::TempDir;
use tests::free_port;
use tests::{Program, client, etcdctl, until};
use tls::{AllowedNames, CertPair, Client, ClientSettings, PortKind, Protocol, Trust};

use crate::overload::connection::TlsConnection;

const START_PATIENCE: Duration = Duration::from_secs(40);

/// The attacked member; see the module documentation.
pub(crate) struct AttackTarget {
    pub(crate) port: u16,
    pub(crate) tls: Arc<Client>,
    folder: TempDir,
    child: Child,
}

impl AttackTarget {
    pub(crate) fn start() -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("kvorum-hostile-").tempdir()?;
        let certs = folder.path().join("certs");
        let words = ["tls", "init", "--hosts", "127.0.0.1", "--dir"];
        let made = Command::new(etcdctl::kvorumctl_path()?).args(words).arg(&certs).output()?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let file = |name: &str| certs.join(name);
        let (port, peer_port) = (free_port()?, free_port()?);
        let (url, peer) = (format!("https://127.0.0.1:{port}"), format!("http://127.0.0.1:{peer_port}"));
        let log = File::create(folder.path().join("log"))?;
        let child = Command::new(Program::kvorum()?.path)
            .args(["--data-dir", "data", "--client-cert-auth"])
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("default={peer}")])
            .args([
                PathBuf::from("--cert-file"),
                file("server.pem"),
                "--key-file".into(),
                file("server-key.pem"),
            ])
            .args([PathBuf::from("--trusted-ca-file"), file("ca.pem")])
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("start kvorum")?;
        let settings = ClientSettings {
            side: PortKind::Client,
            pair: Some(CertPair { cert: file("client.pem"), key: file("client-key.pem") }),
            trust: Trust::File(file("ca.pem")),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: Vec::new(),
        };
        let tls = Client::new(settings, &Registry::new())?;
        let target = Self { port, tls, folder, child };
        let healthy = || target.get("/health").ok().filter(|body| body.contains("true"));
        ensure!(until(START_PATIENCE, healthy).is_some(), "it is not ready:\n{}", target.log());
        Ok(target)
    }

    /// Sends a GET request on a new connection.
    pub(crate) fn get(&self, path: &str) -> anyhow::Result<String> {
        client::runtime().block_on(async {
            let mut line = TlsConnection::open(self.port, &self.tls).await?;
            Ok(line.request("GET", path, b"").await?.1)
        })
    }

    /// The value of a counter; zero if it does not exist yet.
    pub(crate) fn counter(&self, name: &str) -> anyhow::Result<f64> {
        let metrics = self.get("/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Ok(value.unwrap_or_default())
    }

    pub(crate) fn election_count(&self) -> anyhow::Result<f64> {
        self.counter("etcd_server_leader_changes_seen_total")
    }

    /// Its peak memory in bytes.
    pub(crate) fn memory_peak(&self) -> anyhow::Result<u64> {
        memory_peak(self.child.id())
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for AttackTarget {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The peak memory of a process in bytes.
pub(crate) fn memory_peak(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}
