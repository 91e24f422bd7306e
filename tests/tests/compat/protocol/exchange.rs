//! Sends one request of a scenario to one server and splits the response into parts.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use ::tests::comparable_response::{ABSENT, ComparableResponse};
use ::tests::node::ServerKind;
use ::tests::{Client, ServerBinary, StandaloneServer, grpc, http1, text, until};
use anyhow::Context;
use bytes::Bytes;
use types::MemberId;

use crate::protocol::scenario::{RequestKind, RequestStep};
use crate::protocol::streams::OpenStreams;

/// Timeout for a response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);

/// Placeholders for values that differ between servers: `${member}` and `${member-hex}` for the server's id,
/// `${peer}` for its peer port, `${added}` and `${added-hex}` for the last added member, `${token}` for the last
/// token, and `${token-NAME}` for a user's token.
#[derive(Clone, Debug)]
struct Placeholders(BTreeMap<String, String>);

impl Placeholders {
    fn new(node: &StandaloneServer) -> Self {
        let url = format!("http://127.0.0.1:{}", node.peer_port);
        let id = membership::member_id(&[url], "etcd-cluster");
        let mut names = Self(BTreeMap::from([("peer".to_owned(), node.peer_port.to_string())]));
        names.set_member_id(("member", "member-hex"), id);
        names
    }

    fn set_member_id(&mut self, (decimal, hex): (&str, &str), id: MemberId) {
        self.0.insert(decimal.to_owned(), id.0.to_string());
        self.0.insert(hex.to_owned(), id.to_string());
    }

    /// Stores the added member's id or the new token, if this response to `asked` contains one.
    fn capture_from_response(&mut self, asked: Option<&str>, body: &str) {
        const ADDED: &str = "\"member\":{\"ID\":\"";
        let token = body.split_once("\"token\":\"").and_then(|(_, rest)| rest.split('"').next());
        if let Some(token) = token {
            self.0.insert("token".to_owned(), token.to_owned());
            let name = asked.and_then(|asked| serde_json::from_str::<serde_json::Value>(asked).ok());
            if let Some(name) = name.as_ref().and_then(|asked| asked["name"].as_str()) {
                self.0.insert(format!("token-{name}"), token.to_owned());
            }
        }
        let digits = body.split_once(ADDED).and_then(|(_, rest)| rest.split('"').next());
        if let Some(id) = digits.and_then(|digits| digits.parse().ok()) {
            self.set_member_id(("added", "added-hex"), MemberId(id));
        }
    }
}

/// A server, its placeholders and open streams.
pub(crate) struct TestServer {
    node: StandaloneServer,
    placeholders: Placeholders,
    streams: OpenStreams,
}

/// The default of etcd. Kvorum allows no other origin by default.
const ETCD_CORS: &str = "--cors=*";

impl TestServer {
    /// Starts a new server.
    pub(crate) fn start(program: &ServerBinary, flags: &[&str]) -> anyhow::Result<Self> {
        Ok(Self::new(StandaloneServer::start(program, &[&[ETCD_CORS], flags].concat())?))
    }

    /// Starts a new server whose v2 API is a view of v3 keys. Its first writes raise the revision to the initial
    /// index of a v2 keyspace.
    pub(crate) fn start_with_bridge(program: &ServerBinary, flags: &[&str]) -> anyhow::Result<Self> {
        let node =
            StandaloneServer::start(program, &[&[ETCD_CORS, "--v2-bridge-prefix=/reg/"], flags].concat())?;
        let client = Client::new(node.address())?;
        while client.put("elsewhere", "x")? < 3 {}
        Ok(Self::new(node))
    }

    fn new(node: StandaloneServer) -> Self {
        Self { placeholders: Placeholders::new(&node), streams: OpenStreams::default(), node }
    }

    /// Sends the request and returns the normalised response.
    pub(crate) fn send(&mut self, step: &RequestStep) -> anyhow::Result<ComparableResponse> {
        send_step(&self.node, step, &mut self.placeholders, &mut self.streams)
    }
}

/// Whether the step may change the member list.
fn may_change_membership(step: &RequestStep) -> bool {
    match &step.send {
        RequestKind::Http { method, target } => method != "GET" && target.contains("/member"),
        RequestKind::Grpc { method } => method.contains("Member"),
        RequestKind::GrpcBytes { path } => path.contains("Member"),
        RequestKind::Bytes | RequestKind::Stream { .. } => false,
    }
}

