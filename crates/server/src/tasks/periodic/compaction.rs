//! Decides when the leader proposes an automatic compaction.

use std::time::Duration;

use quota::{Compactor, Retention};
use stdx::{ProposalStatus, ProposalTracker};
use types::Revision;

use super::FAST_POLL_INTERVAL;

pub(super) struct AutoCompaction {
    schedule: Compactor,
    proposal: ProposalTracker<Revision>,
}

impl AutoCompaction {
    /// Starts at the time zero, with the current revision.
    pub(super) fn new(retention: Retention, revision: Revision) -> Self {
        Self {
            schedule: Compactor::new(retention, Duration::ZERO, revision),
            proposal: ProposalTracker::default(),
        }
    }

    /// Returns the revision to compact, and the deadline.
    pub(super) fn step(
        &mut self,
        now: Duration,
        revision: Revision,
        compacted: Revision,
        is_leader: bool,
        status: ProposalStatus,
    ) -> (Option<Revision>, Duration) {
        match self.proposal.finish(now, status) {
            Some((target, since)) if status == ProposalStatus::Applied => {
                tracing::info!(revision = target.0, took = ?now.saturating_sub(since), "completed auto compaction");
                self.schedule.record_compaction(now, target);
            }
            Some((target, _)) => tracing::warn!(revision = target.0, "failed auto compaction; trying again"),
            None if self.proposal.is_idle() => {}
            None => return (None, now + FAST_POLL_INTERVAL),
        }
        let Some(target) = self.schedule.revision_to_compact(now, revision, is_leader) else {
            return (None, now.saturating_add(self.schedule.time_until_check(now)));
        };
        if target <= compacted {
            // A client or `--auto-compaction-at-quota` has compacted further than the retention asks for.
            self.schedule.record_compaction(now, target);
            return (None, now.saturating_add(self.schedule.time_until_check(now)));
        }
        tracing::info!(revision = target.0, "starting auto compaction");
        self.proposal.start(now, target);
        (Some(target), now + FAST_POLL_INTERVAL)
    }
}
