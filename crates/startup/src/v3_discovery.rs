//! v3 discovery: each initial member registers in the keys of another cluster, and waits for the others.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size          initial number of members
//! /_etcd/registry/TOKEN/members/<member id>   name=url,name=url of a member
//! ```
//!
//! The first members by create revision form the cluster.

use std::time::Duration;

use client::{Call, Client, ClientError, Code, Tls};
use lifecycle::{BootstrapError, BootstrapParams, DiscoveryError, InitialClusterSource};
use membership::{InitialCluster, member_id};
use proto::etcdserverpb::{PutRequest, RangeRequest};
use proto::mvccpb::KeyValue;
use tokio::time::sleep;

use crate::V3DiscoverySettings;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

struct DiscoveryClient {
    client: Client,
    timeout: Option<Duration>,
    prefix: String,
}

/// Completes `params` with the initial members. Waits for them, and for the service, without a time limit.
pub(crate) async fn discover_members(
    params: &mut BootstrapParams,
    discovery: &V3DiscoverySettings,
) -> Result<(), BootstrapError> {
    if params.joins {
        return Err(BootstrapError::DiscoveryJoins);
    }
    let service = DiscoveryClient::new(discovery)?;
    let urls: Vec<String> = params.peer_urls.iter().map(ToString::to_string).collect();
    let own = format!("{}/members/{}", service.prefix, member_id(&urls, &discovery.token));
    let pairs: Vec<String> = urls.iter().map(|url| format!("{}={url}", params.name)).collect();
    let size = service.cluster_size().await?;
    service.registered_members(size, &own).await?;
    service
        .call_with_retry(PutRequest {
            key: own.clone().into(),
            value: pairs.join(",").into(),
            ..PutRequest::default()
        })
        .await?;
    tracing::info!(key = own, size, "registered with the discovery service; waiting for the other members");
    let members = loop {
        let members = service.registered_members(size, &own).await?;
        if members.len() == size {
            break members;
        }
        sleep(POLL_INTERVAL).await;
    };
    let values: Vec<_> =
        members.iter().map(|member| String::from_utf8_lossy(member.value.trim_ascii())).collect();
    let list = values.join(",");
    if InitialCluster::parse(&list).map_err(DiscoveryError::BadValue)?.names().count() != size {
        return Err(DiscoveryError::DuplicateName.into());
    }
    tracing::info!(cluster = list, "found all needed peers from discovery service");
    (params.source, params.token) = (InitialClusterSource::List(list), discovery.token.clone());
    Ok(())
}

impl DiscoveryClient {
    fn new(discovery: &V3DiscoverySettings) -> Result<Self, DiscoveryError> {
        let mut config = discovery.client.clone();
        if config.endpoints.iter().any(|endpoint| endpoint.is_secure(config.prefers_tls)) {
            config.tls =
                Some(Tls::new(&discovery.tls).map_err(|error| DiscoveryError::Tls(error.to_string()))?);
        }
        Ok(Self {
            client: Client::new(config),
            timeout: Some(discovery.request_timeout).filter(|timeout| !timeout.is_zero()),
            prefix: format!("/_etcd/registry/{}", discovery.token.trim_matches('/')),
        })
    }

    async fn cluster_size(&self) -> Result<usize, DiscoveryError> {
        let key = format!("{}/_config/size", self.prefix);
        let found = self
            .call_with_retry(RangeRequest { key: key.clone().into(), ..RangeRequest::default() })
            .await?
            .kvs;
        let size = found.first().map(|kv| String::from_utf8_lossy(&kv.value).trim().parse::<usize>());
        let reason = match size {
            Some(Ok(size @ 1..)) => return Ok(size),
            Some(_) => "is bad",
            None => "not found",
        };
        Err(DiscoveryError::Refused(format!(
            "discovery: size key {reason}: run `etcdctl put {key} 3` for three members"
        )))
    }

    /// The first `size` members that have registered. Fails if they are complete without the key `own`.
    async fn registered_members(&self, size: usize, own: &str) -> Result<Vec<KeyValue>, DiscoveryError> {
        let (key, range_end) =
            (format!("{}/members/", self.prefix).into(), format!("{}/members0", self.prefix).into());
        let mut members =
            self.call_with_retry(RangeRequest { key, range_end, ..RangeRequest::default() }).await?.kvs;
        // As in etcd, other values are ignored.
        members.retain(|member| member.value.contains(&b'='));
        members.sort_by_key(|member| member.create_revision);
        members.truncate(size);
        let is_full = members.len() == size && members.iter().all(|member| member.key != own);
        if is_full { Err(DiscoveryError::Full) } else { Ok(members) }
    }

    /// Repeats a request until the service answers it, or denies it.
    async fn call_with_retry<C: Call>(&self, request: C) -> Result<C::Reply, DiscoveryError> {
        loop {
            match self.client.call(request.clone(), self.timeout).await {
                Ok(reply) => return Ok(reply),
                Err(denied) if is_permanent_error(&denied) => {
                    return Err(DiscoveryError::Refused(format!("discovery: {denied}")));
                }
                Err(error) => tracing::warn!(%error, "failed to get from discovery server"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Whether the service has refused this member's credentials or its request.
fn is_permanent_error(fault: &ClientError) -> bool {
    matches!(
        fault.code(),
        Some(Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented)
    )
}
