//! Fetches a snapshot, and compares its hash with that of every voter at the snapshot's revision.
//!
//! etcd's hash depends on its compacted revision, so the snapshot is hashed as each member has compacted. If a member has
//! compacted the snapshot's own revision meanwhile, everything starts again.
//!
//! INVARIANT: a member is said to differ only after it has applied every entry that the others had committed.
//! INVARIANT: one member hashes at a time, because etcd delays its writes meanwhile.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Client, Code};
use proto::etcdserverpb::{HashKvRequest, SnapshotRequest, StatusRequest, StatusResponse};
use restore::EtcdSnapshot;
use tokio::io::{AsyncWriteExt as _, BufWriter};
use types::Revision;

use super::cluster::{CALL_TIMEOUT, EtcdCluster, call_error, call_with_timeout};
use super::error::Error;
use super::report::{CheckOutcome, CheckReport, print_progress};
use super::scratch::ScratchDir;

/// A snapshot is fetched at least this often, if compactions make that necessary.
const ATTEMPTS_MIN: usize = 3;
/// A small one is fetched up to this often, within [`RETRY_TIME_MAX`].
const ATTEMPTS_MAX: usize = 30;
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member may take to apply what is committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a member may take to read its whole database.
const HASH_TIMEOUT: Duration = Duration::from_mins(10);
/// The size of a write to the snapshot's file, in bytes.
const WRITE_BYTES: usize = 1 << 20;

enum HashComparison {
    /// With the member's hash.
    Equal(u32),
    Differs(String),
    /// A compaction prevented the comparison.
    Compacted,
    Unavailable(String),
}

/// What every intact member reaches: when it has applied `index`, its revision is at least `revision`.
#[derive(Clone, Copy, Default)]
struct CatchUpTarget {
    index: u64,
    revision: i64,
}

