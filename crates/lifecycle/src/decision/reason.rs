//! Why a process waits or exits, in words for the operator.

use types::ClusterId;

use crate::BootstrapError;

/// Why a data directory must never take part in its cluster again. It is recorded there, so that it survives a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Verdict {
    /// Its own history has removed it.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// A fork of its history has taken the place of its cluster.
    #[error(
        "its cluster was replaced by --force-new-cluster on another member, which may lack writes that this one has"
    )]
    Replaced,
    /// A recovery has replaced its history, and it may have writes that the new one lacks.
    #[error("a recovery has replaced its history, and may lack writes that this member has")]
    Superseded,
    /// A recovery has replaced its history, and it may move its data aside.
    #[error("a recovery has replaced its history, and it is about to join the new one")]
    Rejoining,
    /// It is an older copy of itself.
    #[error("it has lost acknowledged entries, as when a disk is set back to a snapshot, and must not vote")]
    RolledBack,
    /// Its id has run on another directory.
    #[error(
        "it has already been bootstrapped on another data directory, and must not vote without that data"
    )]
    LostData,
    /// The record has no known cause, as when the disk was full.
    #[error("the cause is in the log of an earlier start")]
    Unknown,
}

impl Verdict {
    /// The word that is stored.
    pub fn name(self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::Replaced => "replaced",
            Self::Superseded => "superseded",
            Self::Rejoining => "rejoining",
            Self::RolledBack => "rolled-back",
            Self::LostData => "lost-data",
            Self::Unknown => "unknown",
        }
    }

    /// Reads what [`Self::name`] returns.
    pub fn from_name(name: &str) -> Self {
        let known = [
            Self::Removed,
            Self::Replaced,
            Self::Superseded,
            Self::Rejoining,
            Self::RolledBack,
            Self::LostData,
        ];
        known.into_iter().find(|verdict| verdict.name() == name).unwrap_or(Self::Unknown)
    }

    /// Whether the member may rejoin by itself. A removal is somebody's will, and a replaced member may have the only copy
    /// of some writes.
    pub fn allows_rejoin(self) -> bool {
        matches!(self, Self::RolledBack | Self::LostData)
    }
}

/// Why a process exits.
#[derive(Debug, thiserror::Error)]
pub enum RefuseReason {
    /// Its flags or its directory do not fit the cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// Its data is damaged.
    #[error(
        "{0}; nothing was changed; run `kvorum verify --data-dir` with this directory to see how to repair it"
    )]
    Damaged(String),
    /// There is a verdict, which a running member has to record.
    #[error(
        "this member is fenced: {0}. Its data is kept. Set --initial-cluster-state=existing, move the data directory aside, and \
         replace the member; to undo a mistake instead, see Fenced members in docs/operations/startup.md"
    )]
    Fenced(Verdict),
    /// It would bootstrap an empty cluster beside the backups of one.
    #[error(
        "this member has no data, and no other member of its cluster runs, but {location} has backups, so no empty cluster is \
         bootstrapped. If other members still have their data, start them first. If all have lost it, run `{command}` for each \
         member, and start them again. With the member's settings, `kvorum restore` needs none of these flags. To start an empty \
         cluster on purpose, move those backups away, for example into a subfolder, or choose another directory or prefix for the \
         new ones"
    )]
    BackupsExist {
        /// The directory, or the bucket and the prefix.
        location: String,
        /// The command that restores this member.
        command: String,
    },
    /// It would leave a cluster that works.
    #[error(
        "--force-new-cluster is refused, because the cluster still has a quorum ({0}); nothing was changed. Start this member \
         without the flag. To replace that cluster by this member's data, stop those members first"
    )]
    QuorumExists(String),
    /// The member at this URL remembers such a refusal.
    #[error(
        "--force-new-cluster is refused, because it was refused while the cluster had a quorum, and {0} still runs; nothing was \
         changed. Start this member without the flag, or stop that member first"
    )]
    ForceRefusedBefore(String),
    /// There would be two new clusters.
    #[error(
        "--force-new-cluster is refused, because the member at {0} was started with it too; nothing was changed. Use the \
         flag only on the member with the most recent data"
    )]
    OtherIsForced(String),
    /// The directory is that of the member with this name.
    #[error(
        "it belongs to the member {0}, and the flags are those of another member: use this member's own directory, or \
         move this one aside and replace the member"
    )]
    OtherMember(String),
    /// It would publish the name or the client URL of another member.
    #[error(
        "it belongs to the member {owner}, and {setting} is that of the member {other}; nothing was changed. Give {owner} its own \
         name and addresses back, and use these settings on the other member's machine"
    )]
    OtherAttributes {
        /// The member that has this directory.
        owner: String,
        /// The flag, with its value.
        setting: String,
        /// The other member, with its peer URLs.
        other: String,
    },
    /// The original answers at this URL.
    #[error(
        "this member already runs at {0}, so this data directory is a copy: leave it stopped, or start it with \
         --force-new-cluster as a cluster of its own"
    )]
    RunsTwice(String),
    /// These members were restored from other data.
    #[error(
        "this member was not restored from the same data as {0}: restore the same snapshot, with the same flags, on all \
         members; or, to keep their data, move this data directory aside and replace this member"
    )]
    OtherRestore(String),
    /// These members have another history.
    #[error(
        "this member has another history than {0}: the cluster was bootstrapped or restored again, with the same ids. To keep \
         this member's data, stop the others, move their data directories aside, and start this one once with \
         --force-new-cluster. To keep theirs, move this data directory aside and replace this member"
    )]
    OtherHistory(String),
    /// See [`super::StartFlags::ignored_settings`].
    #[error("no new cluster is bootstrapped, because it would be empty and open to everybody: {0}")]
    IgnoredSettings(String),
}

