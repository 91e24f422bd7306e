//! The member and the cluster for which a data directory is created. IDs are derived in the same way as at startup.

use std::path::PathBuf;

use membership::{InitialCluster, InitialClusterError};
use types::{ClusterId, MemberId, MemberRecord, MemberUrl, UrlError, parse_urls};

use crate::BumpOptions;

/// The parameters of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    /// The new data directory.
    pub data_dir: PathBuf,
    /// The directory of the WAL, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The ID of the member.
    pub member: MemberId,
    /// All members including this one, ordered by ID.
    pub members: Vec<MemberRecord>,
    /// What becomes of revisions and leases.
    pub bump: BumpOptions,
    /// Accept a bbolt file whose checksum is missing or wrong.
    pub skip_hash_check: bool,
}

/// Why the parameters are invalid, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// A URL is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The list of members is invalid.
    #[error(transparent)]
    List(InitialClusterError),
}

impl From<InitialClusterError> for PlanError {
    /// For an invalid URL, etcd only prints the error of the URL.
    fn from(error: InitialClusterError) -> Self {
        match error {
            InitialClusterError::Url(error) => Self::Url(error),
            error => Self::List(error),
        }
    }
}

impl RestorePlan {
    /// Plans the member `name` of the cluster `list` (`name=url,name=url`), with its own peer URLs `advertised`.
    pub fn new(
        data_dir: PathBuf,
        name: &str,
        list: &str,
        advertised: &str,
        token: &str,
    ) -> Result<Self, PlanError> {
        let cluster = InitialCluster::parse(list)?;
        let advertised: Vec<MemberUrl> = parse_urls(advertised.split(','))?;
        cluster.check_bootstrap(name, &advertised)?;
        let members = cluster.members(token)?;
        let own = members.iter().find(|member| member.name == name);
        let member = own.ok_or_else(|| InitialClusterError::LocalName(name.to_owned()))?.id;
        Ok(Self {
            data_dir,
            wal_dir: None,
            cluster: cluster.cluster_id(token)?,
            member,
            members,
            bump: BumpOptions::default(),
            skip_hash_check: false,
        })
    }
}
