//! The one decision about a start: restart, bootstrap, join, convert, wait or refuse. It has no I/O and no clock.
//!
//! A starting process asks it until it says something other than "wait". A running member asks it again for as long as one of
//! its peers is not connected, because the peer that knows better may come later.
//!
//! INVARIANT: silence never counts as an answer, and an answer counts only for the member that gave it.

mod attributes;
mod lost_directory;
mod reason;
#[cfg(test)]
mod tests;
mod with_data;
mod without_data;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{ClusterId, MemberId, MemberRecord};

pub use lost_directory::LostDirectory;
pub use reason::{RefuseReason, Verdict, WaitReason};
pub(crate) use with_data::{describe_member, is_outdated, serves_beside_sole_member};
pub use with_data::{forked_members, refused_forces};

use crate::status::{BackupCheck, MemberStatus, Successor};
use crate::{BootstrapConfig, BootstrapParams};

/// The flags that matter, and what the process has learned about their URLs. The default is for a member that already runs.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct StartFlags {
    /// `--name`.
    pub name: String,
    /// The peer URLs that the flags give this member.
    pub own_urls: Vec<String>,
    /// `--advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// The TCP ports on which it listens for clients.
    pub client_ports: Vec<u16>,
    /// The members at the end of its log. They may be left out if its database has its name and its client URLs.
    pub logged_members: Vec<MemberRecord>,
    /// The cluster that the flags would bootstrap.
    pub cluster: ClusterId,
    /// The id that this member would have in it.
    pub member: MemberId,
    /// Its initial members.
    pub members: Vec<MemberRecord>,
    /// For a URL in the flags, the URL with the same address that a running cluster has recorded.
    pub aliases: BTreeMap<String, String>,
    /// Whether a running member of that cluster has looked for a peer at this process.
    pub is_called_by_cluster: bool,
    /// `--initial-cluster-state=existing`.
    pub must_exist: bool,
    /// `--auto-rejoin` or `--auto-replace`.
    pub rejoins: bool,
    /// Whether it has `--site`.
    pub has_site: bool,
    /// `--force-new-cluster`.
    pub forces: bool,
    /// Whether this process has had the member's data before.
    pub kind: StartKind,
    /// See [`MemberStatus::process`].
    pub process: u64,
    /// The only cluster that it may join, if a recovery has replaced its data.
    pub successor: Option<Successor>,
    /// Settings by which the operator expects data or authentication that a new cluster would lack, with advice.
    pub ignored_settings: Option<String>,
    /// What a running member remembers of its peers.
    pub(crate) contacts: BTreeMap<MemberId, ContactAges>,
    /// Whether the operator has decided that this sole member serves beside the cluster that knows it by another directory.
    pub(crate) is_overruled: bool,
}

/// Whether the flags may begin a new cluster. That is the operator's decision, and it holds for one start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartKind {
    /// An operator or a supervisor has started the process.
    #[default]
    Requested,
    /// The process goes on by itself, as in a restart in place. It neither forces nor bootstraps a new cluster.
    Continued,
}

impl StartKind {
    /// Whether this start forces a new cluster, with `flag` as the value of `--force-new-cluster`.
    pub fn forces(self, flag: bool) -> bool {
        flag && self == Self::Requested
    }
}

/// How long ago a peer was last seen in these ways, by this member's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ContactAges {
    /// It certainly belonged to this history.
    pub(crate) heard: Option<std::time::Duration>,
    /// It did not answer as a fork, or this member had not started.
    pub(crate) no_fork: std::time::Duration,
}

/// What the data directory contains.
#[derive(Clone, Debug)]
pub enum DirectoryState {
    /// Nothing, or what an interrupted first start has left.
    Empty,
    /// The data of etcd.
    Etcd,
    /// Data with this damage.
    Damaged(String),
    /// Data of this cluster, and a recorded verdict.
    Fenced(Verdict, ClusterId),
    /// Intact data.
    Intact(Box<MemberStatus>),
}

