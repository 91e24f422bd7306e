//! Client connections: raw data, and valid requests whose content is the input.
//!
//! Where possible, inputs are text: the first line contains the path of the request, the rest is the body.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use api::V2Caller;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use fake_member::FakeMember;
use gateway::{Connection, Gateway, GatewayConfig, Limits};
use http::{Method, Request};
use telemetry::Registry;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

/// Buffer size in each direction: enough for all data of an input and its responses.
const BUFFER_BYTES: usize = 1 << 20;
/// Everything runs in one thread, so a connection that takes longer hangs.
const TIME_MAX: Duration = Duration::from_secs(30);
/// If no byte arrives in this many scheduler turns, the response is complete.
const SILENT_TURNS: usize = 32;

/// Longer headers can be rejected because of their size.
const AUTHORIZATION_BYTES_MAX: usize = 32 << 10;

/// The start of an HTTP/2 connection.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

thread_local! {
    static GATEWAY: TestGateway = TestGateway::new();
}

struct TestGateway {
    runtime: Runtime,
    gateway: Gateway,
    member: Arc<FakeMember>,
}

/// A raw connection, HTTP/1 or HTTP/2.
pub(crate) fn fuzz_http(input: &[u8]) {
    GATEWAY.with(|gateway| gateway.send_raw_request(input));
}