/// What a process waits for.
#[derive(Debug, thiserror::Error)]
pub enum WaitReason {
    /// This takes a second at most, or some more with a long election timeout.
    #[error("the other members are being asked")]
    FirstAnswers,
    /// The caller has to list the backups, and then ask the peers again.
    #[error("the backups are being listed")]
    BackupListing,
    /// The listing has failed.
    #[error("waiting to bootstrap a cluster until it is known whether there are backups: {0}")]
    BackupsUnreadable(String),
    /// A URL without data, whose first listing has not ended.
    #[error("{0} has no data, and is still listing its backups")]
    PeerListsBackups(String),
    /// A URL without data, whose listing has failed.
    #[error("{0} has no data, and cannot list its backups, so it does not agree to a bootstrap; see its log")]
    PeerBackupsUnreadable(String),
    /// A URL without data that has reported backups.
    #[error(
        "{0} has no data, but has backups of this cluster, so no empty cluster is bootstrapped. If all members have lost their \
         data, stop them, and restore each from those backups, as the log of that member says. To start an empty cluster on \
         purpose, move those backups away"
    )]
    PeerHasBackups(String),
    /// A refusal that other members can still make unnecessary.
    #[error(transparent)]
    Blocked(RefuseReason),
    /// A URL, and why it does not answer.
    #[error("{0} may have data, and cannot be asked: {1}")]
    Silent(String, String),
    /// Nothing tells a first start from the loss of all other volumes, so the advice for a cluster that has run comes first.
    #[error(
        "{url} may have data, and cannot be asked: {cause}. If this cluster has run before, start {name}, and if no majority has \
         data, run `kvorum recover` beside it. A new cluster needs all initial members. Only if this is the first start and {name} \
         cannot come, remove it from --initial-cluster on every member, or use a new discovery token, and move aside any data that \
         this attempt has created"
    )]
    InitialMemberSilent {
        /// Its name.
        name: String,
        /// Its peer URLs.
        url: String,
        /// Why it does not answer.
        cause: String,
    },
    /// A URL, and the name that should answer there.
    #[error(
        "the process at {0} does not answer as {1:?}; check --initial-cluster, and what its host names resolve to"
    )]
    OtherName(String, String),
    /// A URL, and the cluster that it would bootstrap.
    #[error(
        "cluster ID mismatch: {0} has another --initial-cluster or --initial-cluster-token, and would bootstrap {1}"
    )]
    OtherFlags(String, ClusterId),
    /// A URL with data that does not run yet.
    #[error("{0} is still checking, converting or opening its data directory, or is fenced")]
    NotRunning(String),
    /// It lists only itself.
    #[error(
        "this member has already been bootstrapped: its cluster has grown, and still runs. Mount its volume, or replace \
         it, with all members in --initial-cluster and --initial-cluster-state=existing"
    )]
    ClusterHasGrown,
    /// Two URLs with data.
    #[error(
        "{0} and {1} belong to different clusters or histories; stop the wrong one, or correct --initial-cluster"
    )]
    TwoHistories(String, String),
    /// A URL with data.
    #[error(
        "{0} has data, but no leader. Start the other members that have data. If a majority has lost it for good, run \
         `kvorum recover` beside a member that has data"
    )]
    NoLeader(String),
    /// Nobody has data.
    #[error(
        "no member has data, and --initial-cluster-state is existing: restore a backup, or set it to new if you want an empty cluster. \
         To restore, stop the members, and run `kvorum restore` for each, which uses their backups unless you name a snapshot"
    )]
    NoCluster,
    /// A URL that knows a leader.
    #[error(
        "--force-new-cluster waits, because {0} reports that the cluster still has a quorum; remove the flag, or stop that member"
    )]
    LeaderReported(String),
    /// The verdict.
    #[error(
        "this member is fenced: {0}. When the others have a leader, it moves its data aside and joins again"
    )]
    Fenced(Verdict),
    /// The operator has to decide about its data.
    #[error(
        "this member is fenced: a recovery has replaced its history, and may lack writes that this member has. Run \
         `kvorum recover --rejoin` with its data directory: it then moves that data aside, and joins the other side. To \
         give up the other side instead, run `kvorum recover --keep`"
    )]
    Superseded,
    /// Neither side serves.
    #[error(
        "this member is fenced: the history that it should join was given up too. Its data is unchanged; run \
         `kvorum recover --keep` beside one member of the side to keep"
    )]
    SuccessorGivenUp,
    /// The recovered cluster does not answer.
    #[error(
        "a recovery has replaced the history of this member, or was given up, and no member of the other side answers with a leader; \
         start those members, or list one in --initial-cluster. If that cluster is gone, or two answer, see docs/reference/recovery.md"
    )]
    NoSuccessor,
    /// The name and the peer URLs of this member, as words for a shell.
    #[error(
        "the cluster was recovered without this member: run `kvorumctl member add {0} --peer-urls={1} --learner`, and promote \
         it when it has joined"
    )]
    NotAdded(String, String),
    /// The same for a member with a site.
    #[error(
        "the cluster does not have this member: run `kvorumctl member add {0} --peer-urls={1} --learner`, or give all members \
         --auto-rejoin"
    )]
    SiteMemberNotAdded(String, String),
    /// A URL whose cluster has an unused identity for it.
    #[error(
        "a cluster that lists this member is already running at {0}, with another initial list or token: start this member with \
         --initial-cluster-state=existing"
    )]
    AlreadyAdded(String),
    /// A URL whose cluster has seen it run, and is not the one that the flags would bootstrap.
    #[error(
        "a cluster in which this member has had data is already running at {0}. Mount its volume, or replace it; to bootstrap \
         a new cluster instead, stop the old members and move their data aside"
    )]
    ListedByOtherCluster(String),
    /// Without one, the member would become a voter.
    #[error(
        "the cluster has no active site yet: upgrade all its members, and restart each voter with --site; `kvorumctl doctor` \
         shows what is missing"
    )]
    NoActiveSite,
    /// This process has seen data, or a restore, in the directory that is now empty.
    #[error(
        "the member's data, or an unfinished restore, was removed from its data directory. Put the data back, or restore a backup. \
         This member also goes on when a member in --initial-cluster has a leader. Until one of these happens, restart it only \
         if you want it to begin without data"
    )]
    DataIsGone,
    /// It lists only itself, and a cluster with another id than that of its flags looks for a member at its address.
    #[error(
        "the running cluster {0} has a member at this peer URL. If this is that member, mount its volume, or replace it, with all \
         members in --initial-cluster and --initial-cluster-state=existing. Otherwise remove that member there, or use another peer URL"
    )]
    CalledByOtherCluster(ClusterId),
}
