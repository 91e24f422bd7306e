//! Long background work: creating and fetching snapshots, and comparing members. One item runs after the other, on a
//! thread with its own runtime.

use std::time::{Duration, Instant};

use consensus::Mailbox;
use types::{Index, MemberId};

use crate::applier::Applier;
use crate::member::MemberCore;
use crate::outgoing_snapshots::OutgoingSnapshots;
use crate::{integrity, upgrade};

/// How often unused snapshots are deleted.
const ROUND: Duration = Duration::from_secs(5);

/// An item of background work.
pub(crate) enum BackgroundJob {
    /// Create a snapshot.
    Make,
    /// Fetch the snapshot that is wanted.
    Fetch,
    /// Compare the fingerprints of all members, and raise alarms for those that differ.
    Compare,
    /// Compare the fingerprints of all members, and raise an alarm only for this one.
    CompareSelf,
    /// Compare the members' content after this entry, and raise alarms for those that differ.
    CompareContent(Index),
    /// Raise the cluster's level if all members support a higher one.
    Negotiate,
}

/// Runs until the queue is closed.
pub(crate) fn run(
    me: MemberId,
    core: &MemberCore,
    outgoing_snapshots: &OutgoingSnapshots,
    applier: &Applier,
    background_jobs: &Mailbox<BackgroundJob>,
) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return core.shared.fail(format!("cannot start the thread for snapshots: {error}")),
    };
    let mut taken = Vec::new();
    while background_jobs.take(&mut taken, Some(Instant::now() + ROUND)) {
        for job in taken.drain(..) {
            match job {
                BackgroundJob::Make => {
                    if outgoing_snapshots.make(&core.state, applier) {
                        // Raft asks for the snapshot again when it hears from the member that needs it.
                        core.driver.replica_handle().reach_out();
                    }
                }
                other => runtime.block_on(async {
                    tokio::select! {
                        () = go(&other, me, core, applier) => {}
                        // A member that stops does not wait for another one's answer.
                        () = core.shared.stopping() => {}
                    }
                }),
            }
        }
        outgoing_snapshots.clean(&core.driver.status());
        applier.clean();
    }
}

async fn go(job: &BackgroundJob, me: MemberId, core: &MemberCore, applier: &Applier) {
    match job {
        BackgroundJob::Make => {}
        BackgroundJob::Fetch => applier.fetch().await,
        BackgroundJob::Compare => integrity::compare(core, me, None).await,
        BackgroundJob::CompareSelf => integrity::compare(core, me, Some(me)).await,
        BackgroundJob::CompareContent(index) => integrity::compare_content(core, me, *index).await,
        BackgroundJob::Negotiate => upgrade::negotiate(core, me).await,
    }
}