/// What the directories or buckets for backups contain.
#[derive(Clone, Debug, Default)]
pub enum BackupState {
    /// There are no backups that may be of this cluster.
    #[default]
    None,
    /// They have not been listed recently.
    Unlisted,
    /// The listing has failed, for this reason.
    Unreadable(String),
    /// There are backups.
    Found {
        /// The directory, or the bucket and the prefix.
        location: String,
        /// The command that restores this member from them.
        command: String,
    },
}

impl BackupState {
    /// What the other members are told.
    pub(crate) fn check(&self) -> BackupCheck {
        match self {
            Self::None => BackupCheck::Absent,
            Self::Unlisted => BackupCheck::Pending,
            Self::Unreadable(_) => BackupCheck::Failed,
            Self::Found { .. } => BackupCheck::Found,
        }
    }
}

/// What is known about one peer URL.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The URL.
    pub url: String,
    /// Its last reply.
    pub reply: Reply,
    /// Whether it has refused a Raft stream because this member was removed.
    pub reports_removal: bool,
}

/// The outcome of a request for a status.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The first request has only just been sent.
    Pending,
    /// It has failed, for this reason.
    Silent(String),
    /// A process has answered.
    Status(Box<MemberStatus>),
}

/// What a process does next.
#[derive(Debug)]
pub enum Decision {
    /// It runs on its data, and forces a new cluster if the flags say so.
    Restart,
    /// It creates the data of an initial member.
    Bootstrap(BootstrapConfig),
    /// It takes an identity that the cluster has for it, and that no process has used.
    Join(BootstrapConfig),
    /// It asks the leader at these URLs for a new identity.
    Rejoin(Vec<String>),
    /// It moves its data aside, in order to rejoin.
    MoveAside,
    /// It records this verdict and this cluster, whose recovery has replaced its history, and starts again.
    Supersede(Verdict, Successor),
    /// It stores this, removes its verdict and starts again, because its own history is the one to keep.
    Resume(Successor),
    /// It converts the data of etcd.
    Convert,
    /// It changes nothing, and asks again.
    Wait(WaitReason),
    /// It exits.
    Refuse(RefuseReason),
}

/// Decides what a process does next.
pub fn decide(
    flags: &StartFlags,
    directory: &DirectoryState,
    answers: &[Answer],
    backups: &BackupState,
) -> Decision {
    let peers = Peers { answers, process: flags.process };
    match directory {
        DirectoryState::Damaged(damage) => Decision::Refuse(RefuseReason::Damaged(damage.clone())),
        DirectoryState::Empty => without_data::decide(flags, peers, backups),
        DirectoryState::Etcd => with_data::check_force(flags, None, peers).unwrap_or(Decision::Convert),
        DirectoryState::Intact(own) => with_data::decide(flags, own, peers),
        DirectoryState::Fenced(_, cluster) if let Some(kept) = flags.reversed_successor(*cluster, peers) => {
            Decision::Resume(kept)
        }
        DirectoryState::Fenced(Verdict::Superseded | Verdict::Rejoining, _)
            if !flags.forces && flags.is_successor_given_up(peers) =>
        {
            Decision::Wait(WaitReason::SuccessorGivenUp)
        }
        DirectoryState::Fenced(Verdict::Superseded, _) if !flags.forces => {
            Decision::Wait(WaitReason::Superseded)
        }
        DirectoryState::Fenced(Verdict::Rejoining, cluster) if !flags.forces => {
            match flags.successor_with_leader(peers) {
                Some(peer) if peer.cluster == *cluster => Decision::MoveAside,
                _ => peers.when_all_asked(Decision::Wait(WaitReason::NoSuccessor)),
            }
        }
        DirectoryState::Fenced(verdict, cluster)
            if flags.rejoins && !flags.forces && verdict.allows_rejoin() =>
        {
            // Without a leader, this may be the best copy that is left.
            if peers.statuses().any(|(_, peer)| peer.cluster == *cluster && peer.has_leader()) {
                Decision::MoveAside
            } else {
                Decision::Wait(WaitReason::Fenced(*verdict))
            }
        }
        DirectoryState::Fenced(verdict, _) => Decision::Refuse(RefuseReason::Fenced(*verdict)),
    }
}

