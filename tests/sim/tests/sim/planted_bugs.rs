//! Deliberate faults, to test that the checks find them.
//!
//! Each fault is a few lines in the simulator's own layers (member, disk, network). The tested crates contain none.

use bytes::Bytes;
use types::MemberId;

/// The faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlantedBug {
    /// An append counts as durable before it is written.
    AcknowledgeBeforeSync,
    /// The disk reports a successful sync of a file without syncing it.
    IgnoreFileSync,
    /// The disk reports a successful sync of a directory without syncing it.
    IgnoreFolderSync,
    /// A term or a vote counts as durable before it is written.
    VoteBeforeDurable,
    /// Term and vote are lost at a restart.
    LoseHardState,
    /// The WAL loses its last entries at a restart.
    TruncateLog,
    /// The WAL is released up to the applied instead of the flushed index.
    ReleaseTooFar,
    /// All processes of a member use the same boot nonce, so that read contexts and request numbers repeat.
    ReuseNonce,
    /// All read-index requests of a member have the same context, so that a response to an earlier one is used for
    /// the latest.
    ReuseReadContext,
    /// Reads are answered immediately, without a read index.
    ReadWithoutIndex,
    /// Reads do not wait until their index is applied.
    ReadBeforeApply,
    /// A leader answers reads without confirmation by the others.
    ReadAsLeader,
    /// A write is acknowledged when it is proposed.
    AnswerBeforeCommit,
    /// A write that was definitely rejected is acknowledged.
    AnswerRefused,
    /// A proposal is submitted twice.
    ProposeTwice,
    /// An entry is skipped.
    SkipEntry,
    /// The state is flushed without its position, so that a restart applies entries twice.
    ApplyTwice,
    /// The TTL of a v2 node is counted from the clock of the member that applies the command.
    ApplyByClock,
    /// Any member expires v2 nodes that are due, even without being the leader.
    ExpireWithoutLead,
    /// v2 nodes are expired by a clock that is fast.
    ExpireByWrongClock,
    /// A former leader continues to end leases.
    EndLeaseWithoutLead,
    /// Leases are ended by a clock that is fast.
    EndLeaseByWrongClock,
    /// A new leader counts the TTL of leases from when it first saw them, instead of from the start of its
    /// leadership.
    LeaseTimeKept,
    /// A snapshot is installed without its member list.
    SnapshotWithoutRoster,
    /// A snapshot claims a later index than it contains.
    SnapshotTooNew,
    /// A crash between installing the new state and resetting the WAL is not repaired.
    InstallWithoutReset,
    /// A member does not report a membership change to its replica.
    IgnoreChange,
    /// A removed member is accepted as a new one.
    RemovedReturns,
    /// Two members use the same WAL.
    SharedLog,
    /// While part of the history is read for slow watches, a change is not reported to the others.
    WatchLosesChange,
    /// A watch stream repeats its last response.
    WatchTellsTwice,
    /// A progress notification contains the applied revision, even if its events were not sent yet.
    WatchProgressEarly,
    /// Changes that came with an installed snapshot are considered sent.
    WatchForgetsInstall,
    /// The end of a lease removes one of its keys in a separate revision.
    LeaseEndsInParts,
    /// After a restart, a member loses one of the keys attached to a lease.
    LeaseForgetsKey,
    /// A put without a lease leaves the key attached to its old lease.
    PutKeepsLease,
    /// The events of a revision are sent in two responses.
    WatchSplitsRevision,
    /// If a revision changed several keys, one of them is not reported to watches.
    WatchLosesKey,
}