/// Returns the snapshot, and the hash that its member has confirmed.
pub(crate) async fn compare_snapshot_with_members(
    cluster: &EtcdCluster,
    scratch: &ScratchDir,
    report: &mut CheckReport,
) -> Result<(EtcdSnapshot, Option<u32>), Error> {
    let (began, mut attempts) = (Instant::now(), 0);
    let (snapshot, comparisons) = loop {
        let (snapshot, comparisons) = fetch_snapshot_and_compare(cluster, scratch).await?;
        attempts += 1;
        let may_retry =
            attempts < ATTEMPTS_MIN || (attempts < ATTEMPTS_MAX && began.elapsed() < RETRY_TIME_MAX);
        let is_compacted = comparisons.iter().any(|found| matches!(found, HashComparison::Compacted));
        let differs = comparisons.iter().any(|found| matches!(found, HashComparison::Differs(_)));
        if !is_compacted || differs || !may_retry {
            break (snapshot, comparisons);
        }
        print_progress("etcd has compacted meanwhile; starting again");
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let (mut equal, mut source_hash) = (Vec::new(), None);
    for (member, comparison) in cluster.members.iter().zip(comparisons) {
        let name = member.name();
        let reason = match comparison {
            HashComparison::Equal(hash) => {
                source_hash = source_hash.or(cluster.is_source_member(member).then_some(hash));
                equal.push(name);
                continue;
            }
            HashComparison::Differs(how) => {
                let text = format!(
                    "{name} {how}. A swap keeps only what a majority agrees on: find out first which data is right"
                );
                report.add(CheckOutcome::Failed, "members", &text);
                continue;
            }
            HashComparison::Compacted => "it has compacted the revision of each snapshot too soon".to_owned(),
            HashComparison::Unavailable(reason) => reason,
        };
        // The data of a learner does not count in a swap.
        let outcome = if member.record.is_learner { CheckOutcome::Warning } else { CheckOutcome::Unchecked };
        report.add(outcome, "members", &format!("{name} was not compared: {reason}"));
    }
    if !equal.is_empty() {
        let revision = snapshot.history_hash().etcd.last.0;
        let text = format!("HashKV at revision {revision} equals the snapshot's on {}", equal.join(", "));
        report.add(CheckOutcome::Passed, "members", &text);
    }
    Ok((Arc::into_inner(snapshot).expect("all work on it has ended"), source_hash))
}

/// Returns a new snapshot, and a comparison for each member.
async fn fetch_snapshot_and_compare(
    cluster: &EtcdCluster,
    scratch: &ScratchDir,
) -> Result<(Arc<EtcdSnapshot>, Vec<HashComparison>), Error> {
    let (path, cancel) = (scratch.path().join("snapshot.db"), scratch.cancel_handle());
    scratch.run_step("fetching a snapshot", fetch_snapshot(&cluster.source.client, &path)).await?;
    let snapshot = Arc::new(
        scratch.run_blocking_step("hashing the snapshot", move || EtcdSnapshot::open(&path, cancel)).await?,
    );
    let (mut goal, mut clients) = (CatchUpTarget::default(), Vec::new());
    for member in &cluster.members {
        let answering = async {
            let (client, _) = member.connection.as_ref().map_err(String::clone)?;
            let status = call_with_timeout(client, "Status", StatusRequest {})
                .await
                .map_err(|error| error.to_string())?;
            // etcd reads the revision first, so the committed index covers it.
            goal = CatchUpTarget {
                index: goal.index.max(status.raft_index),
                revision: goal.revision.max(status_revision(&status)),
            };
            Ok::<_, String>(client)
        };
        clients.push(answering.await);
    }
    print_progress("comparing the members");
    let mut comparisons = Vec::new();
    for client in clients {
        comparisons.push(match client {
            Ok(client) => match compare_member_hash(client, goal, &snapshot).await {
                Err(error @ (Error::Call { .. } | Error::Denied(_))) => {
                    HashComparison::Unavailable(error.to_string())
                }
                comparison => comparison?,
            },
            Err(reason) => HashComparison::Unavailable(reason),
        });
    }
    Ok((snapshot, comparisons))
}

async fn fetch_snapshot(client: &Client, path: &Path) -> Result<(), Error> {
    let unwritable =
        |error: std::io::Error| Error::Scratch { path: path.to_owned(), reason: error.to_string() };
    let file = tokio::fs::File::create(path).await.map_err(unwritable)?;
    let mut file = BufWriter::with_capacity(WRITE_BYTES, file);
    let failed = |fault| call_error("Snapshot", &fault);
    let mut chunks = client.call_streaming(SnapshotRequest {}, Some(CALL_TIMEOUT)).await.map_err(failed)?;
    while let Some(chunk) = chunks.next().await {
        file.write_all(&chunk.map_err(failed)?.blob).await.map_err(unwritable)?;
    }
    file.flush().await.map_err(unwritable)
}

async fn compare_member_hash(
    client: &Client,
    goal: CatchUpTarget,
    snapshot: &Arc<EtcdSnapshot>,
) -> Result<HashComparison, Error> {
    let began = Instant::now();
    while call_with_timeout(client, "Status", StatusRequest {}).await?.raft_applied_index < goal.index {
        if began.elapsed() > CATCH_UP_TIMEOUT {
            return Ok(HashComparison::Unavailable(format!(
                "it lags behind, and has not applied entry {}",
                goal.index
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // A hash at an old revision would not show that later ones are missing.
    let reached = status_revision(&call_with_timeout(client, "Status", StatusRequest {}).await?);
    if reached < goal.revision {
        return Ok(HashComparison::Differs(format!(
            "has the revision {reached} after log entry {}, and another member {}",
            goal.index, goal.revision
        )));
    }
    let own = snapshot.history_hash().etcd;
    let at = own.last.to_wire();
    // For its compacted revision, 3.4 has no hash, and 3.5 one from before the compaction. 0 is the current revision.
    let is_current = own.compacted == Some(own.last);
    let request = HashKvRequest { revision: if is_current { 0 } else { at } };
    let reply = match client.call(request, Some(HASH_TIMEOUT)).await {
        Ok(reply) => reply,
        Err(fault) if fault.code() == Some(Code::OutOfRange) => return Ok(HashComparison::Compacted),
        Err(fault) => return Err(call_error("HashKV", &fault)),
    };
    if is_current && reply.header.as_ref().is_none_or(|header| header.revision != at) {
        return Ok(HashComparison::Compacted);
    }
    let (snapshot, compacted) =
        (Arc::clone(snapshot), u64::try_from(reply.compact_revision).ok().map(Revision));
    let expected = tokio::task::spawn_blocking(move || snapshot.hash_after_compaction(compacted)).await??;
    Ok(if reply.hash == expected.etcd.hash {
        HashComparison::Equal(reply.hash)
    } else if expected.depends_on_progress {
        HashComparison::Compacted
    } else {
        HashComparison::Differs(format!(
            "has the hash {} at revision {at}, and the snapshot {}",
            reply.hash, expected.etcd.hash
        ))
    })
}

fn status_revision(status: &StatusResponse) -> i64 {
    status.header.as_ref().map_or(0, |header| header.revision)
}
