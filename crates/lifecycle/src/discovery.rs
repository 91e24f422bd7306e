//! Bootstrapping with a discovery URL: each initial member registers under the URL and waits for the others. The
//! protocol is that of etcd's discovery service, which stores v2 keys:
//!
//! ```text
//! URL/_config/size      initial number of members
//! URL/<member id>       name=url,name=url of a member
//! ```
//!
//! The first members by created index form the cluster. Later ones get an error.
//!
//! INVARIANT: a registration is never reused after a failed start, because its member may have voted.

use std::time::Duration;

use hyper::{Method, Uri};
use membership::{InitialCluster, InitialClusterError, member_id};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::sleep;
use types::MemberId;

use crate::http::{DiscoveryService, HttpResponse, request_with_timeout, system_tls_client};
use crate::{BootstrapConfig, BootstrapError, BootstrapParams};

/// The pause after the first failed request. It doubles with each further failure.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause between requests.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(32);
/// The interval for checking which members have registered.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum initial number of members. More is considered a mistake.
const SIZE_MAX: usize = 1000;
/// The v2 error for an existing key.
const CODE_EXISTS: u64 = 105;
/// From this number on, v2 errors are temporary problems of the service.
const CODE_TEMPORARY_MIN: u64 = 300;

/// Why bootstrapping with a discovery URL failed, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    /// The URL is invalid.
    #[error("discovery: invalid URL {0:?}: {1}")]
    Url(String, &'static str),
    /// The trusted CAs cannot be read.
    #[error("discovery: {0}")]
    Tls(String),
    /// The URL is not a v2 keys API.
    #[error("discovery: bad discovery endpoint")]
    BadEndpoint,
    /// The service returned an error, in v2's format.
    #[error("{0}")]
    Refused(String),
    /// The size is not a positive number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// All places are taken.
    #[error("discovery: cluster is full")]
    Full,
    /// This member has already registered.
    #[error("discovery: found duplicate id")]
    DuplicateId,
    /// Two members have the same name.
    #[error("discovery: found duplicate name")]
    DuplicateName,
    /// A member registered an invalid list of URLs.
    #[error("discovery: invalid URL ({0})")]
    BadValue(InitialClusterError),
    /// Two members have the same URL.
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateUrl(String),
}

impl DiscoveryError {
    /// What to do about it.
    pub(crate) fn hint(&self) -> &'static str {
        match self {
            Self::Url(..) | Self::Tls(_) => "",
            // The errors of v2 begin with their code, and those of v3 have their own advice.
            Self::Refused(text) if text.starts_with("discovery: ") => "",
            Self::BadEndpoint => {
                "; --discovery must be a URL from a discovery service, or a v2 key in an etcd or Kvorum cluster"
            }
            Self::Refused(_) | Self::BadSize => {
                "; first set the initial number of members: curl -X PUT URL/_config/size -d value=3, where URL is the \
                 value of --discovery"
            }
            Self::Full => {
                "; all initial members have registered: add this member to the running cluster (etcdctl member add) \
                 and start it with --initial-cluster and --initial-cluster-state existing, or \
                 use a new URL for a new cluster"
            }
            Self::DuplicateId => {
                "; this member has already registered, but this is not its original data directory: restore that one, \
                 or use a new URL if the cluster never started"
            }
            Self::DuplicateName => "; use a unique --name for each member, and a new URL",
            Self::BadValue(_) | Self::DuplicateUrl(_) => "; inspect the URL with curl, and use a new one",
        }
    }
}

