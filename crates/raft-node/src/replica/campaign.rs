//! When a member tries to become leader, and when a leader gives up.

use raft::StateRole;
use raft::eraftpb::Message;
use types::Term;

use crate::replica::Replica;

/// The number of election timeouts after which a disk that completes no write counts as hanging.
const DISK_HANG_ELECTIONS: u64 = 3;
/// The number of election timeouts after which a state machine that applies nothing counts as hanging. A command that takes
/// longer reports its progress: all members execute it at about the same time, so another leader would not help.
const APPLY_HANG_ELECTIONS: u64 = 10;

impl<W, R> Replica<W, R> {
    /// Makes the first leader of a restored cluster use a term above `term()`. The caller has to raise that of a single voter,
    /// which is elected without a message.
    pub fn set_first_term(&mut self, term: impl Fn() -> Term + Send + 'static) {
        self.first_term = Some((self.node.raft.raft_log.last_index(), Box::new(term)));
    }

    /// Raises the term when a peer grants a pre-vote, and so has no leader. If a member did that at its start, one that comes
    /// late would depose the leader. Returns `grant` for the new term.
    pub(crate) fn raise_to_first_term(&mut self, mut grant: Message) -> Message {
        let raft = &mut self.node.raft;
        self.first_term.take_if(|(last, _)| raft.raft_log.last_index() > *last);
        if let Some((_, term)) = self.first_term.as_ref().filter(|_| raft.state == StateRole::PreCandidate) {
            let term = term().0;
            if term > raft.term {
                (raft.term, raft.vote) = (term, raft::INVALID_ID);
            }
            grant.term = raft.term + 1;
        }
        grant
    }

    /// Makes another member lead if a disk hangs. The followers' disks are enough to commit entries, but a leader only
    /// applies what is on its own disk, and until then nobody gets an answer from it. The database can be on another disk
    /// than the WAL.
    pub(crate) fn step_down_if_stalled(&mut self) {
        if self.is_leader() && !self.is_single_voter() && (self.is_disk_stalled() || self.is_apply_stalled())
        {
            let disk = if self.is_disk_stalled() { "log" } else { "database" };
            tracing::warn!("the disk of the {disk} does not respond; this member gives up the leadership");
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Starts an election if the leader has been silent for too long. A learner only forgets that leader.
    pub(crate) fn campaign_if_due(&mut self) {
        let is_early = self.take_early_election();
        let raft = &self.node.raft;
        if raft.state == StateRole::Leader {
            // After a transfer, a short timeout would let this member depose a distant successor.
            return self.election.use_normal_timeouts();
        }
        let situation = (raft.term, raft.leader_id, raft.state as u8);
        let has_expired = self.election.has_expired(raft.election_elapsed, situation);
        if has_expired && !raft.promotable() && raft.leader_id != raft::INVALID_ID {
            let term = raft.term;
            return self.node.raft.become_follower(term, raft::INVALID_ID);
        }
        if !(has_expired || is_early)
            || !raft.promotable()
            || !self.can_campaign()
            || self.knows_better_log(self.last_entry())
        {
            return;
        }
        self.node.raft.election_elapsed = 0;
        self.election.begin_campaign();
        if let Err(error) = self.node.campaign() {
            tracing::warn!(%error, "raft refused to start an election");
        }
    }

    /// raft ignores a transfer to a member that has yet to apply a membership change, and the leader, which asks only once,
    /// would hold back all writes for an election timeout.
    pub(crate) fn resume_pending_transfer(&mut self) {
        let (raft, now) = (&self.node.raft, self.now);
        self.pending_transfer.take_if(|(message, until)| message.term != raft.term || now >= *until);
        let is_ready = raft.promotable() && raft.raft_log.applied == raft.raft_log.committed;
        if self.pending_transfer.is_some()
            && is_ready
            && self.can_campaign()
            && let Some((message, _)) = self.pending_transfer.take()
        {
            self.step_raft(message);
        }
    }

    /// Whether raft may use its log for an election: not while a snapshot is replacing the log, or the disk hangs. And a
    /// member that wins immediately must have its whole log on disk.
    pub(crate) fn can_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let is_replaced = log.applied + 1 < log.first_index();
        let lacks_entries = self.is_single_voter() && log.persisted != log.last_index();
        !(is_replaced || lacks_entries || self.is_disk_stalled() || self.is_apply_stalled())
    }

    fn is_disk_stalled(&self) -> bool {
        self.disk_stall_ticks() > DISK_HANG_ELECTIONS * self.election_ticks
    }

    pub(crate) fn report_apply_progress(&mut self) {
        self.applied_at = self.now;
    }

    fn is_apply_stalled(&self) -> bool {
        self.now - self.applied_at > APPLY_HANG_ELECTIONS * self.election_ticks
    }
}