/// An HTTP/1 request: the first line is the method and the path with its query, the rest is a form or JSON.
pub(crate) fn fuzz_v2(input: &[u8]) {
    let (line, body) = split_first_line(input);
    let kind =
        if body.first() == Some(&b'{') { "application/json" } else { "application/x-www-form-urlencoded" };
    let mut request = line.to_vec();
    let head = format!(
        " HTTP/1.1\r\nHost: a\r\nAuthorization: Basic cm9vdDpwdw==\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    request.extend_from_slice(head.as_bytes());
    request.extend_from_slice(body);
    GATEWAY.with(|gateway| gateway.request(&request));
}

/// The `Authorization` header of a v2 request. If the first byte is odd, the rest is the decoded content of `Basic`,
/// and must be passed to the member unchanged. Otherwise it is the raw header.
pub(crate) fn fuzz_basic_auth(input: &[u8]) {
    let Some((form, rest)) = input.split_first() else { return };
    let (is_plain, header) = (form % 2 == 1, format!("Basic {}", STANDARD.encode(rest)));
    let header = if is_plain { header.as_bytes() } else { rest };
    let request = [b"GET /v2/keys/a HTTP/1.1\r\nHost: a\r\nAuthorization: ", header, b"\r\n\r\n"].concat();
    let caller = GATEWAY.with(|gateway| {
        gateway.member.take_v2_caller();
        gateway.request(&request);
        gateway.member.take_v2_caller()
    });
    if is_plain && header.len() <= AUTHORIZATION_BYTES_MAX {
        let sent = str::from_utf8(rest.split(|byte| *byte == b':').next().unwrap_or_default());
        match (caller, sent) {
            (Some(V2Caller::Password { name, password, .. }), Ok(sent)) => {
                assert_eq!([name.as_bytes(), b":", password.expose()].concat(), rest, "the input changed");
                assert_eq!(name, sent, "the name does not end at the first colon");
            }
            (Some(V2Caller::Unreadable), sent) => {
                assert!(sent.is_err() || !rest.contains(&b':'), "valid credentials are rejected");
            }
            (other, _) => panic!("an unexpected caller: {other:?}"),
        }
    }
}

/// A v3 call as JSON: the first line is the path after `/v3/`, the rest is the request.
pub(crate) fn fuzz_json(input: &[u8]) {
    let (line, body) = split_first_line(input);
    let mut request = b"POST /v3/".to_vec();
    request.extend_from_slice(line);
    let head = format!(
        " HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer a.b\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    request.extend_from_slice(head.as_bytes());
    request.extend_from_slice(body);
    // Streams and waiting calls may send nothing while the client is connected.
    let may_wait =
        [&b"lock/"[..], b"election/", b"watch", b"lease/keepalive"].iter().any(|path| line.starts_with(path));
    GATEWAY.with(
        |gateway| if may_wait { drop(gateway.send_raw_request(&request)) } else { gateway.request(&request) },
    );
}

/// A gRPC call: the first line is the path, the rest is the frames. If the path starts with `=`, the rest is a single
/// message instead. With `z`, messages may be compressed.
pub(crate) fn fuzz_grpc(input: &[u8]) {
    let (line, body) = split_first_line(input);
    let (framed, line) = line.strip_prefix(b"=").map_or((false, line), |line| (true, line));
    let (gzip, line) = line.strip_prefix(b"z").map_or((false, line), |line| (true, line));
    let Ok(path) = str::from_utf8(line) else { return };
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(format!("http://a{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    if gzip {
        request = request.header("grpc-encoding", "gzip");
    }
    let Ok(request) = request.body(()) else { return };
    let mut bytes = Vec::new();
    if framed {
        bytes.push(u8::from(gzip));
        bytes.extend_from_slice(&(body.len() as u32).to_be_bytes());
    }
    bytes.extend_from_slice(body);
    GATEWAY.with(|gateway| gateway.grpc_call(request, bytes.into()));
}

fn split_first_line(input: &[u8]) -> (&[u8], &[u8]) {
    let end = input.iter().position(|byte| *byte == b'\n').unwrap_or(input.len());
    (&input[..end], input.get(end + 1..).unwrap_or_default())
}

impl TestGateway {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
        let member = FakeMember::for_fuzzing();
        // A client that has left should be forgotten soon.
        let limits = Limits { half_closed_time_max: Duration::from_millis(1), ..Limits::default() };
        let gateway = Gateway::new(GatewayConfig { limits, ..GatewayConfig::default() }, &Registry::new());
        gateway.attach_member(member.clone());
        Self { runtime, gateway, member }
    }

    /// Sends `bytes`, waits until the response is complete, closes the connection, and returns the response.
    fn send_raw_request(&self, bytes: &[u8]) -> Vec<u8> {
        self.serve_connection(async |mut ours| {
            let mut answer = Vec::new();
            // The server may have closed the connection already.
            drop(ours.write_all(bytes).await);
            let mut silent = 0;
            while silent < SILENT_TURNS {
                let before = answer.len();
                let ended = poll_fn(|context| {
                    let reading = std::pin::pin!(ours.read_buf(&mut answer));
                    Poll::Ready(matches!(reading.poll(context), Poll::Ready(Ok(0) | Err(_))))
                });
                if ended.await {
                    return answer;
                }
                silent = if answer.len() > before { 0 } else { silent + 1 };
                yield_now().await;
            }
            drop(ours.shutdown().await);
            drop(ours.read_to_end(&mut answer).await);
            answer
        })
    }

    /// Sends a valid request, which must get a response. hyper does not respond to malformed data that contains the
    /// start of an HTTP/2 connection.
    fn request(&self, bytes: &[u8]) {
        let answer = self.send_raw_request(bytes);
        let is_answered = answer.starts_with(b"HTTP/1.1 ");
        let is_mixed = || bytes.windows(HTTP2_PREFACE.len()).any(|window| window == HTTP2_PREFACE);
        assert!(is_answered || is_mixed(), "an invalid response: {answer:?}");
    }

    fn grpc_call(&self, request: Request<()>, body: Bytes) {
        self.serve_connection(async |ours| {
            let (sender, connection) = h2::client::handshake(ours).await.expect("the gateway speaks HTTP/2");
            let calling = async {
                let mut sender = sender.ready().await.ok()?;
                let (answer, mut stream) = sender.send_request(request, false).ok()?;
                stream.send_data(body, true).ok()?;
                let mut answer = answer.await.ok()?.into_body();
                while let Some(Ok(data)) = answer.data().await {
                    answer.flow_control().release_capacity(data.len()).ok()?;
                }
                Some(())
            };
            let silence = async {
                // An endless stream is finished when nothing arrives any more.
                for _ in 0..SILENT_TURNS {
                    yield_now().await;
                }
            };
            tokio::select! {
                biased;
                _ = connection => {}
                _ = calling => {}
                () = silence => {}
            }
        });
    }

    fn serve_connection<T>(&self, client: impl AsyncFnOnce(DuplexStream) -> T) -> T {
        let (ours, theirs) = duplex(BUFFER_BYTES);
        let session = async {
            let serving = self.gateway.serve_stream(theirs, Connection::default());
            let ((), sent) = tokio::join!(serving, client(ours));
            sent
        };
        self.runtime.block_on(async {
            tokio::time::timeout(TIME_MAX, session).await.expect("a connection comes to its end")
        })
    }
}