/// Waits until raft has applied the previous change of members. etcd 3.4.23 answers a change slightly earlier, drops
/// another change that is proposed in that moment, and never answers it: of 5,000 changes without a pause on a busy
/// machine, hundreds got no response, and none if a linearizable read came before each. The result of the read is
/// ignored: it can fail without a token or quorum.
fn wait_member_change_applied(node: &StandaloneServer) {
    let read = http1::encode_request("POST", "/v3/kv/range", &[], Some(br#"{"key": "YQ=="}"#));
    http1::send_on_new_connection(node.address(), &read, TIMEOUT).ok();
}

/// Sends the request and returns the normalised response. A connection that is closed without a response also counts
/// as one.
fn send_step(
    node: &StandaloneServer,
    step: &RequestStep,
    names: &mut Placeholders,
    streams: &mut OpenStreams,
) -> anyhow::Result<ComparableResponse> {
    let mut step = step.clone();
    step.body = step.body.map(|body| text::substitute_variables(&body, &names.0));
    if let RequestKind::Http { target, .. } = &mut step.send {
        *target = text::substitute_variables(target, &names.0);
    }
    for (_, value) in &mut step.headers {
        *value = text::substitute_variables(value, &names.0);
    }
    if may_change_membership(&step) {
        wait_member_change_applied(node);
    }
    let mut answer = if let RequestKind::Stream { name, act } = &step.send {
        streams.run_action(node.address(), name, act, &step)?
    } else {
        for _ in 1..step.times {
            send_until_expected_status(node, &step)?;
        }
        send_until_expected_status(node, &step)?
    };
    if node.server_kind() == ServerKind::Etcd && answer.part("body").starts_with("{\"") {
        answer.rewrite_part("body", strip_json_spaces);
    }
    names.capture_from_response(step.body.as_deref(), answer.part("body"));
    answer.normalise((node.address().port(), node.peer_port));
    for (name, id) in names.0.iter().filter(|(name, _)| *name != "peer") {
        answer.mask_text("body", id, &format!("<{name}>"));
    }
    Ok(answer)
}

/// Removes the spaces that Go's protobuf library adds after commas in JSON, in some builds and not in others.
fn strip_json_spaces(json: &str) -> String {
    let (mut in_string, mut previous) = (false, ' ');
    let keep = |char: &char| {
        let is_escaped = in_string && previous == '\\';
        let is_added = !in_string && previous == ',' && *char == ' ';
        in_string ^= *char == '"' && !is_escaped;
        previous = if is_escaped { ' ' } else { *char };
        !is_added
    };
    json.chars().filter(keep).collect()
}

fn send_until_expected_status(
    node: &StandaloneServer,
    step: &RequestStep,
) -> anyhow::Result<ComparableResponse> {
    if !step.until {
        return send_once(node, step);
    }
    let mut last = None;
    let found = until(TIMEOUT, || match send_once(node, step) {
        Ok(answer) if response_status(&answer, step) == step.status => Some(answer),
        other => {
            last = Some(other);
            None
        }
    });
    match (found, last) {
        (Some(answer), _) => Ok(answer),
        (None, Some(last)) => last,
        (None, None) => anyhow::bail!("no request was sent"),
    }
}

/// The status that is compared with the one in the data file.
pub(crate) fn response_status<'a>(answer: &'a ComparableResponse, step: &RequestStep) -> &'a str {
    match step.send {
        RequestKind::Grpc { .. } | RequestKind::GrpcBytes { .. } => answer.part("trailer grpc-status"),
        RequestKind::Stream { .. } if answer.part("trailer grpc-status") != ABSENT => {
            answer.part("trailer grpc-status")
        }
        RequestKind::Http { .. } | RequestKind::Bytes | RequestKind::Stream { .. } => answer.part("status"),
    }
}

