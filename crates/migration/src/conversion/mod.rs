//! A start on etcd's data directory.
//!
//! Each member converts its own data up to a common entry, and they compare the results (`comparison`). The most recent
//! of an agreeing majority converts the rest of its log, and the others fetch that database (`paxos`, `transfer`). When a
//! majority has it, it replaces etcd's data. A member that comes later, or whose data is damaged, starts empty (`join`).

mod block_reason;
mod comparison;
mod join;
mod member_state;
mod participant;
mod paxos;
mod peers;
mod transfer;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::EtcdConversionRecord;
use lifecycle::{BootstrapConfig, BootstrapParams};
use restore::{Conversion, ConvertError, StagingDir};
use stdx::error_chain;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

pub use transfer::PeerPortContent;

use self::join::{JoinDecision, decide_join};
use self::participant::Participant;
use self::peers::{POLL_INTERVAL, PeerPoller, PinnedKeys};

const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The flags that a conversion needs.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The member's name, its peers and its TLS.
    pub params: &'a BootstrapParams,
    /// `--data-dir`.
    pub data_dir: &'a Path,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
}

/// Why a start on etcd's data ends.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The files cannot be read or converted.
    #[error(transparent)]
    Convert(#[from] ConvertError),
    /// The member at this URL runs etcd.
    #[error(
        "the member at {0} still runs etcd, and a cluster cannot have both. If this is a rolling update, stop it now, and \
         start etcd on this member again. Then stop etcd on all machines, and only then start Kvorum on all of them"
    )]
    Etcd(String),
    /// The others have converted less than this member has committed.
    #[error(
        "the cluster was converted at entry {converted}, but this member has committed entries up to {committed}: stop all \
         members, decide which data counts, and restore that on all"
    )]
    Ahead {
        /// The last entry of the converted data.
        converted: u64,
        /// The last entry that this member knows to be committed.
        committed: u64,
    },
    /// The converted cluster at this URL does not await this member.
    #[error(
        "the member at {0} already runs on converted data, and this one has served there before, or is no member there. \
         To restore this data, stop all members first. To join, move its directories aside, and add this member again"
    )]
    NotAwaited(String),
    /// The data is damaged, and no other member can provide it.
    #[error(
        "{}. Without other members, restore a backup. If only the log is damaged, `kvorumctl snapshot restore \
         --skip-hash-check` takes member/snap/db, without the last writes and without v2 data", error_chain(.0)
    )]
    Unusable(ConvertError),
    /// The stored promises cannot be read.
    #[error("the file `ballots` of the interrupted conversion is damaged")]
    Ballots(#[source] serde_json::Error),
    /// A disk or a task has failed.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

/// What is known about this member's etcd data at the end.
enum LocalEtcdDataStatus {
    /// The cluster serves the same.
    Served,
    Different(String),
    Unconfirmed,
}

/// Locks and checks the data directory, if it is etcd's. This reads no data, so it is quick.
pub fn find_etcd_data(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<StagingDir>, Error> {
    restore::repair_wal_link(data_dir)?;
    Ok(StagingDir::find(data_dir, wal_dir)?)
}

/// Makes the data directory ours. Waits for the other members without a time limit. They must be able to read
/// `published`, by [`PeerPortContent::respond`].
pub async fn run(
    staging: StagingDir,
    settings: Settings<'_>,
    published: &watch::Sender<Option<PeerPortContent>>,
) -> Result<(), Error> {
    let staging = Arc::new(staging);
    let kept: Vec<String> =
        staging.etcd_backup_paths().iter().map(|path| path.display().to_string()).collect();
    let kept = kept.join(" ");
    match convert(&staging, settings, published).await? {
        LocalEtcdDataStatus::Served => warn!(
            kept,
            "etcd's files are kept unchanged; delete them with `rm -r` when the cluster works. Going back to them \
             discards every later write: to keep those of v3, go back by `snapshot save` and etcd's `snapshot restore`, which takes no v2 data"
        ),
        LocalEtcdDataStatus::Different(differences) => warn!(
            kept,
            differences,
            "this member's etcd data differed from that of the majority, which it gets instead. Its files are kept \
             unchanged: keep them, since they may have data that no other member has"
        ),
        LocalEtcdDataStatus::Unconfirmed => warn!(
            kept,
            "this member's etcd data was not compared, and it gets that of the majority. Its files are kept unchanged. \
             Going back to them discards every later write"
        ),
    }
    Ok(())
}

async fn convert(
    staging: &Arc<StagingDir>,
    settings: Settings<'_>,
    published: &watch::Sender<Option<PeerPortContent>>,
) -> Result<LocalEtcdDataStatus, Error> {
    let (params, mut urls) = (settings.params, Vec::new());
    let intact = async {
        let conversion = run_blocking(staging, |staging| Ok(Conversion::read(Arc::clone(staging))?)).await?;
        let summary = conversion.summary();
        let others = summary.members.iter().filter(|other| other.id != summary.member);
        urls.extend(others.flat_map(|other| other.peer_urls.clone()));
        Participant::run(staging, conversion, settings, published).await
    };
    let error = match intact.await {
        Ok(own_data) => return Ok(own_data),
        Err(error) => error,
    };
    // An accepted result must survive: it may be the chosen one.
    if published.send_replace(None).is_some_and(|published| published.offer.is_none()) {
        run_blocking(staging, |staging| Ok(staging.clear()?)).await?;
    }
    let error = match error {
        Error::Convert(error) if error.is_damage() => error,
        error => return Err(error),
    };
    if urls.is_empty() {
        urls = lifecycle::other_peer_urls(params).await;
    }
    if urls.is_empty() || settings.force_new_cluster {
        return Err(if matches!(error, ConvertError::NotAMember) {
            error.into()
        } else {
            Error::Unusable(error)
        });
    }
    let (peers, mut logged) =
        (PeerPoller::start(urls, params.tls.as_ref(), &PinnedKeys::default()).await, None::<Instant>);
    loop {
        let answering = peers.reachable_peers().map_err(Error::Etcd)?;
        if logged.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
            logged = Some(Instant::now());
            warn!(
                error = error_chain(&error),
                "this member's etcd data cannot be used; waiting for a majority of the others to convert theirs"
            );
        }
        match decide_join(&answering, params, None).await {
            JoinDecision::Awaited(initial, mark) => {
                return reset_to_empty_member(staging, initial, mark)
                    .await
                    .map(|()| LocalEtcdDataStatus::Unconfirmed);
            }
            JoinDecision::Refused(url) => return Err(Error::NotAwaited(url)),
            JoinDecision::NotYet => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Replaces etcd's data by an empty member of the running cluster.
async fn reset_to_empty_member(
    staging: &Arc<StagingDir>,
    initial: BootstrapConfig,
    mark: EtcdConversionRecord,
) -> Result<(), Error> {
    info!("the other members have converted etcd's data; this one gets it from there");
    run_blocking(staging, move |staging| {
        staging.complete_without_data((initial.cluster, initial.member), &initial.members, Some(&mark))?;
        Ok(staging.swap_into_place()?)
    })
    .await
}

/// Runs blocking work on the staging directory, and logs its progress.
async fn run_blocking<T: Send + 'static>(
    staging: &Arc<StagingDir>,
    job: impl FnOnce(&Arc<StagingDir>) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let shared = Arc::clone(staging);
    let mut task = spawn_blocking(move || job(&shared));
    loop {
        if let Ok(done) = tokio::time::timeout(LOG_INTERVAL, &mut task).await {
            return done.map_err(|error| Error::Other(error.into()))?;
        }
        let (database, written) = staging.progress_bytes();
        info!({ "etcd-database-bytes" } = database, { "written-bytes" } = written, "converting etcd's data");
    }
}
