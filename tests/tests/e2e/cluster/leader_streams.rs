//! The clients of a leader that has gone reconnect during the election, with streams that require a leader.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthenticateRequest, LeaseKeepAliveRequest, MemberListRequest, MemberRemoveRequest, WatchCreateRequest,
    WatchRequest,
};
use tokio_stream::once;
use tonic::metadata::MetadataValue;

const TIMEOUT: Duration = Duration::from_secs(30);

fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// Starts a watch, a lease renewal and a login at once. Returns their errors, which are empty after a success.
fn reconnect(address: SocketAddr) -> anyhow::Result<[String; 3]> {
    let channel = lazy_channel(address, TIMEOUT)?;
    let watch = async {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest::default()));
        let request = requiring_leader(once(WatchRequest { request_union }));
        WatchClient::new(channel.clone()).watch(request).await?.into_inner().message().await.map(drop)
    };
    let renewal = async {
        let request = requiring_leader(once(LeaseKeepAliveRequest { id: 1 }));
        LeaseClient::new(channel.clone())
            .lease_keep_alive(request)
            .await?
            .into_inner()
            .message()
            .await
            .map(drop)
    };
    let login = async {
        let request = requiring_leader(AuthenticateRequest::default());
        AuthClient::new(channel.clone()).authenticate(request).await.map(drop)
    };
    let results = <[_; 3]>::from(runtime().block_on(async { tokio::join!(watch, renewal, login) }));
    Ok(results.map(|result| result.err().map_or_default(|error| error.message().to_owned())))
}

#[test]
fn new_streams_wait_for_an_election_but_not_for_a_lost_quorum() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links().with_timing(200, 5000);
    let mut cluster = Cluster::start(&config)?;
    let leader = cluster.wait_leader()?;
    let others = cluster.other_members(leader);
    let address = cluster.member(others[0]).address();
    cluster.links().set_both_directions(others[0], others[1], LinkState::Slow(Duration::from_millis(20)));

    let mut client = ClusterClient::new(lazy_channel(address, TIMEOUT)?);
    let members = runtime()
        .block_on(client.member_list(MemberListRequest { linearizable: true }))?
        .into_inner()
        .members;
    let id = members
        .iter()
        .find(|member| member.name == cluster.member(leader).setup.name)
        .context("the leader")?
        .id;
    // The members count as healthy only after some seconds.
    until(TIMEOUT, || runtime().block_on(client.member_remove(MemberRemoveRequest { id })).ok())
        .context("no removal")?;
    assert_eq!(reconnect(address)?, ["", "", "etcdserver: authentication is not enabled"]);

    cluster.member_mut(others[1]).kill()?;
    cluster.member(others[0]).wait_no_leader()?;
    let errors = reconnect(address)?;
    ensure!(errors == ["etcdserver: no leader"; 3], "{errors:?}");
    cluster.mark_passed()
}
