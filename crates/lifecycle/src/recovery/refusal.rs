//! Why a member does not recover its cluster, in words for the operator.

/// A refusal. Its texts are names of members, unless a variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryRefusal {
    /// The command is repeated after it has succeeded.
    #[error("the cluster has already been recovered without these members")]
    AlreadyRecovered,
    /// It has never received an entry.
    #[error("this member has no data; run the command beside a member that has, or restore a backup")]
    NoData,
    /// A word in `--lost`, and the other members.
    #[error("--lost names {0:?}, which is not a member or a site; the other members are: {1}")]
    UnknownName(String, String),
    /// A word in `--lost`.
    #[error(
        "--lost names {0:?}, which is this member or its site; run the command beside a member that has survived"
    )]
    OwnName(String),
    /// A member, and why it does not answer.
    #[error("{0} cannot be asked, and may have more recent data ({1}); start it, or add it to --lost")]
    Silent(String, String),
    /// Its log is not known yet.
    #[error("{0} is still starting; wait until it runs, or stop it and name it in --lost")]
    Starting(String),
    /// It is named as lost.
    #[error("{0} is not lost: it answers, and has its data; take it out of --lost")]
    NotLost(String),
    /// The voters that answer.
    #[error(
        "the quorum is not lost, because a majority of the voters has its data ({0}); replace the other members instead"
    )]
    QuorumExists(String),
    /// It hears members that this one does not, or has yet to notice that they are gone.
    #[error("{0} still has a leader; check the network, and repeat the command after an election timeout")]
    HasLeader(String),
    /// It was bootstrapped, restored, forced or recovered separately.
    #[error(
        "{0} has another history than this member; if its data is the wrong one, stop it and name it in --lost"
    )]
    OtherHistory(String),
    /// It waits to join another history.
    #[error(
        "{0} has met a cluster that was already recovered; start that cluster, or, if it is lost too, stop {0} and name it in --lost"
    )]
    OtherRecovery(String),
    /// It does not say where its log ends.
    #[error("{0} runs etcd, whose log cannot be compared; stop it first")]
    RunsEtcd(String),
    /// The member that has to recover.
    #[error("{0} is the best survivor; run the command beside that member")]
    NotBest(String),
    /// It has an equal log, and a lower id.
    #[error("a recovery was confirmed beside {0} too; wait for its end")]
    Concurrent(String),
    /// No survivor can be trusted.
    #[error("every survivor has the CORRUPT alarm; restore a backup instead")]
    Corrupt,
    /// The database has to be flushed.
    #[error("the disk of this member is almost full; free some space first")]
    DiskLow,
    /// How far ahead of its revision or its v2 index a recovery began that this member does not continue.
    #[error(
        "the revision would go back, because an earlier recovery began up to {0} ahead of this data; add the writes since then to that number, and give --bump-revision more than the sum"
    )]
    BumpTooSmall(u64),
    /// It would ignore `--no-clock`.
    #[error("the running member is too old for --no-clock; restart it with this version")]
    NeedsClock,
}

impl RecoveryRefusal {
    /// Whether it can end by itself, when members have started, or have noticed that their leader is gone.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Silent(..) | Self::Starting(_) | Self::HasLeader(_) | Self::Concurrent(_))
    }
}
