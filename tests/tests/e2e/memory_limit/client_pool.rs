//! `--memory-limit` bounds what clients hold, without a cgroup.

use ::tests::client::{lazy_channel, runtime};
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Client, ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use serde_json::json;
use tokio_stream::wrappers::ReceiverStream;

use super::{TIMEOUT, call, expect_error, prefix, put_keys};
use crate::support::{next_change, open_watch};

#[test]
fn leaked_streams_are_refused_while_small_requests_go_on() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=64MiB", "--enable-v2"])?;
    let address = server.address();
    let (client, mut v2) = (Client::with_timeout(address, TIMEOUT)?, V2Client::new(&[address], TIMEOUT));
    let (lease, mut watch) = (client.grant_lease(600)?, open_watch(address, 1)?);
    ensure!(v2.request("PUT", "/lock", &[("ttl", "600")])?.status == 201);

    let (mut leaking, mut leaked) = (WatchClient::new(lazy_channel(address, TIMEOUT)?), Vec::new());
    let leak = |_| runtime().block_on(leaking.watch(tokio_stream::empty())).map(|stream| leaked.push(stream));
    let refusal = (0..20_000).try_for_each(leak).err().context("no stream was refused")?;
    ensure!(
        refusal.code() == tonic::Code::Unavailable
            && refusal.message().contains("clients use all free memory"),
        "{refusal}"
    );
    ensure!(leaked.len() > 2000, "only {} streams", leaked.len());
    ensure!(metric_sum(address, "kvorum_limit_used_ratio", "clients")? > 0.8);

    ensure!(v2.request("PUT", "/lock", &[("ttl", "600"), ("refresh", "true")])?.status == 200);
    ensure!(v2.request("DELETE", "/lock", &[])?.status == 200);
    ensure!(call(address, "lease/keepalive", &json!({"ID": lease}))?["result"]["TTL"] == "600");
    client.put("key", "value")?;
    ensure!(next_change(&mut watch)?.events.len() == 1);

    drop(leaked);
    until(TIMEOUT, || runtime().block_on(leaking.watch(tokio_stream::empty())).ok())
        .context("the refusals have not ended")?;
    Ok(())
}

#[test]
fn read_that_exceeds_the_flag_is_refused() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=64MiB"])?;
    put_keys(server.address(), "k/", 140, 500_000, 0)?;
    expect_error(call(server.address(), "kv/range", &prefix("k")), "no memory for its large response")
}

#[test]
fn watches_on_an_open_stream_wait_for_memory_while_the_others_go_on() -> anyhow::Result<()> {
    const COUNT: i64 = 3000;
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=64MiB"])?;
    let mut client = WatchClient::new(lazy_channel(server.address(), TIMEOUT)?);
    let (requests, queued) = tokio::sync::mpsc::channel(2 * COUNT as usize);
    let mut stream = runtime().block_on(client.watch(ReceiverStream::new(queued)))?.into_inner();
    let mut next = || {
        let response = runtime().block_on(async { tokio::time::timeout(TIMEOUT, stream.message()).await });
        response??.map(|response| (response.watch_id, response.canceled)).context("the stream has ended")
    };
    let leaked: Vec<_> =
        (0..20_000).map_while(|_| runtime().block_on(client.watch(tokio_stream::empty())).ok()).collect();

    let send = |request| requests.try_send(WatchRequest { request_union: Some(request) });
    (0..COUNT).try_for_each(|_| send(RequestUnion::CreateRequest(WatchCreateRequest::default())))?;
    for watch_id in [0, COUNT - 1] {
        send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))?;
    }
    let mut created = 0;
    while let response = next()?
        && response != (0, true)
    {
        ensure!(response == (created, false), "{response:?}");
        created += 1;
    }
    ensure!(created < COUNT, "no watch was delayed");
    drop(leaked);
    for id in created..COUNT {
        ensure!(next()? == (id, false));
    }
    ensure!(next()? == (COUNT - 1, true));
    Ok(())
}
