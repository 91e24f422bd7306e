//! A client of root for v3 as JSON and for v2. Like real clients, it does not wait for a healthy member.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::http1::{self, Connection, Reply};
use ::tests::until;
use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// Timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a request with all of its attempts.
const RETRY_TIMEOUT: Duration = Duration::from_mins(3);
/// `root:secret`
pub(super) const V2_ROOT: &str = "Basic cm9vdDpzZWNyZXQ=";
/// Errors that are answers, and not failures to answer.
const FINAL_ERRORS: [&str; 3] = ["lease already exists", "requested lease not found", "has been compacted"];

/// The text of a base64 field.
pub(super) fn decode_base64_field(field: &Value) -> String {
    String::from_utf8_lossy(&STANDARD.decode(field.as_str().unwrap_or_default()).unwrap_or_default())
        .into_owned()
}

pub(super) struct FailoverClient {
    members: Vec<SocketAddr>,
    current: usize,
    connection: Option<Connection>,
    token: String,
    /// How often the last request of `v3_with_retry` was sent. All but the last may have been executed too.
    pub(super) attempts: usize,
}

impl FailoverClient {
    pub(super) fn new(members: Vec<SocketAddr>, current: usize) -> Self {
        Self { members, current, connection: None, token: String::new(), attempts: 0 }
    }

    /// Switches to the next member.
    pub(super) fn switch_to_next_member(&mut self) {
        (self.current, self.connection) = (self.current + 1, None);
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Sends one request. Without a response, or after a server error, the next member is used.
    pub(super) fn send(&mut self, method: &str, path: &str, credentials: &str, body: &str) -> Option<Reply> {
        let address = self.members[self.current % self.members.len()];
        let header = [("Authorization".to_owned(), credentials.to_owned())];
        let headers = if credentials.is_empty() { &[][..] } else { &header };
        let request = http1::encode_request(method, path, headers, Some(body.as_bytes()));
        let connection = self.connection.get_or_insert_with(|| Connection::new(address, RESPONSE_TIMEOUT));
        let reply = connection.send_request(&request).ok().filter(|reply| reply.status < 500);
        if reply.is_none() {
            self.switch_to_next_member();
        }
        reply
    }

    /// Sends one v3 request. `None` if it has to be repeated.
    pub(super) fn call_v3(&mut self, path: &str, body: &str) -> anyhow::Result<Option<Value>> {
        let token = self.token.clone();
        let Some(reply) = self.send("POST", &format!("/v3/{path}"), &token, body) else { return Ok(None) };
        let answer: Value = serde_json::from_slice(&reply.body).with_context(|| reply.body_text())?;
        let error = answer["message"].as_str().unwrap_or_default();
        ensure!(!error.contains("space exceeded") && !error.contains("corrupt"), "{path}: {error}");
        if reply.status == 200 || FINAL_ERRORS.iter().any(|known| error.contains(known)) {
            return Ok(Some(answer));
        }
        // A member forgets its tokens with a snapshot or a restart.
        let login = self.send("POST", "/v3/auth/authenticate", "", r#"{"name":"root","password":"secret"}"#);
        let login =
            login.and_then(|login| serde_json::from_slice::<Value>(&login.body).ok()).unwrap_or_default();
        login["token"].as_str().unwrap_or_default().clone_into(&mut self.token);
        Ok(None)
    }

    /// Repeats a v3 request until it is answered.
    pub(super) fn v3_with_retry(&mut self, path: &str, body: &str) -> anyhow::Result<Value> {
        self.retry(path, |session| session.call_v3(path, body))
    }

    /// Repeats a request for a v2 key until it is answered.
    pub(super) fn v2_with_retry(&mut self, method: &str, key: &str, form: &str) -> anyhow::Result<Value> {
        self.retry(key, |session| {
            let reply = session.send(method, &format!("/v2/keys/{key}"), V2_ROOT, form);
            Ok(reply.map(|reply| serde_json::from_slice(&reply.body)).transpose()?)
        })
    }

    fn retry(
        &mut self,
        what: &str,
        ask: impl Fn(&mut Self) -> anyhow::Result<Option<Value>>,
    ) -> anyhow::Result<Value> {
        self.attempts = 0;
        let answer = until(RETRY_TIMEOUT, || {
            self.attempts += 1;
            ask(self).transpose()
        });
        answer.with_context(|| format!("no answer to {what}"))?
    }
}
