//! Requests wait instead of being refused, until their caller gives up.

use std::thread;
use std::time::Duration;

use ::tests::http1::{self, LineStream};
use ::tests::http2::Connection;
use ::tests::json::base64;
use ::tests::metrics::{metric_sum, queues};
use anyhow::{Context as _, bail, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Reply;
use proto::etcdserverpb::{RangeRequest, RangeStreamResponse, TxnResponse};
use serde_json::{Value, json};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Code;

use super::{
    LARGE, LIST_COUNT, MemberFixture, TIMEOUT, VALUE_BYTES, VALUES, block_on_with_timeout,
    check_large_values, check_list_complete, large_value, list_request, read_and_check_lists,
    read_successful_responses, start_calls, txn_request,
};

const STREAMS: usize = 300;

#[test]
fn grpc_lists_wait_and_are_all_served() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let (_, calls) = server.stall_connections(|number| server.connect(2 + number))?;
    let waiting = queues::queue_length(server.address, LARGE)?;
    let metric = |name| queues::queue_metric(server.address, name, LARGE);
    ensure!(metric("used")? <= metric("capacity")?);
    read_and_check_lists(calls)?;
    ensure!(metric("wait_seconds_count")? >= waiting as f64 && metric("wait_seconds_sum")? > 0.0);
    server.mark_passed()
}

#[test]
fn read_only_txns_wait_and_are_all_served() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let calls =
        start_calls(&server.connect(1)?, "Txn", &txn_request([Op::RequestRange(list_request())]), LIST_COUNT);
    server.wait_queued_or_answered(LARGE, &calls)?;
    read_successful_responses(calls, |mut replies: Vec<TxnResponse>| {
        match replies.pop().and_then(|mut reply| reply.responses.pop()?.response) {
            Some(Reply::ResponseRange(range)) => check_list_complete(vec![range]),
            _ => bail!("no range"),
        }
    })?;
    server.mark_passed()
}

#[test]
fn json_lists_wait_and_are_all_served() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    check_http1_lists_served(&server, &json_list_request(&[]))?;
    server.mark_passed()
}

#[test]
fn v2_lists_wait_and_are_all_served() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    for number in 0..VALUES {
        let (path, form) = (format!("/v2/keys/dir/{number}"), format!("value={}", large_value(number)));
        let put = http1::encode_request("PUT", &path, &[], Some(form.as_bytes()));
        ensure!(http1::send_on_new_connection(server.address, &put, TIMEOUT)?.status == 201);
    }
    check_http1_lists_served(
        &server,
        &http1::encode_request("GET", "/v2/keys/dir?recursive=true&sorted=true", &[], None),
    )?;
    server.mark_passed()
}

/// Each of many concurrent responses must equal that of an idle member.
fn check_http1_lists_served(server: &MemberFixture, request: &[u8]) -> anyhow::Result<()> {
    let alone = &http1::send_on_new_connection(server.address, request, TIMEOUT)?;
    ensure!(alone.status == 200 && alone.body.len() > VALUES * VALUE_BYTES, "{}", alone.status_line);
    let lists = (0..LIST_COUNT)
        .map(|_| LineStream::open(server.address, request, TIMEOUT))
        .collect::<Result<Vec<_>, _>>()?;
    queues::wait_queue_length(server.address, LARGE, |length| length > 0)?;
    let read = |call: LineStream| {
        let reply = call.into_reply()?;
        ensure!(reply.status == 200, "{}", reply.body_text());
        ensure!(reply.body == alone.body, "a list is damaged");
        Ok(())
    };
    thread::scope(|scope| {
        let readers: Vec<_> = lists.into_iter().map(|call| scope.spawn(move || read(call))).collect();
        readers.into_iter().try_for_each(|reader| reader.join().expect("no panic"))
    })
}

pub(super) fn json_list_request(headers: &[(String, String)]) -> Vec<u8> {
    let body = json!({"key": base64("key-"), "range_end": base64("key.")}).to_string();
    http1::encode_request("POST", "/v3/kv/range", headers, Some(body.as_bytes()))
}

