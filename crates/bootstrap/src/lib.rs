//! Determines the identity and the cluster of a member without data.
//!
//! The initial members come from a flag, a discovery URL, or the SRV records of a domain. The member then either
//! bootstraps a cluster with them or joins a running one. The result is a [`Beginning`]. This crate does not access the
//! disk, and is not used for members with data.
//!
//! INVARIANT: every error is one sentence that says what is wrong and, if possible, what to do.
//! INVARIANT: every request to a member or a service has a constant time limit.

mod error;

mod discovery;
mod joining;
mod names;
mod registered;
mod srv;

mod http;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use members::{InitialCluster, MemberUrl};
use tokio::task::JoinSet;
use transport::{Census, census};
use types::{ClusterId, MemberId, MemberRecord};

pub use discovery::DiscoveryError;
pub use error::BootstrapError;
pub use names::align_own_urls;
pub use registered::registered;
pub use srv::SrvError;

/// Time limit for the responses of other members at a start. Members that are not running refuse the connection
/// immediately, but busy ones may need some time.
const MEETING_TIME_MAX: Duration = Duration::from_secs(3);

/// The settings for bootstrapping and joining.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The name of this member.
    pub name: String,
    /// The URLs by which other members reach it.
    pub peer_urls: Vec<MemberUrl>,
    /// The token from which ids are derived.
    pub token: String,
    /// Where the list of initial members comes from.
    pub source: Source,
    /// Whether to join a running cluster instead of bootstrapping one.
    pub joins: bool,
    /// The DNS server, instead of those in `/etc/resolv.conf`. For tests.
    pub name_server: Option<SocketAddr>,
    /// The TLS configuration for https URLs. Without it, connections to them fail.
    pub tls: Option<Arc<tls::Client>>,
}

/// Where the list of initial members comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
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
pub struct Beginning {
    /// Whether the cluster is already running.
    pub joins: bool,
    /// The cluster id.
    pub cluster: ClusterId,
    /// The id of this member.
    pub member: MemberId,
    /// All members including this one, sorted by id.
    pub members: Vec<MemberRecord>,
}

/// Checks everything that can be checked without requests to other members.
pub fn check(plan: &Plan) -> Result<(), BootstrapError> {
    match &plan.source {
        Source::Alone => alone(plan).map(drop),
        Source::List(list) => listed(plan, list).map(drop),
        Source::Discovery(_) if plan.joins => Err(BootstrapError::DiscoveryJoins),
        Source::Discovery(_) | Source::Srv { .. } => Ok(()),
    }
}

/// Bootstraps or joins a cluster. May wait indefinitely for the other initial members.
pub async fn begin(plan: &Plan) -> Result<Beginning, BootstrapError> {
    begin_with_proxy(plan, None).await
}

/// Like [`begin`], with an HTTP proxy for the requests to a discovery URL.
pub async fn begin_with_proxy(plan: &Plan, proxy: Option<&str>) -> Result<Beginning, BootstrapError> {
    check(plan)?;
    let cluster = match &plan.source {
        Source::Discovery(url) => return discovery::meet(plan, url, proxy).await,
        Source::Alone => alone(plan)?,
        Source::List(list) => listed(plan, list)?,
        Source::Srv { domain, suffix } => srv::look_up(plan, domain, suffix).await?,
    };
    if plan.joins { joining::join(plan, &cluster).await } else { found(plan, &cluster).await }
}

/// The initial state according to the flags, for a member with data. The data directory takes precedence.
pub fn guess(plan: &Plan) -> Beginning {
    let listed = match &plan.source {
        Source::List(list) => listed(plan, list).or_else(|_| alone(plan)),
        _ => alone(plan),
    };
    let guessed = listed.and_then(|cluster| beginning(plan, &cluster, &plan.token));
    let nobody =
        |_| Beginning { joins: false, cluster: ClusterId(0), member: MemberId(0), members: Vec::new() };
    guessed.unwrap_or_else(nobody)
}

/// Parses a list of members, and checks that it matches this member's own settings.
pub fn listed(plan: &Plan, list: &str) -> Result<InitialCluster, BootstrapError> {
    let refused = |error| BootstrapError::list(error, &plan.name, list);
    let cluster = InitialCluster::parse(list).map_err(refused)?;
    let checked = if plan.joins {
        // As in etcd: its URLs are already in the member list of the cluster.
        cluster.check_joiner(&plan.name)
    } else {
        cluster.check_founder(&plan.name, &plan.peer_urls)
    };
    checked.map(|()| cluster).map_err(refused)
}

/// A cluster of only this member.
fn alone(plan: &Plan) -> Result<InitialCluster, BootstrapError> {
    let pairs: Vec<String> = plan.peer_urls.iter().map(|url| format!("{}={url}", plan.name)).collect();
    listed(plan, &pairs.join(","))
}

