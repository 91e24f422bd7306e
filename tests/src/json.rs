//! The JSON form of v3, over HTTP/1.1 with a connection for each request.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use base64::Engine as _;
use serde_json::Value;

use crate::http1::{self, LineStream};
use crate::wait::TIMEOUT;

/// A key or a value as the JSON form has it.
pub fn base64(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// Sends a request to `/v3/<path>` without waiting. Dropping the result is how a client gives up.
pub fn start_v3_call(address: SocketAddr, path: &str, body: &Value) -> anyhow::Result<LineStream> {
    Ok(LineStream::open(address, &encode_v3_request(path, body), TIMEOUT)?)
}

/// Calls `/v3/<path>`, and fails unless it succeeds.
pub fn call_v3(address: SocketAddr, path: &str, body: &Value) -> anyhow::Result<Value> {
    call_v3_with_timeout(address, path, body, TIMEOUT)
}

/// Like [`call_v3`], and gives up after `timeout`.
pub fn call_v3_with_timeout(
    address: SocketAddr,
    path: &str,
    body: &Value,
    timeout: Duration,
) -> anyhow::Result<Value> {
    let reply = http1::send_on_new_connection(address, &encode_v3_request(path, body), timeout)?;
    ensure!(reply.status == 200, "{path}: {}", reply.body_text());
    Ok(serde_json::from_slice(&reply.body)?)
}

fn encode_v3_request(path: &str, body: &Value) -> Vec<u8> {
    http1::encode_request("POST", &format!("/v3/{path}"), &[], Some(body.to_string().as_bytes()))
}
