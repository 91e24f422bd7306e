//! TLS for a cluster. Members talk to each other only over TLS, with client certificates. Each member has a second port
//! for clients with TLS. The plain ports stay open, because the harness observes the members through them.

use std::path::{Path, PathBuf};

use crate::etcdctl::kvorumctl;
use crate::port;

/// The additional ports of a member, and its certificates.
#[derive(Clone, Debug)]
pub struct MemberTls {
    /// The port for clients with TLS, which need no certificate.
    pub client_port: u16,
    /// The port for other members.
    pub peer_port: u16,
    /// The directory with the files of `kvorumctl tls init`. Clients trust `ca.pem`.
    pub dir: PathBuf,
    /// Whether clients must use TLS. Their plain port then serves only health and metrics.
    pub is_required: bool,
}

impl MemberTls {
    /// Finds two ports. Creates the certificates in `dir`, unless another member has done so.
    pub(super) fn create(dir: &Path) -> anyhow::Result<Self> {
        if !dir.exists() {
            kvorumctl(&["tls", "init", "--dir", &dir.to_string_lossy(), "--hosts", "127.0.0.1,localhost"])?;
        }
        let (client_port, peer_port) = port::free_port_pair()?;
        Ok(Self { client_port, peer_port, dir: dir.to_owned(), is_required: false })
    }

    /// The URL for clients with TLS.
    pub fn client_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.client_port)
    }

    /// Adds the TLS ports to the listen flags in `flags`, and appends the flags for the certificates.
    pub(super) fn extend_flags(&self, flags: &mut Vec<String>) {
        for flag in &mut *flags {
            if self.is_required && flag.starts_with("--advertise-client-urls=") {
                *flag = format!("--advertise-client-urls={}", self.client_url());
            } else if self.is_required && flag.starts_with("--listen-client-urls=") {
                *flag = flag.replace("--listen-client-urls", "--listen-metrics-urls");
            } else if flag.starts_with("--listen-client-urls=") {
                *flag = format!("{flag},{}", self.client_url());
            } else if flag.starts_with("--listen-peer-urls=") {
                *flag = format!("{flag},https://127.0.0.1:{}", self.peer_port);
            }
        }
        flags.extend(self.is_required.then(|| format!("--listen-client-urls={}", self.client_url())));
        let files = [
            ("cert-file", "server.pem"),
            ("key-file", "server-key.pem"),
            ("peer-cert-file", "peer.pem"),
            ("peer-key-file", "peer-key.pem"),
            ("peer-trusted-ca-file", "ca.pem"),
        ];
        flags.extend(files.map(|(flag, file)| format!("--{flag}={}", self.dir.join(file).display())));
        flags.extend(["--peer-client-cert-auth", "--peer-cert-allowed-cn=peer"].map(str::to_owned));
    }
}
