//! The TLS configurations of a member, and their reloading.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lifecycle::InitialClusterSource;
use telemetry::Registry;

use crate::config::Config;
use crate::config::tls::SecurityError;

/// The interval at which TLS files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The TLS configurations that result from the flags.
#[derive(Clone)]
pub(super) struct TlsConfigs {
    pub(super) clients: Option<Arc<tls::Server>>,
    pub(super) peers: Option<Arc<tls::Server>>,
    pub(super) peer_client: Option<Arc<tls::Client>>,
}

impl TlsConfigs {
    /// Whether reading them creates certificates in the data directory.
    pub(super) fn are_generated(config: &Config) -> bool {
        config.client_security.uses_auto_tls() || config.peer_security.uses_auto_tls()
    }

    pub(super) fn read(config: &Config, registry: &Registry) -> Result<Self, SecurityError> {
        let (of_clients, of_peers) = (&config.client_security, &config.peer_security);
        let domain = match &config.startup.params.source {
            InitialClusterSource::Srv { domain, .. } => Some(domain.clone()),
            _ => None,
        };
        let folder = &config.data_dir;
        let (clients, http) = (&config.listen_client_urls[..], &config.listen_client_http_urls[..]);
        // No warning for metrics URLs: they serve no keys, and kubeadm always has one without TLS for its probes.
        of_clients.warn_of_ignored_flags(&[clients, http].concat());
        of_peers.warn_of_ignored_flags(&config.listen_peer_urls);
        let listened = [clients, http, &config.listen_metrics_urls[..]].concat();
        Ok(Self {
            clients: of_clients.server_tls(&listened, folder, registry)?,
            peers: of_peers.server_tls(&config.listen_peer_urls, folder, registry)?,
            peer_client: of_peers.client_tls(&config.listen_peer_urls, folder, domain, registry)?,
        })
    }

    /// `bucket_ca` is the file that a bucket for backups is verified with.
    pub(super) fn monitor(&self, bucket_ca: Option<PathBuf>) -> tls::CertMonitor {
        // The backups report a file that cannot be read.
        let bucket = bucket_ca.and_then(|file| {
            client::Tls::new(&client::TlsFiles { cacert: Some(file), ..Default::default() }).ok()
        });
        tls::CertMonitor::default()
            .with_server(self.clients.as_ref())
            .with_server(self.peers.as_ref())
            .with_client("peer", self.peer_client.as_ref())
            .with_files_loaded_once("backup", bucket.as_ref().map(client::Tls::grpc_client))
    }
}

/// Keeps `is_open` and its metric current, because the CAs are reloaded.
pub(super) fn follow_peer_port(
    config: &Config,
    is_open: Arc<AtomicBool>,
    registry: &Registry,
) -> impl Future<Output = ()> + use<> {
    if let Some(warning) = config.peer_port_warning() {
        tracing::warn!("{warning}");
    }
    let help = "1 if others than members may be able to use the peer port, else 0.";
    let (gauge, config) = (registry.gauge("kvorum_peer_port_open", help, &[]), config.clone());
    async move {
        loop {
            is_open.store(config.is_peer_port_open(), Ordering::Relaxed);
            gauge.set(f64::from(u8::from(is_open.load(Ordering::Relaxed))));
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }
}
