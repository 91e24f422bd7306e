//! Keeps a leader from sending the entries of a large probe again while they are on their way.
//!
//! raft repeats a probe after each response to a heartbeat. Heartbeats overtake appends, so on a slow link the copies would pile up.
//! So a repetition has no entries. Appends keep their order: if only the repetition is answered, the entries count as lost, and are sent again.
//!
//! INVARIANT: an append is only shortened. That is safe, because Raft accepts any prefix of its entries.

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};
use types::MemberId;

use super::Replica;

/// A probe up to this size is repeated whole, which saves a round trip after a loss.
const REPEATED_BYTES_MAX: usize = 16 << 10;

/// The last large probe that a member was sent.
pub(super) struct SentProbe {
    /// The leader's term, and the index before the first entry.
    position: (u64, u64),
    is_repeated: bool,
}

impl<W, R> Replica<W, R> {
    /// Removes the entries of an outgoing `message` if it repeats a large probe.
    pub(super) fn shorten_repeated_probe(&mut self, message: &mut Message) {
        let Some(peer) = self.node.raft.prs().get(message.to) else { return };
        if message.get_msg_type() != MessageType::MsgAppend
            || peer.state != ProgressState::Probe
            || message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= REPEATED_BYTES_MAX
        {
            return;
        }
        // A learner notices that it is ahead by comparing the first entries that it gets with its committed ones.
        if peer.matched == 0
            && peer.committed_index > message.index
            && self.learners.contains(&MemberId(message.to))
        {
            return;
        }
        let position = (message.term, message.index);
        let is_repeated = self.probes.get(&message.to).is_some_and(|sent| sent.position == position);
        self.probes.insert(message.to, SentProbe { position, is_repeated });
        if is_repeated {
            message.take_entries();
        }
    }

    /// Passes a response to raft. If it answers a repetition, and raft goes on probing there, the entries are sent again.
    pub(super) fn receive_append_response(&mut self, response: Message) {
        let (from, position) = (response.from, (response.term, response.index));
        self.step_raft(response);
        if !self.probes.get(&from).is_some_and(|sent| sent.is_repeated && sent.position == position) {
            return;
        }
        self.probes.remove(&from);
        if self.is_leader()
            && let Some(peer) = self.node.raft.mut_prs().get_mut(from)
            && peer.state == ProgressState::Probe
            && peer.next_idx == position.1 + 1
        {
            peer.resume();
            self.node.raft.send_append(from);
        }
    }
}
