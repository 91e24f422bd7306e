//! A gRPC client of one member, for tests that wait for each response.
//!
//! It never retries and never switches to another member, so the test sees exactly what the member returns.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::Context;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberListRequest, MoveLeaderRequest, PutRequest,
    RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

use crate::Transport;

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(5);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("threads can be started")
});

/// The runtime for all gRPC clients of a test.
pub fn runtime() -> &'static Runtime {
    &RUNTIME
}

/// A channel to `address` that connects on first use. `timeout` is the timeout for connecting and for each response.
pub fn lazy_channel(address: SocketAddr, timeout: Duration) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).context("an address")?;
    let _inside = RUNTIME.enter();
    Ok(endpoint.timeout(timeout).connect_timeout(timeout).connect_lazy())
}

/// A client of one member.
#[derive(Clone, Debug)]
pub struct Client {
    channel: Transport,
}

impl Client {
    /// A client of the member at `address`.
    pub fn new(address: SocketAddr) -> anyhow::Result<Self> {
        Self::with_timeout(address, TIMEOUT)
    }

    /// The same with another timeout.
    pub fn with_timeout(address: SocketAddr, timeout: Duration) -> anyhow::Result<Self> {
        Transport::grpc(address, timeout).map(Self::from_transport)
    }

    /// A client that uses this connection.
    pub fn from_transport(channel: Transport) -> Self {
        Self { channel }
    }

    /// Writes a key; returns the revision.
    pub fn put(&self, key: &str, value: &str) -> anyhow::Result<i64> {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        let reply = RUNTIME.block_on(KvClient::new(self.channel.clone()).put(request))?.into_inner();
        Ok(reply.header.context("an answer without a header")?.revision)
    }

    /// Grants a lease with a TTL in seconds; returns its id.
    pub fn grant_lease(&self, seconds: i64) -> anyhow::Result<i64> {
        let request = LeaseGrantRequest { ttl: seconds, id: 0 };
        let call = async { LeaseClient::new(self.channel.clone()).lease_grant(request).await };
        Ok(RUNTIME.block_on(call)?.into_inner().id)
    }

    /// Revokes a lease.
    pub fn revoke_lease(&self, id: i64) -> anyhow::Result<()> {
        RUNTIME.block_on(LeaseClient::new(self.channel.clone()).lease_revoke(LeaseRevokeRequest { id }))?;
        Ok(())
    }

    /// The remaining seconds of a lease, or -1 if it does not exist.
    pub fn time_to_live(&self, id: i64) -> anyhow::Result<i64> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        Ok(RUNTIME
            .block_on(LeaseClient::new(self.channel.clone()).lease_time_to_live(request))?
            .into_inner()
            .ttl)
    }

    /// Compacts the history before a revision.
    pub fn compact(&self, revision: i64) -> anyhow::Result<()> {
        let request = CompactionRequest { revision, physical: false };
        RUNTIME.block_on(KvClient::new(self.channel.clone()).compact(request))?;
        Ok(())
    }

    /// Writes a key attached to a lease.
    pub fn put_with_lease(&self, key: &str, lease: i64) -> anyhow::Result<()> {
        let request = PutRequest { key: key.to_owned().into(), lease, ..PutRequest::default() };
        RUNTIME.block_on(KvClient::new(self.channel.clone()).put(request))?;
        Ok(())
    }

    /// Sends a linearizable read without waiting for the response.
    pub fn spawn_get(&self, key: &str) -> JoinHandle<anyhow::Result<Option<String>>> {
        let mut client = KvClient::new(self.channel.clone());
        let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        RUNTIME.spawn(async move { Ok(first_value(&client.range(request).await?.into_inner())) })
    }

    /// Deletes a key; returns the revision.
    pub fn delete(&self, key: &str) -> anyhow::Result<i64> {
        let request = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
        let reply = RUNTIME.block_on(KvClient::new(self.channel.clone()).delete_range(request))?.into_inner();
        Ok(reply.header.context("an answer without a header")?.revision)
    }

    /// Linearizable read of a value.
    pub fn get(&self, key: &str) -> anyhow::Result<Option<String>> {
        self.get_value(key, false)
    }

    /// Serializable read: the value that this member has.
    pub fn get_serializable(&self, key: &str) -> anyhow::Result<Option<String>> {
        self.get_value(key, true)
    }

    /// Linearizable read of all keys that start with `prefix`.
    pub fn get_prefix(&self, prefix: &str) -> anyhow::Result<RangeResponse> {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().context("a prefix")? += 1;
        let request =
            RangeRequest { key: prefix.to_owned().into(), range_end: end.into(), ..RangeRequest::default() };
        Ok(RUNTIME.block_on(KvClient::new(self.channel.clone()).range(request))?.into_inner())
    }

    /// The status of the member.
    pub fn status(&self) -> anyhow::Result<StatusResponse> {
        let call = async { MaintenanceClient::new(self.channel.clone()).status(StatusRequest {}).await };
        Ok(RUNTIME.block_on(call)?.into_inner())
    }

    /// The id of the member.
    pub fn member_id(&self) -> anyhow::Result<u64> {
        Ok(self.status()?.header.context("an answer without a header")?.member_id)
    }

    /// The hash of this member's v3 keyspace at a revision; 0 means the latest.
    pub fn hash_kv(&self, revision: i64) -> anyhow::Result<HashKvResponse> {
        let call =
            async { MaintenanceClient::new(self.channel.clone()).hash_kv(HashKvRequest { revision }).await };
        Ok(RUNTIME.block_on(call)?.into_inner())
    }

    /// The member list, as this member knows it.
    pub fn members(&self) -> anyhow::Result<Vec<proto::etcdserverpb::Member>> {
        let call = async {
            ClusterClient::new(self.channel.clone()).member_list(MemberListRequest::default()).await
        };
        Ok(RUNTIME.block_on(call)?.into_inner().members)
    }

    /// Transfers leadership to the member with this id.
    pub fn move_leader(&self, target_id: u64) -> anyhow::Result<()> {
        let call = async {
            MaintenanceClient::new(self.channel.clone()).move_leader(MoveLeaderRequest { target_id }).await
        };
        RUNTIME.block_on(call)?;
        Ok(())
    }

    fn get_value(&self, key: &str, serializable: bool) -> anyhow::Result<Option<String>> {
        let request = RangeRequest { key: key.to_owned().into(), serializable, ..RangeRequest::default() };
        let reply = RUNTIME.block_on(KvClient::new(self.channel.clone()).range(request))?.into_inner();
        Ok(first_value(&reply))
    }
}

fn first_value(reply: &RangeResponse) -> Option<String> {
    reply.kvs.first().map(|pair| String::from_utf8_lossy(&pair.value).into_owned())
}
