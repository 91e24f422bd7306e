//! Responses of the v2 API: events and errors in the format of Go's encoder, with their status codes and headers.

use std::fmt::Write as _;
use std::sync::LazyLock;

use api::{ApiError, V2Reply};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::v2::{Action, Event, Node, Timestamp, V2Error};
use types::{ClusterId, Index, Term};

use crate::body::Body;
use crate::body::transfer::CHUNK_BYTES;
use crate::context::GatewayState;
use crate::v2::listing::{PageEnd, listing_body};
use crate::v2::{hint, large_event};

/// The capacity for the headers of a response, including those of CORS and HTTP.
const HEADERS_CAPACITY: usize = 12;

// Constants, so that the names are not parsed for each response.
const X_RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const X_RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");
const X_ETCD_CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
const X_ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");

/// A response of the keyspace. Fails if a listing is above the maximum size.
pub(crate) async fn event_response(
    shared: &GatewayState,
    reply: V2Reply,
    quiet: bool,
    page_end: Option<PageEnd>,
) -> Result<Response<Body>, ApiError> {
    let cluster = shared.member.header().cluster;
    let event = match reply.result {
        Ok(event) => event,
        Err(refused) => return Ok(error_response(cluster, &refused)),
    };
    let (index, is_created) = (event.index, event_created_node(&event));
    let mut response = Response::new(if !event.node.nodes.is_empty() || page_end.is_some() {
        // Boxed, so that other requests need no memory for it.
        Box::pin(listing_body(shared, event, page_end)).await?
    } else if event.value_bytes() > CHUNK_BYTES && shared.scheduler.client_pool().is_limited() {
        large_event::event_body(shared, &event, quiet)
    } else {
        Body::from_bytes(encode_event(&event, quiet))
    });
    *response.headers_mut() = HeaderMap::with_capacity(HEADERS_CAPACITY);
    if is_created {
        *response.status_mut() = StatusCode::CREATED;
    }
    add_success_headers(response.headers_mut(), cluster, index, reply.raft_index, reply.raft_term);
    Ok(response)
}

/// The headers of all responses of the keyspace except errors.
pub(crate) fn add_success_headers(
    headers: &mut HeaderMap,
    cluster: ClusterId,
    index: u64,
    raft_index: Index,
    raft_term: Term,
) {
    add_common_headers(headers, cluster, index);
    headers.insert(X_RAFT_INDEX, HeaderValue::from(raft_index.0));
    headers.insert(X_RAFT_TERM, HeaderValue::from(raft_term.0));
}

/// An error response, of the keyspace or of the gateway.
pub(crate) fn error_response(cluster: ClusterId, error: &V2Error) -> Response<Body> {
    error_response_with_status(cluster, error, http_status(error.code))
}

/// The response to a request that the member has refused, or could not complete.
pub(crate) fn api_error_response(cluster: ClusterId, error: &ApiError, is_write: bool) -> Response<Body> {
    // Clients repeat a request with code 300 on other members, which cannot help one that is too large.
    let code = if *error == ApiError::RequestTooLarge { 210 } else { 300 };
    let status = crate::v2::error::status_of(error, is_write);
    error_response_with_status(cluster, &V2Error { code, cause: error.text().to_owned(), index: 0 }, status)
}

fn error_response_with_status(cluster: ClusterId, error: &V2Error, status: StatusCode) -> Response<Body> {
    let mut body = format!(r#"{{"errorCode":{},"message":"{}""#, error.code, error_message(error.code));
    if !error.cause.is_empty() {
        body.push_str(",\"cause\":");
        write_string(&mut body, crate::status::shorten(&error.cause).as_bytes());
    }
    let _ = writeln!(body, ",\"index\":{}}}", error.index);
    let mut response = Response::new(Body::from_bytes(body));
    hint::attach(&mut response, hint::for_key_error(error));
    *response.status_mut() = status;
    crate::v2::audit::record_answer(response.status(), error_message(error.code));
    add_common_headers(response.headers_mut(), cluster, error.index);
    response
}

fn add_common_headers(headers: &mut HeaderMap, cluster: ClusterId, index: u64) {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    add_cluster_id(headers, cluster);
    headers.insert(X_ETCD_INDEX, HeaderValue::from(index));
}

pub(super) fn add_cluster_id(headers: &mut HeaderMap, cluster: ClusterId) {
    let id = HeaderValue::from_str(&cluster.to_string()).expect("hexadecimal digits are visible ASCII");
    headers.insert(X_ETCD_CLUSTER_ID, id);
}

/// Whether the node was created: always for `create`, and for a `set` that replaced nothing.
fn event_created_node(event: &Event) -> bool {
    match event.action {
        Action::Create => true,
        Action::Set => event.prev_node.is_none(),
        _ => false,
    }
}

/// The capacity for a node's JSON besides its key and value.
const NODE_OVERHEAD_BYTES: usize = 256;

fn estimate_node_json_length(node: &Node) -> usize {
    node.key.len() + node.value.as_ref().map_or(0, Bytes::len) + NODE_OVERHEAD_BYTES
}

/// Encodes an event as JSON; `quiet` omits what the writer already knows.
pub(crate) fn encode_event(event: &Event, quiet: bool) -> String {
    let mut out = String::with_capacity(
        NODE_OVERHEAD_BYTES
            + estimate_node_json_length(&event.node)
            + event.prev_node.as_ref().map_or(0, estimate_node_json_length),
    );
    out.push_str("{\"action\":\"");
    out.push_str(event.action.as_str());
    out.push('"');
    if !quiet || matches!(event.action, Action::Get | Action::Delete | Action::CompareAndDelete) {
        out.push_str(",\"node\":");
        write_node(&mut out, &event.node);
        if let Some(before) = &event.prev_node {
            out.push_str(",\"prevNode\":");
            write_node(&mut out, before);
        }
    }
    out.push_str("}\n");
    out
}

/// Fields are in etcd's order, without zeros. The recursion is limited, because the depth of the tree is.
pub(super) fn write_node(out: &mut String, node: &Node) {
    write_node_start(out, node, node.value.as_deref());
    for (at, child) in node.nodes.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write_node(out, child);
    }
    write_node_end(out, node, !node.nodes.is_empty());
}