fn send_once(node: &StandaloneServer, step: &RequestStep) -> anyhow::Result<ComparableResponse> {
    let body = step.body.as_deref().map(text::expand_repeat_macros).transpose()?;
    Ok(match &step.send {
        RequestKind::Http { method, target } => {
            let body = body.as_deref().map(text::base64_encode_byte_literals).transpose()?;
            let target = text::expand_repeat_macros(target)?;
            let bytes =
                http1::encode_request(method, &target, &step.headers, body.as_deref().map(str::as_bytes));
            send_http_step(node, &bytes)
        }
        RequestKind::Bytes => {
            let lines: Vec<&str> = body.as_deref().unwrap_or_default().lines().collect();
            send_http_step(node, &text::unescape(&lines.join("\r\n"))?)
        }
        RequestKind::Stream { .. } => anyhow::bail!("a step of a stream cannot be repeated"),
        RequestKind::Grpc { method } => send_grpc_step(node, step, method, &body.unwrap_or_default())?,
        RequestKind::GrpcBytes { path } => {
            let message = text::unescape(&body.unwrap_or_default())?;
            let output = grpc::method_by_path(path).map(|method| method.output());
            match grpc::call(node.address(), path, &step.headers, &message, TIMEOUT) {
                Ok(reply) => comparable_grpc_response(&reply, |message| match &output {
                    Some(output) => grpc::decode(output.clone(), message),
                    None => Ok(message.escape_ascii().to_string()),
                })?,
                Err(error) => response_for_error(&error),
            }
        }
    })
}

fn send_http_step(node: &StandaloneServer, bytes: &[u8]) -> ComparableResponse {
    let reply = match http1::send_on_new_connection(node.address(), bytes, TIMEOUT) {
        Ok(reply) => reply,
        Err(error) => return response_for_error(&error.into()),
    };
    let mut answer = ComparableResponse::default();
    answer.add_part("status", &reply.status.to_string());
    for (name, value) in &reply.headers {
        answer.add_part(&format!("header {}", name.to_ascii_lowercase()), value);
    }
    for (name, value) in &reply.trailers {
        answer.add_part(&format!("trailer {}", name.to_ascii_lowercase()), value);
    }
    answer.add_part("body", &printable_body(&reply.body));
    answer.add_part("body length", &reply.body.len().to_string());
    answer
}

fn send_grpc_step(
    node: &StandaloneServer,
    step: &RequestStep,
    name: &str,
    json: &str,
) -> anyhow::Result<ComparableResponse> {
    let method = grpc::method_by_name(name).with_context(|| format!("there is no method {name}"))?;
    let message = grpc::encode(method.input(), &text::base64_encode_byte_literals(json)?)?;
    match grpc::call(node.address(), &grpc::method_path(&method), &step.headers, &message, TIMEOUT) {
        Ok(reply) => comparable_grpc_response(&reply, |message| grpc::decode(method.output(), message)),
        Err(error) => Ok(response_for_error(&error)),
    }
}

/// A gRPC response without a message may have its trailers in the headers. Both forms mean the same and are shown as
/// trailers.
fn comparable_grpc_response(
    reply: &grpc::Reply,
    decode: impl Fn(&[u8]) -> anyhow::Result<String>,
) -> anyhow::Result<ComparableResponse> {
    let mut answer = ComparableResponse::default();
    answer.add_part("status", &reply.http_status.to_string());
    for (name, value) in &reply.headers {
        let kind = if name.starts_with("grpc-") { "trailer" } else { "header" };
        answer.add_part(&format!("{kind} {name}"), value);
    }
    for (name, value) in &reply.trailers {
        answer.add_part(&format!("trailer {name}"), value);
    }
    let show = |message: &Option<Bytes>| match message {
        Some(message) => decode(message),
        None => Ok("(compressed)".to_owned()),
    };
    let messages: Vec<String> = reply.messages.iter().map(show).collect::<Result<_, _>>()?;
    answer.add_part("body", &printable_body(messages.join("\n").as_bytes()));
    Ok(answer)
}

/// A server may close a connection on purpose. Sending nothing is an error, and no scenario expects it.
fn response_for_error(error: &anyhow::Error) -> ComparableResponse {
    let waited = error.chain().any(|cause| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(kind, Some(io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut))
            || cause.is::<tokio::time::error::Elapsed>()
    });
    let mut answer = ComparableResponse::default();
    answer.add_part("status", if waited { "no answer, and not closed" } else { "closed without an answer" });
    answer
}

fn printable_body(body: &[u8]) -> String {
    String::from_utf8(body.to_vec()).unwrap_or_else(|_| body.escape_ascii().to_string())
}
