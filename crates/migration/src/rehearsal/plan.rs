//! The input of a rehearsal: the operator's options, and what etcd's flags say about the member on this machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::{Credentials, Endpoint};
use types::MemberUrl;

use super::lockout::V2Settings;

/// Builds the TLS client with which Kvorum would call its peers. It may generate a certificate in the given directory.
pub type PeerTlsBuilder = Box<dyn Fn(&Path) -> Result<Option<Arc<tls::Client>>, String>>;

/// Where the certificate of a port comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerTls {
    /// It has none.
    #[default]
    Off,
    /// The member generates it.
    Auto,
    /// The operator provides it.
    Files,
}

/// What to rehearse.
#[derive(Default)]
pub struct Plan {
    /// The directory in which the scratch directory is created.
    pub scratch_dir: Option<PathBuf>,
    /// The member to ask, instead of the one at `client_urls`.
    pub endpoint: Option<Endpoint>,
    /// The CA to trust, instead of `etcd_cacerts`.
    pub cacert: Option<PathBuf>,
    /// The client certificate and its key, instead of `etcd_pairs`.
    pub pair: Option<(PathBuf, PathBuf)>,
    /// The user to log in as.
    pub credentials: Option<Credentials>,
    /// The member's name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The directory of its WAL, if that is given.
    pub wal_dir: Option<PathBuf>,
    /// Comma-separated lists of its client URLs, in the order in which they are tried.
    pub client_urls: Vec<String>,
    /// The peer URLs in its flags, which may differ from the stored ones.
    pub advertise_peer_urls: Vec<MemberUrl>,
    /// The CA files in its flags, in the order in which they are tried.
    pub etcd_cacerts: Vec<PathBuf>,
    /// The certificates and keys in its flags, in the order in which they are tried.
    pub etcd_pairs: Vec<(PathBuf, PathBuf)>,
    /// The TLS of its client port.
    pub client_port_tls: ServerTls,
    /// The TLS of its peer port.
    pub peer_port_tls: ServerTls,
    /// Without this, the peers are not checked.
    pub peer_tls: Option<PeerTlsBuilder>,
    /// Whether it has `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// Its quota, unless that is turned off. It must not be zero.
    pub quota_bytes: Option<u64>,
    /// How it will serve v2.
    pub v2: V2Settings,
    /// Its election timeout.
    pub election_timeout: Duration,
    /// The flags that the copy takes from etcd, as `--name=value` with absolute paths.
    pub trial_flags: Vec<String>,
}

impl Plan {
    pub(crate) fn etcd_wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"))
    }
}
