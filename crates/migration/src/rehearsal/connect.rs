//! Finds a URL and certificates with which a member accepts a client. Without options, etcd's own are tried.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use client::{Client, Config, Endpoint, Tls, TlsFiles};
use http_body_util::Empty;
use hyper::body::Bytes;
use stdx::error_chain;

use super::plan::{Plan, ServerTls};

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of one member, and how it has connected.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) endpoint: Endpoint,
    pub(crate) tls: Option<TlsFiles>,
}

/// The endpoints of the member that `plan` describes, those on this machine first.
pub(crate) fn local_member_endpoints(plan: &Plan) -> Vec<Endpoint> {
    if let Some(endpoint) = &plan.endpoint {
        return vec![endpoint.clone()];
    }
    parse_endpoint_lists(plan.client_urls.iter().map(String::as_str))
}

/// The endpoints in comma-separated lists of URLs. An address that stands for all is replaced by that of loopback.
pub(crate) fn parse_endpoint_lists<'a>(lists: impl IntoIterator<Item = &'a str>) -> Vec<Endpoint> {
    let urls = lists.into_iter().filter_map(|list| types::parse_urls(list.split(',')).ok()).flatten();
    let texts = urls.map(|url| match url.host().parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => {
            url.as_str().replacen(url.host(), if address.is_ipv4() { "127.0.0.1" } else { "::1" }, 1)
        }
        _ => url.to_string(),
    });
    dedup_keeping_order(texts.filter_map(|text| Endpoint::parse(&text).ok()))
}

/// Connects to the first endpoint that works. Otherwise returns what is wrong with each.
pub(crate) async fn connect(endpoints: &[Endpoint], plan: &Plan) -> Result<Connection, String> {
    let mut failures = Vec::new();
    for endpoint in endpoints {
        match connect_endpoint(endpoint, plan).await {
            Ok(connection) => return Ok(connection),
            Err(reason) => failures.push(format!("{endpoint}: {reason}")),
        }
    }
    Err(if failures.is_empty() { "it has no client URL".to_owned() } else { failures.join("; ") })
}

async fn connect_endpoint(endpoint: &Endpoint, plan: &Plan) -> Result<Connection, String> {
    let plain = Config {
        endpoints: vec![endpoint.clone()],
        dial_timeout: DIAL_TIMEOUT,
        keepalive_timeout: PING_TIMEOUT,
        credentials: plan.credentials.clone(),
        prefers_tls: plan.cacert.is_some() || plan.pair.is_some() || plan.client_port_tls == ServerTls::Files,
        ..Config::default()
    };
    let mut candidates = vec![None];
    if endpoint.is_secure(plain.prefers_tls) {
        // So that a member that is down is not tried with every certificate.
        client::open_socket(endpoint, &plain).await.map_err(|failure| failure.reason)?;
        candidates = tls_candidates(plan).into_iter().map(Some).collect();
    }
    let mut failures = Vec::new();
    for files in candidates {
        let attempt = async {
            let tls = files.as_ref().map(Tls::new).transpose().map_err(|error| error_chain(&error))?;
            let config = Config { tls, ..plain.clone() };
            client::open_http2::<Empty<Bytes>>(endpoint, &config, |_| ())
                .await
                .map(|_| config)
                .map_err(|failure| failure.reason)
        };
        match Box::pin(attempt).await {
            Ok(config) => {
                return Ok(Connection {
                    client: Client::new(config),
                    endpoint: endpoint.clone(),
                    tls: files,
                });
            }
            Err(reason) => failures.push(reason),
        }
    }
    Err(dedup_keeping_order(failures).join(", or "))
}

/// The combinations of a CA and a client certificate, the most likely first.
fn tls_candidates(plan: &Plan) -> Vec<TlsFiles> {
    let pairs = if plan.pair.is_some() {
        vec![plan.pair.clone()]
    } else {
        dedup_keeping_order(plan.etcd_pairs.iter().cloned().map(Some).chain([None]))
    };
    // Nothing can verify what `--auto-tls` has generated.
    let blindly = plan.cacert.is_none() && plan.client_port_tls == ServerTls::Auto;
    let authorities = if plan.cacert.is_some() || blindly {
        vec![plan.cacert.clone()]
    } else {
        // `None` stands for those of the system.
        dedup_keeping_order(plan.etcd_cacerts.iter().cloned().map(Some).chain([None]))
    };
    let with_pairs = |cacert: Option<PathBuf>| {
        pairs.iter().map(move |pair| TlsFiles {
            cacert: cacert.clone(),
            pair: pair.clone(),
            blindly,
            server_name: None,
        })
    };
    authorities.into_iter().flat_map(with_pairs).collect()
}

/// Removes repetitions, and keeps the order.
pub(crate) fn dedup_keeping_order<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for item in items {
        if !found.contains(&item) {
            found.push(item);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_for_all_interfaces_become_loopback() {
        let lists =
            ["https://0.0.0.0:1", "http://[::]:2", "unix://a:3", "https://127.0.0.1:1", "https://10.0.0.0:4"];
        let found: Vec<String> = parse_endpoint_lists(lists).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["https://127.0.0.1:1", "http://[::1]:2", "unix://a:3", "https://10.0.0.0:4"]);
    }
}
