//! Sends a request over gRPC, HTTP or a WebSocket, and returns the answer as text.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ::tests::client::runtime;
use ::tests::grpc;
use ::tests::http1::{LineStream, encode_request, send_on_new_connection};
use anyhow::{Context as _, ensure};

use super::TIMEOUT;
use super::table::{Protocol, Route};
use crate::auth::user_client::header_pair;

type Headers = [(String, String)];

/// The status and all messages, or only the first one of a stream that has no end. `authorization` is empty, or has Basic
/// credentials or a token. They are sent as the console sends them.
pub(super) fn send_route(
    address: SocketAddr,
    route: &Route,
    authorization: &str,
    body: &str,
) -> anyhow::Result<String> {
    let name = match route.protocol {
        _ if authorization.starts_with("Basic ") => "Authorization",
        Protocol::Grpc => "token",
        Protocol::WebSocket | Protocol::Http(_) => "Grpc-Metadata-Token",
    };
    let mut headers = vec![header_pair(name, authorization)];
    headers.retain(|_| !authorization.is_empty());
    let is_endless = route.ends_in(&["watch", "observe", "keepalive", "reflectioninfo"]);
    match route.protocol {
        Protocol::Grpc => runtime().block_on(async {
            tokio::time::timeout(TIMEOUT, call_grpc(address, &route.target, &headers, body, is_endless))
                .await?
        }),
        Protocol::WebSocket => call_websocket(address, &route.target, &headers, body, is_endless),
        Protocol::Http(method) => {
            let request = encode_http(method, &route.target, &headers, body);
            if is_endless {
                return Ok(LineStream::open(address, &request, TIMEOUT)?.receive()?.unwrap_or_default());
            }
            let reply = send_on_new_connection(address, &request, TIMEOUT)?;
            Ok(format!("status {}: {}", reply.status, reply.body_text()))
        }
    }
}

/// A request that the console's routes accept too.
pub(super) fn encode_http(method: &str, target: &str, headers: &Headers, body: &str) -> Vec<u8> {
    let own = [header_pair("X-Kvorum-Console", "1"), header_pair("Content-Type", "application/json")];
    encode_request(method, target, &[headers, &own].concat(), Some(body.as_bytes()))
}

async fn call_grpc(
    address: SocketAddr,
    path: &str,
    metadata: &Headers,
    body: &str,
    is_endless: bool,
) -> anyhow::Result<String> {
    let method = grpc::method_by_path(path).context("there is no such method")?;
    let mut stream = grpc::Stream::open(address, path, metadata).await?;
    stream.send(&grpc::encode(method.input(), body)?).await?;
    if !method.is_client_streaming() {
        stream.half_close();
    }
    let mut messages = String::new();
    while let Some(message) = stream.receive().await? {
        messages += &grpc::decode(method.output(), &message)?;
        if is_endless {
            return Ok(messages);
        }
    }
    let fields = || stream.reply.headers.iter().chain(&stream.reply.trailers);
    let field =
        |wanted: &str| fields().find(|(name, _)| name == wanted).map_or("", |(_, value)| value.as_str());
    Ok(format!("code {}: {}{messages}", field("grpc-status"), field("grpc-message")))
}

fn call_websocket(
    address: SocketAddr,
    path: &str,
    headers: &Headers,
    body: &str,
    is_endless: bool,
) -> anyhow::Result<String> {
    const TEXT_FRAME: u8 = 0x81;
    const MASKED: u8 = 0x80;
    let upgrade = [
        header_pair("Connection", "Upgrade"),
        header_pair("Upgrade", "websocket"),
        header_pair("Sec-WebSocket-Version", "13"),
        header_pair("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    let mut socket = BufReader::new(TcpStream::connect(address)?);
    socket.get_ref().set_read_timeout(Some(TIMEOUT))?;
    socket.get_mut().write_all(&encode_request("GET", path, &[headers, &upgrade].concat(), None))?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(socket.read_line(&mut head)? > 0, "the head ends early: {head}");
    }
    ensure!(head.starts_with("HTTP/1.1 101") && body.len() < 126, "{head}");
    // A mask of zeros changes nothing.
    let frame = [TEXT_FRAME, MASKED | body.len() as u8, 0, 0, 0, 0];
    socket.get_mut().write_all(&[&frame[..], body.as_bytes()].concat())?;

    let mut read = |count: usize| {
        let mut bytes = vec![0; count];
        socket.read_exact(&mut bytes).map(|()| bytes)
    };
    let number = |bytes: Vec<u8>| bytes.into_iter().fold(0, |sum, byte| sum * 256 + usize::from(byte));
    let mut messages = String::new();
    while (messages.is_empty() || !is_endless) && read(1)? == [TEXT_FRAME] {
        let length = match number(read(1)?) {
            126 => number(read(2)?),
            127 => number(read(8)?),
            short => short,
        };
        messages += &String::from_utf8(read(length)?)?;
    }
    ensure!(!messages.is_empty(), "it is closed without a message");
    Ok(messages)
}
