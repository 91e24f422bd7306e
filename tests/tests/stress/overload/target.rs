//! The member that is attacked, with certificates created by `kvorumctl tls init`.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use telemetry::Registry;
use tests::{ServerBinary, StandaloneServer, client, etcdctl, until};
use tls::{AllowedNames, CertPair, Client, ClientSettings, PortKind, Protocol, Trust};

use crate::overload::connection::TlsConnection;

const START_PATIENCE: Duration = Duration::from_secs(40);

/// The attacked member; see the module documentation.
pub(crate) struct AttackTarget {
    pub(crate) node: StandaloneServer,
    pub(crate) tls: Arc<Client>,
}

impl AttackTarget {
    pub(crate) fn start() -> anyhow::Result<Self> {
        let mut node = StandaloneServer::new(&ServerBinary::kvorum()?, "default", |client, peer| {
            let (url, peer) = (format!("https://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
            let flags = format!(
                "--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer} \
                 --initial-advertise-peer-urls={peer} --initial-cluster=default={peer} --client-cert-auth \
                 --cert-file=certs/server.pem --key-file=certs/server-key.pem --trusted-ca-file=certs/ca.pem"
            );
            flags.split(' ').map(str::to_owned).collect()
        })?;
        let certs = node.dir().join("certs");
        etcdctl::kvorumctl(&["tls", "init", "--hosts", "127.0.0.1", "--dir", &certs.to_string_lossy()])?;
        node.spawn()?;
        let file = |name: &str| certs.join(name);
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
        let target = Self { node, tls };
        let healthy = || target.http_get("/health").ok().filter(|body| body.contains("true"));
        ensure!(until(START_PATIENCE, healthy).is_some(), "it is not ready:\n{}", target.node.log());
        Ok(target)
    }

    /// Sends a GET request on a new connection.
    pub(crate) fn http_get(&self, path: &str) -> anyhow::Result<String> {
        client::runtime().block_on(async {
            let mut line = TlsConnection::open(self.node.client_port, &self.tls).await?;
            Ok(line.request("GET", path, b"").await?.1)
        })
    }

    /// The value of a counter; zero if it does not exist yet.
    pub(crate) fn fetch_counter_metric(&self, name: &str) -> anyhow::Result<f64> {
        let metrics = self.http_get("/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Ok(value.unwrap_or_default())
    }

    pub(crate) fn election_count(&self) -> anyhow::Result<f64> {
        self.fetch_counter_metric("etcd_server_leader_changes_seen_total")
    }

    /// Its peak memory in bytes.
    pub(crate) fn memory_peak(&self) -> anyhow::Result<u64> {
        memory_peak(self.node.pid().context("the member is not running")?)
    }
}

/// The peak memory of a process in bytes.
pub(crate) fn memory_peak(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}
