//! Long background work: creating and fetching snapshots, and comparing members. One item runs after the other, on a
//! thread with its own runtime.

use std::time::{Duration, Instant};

use raft_node::Mailbox;
use types::MemberId;

use crate::node::Node;
use crate::raft::applier::Applier;
use crate::raft::background_job::BackgroundJob;
use crate::raft::snapshot_send::OutgoingSnapshots;
use crate::tasks::{corrupt_check, upgrade};

/// How often unused snapshots are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the queue is closed.
pub(crate) fn run(
    me: MemberId,
    node: &Node,
    outgoing_snapshots: &OutgoingSnapshots,
    applier: &Applier,
    background_jobs: &Mailbox<BackgroundJob>,
) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return node.shared.stop_with_failure(format!("cannot start the thread for snapshots: {error}"));
        }
    };
    let mut taken = Vec::new();
    while background_jobs.take(&mut taken, Some(Instant::now() + CLEANUP_INTERVAL)) {
        for job in taken.drain(..) {
            match job {
                BackgroundJob::CreateSnapshot => {
                    if outgoing_snapshots.create(&node.state, applier) {
                        // Raft asks for the snapshot again when it hears from the member that needs it.
                        node.driver.replica_handle().broadcast_heartbeat();
                    }
                }
                other => runtime.block_on(async {
                    tokio::select! {
                        () = run_job(&other, me, node, applier) => {}
                        // A member that stops does not wait for another one's answer.
                        () = node.shared.wait_stopping() => {}
                    }
                }),
            }
        }
        outgoing_snapshots.remove_unused(&node.driver.status());
        applier.remove_unused_files();
    }
}

async fn run_job(job: &BackgroundJob, me: MemberId, node: &Node, applier: &Applier) {
    match job {
        BackgroundJob::CreateSnapshot => {}
        BackgroundJob::FetchSnapshot => applier.fetch_snapshot().await,
        BackgroundJob::CompareAll => corrupt_check::compare_fingerprints(node, me, None).await,
        BackgroundJob::CompareSelf => corrupt_check::compare_fingerprints(node, me, Some(me)).await,
        BackgroundJob::CompareContent(index) => corrupt_check::compare_content_hashes(node, me, *index).await,
        BackgroundJob::NegotiateLevel => upgrade::negotiate_level(node).await,
    }
}
