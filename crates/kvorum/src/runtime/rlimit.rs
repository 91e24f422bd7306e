//! Raises the limit of open files, and thus of connections, to the maximum, as every Go program does.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Below this limit, connections are soon rejected. etcd does not start with less than 150.
const OPEN_FILES_MIN: u64 = 1024;

/// The files that the member needs for itself: databases, WALs, snapshots, and connections to other members.
const RESERVED_FILES: u64 = 1000;
/// Under a low limit, it needs a third of that for two databases, and this many more.
const BASE_FILES: u64 = 48;

/// How many connections the client and metrics ports may have, so that the member can still open its own files.
/// At least half of the limit.
pub(crate) fn client_connections_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let reserved = RESERVED_FILES.min(limit / 3 + BASE_FILES).min(limit / 2);
    usize::try_from(limit - reserved).unwrap_or(usize::MAX)
}

/// Raises the soft limit to the hard limit, and warns if that is still low.
pub(crate) fn raise_open_files_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If this fails, the member continues with the current limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    if let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < OPEN_FILES_MIN) {
        warn!(
            limit,
            "the limit of open files is low; raise LimitNOFILE= in the systemd unit, or 'ulimit -n'"
        );
    }
}
