//! HTTP/2 clients that open thousands of calls, and never read a response. Each attack would leave about a gigabyte
//! in a member that limits only single calls and connections.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ::tests::cluster::{Cluster, ClusterConfig, program_under_test};
use ::tests::metrics::{metric_sum, queues};
use ::tests::{http1, until};
use anyhow::{Context, ensure};
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use proto::health::HealthCheckRequest;
use proto::reflection::ServerReflectionRequest;

use crate::overload::TIMEOUT;
use crate::overload::target::memory_peak;

/// The backlog of 256 MiB, the state of up to 16,000 calls, and connections that are being closed.
const MEMORY_MAX: u64 = 640 << 20;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_BYTES_MAX: usize = 16 * 1024;
/// Ten of them fit into the window of a connection.
const LARGE_BYTES: usize = 1_000_000;

const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn unread_grpc_request_data_uses_bounded_memory() -> anyhow::Result<()> {
    let body = [grpc_frame(&HealthCheckRequest::default()), vec![0; LARGE_BYTES]].concat();
    StreamFlood::new(HEALTH_WATCH, body).check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn unread_json_request_data_uses_bounded_memory() -> anyhow::Result<()> {
    let body = [br#"{"name":"YQ=="}"#.to_vec(), vec![b' '; LARGE_BYTES]].concat();
    StreamFlood::new("/v3/election/observe", body).check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn requests_buffered_in_open_streams_use_bounded_memory() -> anyhow::Result<()> {
    StreamFlood::new(HEALTH_WATCH, grpc_frame(&HealthCheckRequest { service: "s".repeat(LARGE_BYTES) }))
        .check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn unread_reflection_responses_use_bounded_memory() -> anyhow::Result<()> {
    let body = grpc_frame(&ServerReflectionRequest { host: "h".repeat(10_000), message_request: None });
    let path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    StreamFlood { calls: 300, ..StreamFlood::new(path, body) }.check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn unread_range_streams_use_bounded_memory() -> anyhow::Result<()> {
    StreamFlood {
        queue: Some("medium-responses"),
        ..StreamFlood::new("/etcdserverpb.KV/RangeStream", range_request_frame("large"))
    }
    .check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn unread_small_responses_use_bounded_memory() -> anyhow::Result<()> {
    StreamFlood {
        calls: 500,
        end_stream: true,
        queue: Some("small-responses"),
        ..StreamFlood::new("/etcdserverpb.KV/Range", range_request_frame("small"))
    }
    .check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn headers_of_bodyless_calls_use_bounded_memory() -> anyhow::Result<()> {
    StreamFlood { calls: 500, token_bytes: 16_000, ..StreamFlood::new("/etcdserverpb.KV/Range", Vec::new()) }
        .check_survived()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn long_watch_keys_are_limited_and_short_ones_accepted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 1))?;
    cluster.wait_leader()?;
    let channel = ::tests::client::lazy_channel(cluster.member(0).address(), TIMEOUT)?;
    ::tests::client::runtime().block_on(async {
        let (requests, sent) = tokio::sync::mpsc::channel(1);
        let mut client = proto::etcdserverpb::watch_client::WatchClient::new(channel);
        let mut responses =
            client.watch(tokio_stream::wrappers::ReceiverStream::new(sent)).await?.into_inner();
        let mut ask = async |request| {
            requests.send(WatchRequest { request_union: Some(request) }).await?;
            anyhow::Ok(responses.message().await?.context("a response")?.cancel_reason)
        };
        let create = |bytes| {
            RequestUnion::CreateRequest(WatchCreateRequest {
                key: vec![b'k'; bytes].into(),
                ..Default::default()
            })
        };
        for _ in 0..64 {
            ensure!(ask(create(1 << 20)).await?.is_empty());
        }
        ensure!(ask(create(1 << 20)).await? == "kvorum: too many watches");
        ensure!(ask(create(100)).await?.is_empty());
        ask(RequestUnion::CancelRequest(proto::etcdserverpb::WatchCancelRequest { watch_id: 0 })).await?;
        ensure!(ask(create(1 << 20)).await?.is_empty(), "a canceled watch still counts");
        Ok(())
    })?;
    cluster.mark_passed()
}

/// The same call, many times on each of a hundred connections.
struct StreamFlood {
    path: &'static str,
    body: Vec<u8>,
    calls: u32,
    token_bytes: usize,
    /// Whether the requests are ended.
    end_stream: bool,
    /// The queue in which most calls wait. Without one, most connections are closed.
    queue: Option<&'static str>,
}

impl StreamFlood {
    fn new(path: &'static str, body: Vec<u8>) -> Self {
        Self { path, body, calls: 10, token_bytes: 1, end_stream: false, queue: None }
    }

    fn check_survived(&self) -> anyhow::Result<()> {
        let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 1))?;
        cluster.wait_leader()?;
        let member = cluster.member(0);
        let (address, pid) = (member.address(), member.pid().context("it runs")?);
        let (client, large) =
            (::tests::client::Client::with_timeout(address, TIMEOUT)?, "v".repeat(LARGE_BYTES));
        client.put("large", &large)?;
        client.put("small", &large[..16_000])?;
        let wait = http1::encode_request("GET", "/v2/keys/bystander?wait=true", &[], None);
        let mut bystander = http1::LineStream::open(address, &wait, TIMEOUT)?;
        bystander.read_head()?;

        let calls = self.encode_frames();
        let held =
            (0..100).map(|_| connect_and_send_calls(address, &calls)).collect::<anyhow::Result<Vec<_>>>()?;
        let is_over = || match self.queue {
            Some(queue) => queues::queue_length(address, queue)
                .is_ok_and(|length| length as u64 >= 90 * u64::from(self.calls)),
            None => closed_connection_count(address) >= Some(50),
        };
        let ended = until(TIMEOUT, || (is_over() || memory_peak(pid).ok()? >= MEMORY_MAX).then_some(()));
        let memory = memory_peak(pid)?;
        eprintln!(
            "{}: {} MiB, {:?} connections closed",
            self.path,
            memory >> 20,
            closed_connection_count(address)
        );
        ensure!(ended.is_some() && memory < MEMORY_MAX, "{} MiB", memory >> 20);

        ensure!(
            self.queue.is_none() || closed_connection_count(address) == Some(0),
            "a connection was closed, though its calls can wait"
        );

        client.put("large", &large)?;
        http1::send_on_new_connection(
            address,
            &http1::encode_request("PUT", "/v2/keys/bystander", &[], Some(b"")),
            TIMEOUT,
        )?;
        ensure!(bystander.receive()?.is_some_and(|event| event.contains("/bystander")));
        drop(held);
        cluster.mark_passed()
    }

    /// One frame for each call in each round, so that the member can open the windows of the streams in between.
    fn encode_frames(&self) -> Vec<Vec<u8>> {
        let kind = if self.path.starts_with("/v3/") { "application/json" } else { "application/grpc" };
        let token = "t".repeat(self.token_bytes);
        // `:method: POST` and `:scheme: http` are in HPACK's static table.
        let mut head = vec![0x83, 0x86];
        for (name, value) in
            [(":path", self.path), (":authority", "a"), ("content-type", kind), ("token", &token)]
        {
            head.push(0);
            hpack_literal(&mut head, name);
            hpack_literal(&mut head, value);
        }
        let for_each_call = |kind, flags, payload: &[u8]| -> Vec<u8> {
            (0..self.calls).flat_map(|number| http2_frame(kind, flags, 2 * number + 1, payload)).collect()
        };
        let mut rounds = vec![for_each_call(HEADERS, END_HEADERS, &head)];
        rounds.extend(self.body.chunks(FRAME_BYTES_MAX).map(|chunk| for_each_call(DATA, 0, chunk)));
        rounds.extend(self.end_stream.then(|| for_each_call(DATA, END_STREAM, &[])));
        rounds
    }
}

/// Sends `calls` on a new connection whose streams have no window, and waits until the member has received them.
fn connect_and_send_calls(address: SocketAddr, calls: &[Vec<u8>]) -> anyhow::Result<TcpStream> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    send_frames_and_ping(&mut socket, &http2_frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]))?;
    send_frames_and_ping(&mut socket, &http2_frame(SETTINGS, 1, 0, &[]))?;
    // The member may close the connection at any time.
    drop(calls.iter().try_for_each(|round| send_frames_and_ping(&mut socket, round)));
    Ok(socket)
}