#[test]
fn waiting_read_ends_at_its_deadline() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let (connections, stalled) = server.stall_connections(|_| server.connect(1))?;
    let waiting = queues::queue_length(server.address, LARGE)?;

    let mut request = tonic::Request::new(list_request());
    request.set_timeout(Duration::from_millis(500));
    let mut client = KvClient::new(connections[0].clone());
    let status = block_on_with_timeout(async { client.range(request).await.err().context("it was served") })?;
    ensure!(status.code() == Code::DeadlineExceeded, "{status:?}");
    let request = json_list_request(&[("Grpc-Timeout".to_owned(), "500m".to_owned())]);
    let reply = http1::send_on_new_connection(server.address, &request, TIMEOUT)?;
    ensure!(serde_json::from_slice::<Value>(&reply.body)?["code"] == 4, "{}", reply.status_line);

    queues::wait_queue_length(server.address, LARGE, |length| length == waiting)?;
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

#[test]
fn waiting_read_ends_when_client_disconnects() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let (connections, stalled) = server.stall_connections(|_| server.connect(1))?;
    let waiting = queues::queue_length(server.address, LARGE)?;
    let wait_for = |more| queues::wait_queue_length(server.address, LARGE, |length| length == waiting + more);

    let cancelled = start_calls(&connections[0], "Range", &list_request(), 1);
    let over_http1 = LineStream::open(server.address, &json_list_request(&[]), TIMEOUT)?;
    let killed = server.connect(1)?;
    let of_killed = start_calls(&killed, "Range", &list_request(), 1);
    wait_for(3)?;
    drop(cancelled);
    wait_for(2).context("after a call was cancelled")?;
    drop(over_http1);
    wait_for(1).context("after an HTTP/1 client has left")?;
    killed.close();
    wait_for(0).context("after a connection was closed")?;

    // The responses that were on their way are given up too.
    connections.iter().for_each(Connection::close);
    server.mark_passed()?;
    drop((stalled, of_killed));
    Ok(())
}

#[test]
fn range_streams_of_one_connection_all_end_with_their_data() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let calls = start_calls(&server.connect(1)?, "RangeStream", &two_value_range_request(), STREAMS);
    queues::wait_queue_length(server.address, LARGE, |length| length > 0)?;
    read_successful_responses(calls, check_stream_has_two_values)?;
    server.mark_passed()
}

#[test]
fn range_streams_of_one_connection_can_be_read_one_after_the_other() -> anyhow::Result<()> {
    // More than twice as many as fit into the share of a connection.
    const STREAMS: usize = 100;
    let server = MemberFixture::start()?;
    let address = server.address;
    // With several threads, hyper would open the streams in any order.
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let connection = Connection::open(1, address).await?;
        let mut calls = connection.start_incomplete_calls("RangeStream", &two_value_range_request(), STREAMS);
        // The requests arrive from the last to the first. A small read keeps each before the next.
        for call in calls.iter_mut().rev() {
            call.complete_request();
            let get = connection.start_kv_call("Range", &super::get_request("absent"));
            timeout(TIMEOUT, get.read::<proto::etcdserverpb::RangeResponse>()).await??;
        }
        spawn_blocking(move || queues::wait_queue_length(address, LARGE, |length| length > STREAMS / 2))
            .await??;
        for (number, call) in calls.into_iter().enumerate() {
            let parts = timeout(TIMEOUT, call.read()).await?.with_context(|| format!("stream {number}"))?;
            check_stream_has_two_values(parts)?;
        }
        anyhow::Ok(())
    })?;
    let closed = metric_sum(server.address, "kvorum_gateway_limits_total", "")?;
    ensure!(closed == 0.0, "a limit was reached {closed} times");
    server.mark_passed()
}

/// The response to it has two parts.
pub(super) fn two_value_range_request() -> RangeRequest {
    RangeRequest { range_end: "key-2".into(), ..list_request() }
}

pub(super) fn check_stream_has_two_values(parts: Vec<RangeStreamResponse>) -> anyhow::Result<()> {
    let pairs = parts.into_iter().filter_map(|part| part.range_response).flat_map(|part| part.kvs);
    check_large_values(&pairs.collect::<Vec<_>>(), 2)
}
