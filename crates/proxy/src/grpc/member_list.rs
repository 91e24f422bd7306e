//! Member lists in both directions: the proxy takes its endpoints from the cluster's, and gives clients one that names
//! proxies, so that clients that follow it do not go around them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::Code;
use client::Endpoint;
use gateway::wire::RpcError;
use proto::{etcdserverpb as pb, mvccpb};
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::discovery::Endpoints;
use crate::grpc::upstream::Upstream;
use crate::members::WeightedEndpoint;

/// Time limit of each call.
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause after a registration has failed or expired.
const REGISTER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Where proxies register, in the format of etcd's package `naming/endpoints`.
#[derive(Clone, Debug)]
pub struct Registration {
    prefix: String,
    ttl: Duration,
}

impl Registration {
    /// Each proxy has a key below `prefix`, which disappears `ttl` after the proxy.
    pub fn new(prefix: String, ttl: Duration) -> Self {
        Self { prefix, ttl }
    }
}

pub(super) struct ProxyRegistry {
    upstream: Arc<Upstream>,
    name: String,
    url: String,
    /// Its prefix includes the namespace and the last slash.
    registration: Option<Registration>,
}

impl ProxyRegistry {
    pub(super) fn start(
        upstream: Arc<Upstream>,
        name: String,
        url: String,
        namespace: &str,
        registration: Option<Registration>,
    ) -> Arc<Self> {
        let registration = registration.map(|Registration { prefix, ttl }| Registration {
            prefix: format!("{namespace}{prefix}/"),
            ttl,
        });
        let directory = Arc::new(Self { upstream, name, url, registration });
        tokio::spawn(Arc::clone(&directory).stay_registered());
        directory
    }

    /// The registered proxies, or else this one.
    pub(super) async fn members(&self) -> pb::MemberListResponse {
        let mut members = Vec::new();
        if let Some(Registration { prefix, .. }) = &self.registration {
            let range_end = client::prefix_end(prefix.as_bytes());
            let read = pb::RangeRequest { key: prefix.clone().into(), range_end, ..Default::default() };
            let found = self.upstream.call(&read, CALL_TIME_MAX).await.unwrap_or_default();
            members.extend(found.kvs.iter().filter_map(parse_registration));
        }
        if members.is_empty() {
            members.push(new_member(&self.name, &self.url));
        }
        pb::MemberListResponse { header: Some(pb::ResponseHeader::default()), members }
    }

    async fn stay_registered(self: Arc<Self>) {
        let Some(registration) = &self.registration else { return };
        let mut last = None;
        loop {
            let Err(error) = self.register(registration).await;
            if last.replace(error.clone()).as_ref() != Some(&error) {
                warn!(
                    error = &*error.text,
                    "the proxy is not registered under --resolver-prefix; trying again"
                );
            }
            sleep(REGISTER_RETRY_DELAY).await;
        }
    }

    async fn register(&self, Registration { prefix, ttl }: &Registration) -> Result<Infallible, RpcError> {
        let grant = pb::LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: 0 };
        let id = self.upstream.call(&grant, CALL_TIME_MAX).await?.id;
        let value =
            json!({ "Op": 0, "Addr": self.url, "Metadata": json!({ "name": self.name }).to_string() });
        let key = format!("{prefix}{}", self.url).into();
        let put = pb::PutRequest { key, value: value.to_string().into(), lease: id, ..Default::default() };
        self.upstream.call(&put, CALL_TIME_MAX).await?;
        info!(addr = self.url, { "lease-ttl" } = ttl.as_secs(), "registered session with lease");
        let (path, renewal) = ("/etcdserverpb.Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id });
        loop {
            sleep(*ttl / 3).await;
            let renewed: pb::LeaseKeepAliveResponse =
                self.upstream.call_path(path, &renewal, CALL_TIME_MAX).await?;
            if renewed.ttl <= 0 {
                return Err(RpcError::new(Code::NotFound, "the lease has expired"));
            }
        }
    }
}

fn new_member(name: &str, url: &str) -> pb::Member {
    pb::Member { name: name.to_owned(), client_ur_ls: vec![url.to_owned()], ..Default::default() }
}

fn parse_registration(pair: &mvccpb::KeyValue) -> Option<pb::Member> {
    let value: Value = serde_json::from_slice(&pair.value).ok()?;
    let metadata: Value = serde_json::from_str(value["Metadata"].as_str()?).ok()?;
    Some(new_member(metadata["name"].as_str()?, value["Addr"].as_str()?))
}

/// Replaces the endpoints by the client URLs of the voters, at each `interval`.
pub(super) async fn sync_endpoints(upstream: &Upstream, initial: &Endpoints, interval: Duration) {
    let mut is_failing = false;
    loop {
        sleep(interval).await;
        match upstream.call(&pb::MemberListRequest { linearizable: true }, CALL_TIME_MAX).await {
            Ok(list) => {
                let voters = list.members.iter().filter(|member| !member.is_learner);
                let urls = voters.flat_map(|member| &member.client_ur_ls);
                let targets: Vec<WeightedEndpoint> =
                    urls.filter_map(|url| Endpoint::parse(url).ok()).map(WeightedEndpoint::from).collect();
                if !targets.is_empty() {
                    upstream.members.set_endpoints(targets);
                }
                is_failing = false;
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    warn!(error = &*error.text, "failed to update the endpoints; keeping the known ones");
                }
                // The initial endpoints may still lead to the cluster, for example through DNS.
                let mut targets = upstream.members.weighted_endpoints();
                targets.extend(initial.resolve_and_validate().await.unwrap_or_default());
                upstream.members.set_endpoints(targets);
            }
        }
    }
}