impl PlantedBug {
    /// All faults.
    pub(crate) const ALL: [Self; 38] = [
        Self::AcknowledgeBeforeSync,
        Self::IgnoreFileSync,
        Self::IgnoreFolderSync,
        Self::VoteBeforeDurable,
        Self::LoseHardState,
        Self::TruncateLog,
        Self::ReleaseTooFar,
        Self::ReuseNonce,
        Self::ReuseReadContext,
        Self::ReadWithoutIndex,
        Self::ReadBeforeApply,
        Self::ReadAsLeader,
        Self::AnswerBeforeCommit,
        Self::AnswerRefused,
        Self::ProposeTwice,
        Self::SkipEntry,
        Self::ApplyTwice,
        Self::ApplyByClock,
        Self::ExpireWithoutLead,
        Self::ExpireByWrongClock,
        Self::EndLeaseWithoutLead,
        Self::EndLeaseByWrongClock,
        Self::LeaseTimeKept,
        Self::SnapshotWithoutRoster,
        Self::SnapshotTooNew,
        Self::InstallWithoutReset,
        Self::IgnoreChange,
        Self::RemovedReturns,
        Self::SharedLog,
        Self::WatchLosesChange,
        Self::WatchTellsTwice,
        Self::WatchProgressEarly,
        Self::WatchForgetsInstall,
        Self::LeaseEndsInParts,
        Self::LeaseForgetsKey,
        Self::PutKeepsLease,
        Self::WatchSplitsRevision,
        Self::WatchLosesKey,
    ];

    /// The invariants of which it must break one. A panic, or a failure of the simulator itself, proves nothing about them.
    pub(crate) fn symptoms(self) -> &'static [&'static str] {
        match self {
            Self::AcknowledgeBeforeSync | Self::TruncateLog => &["committed"],
            Self::VoteBeforeDurable | Self::LoseHardState => &["leaders"],
            Self::IgnoreFileSync
            | Self::IgnoreFolderSync
            | Self::SharedLog
            | Self::ReleaseTooFar
            | Self::InstallWithoutReset => &["start"],
            // The leader drops the requests of the new process as repetitions.
            Self::ReuseNonce => &["heal"],
            Self::ReuseReadContext
            | Self::ReadWithoutIndex
            | Self::ReadBeforeApply
            | Self::ReadAsLeader
            | Self::AnswerBeforeCommit
            | Self::AnswerRefused
            | Self::ProposeTwice => &["linearizable"],
            Self::SkipEntry
            | Self::ApplyTwice
            | Self::ApplyByClock
            | Self::SnapshotWithoutRoster
            | Self::RemovedReturns => &["state"],
            Self::SnapshotTooNew => &["apply"],
            Self::ExpireWithoutLead | Self::ExpireByWrongClock => &["expiry"],
            Self::EndLeaseWithoutLead | Self::EndLeaseByWrongClock | Self::LeaseTimeKept => &["leases"],
            Self::IgnoreChange => &["membership"],
            Self::WatchLosesChange
            | Self::WatchTellsTwice
            | Self::WatchProgressEarly
            | Self::WatchForgetsInstall
            | Self::WatchSplitsRevision
            | Self::WatchLosesKey => &["watches"],
            Self::LeaseForgetsKey => &["attachments"],
            Self::LeaseEndsInParts | Self::PutKeepsLease => &["linearizable", "state"],
        }
    }
}

/// Offset of the sequence number in a read context: it follows the member's id, process number and term.
const SEQUENCE_OFFSET: usize = 24;

/// Replaces the sequence number in `requester`'s read context in a raft message. Returns the new message and the old
/// number, or `None` if the message has no such context.
pub(crate) fn replace_read_sequence(
    message: &Bytes,
    requester: MemberId,
    sequence: u64,
) -> Option<(Bytes, u64)> {
    let id = requester.0.to_be_bytes();
    let at = message.windows(id.len()).position(|window| window == id)? + SEQUENCE_OFFSET;
    let before: [u8; 8] = message.get(at..at + 8)?.try_into().ok()?;
    let mut changed = message.to_vec();
    changed[at..at + 8].copy_from_slice(&sequence.to_be_bytes());
    Some((Bytes::from(changed), u64::from_be_bytes(before)))
}
