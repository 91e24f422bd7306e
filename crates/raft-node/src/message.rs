//! The messages between members, and their encoding.
//!
//! The first byte is the type: 1 a raft message (protobuf), 2 forwarded proposals, 3 their refusal, 4 a failed fetch of
//! a snapshot. Numbers are big-endian. Strings have a four-byte length.
//!
//! INVARIANT: decoding returns either a valid message between the two members of the connection, or an error.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use integer_encoding::VarInt as _;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use types::{MemberId, Term};

use crate::proposal::{MemberChange, ProposalKind, ProposeError};

/// The stream for a message. Small urgent messages must not wait behind large ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerChannel {
    /// Heartbeats, votes, acknowledgements, read requests.
    Vital,
    /// Appends and forwarded proposals, which must stay in order.
    Bulk,
}

/// A message between members.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    pub(crate) body: MessageBody,
}

#[derive(Clone, Debug)]
pub(crate) enum MessageBody {
    Raft(Message),
    Forward(ForwardedProposals),
    ForwardRefused(ProposalRefusal),
    SnapshotFailed { index: u64 },
}

/// Proposals for the leader of `term`. All other members ignore them.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedProposals {
    pub(crate) term: u64,
    pub(crate) nonce: u64,
    pub(crate) first: u64,
    pub(crate) proposals: Vec<(Option<MemberChange>, Bytes)>,
}

#[derive(Clone, Debug)]
pub(crate) struct ProposalRefusal {
    pub(crate) nonce: u64,
    pub(crate) sequences: Vec<u64>,
    pub(crate) why: ProposeError,
}

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message is too short, too long, or has invalid values.
    #[error("a peer's message is malformed")]
    Malformed,
    /// The sender or the receiver does not match the connection.
    #[error("the sender or receiver of a message does not match its connection")]
    WrongAddress,
}

impl Envelope {
    /// The stream to send it on.
    pub fn channel(&self) -> PeerChannel {
        match &self.body {
            MessageBody::Raft(message) if message.get_msg_type() == MessageType::MsgAppend => {
                PeerChannel::Bulk
            }
            MessageBody::Forward(_) => PeerChannel::Bulk,
            MessageBody::Raft(_) | MessageBody::ForwardRefused(_) | MessageBody::SnapshotFailed { .. } => {
                PeerChannel::Vital
            }
        }
    }

    /// A short description for logs and tests.
    pub fn describe(&self) -> String {
        match &self.body {
            MessageBody::Raft(message) => {
                let name = format!("{:?}", message.get_msg_type());
                let name = name.trim_start_matches("Msg");
                let entries = message.entries.len();
                let reject = if message.reject { " rejected" } else { "" };
                format!("{name}{reject} term={} index={} entries={entries}", message.term, message.index)
            }
            MessageBody::Forward(forward) => {
                format!("Forward term={} proposals={}", forward.term, forward.proposals.len())
            }
            MessageBody::ForwardRefused(refused) => format!("ForwardRefused {:?}", refused.why),
            MessageBody::SnapshotFailed { index } => format!("SnapshotFailed index={index}"),
        }
    }

    /// Whether it is an append, with or without entries.
    pub fn is_append(&self) -> bool {
        matches!(&self.body, MessageBody::Raft(message) if message.get_msg_type() == MessageType::MsgAppend)
    }

    /// Whether it is a leader's heartbeat.
    pub fn is_heartbeat(&self) -> bool {
        matches!(&self.body, MessageBody::Raft(message) if message.get_msg_type() == MessageType::MsgHeartbeat)
    }

