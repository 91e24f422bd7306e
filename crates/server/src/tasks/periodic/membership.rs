//! Decides when a member publishes its name and URLs, and when it stops after its removal.

use std::time::Duration;

use stdx::{ProposalStatus, ProposalTracker};

use super::FAST_POLL_INTERVAL;

/// How long a removed member keeps running, as in etcd: the others learn from it that its removal is committed.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// What the member list says about this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnRecord {
    /// It is not added yet.
    Missing,
    /// Its name or its client URLs are not the current ones.
    Outdated,
    Published,
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MembershipAction {
    Publish,
    Stop,
}

#[derive(Default)]
pub(super) struct Membership {
    proposal: ProposalTracker,
    removed_at: Option<Duration>,
}

impl Membership {
    /// Returns what to do, and the deadline.
    pub(super) fn step(
        &mut self,
        now: Duration,
        record: OwnRecord,
        may_publish: bool,
        status: ProposalStatus,
    ) -> (Option<MembershipAction>, Duration) {
        self.proposal.finish(now, status);
        let action = match record {
            OwnRecord::Published => return (None, Duration::MAX),
            // A joining member only knows itself from its flags until it has heard from the cluster.
            OwnRecord::Outdated if may_publish && self.proposal.is_idle() => {
                self.proposal.start(now, ());
                Some(MembershipAction::Publish)
            }
            OwnRecord::Removed => {
                (now > *self.removed_at.get_or_insert(now) + REMOVAL_GRACE).then_some(MembershipAction::Stop)
            }
            OwnRecord::Missing | OwnRecord::Outdated => None,
        };
        (action, now + FAST_POLL_INTERVAL)
    }
}
