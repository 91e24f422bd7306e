//! The metadata of an entry: which forwarded proposals it contains, and which membership change it is. It is stored in
//! the log, so the format never changes.
//!
//! The context of an ordinary entry is a sequence of runs, which may be empty. Each has 32 bytes, big-endian: origin,
//! nonce, and sequence number of the first proposal (8 each), the position of its command in the entry, and the count
//! (4 each). The context of a membership change is a byte (1 if a run follows), possibly that run, and the command. The
//! entry's data contains raft's own description of the change.

use bytes::{Buf, BufMut, Bytes};
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use types::MemberId;

use crate::proposal::MemberChange;

const RUN_BYTES: usize = 32;

/// Consecutive proposals in an entry that were forwarded by the same member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForwardedProposalRange {
    /// The member that forwarded them.
    pub(crate) origin: u64,
    /// The nonce of that member's process.
    pub(crate) nonce: u64,
    /// The sequence number of the first one in that process.
    pub(crate) first: u64,
    /// The position of the first one in the entry.
    pub(crate) position: u32,
    /// The number of proposals.
    pub(crate) count: u32,
}

impl ForwardedProposalRange {
    fn encode_into(self, out: &mut Vec<u8>) {
        out.put_u64(self.origin);
        out.put_u64(self.nonce);
        out.put_u64(self.first);
        out.put_u32(self.position);
        out.put_u32(self.count);
    }

    fn decode(bytes: &mut impl Buf) -> Option<Self> {
        (bytes.remaining() >= RUN_BYTES).then(|| Self {
            origin: bytes.get_u64(),
            nonce: bytes.get_u64(),
            first: bytes.get_u64(),
            position: bytes.get_u32(),
            count: bytes.get_u32(),
        })
    }
}

/// Encodes the context of an ordinary entry.
pub(crate) fn encode(runs: &[ForwardedProposalRange]) -> Vec<u8> {
    let mut context = Vec::with_capacity(runs.len() * RUN_BYTES);
    for run in runs {
        run.encode_into(&mut context);
    }
    context
}

/// Encodes the context of a membership change, and creates raft's description of it.
pub(crate) fn encode_conf_change(
    command: &[u8],
    change: MemberChange,
    run: Option<ForwardedProposalRange>,
) -> (Vec<u8>, ConfChange) {
    let mut context = Vec::with_capacity(1 + RUN_BYTES + command.len());
    context.put_u8(u8::from(run.is_some()));
    if let Some(run) = run {
        run.encode_into(&mut context);
    }
    context.extend_from_slice(command);
    (context, to_raft_conf_change(change))
}

/// Decodes an entry: its commands, the membership change that it requests, and its runs.
pub(crate) fn decode_entry(entry: Entry) -> (Bytes, Option<MemberChange>, Vec<ForwardedProposalRange>) {
    let mut context = entry.context.clone();
    match entry.get_entry_type() {
        EntryType::EntryNormal => {
            let runs = std::iter::from_fn(|| ForwardedProposalRange::decode(&mut context)).collect();
            (entry.data, None, runs)
        }
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            let tagged = context.has_remaining() && context.get_u8() == 1;
            let run = if tagged { ForwardedProposalRange::decode(&mut context) } else { None };
            let change = ConfChange::parse_from_bytes(&entry.data)
                .ok()
                .and_then(|change| from_raft_conf_change(&change));
            (context, change, run.into_iter().collect())
        }
    }
}

/// Converts the change to raft's type. The context byte distinguishes a promotion from a new voter, which raft does
/// not.
pub(crate) fn to_raft_conf_change(change: MemberChange) -> ConfChange {
    let (kind, mark) = match change {
        MemberChange::AddVoter(_) => (ConfChangeType::AddNode, 0),
        MemberChange::AddLearner(_) => (ConfChangeType::AddLearnerNode, 0),
        MemberChange::Promote(_) => (ConfChangeType::AddNode, 1),
        MemberChange::Remove(_) => (ConfChangeType::RemoveNode, 0),
    };
    let mut raft = ConfChange { node_id: change.member().0, ..ConfChange::default() };
    raft.set_change_type(kind);
    raft.context = Bytes::copy_from_slice(&[mark]);
    raft
}

fn from_raft_conf_change(change: &ConfChange) -> Option<MemberChange> {
    let member = MemberId(change.node_id);
    (member.0 != 0).then(|| match change.get_change_type() {
        ConfChangeType::AddNode if change.context.first() == Some(&1) => MemberChange::Promote(member),
        ConfChangeType::AddNode => MemberChange::AddVoter(member),
        ConfChangeType::AddLearnerNode => MemberChange::AddLearner(member),
        ConfChangeType::RemoveNode => MemberChange::Remove(member),
    })
}