    /// The approximate size in bytes.
    pub fn bytes(&self) -> usize {
        const HEAD: usize = 64;
        match &self.body {
            MessageBody::Raft(message) => {
                let entries = message.entries.iter();
                HEAD + entries.map(|entry| entry.data.len() + entry.context.len() + HEAD).sum::<usize>()
            }
            MessageBody::Forward(forward) => {
                HEAD + forward.proposals.iter().map(|(_, data)| data.len() + HEAD).sum::<usize>()
            }
            MessageBody::ForwardRefused(refused) => HEAD + refused.sequences.len() * 8,
            MessageBody::SnapshotFailed { .. } => HEAD,
        }
    }

    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.bytes());
        match &self.body {
            MessageBody::Raft(message) => {
                out.put_u8(1);
                let mut writer = (&mut out).writer();
                if let Err(error) = message.write_to_writer(&mut writer) {
                    // The message has no required fields, and writing to memory cannot fail. The receiver would reject
                    // an empty frame.
                    tracing::error!(%error, "a message could not be encoded");
                }
            }
            MessageBody::Forward(forward) => {
                out.put_u8(2);
                out.put_u64(forward.term);
                out.put_u64(forward.nonce);
                out.put_u64(forward.first);
                out.put_u32(forward.proposals.len() as u32);
                for (change, data) in &forward.proposals {
                    encode_member_change(&mut out, *change);
                    out.put_u32(data.len() as u32);
                    out.extend_from_slice(data);
                }
            }
            MessageBody::ForwardRefused(refused) => {
                out.put_u8(3);
                out.put_u64(refused.nonce);
                out.put_u8(match refused.why {
                    ProposeError::Overtaken => 0,
                    ProposeError::ChangePending => 1,
                    ProposeError::NotLeader => 2,
                    ProposeError::NoRoom => 3,
                    ProposeError::NotCaughtUp => 4,
                });
                out.put_u32(refused.sequences.len() as u32);
                refused.sequences.iter().for_each(|sequence| out.put_u64(*sequence));
            }
            MessageBody::SnapshotFailed { index } => {
                out.put_u8(4);
                out.put_u64(*index);
            }
        }
        out.freeze()
    }

    /// Decodes a message that was received on a connection from `from` to `to`.
    pub fn decode(from: MemberId, to: MemberId, mut bytes: Bytes) -> Result<Self, DecodeError> {
        let kind = bytes.try_get_u8().map_err(|_| DecodeError::Malformed)?;
        let body = match kind {
            1 => {
                if !has_valid_field_lengths(&bytes) {
                    return Err(DecodeError::Malformed);
                }
                let message =
                    Message::parse_from_carllerche_bytes(&bytes).map_err(|_| DecodeError::Malformed)?;
                // raft assumes that a read request has exactly one entry, which is its context.
                let is_read = message.get_msg_type() == MessageType::MsgReadIndex;
                if !is_peer_message(message.get_msg_type()) || is_read && message.entries.len() != 1 {
                    return Err(DecodeError::Malformed);
                }
                if (message.from, message.to) != (from.0, to.0) {
                    return Err(DecodeError::WrongAddress);
                }
                Some(MessageBody::Raft(message))
            }
            2 => decode_forwarded_proposals(&mut bytes).map(MessageBody::Forward),
            3 => decode_proposal_refusal(&mut bytes).map(MessageBody::ForwardRefused),
            4 => bytes.try_get_u64().ok().map(|index| MessageBody::SnapshotFailed { index }),
            _ => None,
        };
        Ok(Self { from, to, body: body.ok_or(DecodeError::Malformed)? })
    }
}

/// Whether the length of every protobuf field is within the message. The library would otherwise allocate memory for a
/// claimed length, up to ten megabytes, before it checks whether the data exists. It does check nested fields.
fn has_valid_field_lengths(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        let skipped = take_varint(&mut bytes).and_then(|tag| match tag & 7 {
            0 => take_varint(&mut bytes).map(|_| 0),
            1 => Some(8),
            2 => take_varint(&mut bytes),
            5 => Some(4),
            // Groups, which are not used.
            _ => None,
        });
        let skipped = skipped.and_then(|length| usize::try_from(length).ok());
        if skipped.and_then(|length| bytes.split_off(..length)).is_none() {
            return false;
        }
    }
    true
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (number, length) = u64::decode_var(bytes)?;
    *bytes = &bytes[length..];
    Some(number)
}

/// Whether a raft message may come from another member. Some are internal, and proposals have their own message type.
fn is_peer_message(kind: MessageType) -> bool {
    use MessageType as M;
    match kind {
        M::MsgAppend
        | M::MsgAppendResponse
        | M::MsgRequestVote
        | M::MsgRequestVoteResponse
        | M::MsgRequestPreVote
        | M::MsgRequestPreVoteResponse
        | M::MsgSnapshot
        | M::MsgHeartbeat
        | M::MsgHeartbeatResponse
        | M::MsgTimeoutNow
        | M::MsgReadIndex
        | M::MsgReadIndexResp => true,
        M::MsgHup
        | M::MsgBeat
        | M::MsgPropose
        | M::MsgTransferLeader
        | M::MsgUnreachable
        | M::MsgSnapStatus
        | M::MsgCheckQuorum => false,
    }
}

