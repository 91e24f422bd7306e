//! Decides how a member starts, and whether it may go on: see [`decision`].
//!
//! The initial members come from a flag, a discovery URL, or the SRV records of a domain. A [`StatusPoller`] asks them what
//! they have. This crate does not access the disk.
//!
//! INVARIANT: every error is one sentence that says what is wrong and, if possible, what to do.
//! INVARIANT: every request to a member or a service has a constant time limit.

mod calls;
mod choice;
pub mod decision;
mod discovery;
mod discovery_proxy;
mod error;
mod http;
mod join;
mod peer_urls;
mod poller;
pub mod recovery;
mod relation;
mod srv;
pub mod state_machine;
mod status;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use membership::InitialCluster;
use types::{ClusterId, MemberId, MemberRecord, MemberUrl};

pub use calls::{CALL_INTERVAL, LOCAL_CALL_WAIT, calling_cluster, sole_member_wait};
pub use discovery::DiscoveryError;
pub use discovery_proxy::discovered_members;
pub use error::BootstrapError;
pub use join::{RejoinError, request_identity};
pub use peer_urls::{align_own_urls, has_routable_address, leads_to_this_machine};
pub use poller::{StatusPoller, announce_status, fetch_status};
pub use srv::SrvError;
pub use status::{AdmitError, BackupCheck, Handshake, MemberStatus, PeerRecords, Phase, Successor};
pub use transport::PublicKey;

/// Time limit for each step of a request to another member at a start. Members that are not running refuse the connection
/// immediately, but busy ones may need some time.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings for bootstrapping and joining.
#[derive(Clone, Debug)]
pub struct BootstrapParams {
    /// The name of this member.
    pub name: String,
    /// The URLs by which other members reach it.
    pub peer_urls: Vec<MemberUrl>,
    /// The token from which ids are derived.
    pub token: String,
    /// Where the list of initial members comes from.
    pub source: InitialClusterSource,
    /// Whether to join a running cluster instead of bootstrapping one.
    pub joins: bool,
    /// The DNS server, instead of those in `/etc/resolv.conf`. For tests.
    pub name_server: Option<SocketAddr>,
    /// The TLS configuration for https URLs. Without it, connections to them fail.
    pub tls: Option<Arc<tls::Client>>,
}

/// Where the list of initial members comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitialClusterSource {
    /// There is none: the member is alone.
    Alone,
    /// A flag, as `name=url,name=url`.
    List(String),
    /// A discovery URL.
    Discovery(String),
    /// The SRV records of a domain.
    Srv {
        /// The domain.
        domain: String,
        /// The suffix of the service name, which may be empty.
        suffix: String,
    },
}

/// The identity and the cluster of a new member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapConfig {
    /// Whether the cluster is already running.
    pub joins: bool,
    /// The cluster id.
    pub cluster: ClusterId,
    /// The id of this member.
    pub member: MemberId,
    /// All members including this one, sorted by id.
    pub members: Vec<MemberRecord>,
}

impl BootstrapConfig {
    /// For the member with this name and id in a running cluster, which does not know the name yet.
    fn joining(name: &str, cluster: ClusterId, member: MemberId, mut members: Vec<MemberRecord>) -> Self {
        for own in members.iter_mut().filter(|own| own.id == member) {
            name.clone_into(&mut own.name);
        }
        members.sort_unstable_by_key(|member| member.id);
        Self { joins: true, cluster, member, members }
    }
}

/// Checks everything that can be checked without requests to other members.
pub fn validate_params(params: &BootstrapParams) -> Result<(), BootstrapError> {
    match &params.source {
        InitialClusterSource::Alone => single_member_cluster(params).map(drop),
        InitialClusterSource::List(list) => parse_initial_cluster(params, list).map(drop),
        InitialClusterSource::Discovery(_) if params.joins => Err(BootstrapError::DiscoveryJoins),
        InitialClusterSource::Discovery(_) | InitialClusterSource::Srv { .. } => Ok(()),
    }
}

/// The initial members, from the flags, from SRV records or from a discovery URL, which is reached through `proxy`. It waits
/// for a discovery without a time limit.
pub async fn find_initial_members(
    params: &BootstrapParams,
    proxy: Option<&str>,
) -> Result<BootstrapConfig, BootstrapError> {
    validate_params(params)?;
    let cluster = match &params.source {
        InitialClusterSource::Discovery(url) => {
            return discovery::register_and_wait(params, url, proxy).await;
        }
        InitialClusterSource::Alone => single_member_cluster(params)?,
        InitialClusterSource::List(list) => parse_initial_cluster(params, list)?,
        InitialClusterSource::Srv { domain, suffix } => {
            srv::look_up_initial_cluster(params, domain, suffix).await?
        }
    };
    new_cluster_config(params, &cluster, &params.token)
}

