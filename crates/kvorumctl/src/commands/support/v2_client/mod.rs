//! The client of v2's HTTP API, for the v2 commands, `export`, `import` and `migrate`.

mod reply;
pub(crate) mod tree;

use std::time::Duration;

use bytes::Bytes;
use client::{Client, ClientError, HttpRequest, KeptConnection, Method};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

pub(crate) use reply::{V2Node, V2Reply, parse_body};

/// The member has no memory for the response, and a smaller request would work.
pub(crate) const STATUS_NO_MEMORY: u16 = 507;

/// Characters that are escaped in a path.
const PATH_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// Characters that are escaped in a part of a path, and in a query.
const COMPONENT_ESCAPES: &AsciiSet = &PATH_ESCAPES.add(b'/');

/// Sends requests as one user.
pub(crate) struct V2Client<'a> {
    pub(crate) client: &'a Client,
    /// The value of the header `Authorization`.
    pub(crate) authorization: Option<String>,
    /// For each request; `None` means no limit.
    pub(crate) timeout: Option<Duration>,
}

/// The body of a request.
pub(crate) enum RequestBody {
    Empty,
    Form(Vec<(&'static str, Bytes)>),
    Json(Value),
}

impl V2Client<'_> {
    /// `target` is a path with its query.
    pub(crate) async fn send(
        &self,
        connection: &mut KeptConnection,
        method: Method,
        target: &str,
        body: RequestBody,
    ) -> Result<V2Reply, ClientError> {
        let (content_type, body) = match body {
            RequestBody::Empty => (None, Vec::new()),
            RequestBody::Form(fields) => (Some("application/x-www-form-urlencoded"), encode_form(&fields)),
            RequestBody::Json(value) => (Some("application/json"), value.to_string().into_bytes()),
        };
        let request = HttpRequest {
            method,
            path: target.to_owned(),
            authorization: self.authorization.clone(),
            content_type,
            body: body.into(),
        };
        Ok(V2Reply::parse(&self.client.http_request_in_series(connection, &request, self.timeout).await?))
    }
}

/// The path of a key, with a query that is already encoded.
pub(crate) fn key_target(key: &str, query: &str) -> String {
    // As in Go's client. A slash at the end stays, because permissions may depend on it.
    let clean = types::v2::Path::clean(key);
    let clean = clean.as_str().trim_start_matches('/');
    let slash = if key.ends_with('/') && !clean.is_empty() { "/" } else { "" };
    let mark = if query.is_empty() { "" } else { "?" };
    format!("/v2/keys/{}{slash}{mark}{query}", utf8_percent_encode(clean, PATH_ESCAPES))
}

/// Encodes a part of a path, or a value in a query.
pub(crate) fn encode_component(text: &str) -> String {
    utf8_percent_encode(text, COMPONENT_ESCAPES).to_string()
}

/// Escapes only what it must, so that a large value stays within the member's limit for a body.
fn encode_form(fields: &[(&'static str, Bytes)]) -> Vec<u8> {
    let mut form = Vec::new();
    for (name, value) in fields {
        let separator = if form.is_empty() { "" } else { "&" };
        form.extend(format!("{separator}{name}=").bytes());
        for byte in &value[..] {
            if b"&+%;".contains(byte) {
                form.extend(format!("%{byte:02X}").bytes());
            } else {
                form.push(*byte);
            }
        }
    }
    form
}
