//! Proposals, committed entries, and the reasons for refused proposals.

use bytes::Bytes;
use types::{Index, MemberId, Term};

/// A membership change. It takes effect when [`crate::Replica::apply_conf_change`] is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a new member as a voter.
    AddVoter(MemberId),
    /// Adds a new member as a learner, or makes a voter one.
    AddLearner(MemberId),
    /// Promotes a learner to a voter.
    Promote(MemberId),
    /// Removes a member permanently.
    Remove(MemberId),
}

impl std::fmt::Display for MemberChange {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let action = match self {
            Self::AddVoter(_) => "add voter",
            Self::AddLearner(_) => "add learner",
            Self::Promote(_) => "promote",
            Self::Remove(_) => "remove",
        };
        write!(formatter, "{action} {}", self.member())
    }
}

impl MemberChange {
    /// The member that is changed.
    pub fn member(self) -> MemberId {
        match self {
            Self::AddVoter(id) | Self::AddLearner(id) | Self::Promote(id) | Self::Remove(id) => id,
        }
    }
}

/// How the log treats a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalKind {
    /// A client's request. It is added to the log by the current leader.
    Normal,
    /// An internal task of a leader. Dropped unless this member still leads in this term, and never forwarded.
    Chore(Term),
    /// A chore that is never queued: it enters the log at once, also while applying lags, or is refused. The caller limits
    /// how many of them are unapplied.
    UrgentChore(Term),
    /// A membership change. Only one can be in progress at a time.
    Change(MemberChange),
}

/// An encoded command with its ticket.
pub struct Proposal<W> {
    /// The command.
    pub data: Bytes,
    /// Returned with the committed entry that contains the command.
    pub ticket: W,
    /// How the log treats it.
    pub kind: ProposalKind,
}

/// Why a proposal was not executed, and never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// An entry of another leader has replaced it.
    Overtaken,
    /// Another membership change is in progress.
    ChangePending,
    /// The learner to be promoted has not received enough of the log yet.
    NotCaughtUp,
    /// An internal task, but this member no longer leads in its term.
    NotLeader,
    /// Too many proposals are waiting, or there was no leader for too long.
    NoRoom,
}

/// A committed entry.
#[derive(Debug)]
pub struct CommittedEntry<W> {
    /// The index of the entry.
    pub index: Index,
    /// The term in which it was proposed.
    pub term: Term,
    /// The commands of the entry, possibly none.
    pub data: Bytes,
    /// The membership change that its first command requests.
    pub change: Option<MemberChange>,
    /// The tickets of the commands that were proposed by this process, each with the position of its command in the
    /// entry, ascending.
    pub tickets: Vec<(usize, W)>,
}

/// Reads that can be answered as soon as the state machine has applied `index`.
#[derive(Debug)]
pub struct ConfirmedReads<R> {
    /// The index to wait for.
    pub index: Index,
    /// The leader that was confirmed after the reads began, and its term.
    pub leader: (Term, MemberId),
    /// The tickets.
    pub tickets: Vec<R>,
}