/// What comes before the children of a node, with `value` in place of its own.
pub(super) fn write_node_start(out: &mut String, node: &Node, value: Option<&[u8]>) {
    let mut fields = JsonObjectWriter::open(out);
    if !node.key.is_empty() {
        write_string(fields.begin_field("key"), node.key.as_bytes());
    }
    if let Some(value) = value {
        write_string(fields.begin_field("value"), value);
    }
    if node.dir {
        fields.begin_field("dir").push_str("true");
    }
    if let Some(time) = node.expiration.and_then(format_timestamp) {
        let _ = write!(fields.begin_field("expiration"), "\"{time}\"");
    }
    fields.write_nonzero_number("ttl", node.ttl);
    if !node.nodes.is_empty() {
        fields.begin_field("nodes").push('[');
    }
}

/// What comes after the children of a node.
pub(super) fn write_node_end(out: &mut String, node: &Node, has_children: bool) {
    if has_children {
        out.push(']');
    }
    let mut fields = JsonObjectWriter { empty: out.ends_with('{'), out };
    fields.write_nonzero_number("modifiedIndex", node.modified_index);
    fields.write_nonzero_number("createdIndex", node.created_index);
    out.push('}');
}

/// Writes a JSON object.
struct JsonObjectWriter<'a> {
    out: &'a mut String,
    empty: bool,
}

impl<'a> JsonObjectWriter<'a> {
    fn open(out: &'a mut String) -> Self {
        out.push('{');
        Self { out, empty: true }
    }

    fn begin_field(&mut self, name: &str) -> &mut String {
        if !self.empty {
            self.out.push(',');
        }
        self.empty = false;
        self.out.push('"');
        self.out.push_str(name);
        self.out.push_str("\":");
        self.out
    }

    fn write_nonzero_number<N: Default + PartialEq + itoa::Integer>(&mut self, name: &str, number: N) {
        if number != N::default() {
            self.begin_field(name).push_str(itoa::Buffer::new().format(number));
        }
    }
}

/// With nanoseconds, without trailing zeros, in UTC. `None` for years that the text format does not support.
pub(super) fn format_timestamp(time: Timestamp) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time.0)).ok()?;
    time.format(&Rfc3339).ok()
}

/// Writes a JSON array.
pub(super) fn write_list<T>(out: &mut String, items: &[T], write: impl Fn(&mut String, &T)) {
    out.push('[');
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write(out, item);
    }
    out.push(']');
}

/// Writes a string with the escapes of Go's encoder. Each byte that is not valid UTF-8 becomes U+FFFD.
pub(crate) fn write_string(out: &mut String, text: &[u8]) {
    out.push('"');
    write_escaped(out, text);
    out.push('"');
}

/// What [`write_string`] writes between the quotes.
pub(super) fn write_escaped(out: &mut String, text: &[u8]) {
    match std::str::from_utf8(text) {
        Ok(text) => escape_json(out, text),
        Err(_) => {
            for chunk in text.utf8_chunks() {
                escape_json(out, chunk.valid());
                chunk.invalid().iter().for_each(|_| out.push_str("\\ufffd"));
            }
        }
    }
}

/// The length of what [`write_escaped`] writes.
pub(super) fn escaped_length(text: &[u8]) -> usize {
    static ASCII_LENGTHS: LazyLock<[usize; 256]> =
        LazyLock::new(|| std::array::from_fn(|byte| written_length(&[byte as u8])));

    fn written_length(text: &[u8]) -> usize {
        let mut out = String::with_capacity(text.len());
        write_escaped(&mut out, text);
        out.len()
    }

    let lengths = &*ASCII_LENGTHS;
    if text.is_ascii() {
        text.iter().map(|byte| lengths[usize::from(*byte)]).sum()
    } else {
        written_length(text)
    }
}

/// Text is checked, and then copied or escaped, in blocks of this size.
const BLOCK_BYTES: usize = 256;
/// The length of `\u003c`.
const ESCAPE_BYTES_MAX: usize = 6;

