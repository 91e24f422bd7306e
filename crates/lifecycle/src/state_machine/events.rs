//! What [`super::Running`] is told, and what it asks for.

use std::collections::BTreeSet;

use membership::SiteStep;
use types::{MemberCondition, MemberHealth, MemberId, MemberSite, SiteSurvey};

use crate::decision::{Answer, RefuseReason, Verdict};
use crate::recovery::{RecoveryRequest, RecoveryRoster, Survey};
use crate::{Handshake, MemberStatus, PeerRecords, Successor};

/// What the member looks like at a tick.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Observation {
    /// Its status, which need not have what [`super::Running::describe`] adds.
    pub own: MemberStatus,
    /// The peers that it has streams with.
    pub connected: BTreeSet<MemberId>,
    /// The members that its cluster has removed.
    pub removed: BTreeSet<MemberId>,
    /// The latest answers since the last [`RunAction::Ask`].
    pub answers: Vec<Answer>,
    /// The request in its data directory.
    pub request: Option<RecoveryRequest>,
    /// Whether that is too old.
    pub has_request_expired: bool,
    /// Whether its data directory says that the operator has overruled a fence.
    pub is_overruled: bool,
    /// Whether it has applied all that it knows to be committed.
    pub is_replayed: bool,
    /// Whether it has begun to serve clients.
    pub is_ready: bool,
    /// Whether it leads, and has committed an entry of its term.
    pub is_leader: bool,
    /// Whether Raft has found that this learner has committed entries which its leader lacks.
    pub is_ahead: bool,
    /// Its election timeout.
    pub election: std::time::Duration,
    /// What it answers in a survey of the sites.
    pub health: MemberHealth,
    /// Whether its settings still have `--force-new-cluster`, which another start would ignore.
    pub has_force_flag: bool,
    /// Its `--site`.
    pub site: Option<MemberSite>,
    /// Whether only members reach its peer port, or whoever does could also delete all keys through its client port. A sole member
    /// that has lost its data knows no URL and no key of its cluster, so only then can that cluster tell it to stop.
    pub trusts_unknown_peers: bool,
}

/// What has happened. Only a tick and a survey lead to actions, so any thread can report the others.
#[derive(Debug)]
pub enum RunEvent {
    /// Time has passed, or another event has happened.
    Tick(Box<Observation>),
    /// This peer has refused a stream because the member is removed.
    RemovalReported(MemberId),
    /// A removed member has tried to open a stream.
    RemovedPeerConnected(MemberId, Handshake),
    /// Another process has answered an announcement.
    AnnouncementAnswered(Box<MemberStatus>),
    /// The outcome of [`RunAction::CheckAnnouncements`].
    AnnouncementsChecked(Vec<Answer>),
    /// The result of [`super::Running::unsaved_records`] is stored.
    RecordsSaved(PeerRecords),
    /// The outcome of [`RunAction::ConfirmQuorum`].
    QuorumChecked(bool),
    /// The outcome of [`RunAction::Survey`].
    Surveyed(Box<Survey>),
    /// The outcome of [`RunAction::MeasureLag`].
    LagMeasured(bool),
    /// The outcome of [`RunAction::SurveySites`].
    SitesSurveyed(SiteSurvey),
    /// Whether [`RunAction::PublishSite`] or [`RunAction::MoveVote`] has succeeded.
    StepTaken(bool),
    /// An action for `kvorum recover` has failed, for this reason.
    RequestFailed(String),
}

/// What to do. After the last four, the member must exchange no more messages.
#[derive(Debug)]
pub enum RunAction {
    /// Forget all answers, and ask these URLs from now on.
    Ask(Vec<String>),
    /// Send the member's status to these URLs from now on, and to no others.
    Announce(Vec<String>),
    /// Ask these URLs once.
    CheckAnnouncements(Vec<String>),
    /// Get a read index, within a time limit.
    ConfirmQuorum,
    /// Get a read index, and wait until it is applied.
    MeasureLag,
    /// Ask the connected members how they are.
    SurveySites,
    /// Propose the member's `--site`.
    PublishSite,
    /// Take this step.
    MoveVote(SiteStep),
    /// Whether this standby member refuses the requests that need a leader.
    SetCutOff(bool),
    /// Whether this member turns clients away, because its peers have other data.
    SetOutdated(bool),
    /// Whether this member must not begin to serve, because it may be fenced when it has replayed its log.
    SetVerdictPending(bool),
    /// Take no more entries or snapshots.
    StopReplication,
    /// Tell the operator.
    Report(MemberCondition),
    /// Ask all members once, for the request with this id.
    Survey(u64),
    /// Store the reply to `kvorum recover`.
    Reply(Box<Survey>),
    /// Remove its request.
    RemoveRequest,
    /// Store a plan and the reply, and start again.
    Recover(RecoveryRequest, RecoveryRoster, Box<Survey>),
    /// Store the successor and the verdict, and start again.
    Supersede(Verdict, Successor),
    /// Store the verdict, and stop.
    Fence(Verdict),
    /// Exit.
    Exit(RefuseReason),
}
