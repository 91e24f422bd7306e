//! A client of the v2 keyspace with a persistent connection. It switches to the next member if one does not respond.
//!
//! It never repeats a request by itself: tests have to handle requests without a response.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use crate::http1::{self, Connection, Reply};

/// A response of the keyspace.
#[derive(Clone, Debug)]
pub struct V2Response {
    /// The HTTP status.
    pub status: u16,
    /// `X-Etcd-Index`.
    pub index: u64,
    /// The event or the error; null if there was no body.
    pub body: Value,
}

/// A client of the v2 keyspace; see the module documentation.
#[derive(Debug)]
pub struct V2Client {
    addresses: Vec<SocketAddr>,
    current: usize,
    timeout: Duration,
    connection: Option<Connection>,
    headers: Vec<(String, String)>,
}

impl V2Client {
    /// A client of these members, at least one. It starts with the first.
    pub fn new(addresses: &[SocketAddr], timeout: Duration) -> Self {
        Self { addresses: addresses.to_vec(), current: 0, timeout, connection: None, headers: Vec::new() }
    }

    /// Sends `user`, which is `NAME:PASSWORD`, with each request. Without authentication, members ignore that.
    #[must_use]
    pub fn with_user(mut self, user: &str) -> Self {
        self.headers = basic_auth(user);
        self
    }

    /// Starts with another member.
    #[must_use]
    pub fn with_first_member(mut self, at: usize) -> Self {
        self.current = at;
        self
    }

    /// Switches to the next member.
    pub fn switch_to_next_member(&mut self) {
        self.connection = None;
        self.current = self.current.wrapping_add(1);
    }

    /// Sends one request. `path` is relative to `/v2/keys` and may have a query. Without a response, it switches to
    /// the next member.
    pub fn request(&mut self, method: &str, path: &str, form: &[(&str, &str)]) -> anyhow::Result<V2Response> {
        let body = form.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&");
        let body = (method == "PUT" || method == "POST").then_some(body.as_bytes());
        let request = http1::encode_request(method, &format!("/v2/keys{path}"), &self.headers, body);
        let reply = self.send_raw_request(&request);
        if reply.is_err() {
            self.switch_to_next_member();
        }
        parse_response(&reply.with_context(|| format!("{method} {path}"))?)
    }

    /// Repeats [`V2Client::request`] while the member has no leader. Only for requests that may be
    /// sent twice.
    pub fn request_with_retry(
        &mut self,
        method: &str,
        path: &str,
        form: &[(&str, &str)],
    ) -> anyhow::Result<V2Response> {
        const TRIES_MAX: usize = 200;
        let mut last = None;
        for _ in 0..TRIES_MAX {
            match self.request(method, path, form) {
                Ok(response) if response.status < 500 => return Ok(response),
                Ok(response) => {
                    self.switch_to_next_member();
                    last = Some(anyhow::anyhow!("{response:?}"));
                }
                Err(error) => last = Some(error),
            }
            // Reason to sleep: while there is no leader, the cluster needs CPU time to elect one.
            std::thread::sleep(Duration::from_millis(50));
        }
        Err(last.context("it was never asked")?)
    }

    fn send_raw_request(&mut self, request: &[u8]) -> anyhow::Result<Reply> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let reply = connection.send_request(request)?;
        self.connection = Some(connection);
        Ok(reply)
    }

    fn connect(&self) -> anyhow::Result<Connection> {
        let at = self.current.checked_rem(self.addresses.len()).context("an address")?;
        let address = self.addresses.get(at).context("an address")?;
        Ok(Connection::new(*address, self.timeout))
    }
}

impl V2Response {
    /// A field of the event's node.
    pub fn node(&self, field: &str) -> &Value {
        &self.body["node"][field]
    }

    /// The nodes of a directory listing: key, value and modified index, in the order of the response.
    pub fn nodes(&self) -> Vec<(String, String, u64)> {
        let nodes = self.body["node"]["nodes"].as_array().into_iter().flatten();
        let text = |node: &Value, field: &str| node[field].as_str().unwrap_or_default().to_owned();
        nodes
            .map(|node| (text(node, "key"), text(node, "value"), u64_or_zero(&node["modifiedIndex"])))
            .collect()
    }

    /// The modified index of the event's node.
    pub fn modified_index(&self) -> u64 {
        u64_or_zero(self.node("modifiedIndex"))
    }

    /// The error code; 0 if there is no error.
    pub fn error_code(&self) -> u64 {
        u64_or_zero(&self.body["errorCode"])
    }
}

/// The headers that log in as `user`, which is `NAME:PASSWORD`.
pub fn basic_auth(user: &str) -> Vec<(String, String)> {
    vec![("Authorization".to_owned(), format!("Basic {}", crate::json::base64(user)))]
}

fn u64_or_zero(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn parse_response(reply: &Reply) -> anyhow::Result<V2Response> {
    let index = reply.header("x-etcd-index").and_then(|index| index.parse().ok()).unwrap_or_default();
    let body = match reply.body.as_slice() {
        [] => Value::Null,
        body => serde_json::from_slice(body).context("an answer in JSON")?,
    };
    Ok(V2Response { status: reply.status, index, body })
}
