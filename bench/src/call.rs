//! Sequential calls on one connection: probes and cluster requests.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::wire::http2::Http2Codec;
use crate::wire::{UnaryCodec as _, WireError, grpc, protobuf as pb};

const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";

/// A connection that calls one method.
pub(crate) struct UnaryClient {
    socket: TcpStream,
    codec: Http2Codec,
    input: BytesMut,
}

impl UnaryClient {
    /// Connects to `authority`, a `host:port`, for range requests.
    pub(crate) async fn connect(authority: &str) -> Result<Self> {
        Self::connect_for_method(authority, RANGE).await
    }

    /// Connects to `authority` for requests of `method`.
    pub(crate) async fn connect_for_method(authority: &str, method: &'static str) -> Result<Self> {
        let socket = TcpStream::connect(authority).await?;
        socket.set_nodelay(true)?;
        let codec = Http2Codec::new(authority, method, 1, usize::MAX);
        Ok(Self { socket, codec, input: BytesMut::new() })
    }

    /// Sends a request of the connection's method; returns the response message.
    pub(crate) async fn call(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        timeout(RESPONSE_TIMEOUT, self.round_trip(request)).await.context("no answer in a minute")?
    }

    async fn round_trip(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        let broken = |WireError(text)| anyhow!(text);
        self.codec.start_request(0, request).map_err(broken)?;
        let mut finished = Vec::new();
        loop {
            let output = self.codec.output_buffer();
            while output.has_remaining() {
                self.socket.write_buf(output).await?;
            }
            self.input.reserve(64 << 10);
            if self.socket.read_buf(&mut self.input).await? == 0 {
                bail!("closed by the server");
            }
            self.codec.receive(&mut self.input, &mut finished).map_err(broken)?;
            match finished.pop() {
                None => {}
                Some(call) => {
                    if let Some(text) = call.failure {
                        bail!(text);
                    }
                    let message = grpc::strip_length_prefix(self.codec.response_body(0))
                        .context("not one gRPC message")?;
                    return Ok(message.to_vec());
                }
            }
        }
    }

    /// The number of keys from `k` to `l`, and the revision: a serializable read.
    pub(crate) async fn count_keys(&mut self) -> Result<KeyspaceState> {
        let mut request = Vec::new();
        pb::put_bytes_field(&mut request, 1, b"k");
        pb::put_bytes_field(&mut request, 2, b"l");
        pb::put_varint_field(&mut request, 7, 1);
        pb::put_varint_field(&mut request, 9, 1);
        let response = self.call(&request).await?;
        let revision =
            pb::length_delimited_fields(&response, 1).next().map_or(0, |header| pb::varint_field(header, 3));
        Ok(KeyspaceState { keys: pb::varint_field(&response, 4), revision })
    }

    /// Checks that the server answers a linearizable read.
    pub(crate) async fn check_ready(&mut self) -> Result<()> {
        let mut request = Vec::new();
        pb::put_bytes_field(&mut request, 1, b"probe");
        self.call(&request).await.map(drop)
    }
}

/// The state of a server's keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyspaceState {
    /// Number of the benchmark's keys.
    pub(crate) keys: u64,
    /// The revision of the whole keyspace.
    pub(crate) revision: u64,
}

/// The status of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    /// Its id.
    pub(crate) member: u64,
    /// The id of its leader; zero if it has none.
    pub(crate) leader: u64,
    /// Raft's term.
    pub(crate) term: u64,
}

/// Reads the size in bytes of the database of the member at `authority`.
pub(crate) async fn database_bytes(authority: &str) -> Result<u64> {
    let response = UnaryClient::connect_for_method(authority, STATUS).await?.call(b"").await?;
    Ok(pb::varint_field(&response, 3))
}

/// Reads the status of the member at `authority`.
pub(crate) async fn member_status(authority: &str) -> Result<MemberStatus> {
    let response = UnaryClient::connect_for_method(authority, STATUS).await?.call(b"").await?;
    let member =
        pb::length_delimited_fields(&response, 1).next().map_or(0, |header| pb::varint_field(header, 2));
    Ok(MemberStatus { member, leader: pb::varint_field(&response, 4), term: pb::varint_field(&response, 6) })
}

/// Adds a learner with `peer_url` through the member at `authority`; returns its id.
pub(crate) async fn add_learner(authority: &str, peer_url: &str) -> Result<u64> {
    let mut request = Vec::new();
    pb::put_bytes_field(&mut request, 1, peer_url.as_bytes());
    pb::put_varint_field(&mut request, 2, 1);
    let response = UnaryClient::connect_for_method(authority, MEMBER_ADD).await?.call(&request).await?;
    let id = pb::length_delimited_fields(&response, 2).next().map_or(0, |member| pb::varint_field(member, 1));
    ensure!(id != 0, "the response contains no member id");
    Ok(id)
}

/// Removes the member `id` through the member at `authority`.
pub(crate) async fn remove_member(authority: &str, id: u64) -> Result<()> {
    let mut request = Vec::new();
    pb::put_varint_field(&mut request, 1, id);
    UnaryClient::connect_for_method(authority, MEMBER_REMOVE).await?.call(&request).await.map(drop)
}

/// Promotes the learner `id` to a voting member, which the leader rejects until it has caught up.
pub(crate) async fn promote_learner(authority: &str, id: u64) -> Result<()> {
    let mut request = Vec::new();
    pb::put_varint_field(&mut request, 1, id);
    UnaryClient::connect_for_method(authority, MEMBER_PROMOTE).await?.call(&request).await.map(drop)
}