impl StartFlags {
    /// The flags of a member that would bootstrap `planned`.
    pub fn new(params: &BootstrapParams, planned: BootstrapConfig) -> Self {
        let BootstrapConfig { cluster, member, members, .. } = planned;
        let (name, own_urls) = (params.name.clone(), crate::own_urls(params));
        Self { name, own_urls, cluster, member, members, must_exist: params.joins, ..Self::default() }
    }

    /// Whether the member, if it has no data, would bootstrap a cluster without asking anybody.
    pub fn would_bootstrap_alone(&self) -> bool {
        self.members.len() == 1 && !self.must_exist && self.successor.is_none()
    }

    /// The peer URLs of the other initial members, and those of the successor.
    pub fn other_urls(&self) -> impl Iterator<Item = String> {
        let others = self.members.iter().filter(|other| other.id != self.member);
        let successor = self.successor.iter().flat_map(|successor| successor.peer_urls.clone());
        others.flat_map(|other| other.peer_urls.clone()).chain(successor)
    }

    fn reversed_successor(&self, cluster: ClusterId, peers: Peers<'_>) -> Option<Successor> {
        let successor = self.successor.as_ref()?;
        peers
            .statuses()
            .filter(|(_, peer)| peer.cluster == cluster)
            .find_map(|(_, peer)| successor.reversed_by(peer))
    }

    fn is_successor_given_up(&self, peers: Peers<'_>) -> bool {
        self.successor.as_ref().is_some_and(|it| it.is_given_up_too(peers.statuses().map(|(_, peer)| peer)))
    }

    /// The most recent member of the successor that knows a leader, unless two histories could be meant.
    fn successor_with_leader<'a>(&self, peers: Peers<'a>) -> Option<&'a MemberStatus> {
        let successor = self.successor.as_ref()?;
        let statuses = peers.statuses().map(|(_, peer)| peer);
        let mut candidates = statuses.filter(|peer| peer.has_leader() && successor.includes(peer));
        let newest = candidates.clone().max_by_key(|peer| peer.applied)?;
        candidates.all(|peer| !peer.conflicts_with(newest)).then_some(newest)
    }
}

impl Answer {
    /// The reply of `url`.
    pub fn new(url: &str, reply: Reply) -> Self {
        Self { url: url.to_owned(), reply, reports_removal: false }
    }

    /// The status, if a process has answered.
    pub fn status(&self) -> Option<&MemberStatus> {
        match &self.reply {
            Reply::Status(status) => Some(status),
            Reply::Pending | Reply::Silent(_) => None,
        }
    }
}

/// The answers, as the process with this number sees them.
#[derive(Clone, Copy)]
struct Peers<'a> {
    answers: &'a [Answer],
    process: u64,
}

impl<'a> Peers<'a> {
    /// The answers of other processes.
    fn statuses(self) -> impl Iterator<Item = (&'a Answer, &'a MemberStatus)> + Clone {
        let answered = self.answers.iter().filter_map(|answer| Some((answer, answer.status()?)));
        answered.filter(move |(_, status)| status.process != Some(self.process))
    }

    /// Whether one of `urls` leads to this process.
    fn is_reached_at(self, urls: &[String]) -> bool {
        let is_own =
            |answer: &Answer| answer.status().is_some_and(|status| status.process == Some(self.process));
        self.answers.iter().any(|answer| urls.contains(&answer.url) && is_own(answer))
    }

    /// `decision`, once every URL has had its chance to answer.
    fn when_all_asked(self, decision: Decision) -> Decision {
        if self.is_pending() { Decision::Wait(WaitReason::FirstAnswers) } else { decision }
    }

    fn is_pending(self) -> bool {
        self.answers.iter().any(|answer| matches!(answer.reply, Reply::Pending))
    }

    /// The status of `member`, from that member itself. etcd does not say who it is, so there the URL decides.
    fn status_of(self, member: &MemberRecord) -> Option<&'a MemberStatus> {
        let is_it = |(answer, peer): &(&Answer, &MemberStatus)| {
            peer.member == member.id || peer.is_etcd() && member.peer_urls.contains(&answer.url)
        };
        self.statuses().find(is_it).map(|(_, status)| status)
    }
}

pub(crate) fn is_majority(count: usize, of: usize) -> bool {
    count > of / 2
}
