//! The settings that a start needs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use datadir::RecoveryFile;
use lifecycle::decision::{StartKind, Verdict};
use lifecycle::{BootstrapParams, Successor};

/// The flags of a member, as far as they matter before it opens its data.
#[derive(Clone, Debug)]
pub struct StartupSettings {
    /// Its name, and its initial cluster.
    pub params: BootstrapParams,
    /// Whether its peer URL has the address of the default route, in place of the flag's default.
    pub has_default_route_url: bool,
    /// `--advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// The TCP ports on which it listens for clients.
    pub client_ports: Vec<u16>,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// Whether this is a restart in place.
    pub kind: StartKind,
    /// `--auto-rejoin` or `--auto-replace`.
    pub rejoins: bool,
    /// `--site`.
    pub site: Option<types::SiteName>,
    /// Where automatic snapshots go.
    pub snapshot_dir: Option<PathBuf>,
    /// `--archive-dir`.
    pub archive_dir: Option<PathBuf>,
    /// The credentials for those two.
    pub backup_access: backup_store::Access,
    /// `--discovery-token` and its companions.
    pub v3_discovery: Option<V3DiscoverySettings>,
    /// `--discovery-proxy`.
    pub discovery_proxy: Option<String>,
    /// See [`lifecycle::decision::StartFlags::ignored_settings`].
    pub ignored_settings: Option<String>,
    /// `--election-timeout`, which tells how distant the other members may be.
    pub election: Duration,
}

/// A cluster in whose v3 keys the initial members register.
#[derive(Clone, Debug)]
pub struct V3DiscoverySettings {
    pub(crate) token: String,
    pub(crate) client: client::Config,
    pub(crate) tls: client::TlsFiles,
    pub(crate) request_timeout: Duration,
}

impl V3DiscoverySettings {
    /// `client` has no TLS, because the files in `tls` are read only at the first start.
    pub fn new(
        token: String,
        client: client::Config,
        tls: client::TlsFiles,
        request_timeout: Duration,
    ) -> Self {
        Self { token, client, tls, request_timeout }
    }
}

impl StartupSettings {
    /// With all options off.
    pub fn new(params: BootstrapParams, data_dir: PathBuf) -> Self {
        Self {
            params,
            has_default_route_url: false,
            client_urls: Vec::new(),
            client_ports: Vec::new(),
            data_dir,
            wal_dir: None,
            force_new_cluster: false,
            kind: StartKind::Requested,
            rejoins: false,
            site: None,
            snapshot_dir: None,
            archive_dir: None,
            backup_access: backup_store::Access::default(),
            v3_discovery: None,
            discovery_proxy: None,
            ignored_settings: None,
            election: Duration::from_secs(1),
        }
    }

    /// Whether this start forces a new cluster. The flag acts only once on a data directory.
    pub(crate) fn forces(&self) -> bool {
        self.force_new_cluster && !self.was_forced()
    }

    /// Whether the last start on the data directory had `--force-new-cluster`.
    pub fn was_forced(&self) -> bool {
        RecoveryFile::Forced.exists(&datadir::member_dir(&self.data_dir))
    }

    /// Whether the data directory is fenced, and another start would move it aside and rejoin.
    pub fn would_rejoin(&self) -> bool {
        self.rejoins && self.verdict().is_some_and(Verdict::allows_rejoin)
    }

    /// Whether a recovery has ended the member, and another start would go on with it.
    pub fn would_continue_recovery(&self) -> bool {
        is_superseded(&self.data_dir) || RecoveryFile::Plan.exists(&datadir::member_dir(&self.data_dir))
    }

    /// The cluster that this member has to join, if a recovery has replaced its data, or the data that it has moved aside.
    pub(crate) fn successor(&self) -> Option<Successor> {
        let dir = if self.has_data() || self.verdict().is_some() {
            self.data_dir.clone()
        } else {
            datadir::last_moved_aside(&self.data_dir)?
        };
        let stored = RecoveryFile::Successor.read(&datadir::member_dir(&dir)).ok().flatten();
        is_superseded(&dir)
            .then(|| stored.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default())
    }

    /// Why the data directory is fenced, if it is.
    pub fn verdict(&self) -> Option<Verdict> {
        datadir::read_fence(&self.data_dir).as_deref().map(Verdict::from_name)
    }

    pub(crate) fn has_etcd_data(&self) -> bool {
        datadir::has_etcd_data(&self.data_dir, self.wal_dir.as_deref())
    }

    pub(crate) fn is_being_restored(&self) -> bool {
        datadir::is_being_replaced(&self.data_dir)
            || restore::unfinished_restore(&self.data_dir).is_some() && !self.has_data()
    }

    pub(crate) fn has_data(&self) -> bool {
        (datadir::has_wal(&self.data_dir) || self.has_etcd_data())
            && !datadir::is_being_replaced(&self.data_dir)
    }
}

fn is_superseded(data_dir: &Path) -> bool {
    let verdict = datadir::read_fence(data_dir).as_deref().map(Verdict::from_name);
    matches!(verdict, Some(Verdict::Superseded | Verdict::Rejoining))
}
