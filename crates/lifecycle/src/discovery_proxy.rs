//! Reads the members at a discovery URL without registering, for a proxy.

use std::time::Duration;

use hyper::{Method, Uri};
use serde_json::Value;

use crate::DiscoveryError;
use crate::http::{DiscoveryService, request_with_timeout, system_tls_client};

/// The pause while the service fails or members are missing.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The initial members at a discovery URL, as `name=url,name=url`. Waits until all of them have registered.
/// `proxy` is an HTTP proxy through which the service is reached.
pub async fn discovered_members(url: &str, proxy: Option<&str>) -> Result<String, DiscoveryError> {
    let parse = |url: &str| {
        url.parse::<Uri>().map_err(|_| DiscoveryError::Url(url.to_owned(), "it cannot be parsed"))
    };
    let uri = parse(url)?;
    let tls = (uri.scheme_str() == Some("https")).then(system_tls_client).transpose();
    let tls = tls.map_err(|error| DiscoveryError::Tls(error.to_string()))?;
    let path = uri.path().trim_end_matches('/').to_owned();
    let service = DiscoveryService { url: uri, tls, proxy: proxy.map(parse).transpose()? };
    let size = get_node(&service, &format!("{path}/_config/size")).await?;
    let size = size["value"].as_str().and_then(|size| size.parse::<usize>().ok());
    let size = size.filter(|size| *size > 0).ok_or(DiscoveryError::BadSize)?;
    tracing::info!(size, "waiting until all members have registered with the discovery service");
    loop {
        let folder = get_node(&service, &path).await?;
        let nodes = folder["nodes"].as_array().into_iter().flatten();
        let mut members: Vec<_> = nodes
            .filter_map(|node| Some((node["createdIndex"].as_u64()?, node["value"].as_str()?)))
            .collect();
        members.sort_unstable();
        if let Some(members) = members.get(..size) {
            return Ok(members.iter().map(|(_, urls)| *urls).collect::<Vec<_>>().join(","));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The node at `path`. Retries while the service fails.
async fn get_node(service: &DiscoveryService, path: &str) -> Result<Value, DiscoveryError> {
    loop {
        let trouble =
            match request_with_timeout(Method::GET, service, &format!("{path}?quorum=true"), None).await {
                Ok(answer) if answer.status >= 500 => format!("status {}", answer.status),
                Ok(answer) => {
                    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                    return match (body.get("node"), body["message"].as_str()) {
                        (Some(node), _) => Ok(node.clone()),
                        (None, Some(message)) => {
                            Err(DiscoveryError::Refused(format!("discovery: {message} ({path})")))
                        }
                        (None, None) => Err(DiscoveryError::BadEndpoint),
                    };
                }
                Err(trouble) => trouble,
            };
        tracing::warn!(path, error = trouble, "failed to get from discovery server");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