/// Sends `frames` and a ping, and reads until its answer.
fn send_frames_and_ping(socket: &mut TcpStream, frames: &[u8]) -> std::io::Result<()> {
    socket.write_all(frames)?;
    socket.write_all(&http2_frame(PING, 0, 0, &[0; 8]))?;
    let mut head = [0; 9];
    while head[3] != PING {
        socket.read_exact(&mut head)?;
        socket.read_exact(&mut vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize])?;
    }
    Ok(())
}

/// The number of connections that were closed because of their backlog.
fn closed_connection_count(address: SocketAddr) -> Option<u64> {
    metric_sum(address, "kvorum_gateway_limits_total", r#"limit="backlog-bytes""#).ok().map(|sum| sum as u64)
}

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Appends a string without Huffman coding (RFC 7541, section 5.2).
fn hpack_literal(out: &mut Vec<u8>, text: &str) {
    out.push(text.len().min(127) as u8);
    if let Some(rest) = text.len().checked_sub(127) {
        prost::encoding::encode_varint(rest as u64, out);
    }
    out.extend(text.as_bytes());
}

fn grpc_frame(message: &impl Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

fn range_request_frame(key: &'static str) -> Vec<u8> {
    grpc_frame(&RangeRequest { key: key.into(), ..RangeRequest::default() })
}
