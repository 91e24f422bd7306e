//! With `--auto-rejoin`, a member without data waits here until it may found its cluster, or has been added to it.
//!
//! INVARIANT: it runs before the data directory is locked, so that a volume which is mounted meanwhile is used.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bootstrap::{BootstrapConfig, BootstrapParams};
use folder::DataDirError;
use tracing::{info, warn};
use transport::{JOIN_PATH, JoinStatus};

use crate::runtime::bootstrap_peer::{RouteHandler, RouteResponse};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A reason that stays the same is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Tells the other members that this one has no data, and which cluster it would found.
pub(crate) fn empty_member_routes(params: &BootstrapParams, data_dir: &Path) -> RouteHandler {
    let (cluster, data_dir) = (bootstrap::config_from_flags(params).cluster, data_dir.to_owned());
    Arc::new(move |path| {
        let mut status = JoinStatus::default();
        (status.is_empty, status.rejoins) = (!folder::has_wal(&data_dir), true);
        let body = serde_json::to_vec(&status).ok().filter(|_| path == JOIN_PATH)?.into();
        Some(RouteResponse { cluster, content_type: "application/json", body })
    })
}

/// Fails if no new member can be created in these directories. Changes nothing.
pub(crate) fn check_dirs(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let fail =
        |path: &Path, source| DataDirError::Io { act: "create a member in", path: path.to_owned(), source };
    for dir in wal_dir.into_iter().chain([data_dir]) {
        let absolute = std::path::absolute(dir).map_err(|error| fail(dir, error))?;
        let existing = absolute.ancestors().find(|path| path.exists()).unwrap_or(dir);
        if !existing.is_dir() {
            return Err(fail(dir, ErrorKind::NotADirectory.into()));
        }
        rustix::fs::access(existing, rustix::fs::Access::WRITE_OK)
            .map_err(|error| fail(dir, error.into()))?;
    }
    // A start that was interrupted has linked it already.
    let is_linked = |dir| folder::is_same_file(&folder::member_dir(data_dir).join("wal"), dir);
    match wal_dir.filter(|dir| !is_linked(dir) && !folder::is_empty_dir(dir).unwrap_or(true)) {
        None => Ok(()),
        Some(dir) => {
            let text = format!(
                "--wal-dir is not empty, but {} has no data: mount that volume, or empty both to rejoin",
                data_dir.display()
            );
            Err(fail(dir, std::io::Error::other(text)))
        }
    }
}

/// `None` if the data has appeared.
pub(crate) async fn found_or_rejoin(params: &BootstrapParams, data_dir: &Path) -> Option<BootstrapConfig> {
    let mut logged = (String::new(), Instant::now());
    while !folder::has_wal(data_dir) {
        match bootstrap::try_found_or_rejoin(params).await {
            Ok(initial) => {
                if initial.joins {
                    info!({ "local-member-id" } = %initial.member, "this member had no data, and was added as a learner");
                }
                return Some(initial);
            }
            Err(reason) if reason == logged.0 && logged.1.elapsed() < LOG_INTERVAL => {}
            Err(reason) => {
                warn!(reason, "this member has no data, and waits");
                logged = (reason, Instant::now());
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    None
}