/// Registers with the discovery service, and waits for the other members. Retries while the service fails.
pub(crate) async fn register_and_wait(
    params: &BootstrapParams,
    url: &str,
    proxy: Option<&str>,
) -> Result<BootstrapConfig, BootstrapError> {
    let mut discovery = DiscoveryUrl::parse(url)?;
    // The URL of the proxy may contain a password.
    let invalid = |_| DiscoveryError::Url("--discovery-proxy".to_owned(), "it cannot be parsed");
    discovery.service.proxy = proxy.map(str::parse).transpose().map_err(invalid)?;
    let own_urls: Vec<String> = params.peer_urls.iter().map(ToString::to_string).collect();
    let own = member_id(&own_urls, url);
    let pairs: Vec<String> = own_urls.iter().map(|url| format!("{}={url}", params.name)).collect();
    let size = discovery.cluster_size().await?;
    check_cluster_not_full(&discovery.registrations().await?, size, own)?;
    discovery.register(own, &pairs.join(",")).await?;
    tracing::info!(member = %own, size, "registered with the discovery service; waiting for the other members");
    let mut logged = 0;
    let registrations = loop {
        let registrations = discovery.registrations().await?;
        check_cluster_not_full(&registrations, size, own)?;
        if registrations.len() >= size {
            break registrations;
        }
        if registrations.len() != logged {
            logged = registrations.len();
            tracing::info!(
                found = logged,
                needed = size - logged,
                "found peers from discovery server; waiting for more"
            );
        }
        sleep(POLL_INTERVAL).await;
    };
    let cluster = build_initial_cluster(&registrations[..size], size)?;
    tracing::info!(%cluster, "found all needed peers from discovery server");
    // The names are unique, so this member's own name is in the list.
    crate::new_cluster_config(params, &cluster, url)
}

/// Fails if all places are taken and none is `own`'s.
fn check_cluster_not_full(
    registrations: &[Registration],
    size: usize,
    own: MemberId,
) -> Result<(), DiscoveryError> {
    let has_own = registrations.iter().take(size).any(|registration| registration.id() == own.to_string());
    if has_own || registrations.len() < size { Ok(()) } else { Err(DiscoveryError::Full) }
}

fn build_initial_cluster(
    registrations: &[Registration],
    size: usize,
) -> Result<InitialCluster, DiscoveryError> {
    let pairs: Vec<&str> = registrations.iter().map(|registration| registration.value.as_str()).collect();
    let cluster = InitialCluster::parse(&pairs.join(",")).map_err(DiscoveryError::BadValue)?;
    if cluster.names().count() != size {
        return Err(DiscoveryError::DuplicateName);
    }
    cluster.check_duplicates().map_err(|_| DiscoveryError::DuplicateUrl(cluster.to_string()))?;
    Ok(cluster)
}

/// A parsed discovery URL.
struct DiscoveryUrl {
    service: DiscoveryService,
    path: String,
}

/// The key of a registered member.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Registration {
    key: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    created_index: u64,
}