async fn found(plan: &Plan, cluster: &InitialCluster) -> Result<Beginning, BootstrapError> {
    let beginning = beginning(plan, cluster, &plan.token)?;
    for (url, answer) in ask_others(plan, &beginning.members).await {
        let serves = |member: &MemberRecord| !member.client_urls.is_empty();
        match answer.members.iter().find(|member| member.id == beginning.member) {
            // A member that lost its data must not bootstrap again, because it may have voted.
            Some(own) if serves(own) => {
                return Err(BootstrapError::AlreadyBootstrapped(beginning.member));
            }
            // Otherwise, there would be a second cluster with some of the same members.
            None if answer.members.iter().any(serves) => {
                return Err(BootstrapError::ClusterRuns { url, name: plan.name.clone() });
            }
            _ => {}
        }
    }
    Ok(beginning)
}

/// Another member in the list that has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// Its peer URL.
    pub url: String,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Whether its cluster has a member with a peer URL of this one.
    pub knows_this_member: bool,
}

/// Asks the other members in the list for their clusters. For a member with data.
pub async fn neighbours(plan: &Plan) -> Vec<Neighbour> {
    let Source::List(list) = &plan.source else { return Vec::new() };
    let members =
        InitialCluster::parse(list).and_then(|cluster| cluster.members(&plan.token)).unwrap_or_default();
    let own_urls = own_urls(plan);
    let is_own = |member: &MemberRecord| member.peer_urls.iter().any(|url| own_urls.contains(url));
    let neighbour = |(url, answer): (String, Census)| {
        let knows_this_member = answer.members.iter().any(is_own);
        Some(Neighbour { url, cluster: answer.cluster?, knows_this_member })
    };
    ask_others(plan, &members).await.into_iter().filter_map(neighbour).collect()
}

/// The peer URLs of this member according to the list and the advertised ones, which can be missing.
pub fn own_urls(plan: &Plan) -> Vec<String> {
    let listed = match &plan.source {
        Source::List(list) => InitialCluster::parse(list).ok(),
        _ => None,
    };
    let listed = listed.iter().filter_map(|cluster| cluster.peer_urls(&plan.name)).flatten();
    listed.chain(&plan.peer_urls).map(ToString::to_string).collect()
}

/// The peer URLs of the other initial members, from the list or from SRV records. Empty if they cannot be found.
pub async fn other_urls(plan: &Plan) -> Vec<String> {
    let cluster = match &plan.source {
        Source::List(list) => InitialCluster::parse(list).ok(),
        Source::Srv { domain, suffix } => srv::look_up(plan, domain, suffix).await.ok(),
        Source::Alone | Source::Discovery(_) => None,
    };
    let members = cluster.and_then(|cluster| cluster.members(&plan.token).ok()).unwrap_or_default();
    members
        .into_iter()
        .filter(|member| member.name != plan.name)
        .flat_map(|member| member.peer_urls)
        .collect()
}

/// The id of the one of `members` that has a peer URL of this member.
pub async fn own_id(plan: &Plan, members: &[MemberRecord]) -> Option<MemberId> {
    let known: Vec<String> = members.iter().flat_map(|member| member.peer_urls.clone()).collect();
    for url in own_urls(plan) {
        if let Some(same) = names::equivalent(&url, &known).await {
            return members.iter().find(|member| member.peer_urls.contains(same)).map(|member| member.id);
        }
    }
    None
}

/// Fails if at least one member in the list answers, and none of those that do belongs to this cluster.
pub fn check_neighbours(neighbours: &[Neighbour], own: ClusterId) -> Result<(), BootstrapError> {
    match neighbours.first() {
        Some(Neighbour { url, cluster, .. }) if neighbours.iter().all(|other| other.cluster != own) => {
            Err(BootstrapError::OtherCluster { own, theirs: *cluster, url: url.clone() })
        }
        _ => Ok(()),
    }
}

/// Asks all other members for their member lists. Those that do not answer in time are left out.
async fn ask_others(plan: &Plan, members: &[MemberRecord]) -> Vec<(String, Census)> {
    let others = members.iter().filter(|member| member.name != plan.name);
    let mut questions = JoinSet::new();
    for url in others.flat_map(|member| member.peer_urls.clone()) {
        let tls = plan.tls.clone();
        questions.spawn(async move { (census(&url, tls.as_deref(), MEETING_TIME_MAX).await, url) });
    }
    let mut answers = Vec::new();
    while let Some(question) = questions.join_next().await {
        if let Ok((Ok(answer), url)) = question {
            answers.push((url, answer));
        }
    }
    answers
}

/// The initial state of a bootstrapped cluster.
fn beginning(plan: &Plan, cluster: &InitialCluster, token: &str) -> Result<Beginning, BootstrapError> {
    let members = cluster.members(token)?;
    let own = members.iter().find(|member| member.name == plan.name);
    let member = own.ok_or_else(|| BootstrapError::NotFounder(plan.name.clone()))?.id;
    Ok(Beginning { joins: false, cluster: cluster.cluster_id(token)?, member, members })
}
