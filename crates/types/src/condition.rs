//! Where a member is in its life cycle, why, and what its operator should do.
//!
//! INVARIANT: anybody may read it, so it has no keys, users or secrets.

use std::fmt;

/// A state of the life cycle; see docs/operations/startup.md.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// It checks, converts or opens its data.
    #[default]
    Starting,
    /// It needs other members, or its operator.
    Waiting,
    /// It gets an identity, a leader, or the entries that it lacks.
    Joining,
    /// It answers clients.
    Serving,
    /// Its data must not take part in its cluster.
    Fenced,
    /// It begins a new history.
    Recovering,
}

/// What ends a state. Each step can be taken in the state in which it is given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NextStep {
    /// The member goes on by itself.
    #[default]
    None,
    /// Start the other members, or repair the network. If their data is lost for good, recover the cluster.
    StartMembers,
    /// Correct the flags that the reason names.
    CorrectFlags,
    /// Start it with `--initial-cluster-state=existing`, and all members in its list.
    SetStateExisting,
    /// Start it without `--force-new-cluster`.
    RemoveForceFlag,
    /// Run `member add`.
    AddMember,
    /// Mount its own volume. Otherwise move its data aside, and replace it.
    ReplaceMember,
    /// Make its recorded peer URL lead to the process that has its data.
    CheckPeerUrl,
    /// Run `kvorum recover --rejoin`.
    Rejoin,
    /// Decide whose data to keep.
    ChooseHistory,
    /// Restore a backup.
    Restore,
    /// Save its snapshot before it is restarted.
    SaveSnapshot,
    /// Correct the certificate, the trusted CAs or the scheme that the reason names.
    CheckTls,
}

/// What the log, `/health`, the metrics, systemd and the tools say about a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberCondition {
    /// The state.
    pub state: MemberState,
    /// Why, in words. It is empty if there is nothing to say.
    pub reason: String,
    /// What to do.
    pub next_step: NextStep,
    /// One sentence for each peer URL that this running member cannot reach, with the cause.
    pub peer_failures: Vec<String>,
    /// Whether a member that has lost its directory accepts the logins of all clients, although its tokens are valid nowhere else.
    pub accepts_local_logins: bool,
}

impl MemberState {
    /// All states.
    pub const ALL: &[Self] =
        &[Self::Starting, Self::Waiting, Self::Joining, Self::Serving, Self::Fenced, Self::Recovering];

    /// The word that operators and their programs see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Waiting => "waiting",
            Self::Joining => "joining",
            Self::Serving => "serving",
            Self::Fenced => "fenced",
            Self::Recovering => "recovering",
        }
    }

    /// This state with a reason and a next step.
    pub fn because(self, reason: impl Into<String>, next_step: NextStep) -> MemberCondition {
        MemberCondition { state: self, reason: reason.into(), next_step, ..MemberCondition::default() }
    }
}

impl NextStep {
    /// The word that operators and their programs see.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::StartMembers => "start-members",
            Self::CorrectFlags => "correct-flags",
            Self::SetStateExisting => "set-state-existing",
            Self::RemoveForceFlag => "remove-force-flag",
            Self::AddMember => "add-member",
            Self::ReplaceMember => "replace-member",
            Self::CheckPeerUrl => "check-peer-url",
            Self::Rejoin => "rejoin",
            Self::ChooseHistory => "choose-history",
            Self::Restore => "restore",
            Self::SaveSnapshot => "save-snapshot",
            Self::CheckTls => "check-tls",
        }
    }
}

impl fmt::Display for MemberCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state.name())?;
        if !self.reason.is_empty() {
            write!(f, ": {}", self.reason)?;
        }
        if self.next_step != NextStep::None {
            write!(f, " (next step: {})", self.next_step.name())?;
        }
        Ok(())
    }
}