impl Registration {
    fn id(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

/// The parts of v2 responses that are needed.
#[derive(Deserialize)]
#[serde(untagged)]
enum V2Response {
    Event { node: V2Node },
    Error(V2Error),
}

#[derive(Deserialize)]
struct V2Node {
    #[serde(default)]
    value: String,
    #[serde(default)]
    nodes: Vec<Registration>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct V2Error {
    error_code: u64,
    message: String,
    #[serde(default)]
    cause: String,
    #[serde(default)]
    index: u64,
}

/// The meaning of a response.
enum RequestOutcome {
    Node(V2Node),
    Exists,
    /// A temporary error.
    TemporaryError(String),
}

impl DiscoveryUrl {
    fn parse(url: &str) -> Result<Self, DiscoveryError> {
        let refused = |reason| DiscoveryError::Url(url.to_owned(), reason);
        let service: Uri = url.parse().map_err(|_| refused("it cannot be parsed"))?;
        let tls = match service.scheme_str() {
            Some("http") => None,
            Some("https") => {
                Some(system_tls_client().map_err(|error| DiscoveryError::Tls(error.to_string()))?)
            }
            _ => return Err(refused("it must begin with http:// or https://")),
        };
        let path = service.path().trim_end_matches('/').to_owned();
        if path.is_empty() {
            return Err(refused("it has no path, which identifies the cluster"));
        }
        Ok(Self { service: DiscoveryService { url: service, tls, proxy: None }, path })
    }

    async fn cluster_size(&self) -> Result<usize, DiscoveryError> {
        let node = self.get_node("/_config/size").await?;
        let size = node.value.parse().ok().filter(|size| (1..=SIZE_MAX).contains(size));
        size.ok_or(DiscoveryError::BadSize)
    }

    /// The registered members, in the order of registration.
    async fn registrations(&self) -> Result<Vec<Registration>, DiscoveryError> {
        let mut registrations = self.get_node("").await?.nodes;
        registrations.retain(|registration| registration.id() != "_config");
        registrations.sort_by_key(|registration| registration.created_index);
        Ok(registrations)
    }

    /// Registers this member.
    async fn register(&self, own: MemberId, value: &str) -> Result<(), DiscoveryError> {
        let path = format!("{}/{own}?prevExist=false", self.path);
        let form = format!("value={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        let mut retry = RetryBackoff::default();
        loop {
            match self.request(Method::PUT, &path, Some(form.clone())).await? {
                RequestOutcome::Node(_) => return Ok(()),
                // An earlier attempt succeeded, but its response was lost.
                RequestOutcome::Exists if retry.count > 0 && self.is_registered(own, value).await? => {
                    return Ok(());
                }
                RequestOutcome::Exists => return Err(DiscoveryError::DuplicateId),
                RequestOutcome::TemporaryError(reason) => retry.wait(&self.path, &reason).await,
            }
        }
    }

    async fn is_registered(&self, own: MemberId, value: &str) -> Result<bool, DiscoveryError> {
        Ok(self.get_node(&format!("/{own}")).await?.value == value)
    }

    async fn get_node(&self, below: &str) -> Result<V2Node, DiscoveryError> {
        let path = format!("{}{below}?quorum=true", self.path);
        let mut retry = RetryBackoff::default();
        loop {
            match self.request(Method::GET, &path, None).await? {
                RequestOutcome::Node(node) => return Ok(node),
                RequestOutcome::Exists => return Err(DiscoveryError::BadEndpoint),
                RequestOutcome::TemporaryError(reason) => retry.wait(&path, &reason).await,
            }
        }
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        form: Option<String>,
    ) -> Result<RequestOutcome, DiscoveryError> {
        match request_with_timeout(method, &self.service, path, form).await {
            Ok(answer) => parse_reply(&answer),
            Err(reason) => Ok(RequestOutcome::TemporaryError(reason)),
        }
    }
}

fn parse_reply(answer: &HttpResponse) -> Result<RequestOutcome, DiscoveryError> {
    match serde_json::from_slice(&answer.body) {
        Ok(V2Response::Event { node }) => Ok(RequestOutcome::Node(node)),
        Ok(V2Response::Error(V2Error { error_code: CODE_EXISTS, .. })) => Ok(RequestOutcome::Exists),
        Ok(V2Response::Error(V2Error { error_code: code, message, cause, index })) => {
            let text = format!("{code}: {message} ({cause}) [{index}]");
            if code < CODE_TEMPORARY_MIN {
                Err(DiscoveryError::Refused(text))
            } else {
                Ok(RequestOutcome::TemporaryError(text))
            }
        }
        Err(_) if answer.status >= 500 => {
            Ok(RequestOutcome::TemporaryError(format!("status {}", answer.status)))
        }
        Err(_) => Err(DiscoveryError::BadEndpoint),
    }
}

/// Retries with increasing pauses.
#[derive(Default)]
struct RetryBackoff {
    count: u32,
}

impl RetryBackoff {
    async fn wait(&mut self, path: &str, reason: &str) {
        let pause = RETRY_PAUSE_MIN.saturating_mul(1 << self.count.min(5)).min(RETRY_PAUSE_MAX);
        self.count += 1;
        tracing::warn!(path, error = reason, again_after = ?pause, "failed to get from discovery server");
        sleep(pause).await;
    }
}
