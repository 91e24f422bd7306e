//! The reasons for which a run ends before the cluster is as described.

/// Why the planner gives up. The first field names a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum Problem {
    #[error("the machine of {0} was not reached: {1}")]
    Unreachable(String, String),
    #[error("the description does not fit the machine of {0}: {1}")]
    Conflict(String, String),
    #[error(
        "the machine of {0} has the data of {1}. Correct the names and hosts in cluster.yaml, or use the folder {1} there. A \
         member cannot be renamed"
    )]
    OtherMember(String, String),
    #[error(
        "the machine of {0} has the data of another cluster, whose token is not that in cluster.yaml. Correct the host, or use \
         that cluster's folder"
    )]
    OtherCluster(String),
    #[error(
        "{0} serves, but not as a member of the cluster that the others form. See Two histories in docs/reference/recovery.md"
    )]
    SplitCluster(String),
    #[error("{0} could not start with these settings:\n{1}")]
    InvalidSettings(String, String),
    #[error(
        "{0} would support only level {1}, and the cluster has level {2}. Name a newer program. To \
         go back, restore a snapshot with the old program"
    )]
    BelowLevel(String, u32, u32),
    #[error(
        "the level cannot be raised together with a change of the program. Apply that \
         change first, and raise the level in a later run"
    )]
    CannotRaiseLevel,
    #[error(
        "{0} has {1} bytes of data, so a quota of {2} bytes would stop all writes. Correct quota-backend-bytes, which takes a unit \
         such as 4GiB"
    )]
    QuotaBelowData(String, u64, u64),
    #[error(
        "{0} was not stopped, because the other voters in the cluster's member list would have no quorum. These do not serve: {1}. \
         Start, replace or remove them first"
    )]
    NoQuorum(String, String),
    #[error("{0} was not added, because these voters do not serve: {1}. Start, replace or remove them first")]
    UnhealthyCluster(String, String),
    #[error(
        "too few voters are left for a quorum, because these have no data: {0}. Mount their disks, recover the cluster on a member \
         that has data, or restore a backup: see docs/operations/failures.md"
    )]
    QuorumLost(String),
    #[error(
        "too few voters answer for a quorum, and the machines of these were not reached: {0}. Bring them back. If they are lost for \
         good, run `kvorum recover` first: see docs/operations/failures.md"
    )]
    QuorumUnreachable(String),
    #[error(
        "{0} has another history than the members that serve. If it has missed a restore, repeat that `apply --restore`. Otherwise \
         see Two histories in docs/reference/recovery.md"
    )]
    OtherHistory(String),
    #[error("{0} does not serve: {1}. Correct that, and repeat the command")]
    DoesNotServe(String, String),
    #[error(
        "{0} did not come back, so it has its last working settings again. Correct the cause above, and repeat the command"
    )]
    PutBack(String),
    #[error("{0} was not removed, because the cluster did not say whether it belongs to another site: {1}")]
    UnknownSite(String, String),
    #[error(
        "{0} has no data, and no other member answers. If the others have data, start them first. For a new cluster, run `member \
         bootstrap`. If all data is lost, run `member restore BACKUP`"
    )]
    NoData(String),
    #[error(
        "this machine has data, so {0} starts no new cluster. To start or restart it, run `member` without a command"
    )]
    HasData(String),
    #[error(
        "the cluster lists no member for the data that {0} has, or lists a member whose data is lost. `member` cannot change the \
         member list, so run admin/apply"
    )]
    NeedsMemberChange(String),
    #[error(
        "a new cluster would serve other machines without a password. Set initial-root-password to true in cluster.yaml, or \
         bind-address to 127.0.0.1"
    )]
    Unprotected,
    #[error(
        "a restore has replaced the data of {0}, but not that of all members. Repeat that restore. To give it up, run `member \
         restore --put-back=NAME` on that machine"
    )]
    UnfinishedRestore(String),
    #[error(
        "{0} has run since it was restored from this backup, so it has other data than the backup. To restore all members again, \
         add a token that you have not used yet, such as `-- --initial-cluster-token=again-1`"
    )]
    RestoredBefore(String),
}
