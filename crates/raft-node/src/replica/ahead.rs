//! A learner that has committed entries which its leader lacks, because the disks of the voters were set back.
//!
//! INVARIANT: such a learner takes no more messages, because it may have the only copy of those entries.

use raft::GetEntriesContext;
use raft::eraftpb::{Entry, Message, MessageType};
use types::MemberId;

use super::Replica;

impl<W, R> Replica<W, R> {
    /// Whether this learner has stopped following its leader.
    pub fn is_ahead_of_leader(&self) -> bool {
        self.is_ahead
    }

    /// Stops following any leader, until the next start.
    pub fn stop_replication(&mut self) {
        if !std::mem::replace(&mut self.is_ahead, true) {
            self.node.raft.become_follower(self.node.raft.term, raft::INVALID_ID);
        }
    }

    /// Whether `message` must be dropped, because this member or its sender is such a learner.
    pub(super) fn drops_for_learner_ahead(&mut self, message: &Message) -> bool {
        let raft = &self.node.raft;
        match message.get_msg_type() {
            MessageType::MsgAppend
                if self.learners.contains(&self.id)
                    && message.term >= raft.term
                    && (message.reject
                        || message.entries.iter().any(|entry| self.has_committed_other_than(entry))) =>
            {
                self.stop_replication();
            }
            MessageType::MsgAppendResponse
                if self.is_leader()
                    && !message.reject
                    && message.term == raft.term
                    && message.index > raft.raft_log.last_index()
                    && self.learners.contains(&MemberId(message.from)) =>
            {
                // Older versions take this for an append without entries.
                let mut notice = Message {
                    from: self.id.0,
                    to: message.from,
                    term: raft.term,
                    reject: true,
                    ..Message::default()
                };
                notice.set_msg_type(MessageType::MsgAppend);
                self.node.raft.msgs.push(notice);
                return true;
            }
            _ => {}
        }
        self.is_ahead
    }

    /// Voters that were set back use the same terms again, so the data is compared too.
    fn has_committed_other_than(&self, entry: &Entry) -> bool {
        let log = &self.node.raft.raft_log;
        if entry.index > log.committed {
            return false;
        }
        match log.slice(entry.index, entry.index + 1, None, GetEntriesContext::empty(false)).as_deref() {
            Ok([own]) => own.term != entry.term || own.data != entry.data,
            _ => log.term(log.committed).is_ok_and(|term| term > 0 && term < entry.term),
        }
    }
}
