//! Looks after all TLS files of a process while it runs: reloads them without a handshake, which applies CRLs and removed CAs to open
//! connections, and reports when their certificates expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use telemetry::Registry;

use crate::expiry::{CHAIN, CertExpiry};
use crate::{Client, Server};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// The TLS configurations of a member or a proxy.
#[derive(Default)]
pub struct CertMonitor {
    servers: Vec<Arc<Server>>,
    clients: Vec<(&'static str, Arc<Client>)>,
    loaded_once: Vec<(&'static str, CertExpiry)>,
}

impl CertMonitor {
    /// Adds a listener, if it has TLS.
    #[must_use]
    pub fn with_server(mut self, server: Option<&Arc<Server>>) -> Self {
        self.servers.extend(server.cloned());
        self
    }

    /// Adds outgoing connections, whose metrics get `target` as their label `listener`.
    #[must_use]
    pub fn with_client(mut self, target: &'static str, client: Option<&Arc<Client>>) -> Self {
        self.clients.extend(client.map(|client| (target, Arc::clone(client))));
        self
    }

    /// Like [`Self::with_client`], for connections that keep the present content of their files until a restart.
    #[must_use]
    pub fn with_files_loaded_once(mut self, target: &'static str, client: Option<&Arc<Client>>) -> Self {
        self.loaded_once
            .extend(client.into_iter().flat_map(|client| client.expiries()).map(|file| (target, file)));
        self
    }

    /// Runs until it is dropped.
    pub async fn run(self, registry: Registry) {
        // A server has warned when it was created.
        let mut warned: Vec<_> = self.servers.iter().flat_map(|server| server.expiries().1).collect();
        let mut warned_at = Instant::now();
        loop {
            if warned_at.elapsed() >= WARNING_INTERVAL {
                (warned, warned_at) = (Vec::new(), Instant::now());
            }
            for (listener, file) in self.files() {
                file.update_metric(&registry, listener);
                if !warned.contains(&file) {
                    file.warn_if_expiring();
                    warned.push(file);
                }
            }
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    /// One for each series of the metric. A client usually has the files of the listener with the same label.
    fn files(&self) -> Vec<(&'static str, CertExpiry)> {
        let mut files = self.loaded_once.clone();
        for (listener, own) in self.servers.iter().map(|server| server.expiries()) {
            files.extend(own.into_iter().map(|file| (listener, file)));
        }
        for (target, client) in &self.clients {
            for mut file in client.expiries() {
                match files
                    .iter()
                    .find(|(listener, known)| listener == target && known.file_kind == file.file_kind)
                {
                    Some((_, known)) if known.path == file.path => continue,
                    Some(_) => {
                        file.file_kind =
                            if file.file_kind == CHAIN { "client-cert" } else { "client-trusted-ca" }
                    }
                    None => {}
                }
                files.push((target, file));
            }
        }
        files
    }
}
