//! Errors of bootstrapping and joining: etcd's text where it has one, and what to do about it.

use membership::InitialClusterError;
use types::{ClusterId, MemberId};

use crate::discovery::DiscoveryError;
use crate::srv::SrvError;

/// Why a member can neither bootstrap nor join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The list of initial members is invalid, or does not match this member.
    #[error("{error}{hint}")]
    List {
        /// What is wrong.
        error: InitialClusterError,
        /// What to do. Begins with a semicolon, or is empty.
        hint: String,
    },
    /// No ids can be derived from the list of initial members.
    #[error(transparent)]
    Ids(#[from] InitialClusterError),
    /// This member is not among the initial members that were found.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NotFounder(String),
    /// The other members know this one, but its data directory is new.
    #[error(
        "member {0} has already been bootstrapped; this is not its original data directory: restore that one, or \
         remove the member from the cluster, add it again, and start it with an empty directory and \
         --initial-cluster-state existing"
    )]
    AlreadyBootstrapped(MemberId),
    /// One of the listed members belongs to a running cluster that does not have this member.
    #[error(
        "a cluster without this member is already running at {url}: to join it, run `etcdctl member add {name}` there \
         first, and start this member with --initial-cluster-state existing; otherwise, correct --initial-cluster"
    )]
    ClusterRuns {
        /// The URL that reported it.
        url: String,
        /// The name of this member.
        name: String,
    },
    /// The data directory belongs to another cluster than the listed members.
    #[error(
        "the data directory belongs to another cluster ({own}) than the members in --initial-cluster ({theirs}, \
         according to {url}): use this member's own directory, or correct --initial-cluster"
    )]
    OtherCluster {
        /// The cluster of the data directory.
        own: ClusterId,
        /// The cluster of the listed members.
        theirs: ClusterId,
        /// The URL that reported it.
        url: String,
    },
    /// No member answers.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; \
         {reasons}"
    )]
    NobodyAnswers {
        /// The error of each URL.
        reasons: String,
    },
    /// The list and the cluster have different members.
    #[error("error validating peerURLs {cluster}: {difference}")]
    Differs {
        /// The members that the cluster reports.
        cluster: String,
        /// The difference, in etcd's words, and what to do.
        difference: String,
    },
    /// Discovery and joining exclude each other.
    #[error(
        "discovery URL should not be set when joining existing initial cluster; use --initial-cluster instead of \
         --discovery"
    )]
    DiscoveryJoins,
    /// Discovery failed.
    #[error("failed to join discovery cluster ({0}){hint}", hint = .0.hint())]
    Discovery(#[from] DiscoveryError),
    /// The SRV records cannot be used.
    #[error("error setting up initial cluster: {0}")]
    Srv(#[from] SrvError),
}

impl BootstrapError {
    /// An invalid list of initial members, with hints for common mistakes.
    pub(crate) fn invalid_initial_cluster(error: InitialClusterError, name: &str, list: &str) -> Self {
        let twice = list.split(',').filter(|pair| pair.split('=').next() == Some(name)).count();
        let hint = match &error {
            InitialClusterError::LocalName(_) => {
                "; --initial-cluster must contain the --name of this member".to_owned()
            }
            InitialClusterError::NotAdvertised { .. } if twice > 1 => format!(
                "; the name {name:?} occurs {twice} times, which means one member with {twice} URLs: use a unique name \
                 for each member"
            ),
            InitialClusterError::Id(..) => "; two members have the same URLs".to_owned(),
            InitialClusterError::NotAdvertised { .. } | InitialClusterError::NotInCluster { .. } => {
                "; both flags must have exactly the same URLs for this member".to_owned()
            }
            InitialClusterError::Url(_) | InitialClusterError::DuplicateUrl(_) => String::new(),
        };
        Self::List { error, hint }
    }
}