/// The initial state according to the flags, for a member with data. The data directory takes precedence.
pub fn config_from_flags(params: &BootstrapParams) -> BootstrapConfig {
    let listed = match &params.source {
        InitialClusterSource::List(list) => {
            parse_initial_cluster(params, list).or_else(|_| single_member_cluster(params))
        }
        _ => single_member_cluster(params),
    };
    let guessed = listed.and_then(|cluster| new_cluster_config(params, &cluster, &params.token));
    let empty =
        |_| BootstrapConfig { joins: false, cluster: ClusterId(0), member: MemberId(0), members: Vec::new() };
    guessed.unwrap_or_else(empty)
}

/// Parses a list of members, and checks that it matches this member's own settings.
pub fn parse_initial_cluster(params: &BootstrapParams, list: &str) -> Result<InitialCluster, BootstrapError> {
    let refused = |error| BootstrapError::invalid_initial_cluster(error, &params.name, list);
    let cluster = InitialCluster::parse(list).map_err(refused)?;
    let checked = if params.joins {
        // As in etcd: its URLs are already in the member list of the cluster.
        cluster.check_joiner(&params.name)
    } else {
        cluster.check_bootstrap(&params.name, &params.peer_urls)
    };
    checked.map(|()| cluster).map_err(refused)
}

/// A cluster of only this member.
fn single_member_cluster(params: &BootstrapParams) -> Result<InitialCluster, BootstrapError> {
    let pairs: Vec<String> = params.peer_urls.iter().map(|url| format!("{}={url}", params.name)).collect();
    parse_initial_cluster(params, &pairs.join(","))
}

/// The peer URLs of this member according to the list and the advertised ones, which can be missing.
pub fn own_urls(params: &BootstrapParams) -> Vec<String> {
    let listed = match &params.source {
        InitialClusterSource::List(list) => InitialCluster::parse(list).ok(),
        _ => None,
    };
    let listed = listed.iter().filter_map(|cluster| cluster.peer_urls(&params.name)).flatten();
    listed.chain(&params.peer_urls).map(ToString::to_string).collect()
}

/// All peer URLs in `--initial-cluster`, whether or not it fits this member's other settings.
pub fn listed_urls(params: &BootstrapParams) -> Vec<String> {
    let InitialClusterSource::List(list) = &params.source else { return Vec::new() };
    let members = InitialCluster::parse(list).and_then(|cluster| cluster.members(&params.token));
    members.into_iter().flatten().flat_map(|member| member.peer_urls).collect()
}

/// The peer URLs of the other initial members, from the list or from SRV records. Empty if they cannot be found.
pub async fn other_peer_urls(params: &BootstrapParams) -> Vec<String> {
    let cluster = match &params.source {
        InitialClusterSource::List(list) => InitialCluster::parse(list).ok(),
        InitialClusterSource::Srv { domain, suffix } => {
            srv::look_up_initial_cluster(params, domain, suffix).await.ok()
        }
        InitialClusterSource::Alone | InitialClusterSource::Discovery(_) => None,
    };
    let members = cluster.and_then(|cluster| cluster.members(&params.token).ok()).unwrap_or_default();
    members
        .into_iter()
        .filter(|member| member.name != params.name)
        .flat_map(|member| member.peer_urls)
        .collect()
}

/// The id of the one of `members` that has a peer URL of this member.
pub async fn find_own_member_id(params: &BootstrapParams, members: &[MemberRecord]) -> Option<MemberId> {
    let known: Vec<String> = members.iter().flat_map(|member| member.peer_urls.clone()).collect();
    for url in own_urls(params) {
        if let Some(same) = peer_urls::find_equivalent_url(&url, &known).await {
            return members.iter().find(|member| member.peer_urls.contains(same)).map(|member| member.id);
        }
    }
    None
}

/// The initial state of a bootstrapped cluster.
fn new_cluster_config(
    params: &BootstrapParams,
    cluster: &InitialCluster,
    token: &str,
) -> Result<BootstrapConfig, BootstrapError> {
    let members = cluster.members(token)?;
    let own = members.iter().find(|member| member.name == params.name);
    let member = own.ok_or_else(|| BootstrapError::NotFounder(params.name.clone()))?.id;
    Ok(BootstrapConfig { joins: false, cluster: cluster.cluster_id(token)?, member, members })
}
