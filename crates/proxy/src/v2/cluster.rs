//! Follows the member list, and keeps the peer URLs in etcd's file `proxy/cluster`. So a proxy also starts after all
//! members in its flags were replaced.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::Endpoint;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::v2::upstream::Upstream;

/// The time between two readings of the member list while members fail.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time limit for the answer of one member.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// The file with the peer URLs that a v2 proxy has last seen.
#[derive(Clone, Debug)]
pub struct ClusterFile(PathBuf);

/// The cluster file cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the proxy's cluster file {}: {source}", path.display())]
pub struct ClusterFileError {
    path: PathBuf,
    source: io::Error,
}

impl ClusterFile {
    /// The file in a data directory.
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self(data_dir.join("proxy").join("cluster"))
    }

    /// Whether a proxy has used the data directory.
    pub fn exists(&self) -> bool {
        self.0.exists()
    }

    /// The peer URLs; `None` if there is no file. Creates its directory.
    pub fn open(&self) -> Result<Option<Vec<String>>, ClusterFileError> {
        let read = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(self.0.with_file_name(""))?;
            if !self.exists() {
                return Ok(None);
            }
            let mut content: serde_json::Map<_, _> =
                serde_json::from_str(&stdx::decode_text(&fs::read(&self.0)?)?)?;
            Ok(Some(serde_json::from_value(content.remove("PeerURLs").unwrap_or_default())?))
        };
        read().map_err(|source| ClusterFileError { path: self.0.clone(), source })
    }

    fn write(&self, peer_urls: &[String]) -> Result<(), ClusterFileError> {
        let write = || {
            let draft = self.0.with_extension("bak");
            let mut file = File::create(&draft)?;
            file.write_all(serde_json::json!({ "PeerURLs": peer_urls }).to_string().as_bytes())?;
            file.sync_all()?;
            fs::rename(draft, &self.0)
        };
        write().map_err(|source| ClusterFileError { path: self.0.clone(), source })
    }
}

pub(super) struct MemberRefresher {
    peer_urls: Vec<String>,
    tls: Option<Arc<tls::Client>>,
    file: ClusterFile,
    /// What this process has written to the file.
    saved: Vec<String>,
    upstream: Arc<Upstream>,
    is_failing: bool,
}

impl MemberRefresher {
    pub(super) fn new(
        peer_urls: Vec<String>,
        tls: Option<Arc<tls::Client>>,
        file: ClusterFile,
        upstream: Arc<Upstream>,
    ) -> Self {
        Self { peer_urls, tls, file, saved: Vec::new(), upstream, is_failing: false }
    }

    pub(super) async fn run(mut self, interval: Duration) {
        let pause = interval.clamp(REFRESH_INTERVAL_MIN / 10, REFRESH_INTERVAL_MIN);
        loop {
            sleep(pause).await;
            if !self.is_failing && !self.upstream.members.available_endpoints().is_empty() {
                drop(timeout(interval.saturating_sub(pause), self.upstream.failed.notified()).await);
            }
            self.refresh().await;
        }
    }

    /// Takes the list of the first member that answers. Without one, the known members stay.
    pub(super) async fn refresh(&mut self) {
        let mut failures = Vec::new();
        // Each time another member is first, so that one with an outdated list does not decide for long.
        let start = rand::random_range(0..self.peer_urls.len().max(1));
        self.peer_urls.rotate_left(start);
        for url in self.peer_urls.clone() {
            let members = match transport::get_members(&url, self.tls.as_deref(), ANSWER_TIME_MAX).await {
                Ok(list) if list.members.is_empty() => continue,
                Ok(list) => list.members,
                Err(error) => {
                    failures.push(format!("{url}: {}", stdx::error_chain(&error)));
                    continue;
                }
            };
            // A learner refuses most requests.
            let urls = members.iter().filter(|member| !member.learner).flat_map(|member| &member.client_urls);
            let endpoints: Vec<_> = urls.filter_map(|url| Some(Endpoint::parse(url).ok()?.into())).collect();
            // A member that restarts knows no client URLs until it has replayed its log.
            if !endpoints.is_empty() {
                self.upstream.members.set_endpoints(endpoints);
            }
            self.peer_urls = members.into_iter().flat_map(|member| member.peer_urls).collect();
            self.peer_urls.sort();
            self.is_failing = false;
            return self.save();
        }
        if !std::mem::replace(&mut self.is_failing, true) {
            warn!(error = failures.join("; "), "failed to get cluster from remote peers");
        }
    }

    fn save(&mut self) {
        if self.saved != self.peer_urls {
            match self.file.write(&self.peer_urls) {
                Ok(()) => self.saved.clone_from(&self.peer_urls),
                Err(error) => warn!(%error, "proxy failed to write cluster file"),
            }
        }
    }
}