/// Neither loop over a block has a branch, because JSON and XML have an escape every few bytes.
fn escape_json(out: &mut String, mut text: &str) {
    out.reserve(text.len() + 1);
    while !text.is_empty() {
        let block;
        (block, text) = text.split_at(text.floor_char_boundary(BLOCK_BYTES));
        if block.bytes().fold(false, |found, byte| found | may_need_escape(byte)) {
            escape_block(out, block);
        } else {
            out.push_str(block);
        }
    }
}

/// U+2028 and U+2029 begin with 0xe2.
#[expect(
    clippy::needless_bitwise_bool,
    reason = "branches would keep the compiler from using vector instructions"
)]
fn may_need_escape(byte: u8) -> bool {
    (byte < 0x20)
        | (byte == b'"')
        | (byte == b'\\')
        | (byte == b'<')
        | (byte == b'>')
        | (byte == b'&')
        | (byte == 0xe2)
}

fn escape_block(out: &mut String, block: &str) {
    static ESCAPES: LazyLock<[([u8; ESCAPE_BYTES_MAX], u8); 256]> = LazyLock::new(|| {
        std::array::from_fn(|byte| {
            let (escape, mut padded) = (escape_byte(byte as u8), [0; ESCAPE_BYTES_MAX]);
            padded[..escape.len()].copy_from_slice(&escape);
            (padded, escape.len() as u8)
        })
    });

    let (escapes, mut buffer, mut length) = (&*ESCAPES, [0; BLOCK_BYTES * ESCAPE_BYTES_MAX], 0);
    for byte in block.bytes() {
        let (padded, used) = &escapes[usize::from(byte)];
        buffer[length..length + ESCAPE_BYTES_MAX].copy_from_slice(padded);
        length += usize::from(*used);
    }
    let escaped = str::from_utf8(&buffer[..length]).expect("only ASCII was replaced");
    if memchr::memchr(0xe2, block.as_bytes()).is_some() {
        out.push_str(&escaped.replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029"));
    } else {
        out.push_str(escaped);
    }
}

fn escape_byte(byte: u8) -> Vec<u8> {
    match byte {
        b'"' | b'\\' => vec![b'\\', byte],
        b'\n' => b"\\n".to_vec(),
        b'\r' => b"\\r".to_vec(),
        b'\t' => b"\\t".to_vec(),
        b'<' | b'>' | b'&' | ..0x20 => format!("\\u{byte:04x}").into_bytes(),
        _ => vec![byte],
    }
}

fn http_status(code: u16) -> StatusCode {
    match code {
        100 => StatusCode::NOT_FOUND,
        102 | 108 => StatusCode::FORBIDDEN,
        110 => StatusCode::UNAUTHORIZED,
        101 | 105 => StatusCode::PRECONDITION_FAILED,
        300 | 301 => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    }
}

fn error_message(code: u16) -> &'static str {
    match code {
        100 => "Key not found",
        101 => "Compare failed",
        102 => "Not a file",
        104 => "Not a directory",
        105 => "Key already exists",
        106 => "The prefix of given key is a keyword in etcd",
        107 => "Root is read only",
        108 => "Directory not empty",
        110 => "The request requires user authentication",
        200 => "Value is Required in POST form",
        201 => "PrevValue is Required in POST form",
        202 => "The given TTL in POST form is not a number",
        203 => "The given index in POST form is not a number",
        209 => "Invalid field",
        210 => "Invalid POST form",
        211 => "Value provided on refresh",
        212 => "A TTL must be provided on refresh",
        300 => "Raft Internal Error",
        301 => "During Leader Election",
        400 => "watcher is cleared due to etcd recovery",
        401 => "The event in requested index is outdated and cleared",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_like_go() {
        let check = |text: &[u8], expected: &str| {
            let mut out = String::new();
            write_string(&mut out, text);
            assert_eq!(out, format!("\"{expected}\""));
        };
        check(b"<a>&\"\\", r#"\u003ca\u003e\u0026\"\\"#);
        check("\u{2028}\u{1}\u{7f}\n\r\tä".as_bytes(), "\\u2028\\u0001\u{7f}\\n\\r\\tä");
        check(b"a\xff\xe2\x80z", r"a\ufffd\ufffd\ufffdz");
        check("€\u{2028}€&€".as_bytes(), r"€\u2028€\u0026€");
        check(&[b'<'; 3 * BLOCK_BYTES], &r"\u003c".repeat(3 * BLOCK_BYTES));
        for before in 0..2 * BLOCK_BYTES {
            let (before, after) = ("a".repeat(before), "ä\u{2029}".repeat(40));
            check(
                format!("{before}\u{1b}{after}<").as_bytes(),
                &format!("{before}\\u001b{}\\u003c", r"ä\u2029".repeat(40)),
            );
        }
    }

    #[test]
    fn timestamps_omit_trailing_zeros() {
        let check =
            |nanos, expected| assert_eq!(format_timestamp(Timestamp(nanos)).as_deref(), Some(expected));
        check(1_795_195_094_009_237_070, "2026-11-20T17:18:14.00923707Z");
        check(0, "1970-01-01T00:00:00Z");
    }
}