fn encode_member_change(out: &mut BytesMut, change: Option<MemberChange>) {
    let number = match change {
        None => return out.put_u8(0),
        Some(MemberChange::AddVoter(_)) => 1,
        Some(MemberChange::AddLearner(_)) => 2,
        Some(MemberChange::Promote(_)) => 3,
        Some(MemberChange::Remove(_)) => 4,
    };
    out.put_u8(number);
    out.put_u64(change.map_or(0, |change| change.member().0));
}

#[allow(clippy::option_option, reason = "`None` is an error, `Some(None)` is no change")]
fn decode_member_change(bytes: &mut Bytes) -> Option<Option<MemberChange>> {
    let number = bytes.try_get_u8().ok()?;
    if number == 0 {
        return Some(None);
    }
    let member = MemberId(bytes.try_get_u64().ok()?);
    Some(Some(match number {
        1 => MemberChange::AddVoter(member),
        2 => MemberChange::AddLearner(member),
        3 => MemberChange::Promote(member),
        4 => MemberChange::Remove(member),
        _ => return None,
    }))
}

fn decode_forwarded_proposals(bytes: &mut Bytes) -> Option<ForwardedProposals> {
    let term = bytes.try_get_u64().ok()?;
    let nonce = bytes.try_get_u64().ok()?;
    let first = bytes.try_get_u64().ok()?;
    let count = bytes.try_get_u32().ok()? as usize;
    // Each proposal needs at least five bytes, so a wrong count cannot cause a large allocation.
    let mut proposals = Vec::with_capacity(count.min(bytes.len() / 5));
    for _ in 0..count {
        let change = decode_member_change(bytes)?;
        let length = bytes.try_get_u32().ok()? as usize;
        if length > bytes.len() {
            return None;
        }
        proposals.push((change, bytes.split_to(length)));
    }
    first.checked_add(count as u64)?;
    bytes.is_empty().then_some(ForwardedProposals { term, nonce, first, proposals })
}

fn decode_proposal_refusal(bytes: &mut Bytes) -> Option<ProposalRefusal> {
    let nonce = bytes.try_get_u64().ok()?;
    let why = match bytes.try_get_u8().ok()? {
        0 => ProposeError::Overtaken,
        1 => ProposeError::ChangePending,
        2 => ProposeError::NotLeader,
        3 => ProposeError::NoRoom,
        4 => ProposeError::NotCaughtUp,
        _ => return None,
    };
    let count = bytes.try_get_u32().ok()? as usize;
    if bytes.len() != count * 8 {
        return None;
    }
    let sequences = (0..count).map_while(|_| bytes.try_get_u64().ok()).collect();
    Some(ProposalRefusal { nonce, sequences, why })
}

/// The encoding of a proposal's kind. Internal proposals are never forwarded.
pub(crate) fn to_member_change(kind: ProposalKind) -> Option<MemberChange> {
    match kind {
        ProposalKind::Change(change) => Some(change),
        ProposalKind::Normal | ProposalKind::Chore(Term(_)) | ProposalKind::UrgentChore(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Found by the fuzz target `envelope`: fourteen bytes caused an allocation of ten megabytes.
    #[test]
    fn field_length_beyond_message_is_rejected() {
        let heartbeat = Message { from: 1, to: 2, term: u64::MAX, commit: 1 << 40, ..Message::default() };
        let append = Message {
            entries: vec![raft::eraftpb::Entry { data: vec![7; 300].into(), ..Default::default() }; 3].into(),
            snapshot: Some(raft::eraftpb::Snapshot::default()).into(),
            priority: -1,
            ..heartbeat.clone()
        };
        for message in [Message::default(), heartbeat, append] {
            let bytes = message.write_to_bytes().expect("it can be encoded");
            assert!(has_valid_field_lengths(&bytes), "{message:?}");
            // A prefix is valid only if it ends between two fields.
            let whole = (0..bytes.len()).filter(|end| has_valid_field_lengths(&bytes[..*end])).count();
            assert!(whole <= 9, "{whole} of {} prefixes", bytes.len());
        }
        for lie in
            [&b"\x24\x3b"[..], b"\x22\x05abcd", b"\x3a\xff\xff\xff\x04", b"\x0b\x0c", b"\x08", b"\x09\0\0\0"]
        {
            assert!(!has_valid_field_lengths(lie), "{lie:?}");
        }
        assert!(
            !has_valid_field_lengths(&[&b"\x08"[..], &[0xff; 11]].concat()),
            "a number has ten bytes at most"
        );
    }
}
