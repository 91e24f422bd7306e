//! Requests and responses in readable files. A case consists of a request, `----`, what reaches the member (lines with
//! `>`), and the response. It ends with `====`.
//!
//! Each case is sent unchanged over HTTP/1.1 and over HTTP/2 with prior knowledge, and both responses must be equal.
//! `date`, `content-length` and the three CORS headers are checked in all responses, and omitted in the files.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};

use crate::TestGateway;
use gateway::Limits;
use types::{Alarm, AlarmKind, MemberId};

#[tokio::test]
async fn plain_http_matches_golden_file() {
    check_golden_file(include_str!("golden/plain.txt")).await;
}

#[tokio::test]
async fn v2_keys_match_golden_file() {
    check_golden_file(include_str!("golden/v2.txt")).await;
}

#[tokio::test]
async fn v3_json_matches_golden_file() {
    check_golden_file(include_str!("golden/json.txt")).await;
}

#[tokio::test]
async fn member_calls_match_golden_file() {
    check_golden_file(include_str!("golden/members.txt")).await;
}

#[tokio::test]
async fn lease_and_maintenance_calls_match_golden_file() {
    check_golden_file(include_str!("golden/leases.txt")).await;
}

#[tokio::test]
async fn json_streams_match_golden_file() {
    check_golden_file(include_str!("golden/streams.txt")).await;
}

/// A learner without a leader, with all kinds of alarms.
#[tokio::test]
async fn probes_of_unhealthy_member_match_golden_file() {
    let gateway = TestGateway::start(Limits::default()).await;
    gateway.fake.learner.store(true, Ordering::Relaxed);
    *gateway.fake.leader.lock() = MemberId(0);
    *gateway.fake.errors.lock() = vec!["etcdserver: no leader".to_owned()];
    *gateway.fake.alarms.lock() = vec![
        Alarm { member: MemberId(2), kind: AlarmKind::Corrupt },
        Alarm { member: MemberId(1), kind: AlarmKind::NoSpace },
    ];
    check_golden_file_with_gateway(gateway, include_str!("golden/unwell.txt")).await;
}

/// Only the member that an alarm names is out of service.
#[tokio::test]
async fn corrupt_alarm_of_other_member_keeps_probes_healthy() {
    let gateway = TestGateway::start(Limits::default()).await;
    *gateway.fake.alarms.lock() = vec![Alarm { member: MemberId(1), kind: AlarmKind::Corrupt }];
    let text = "content-type: text/plain; charset=utf-8";
    let nosniff = "x-content-type-options: nosniff";
    let health =
        format!("GET /health\n----\n200\n{text}\n\n{{\"health\":\"true\",\"reason\":\"\"}}\\\n====\n");
    let ready = format!("GET /readyz\n----\n200\n{text}\n{nosniff}\n\nok\n====\n");
    check_golden_file_with_gateway(gateway, &(health + &ready)).await;
}

async fn check_golden_file(file: &str) {
    check_golden_file_with_gateway(TestGateway::start(Limits::default()).await, file).await;
}

async fn check_golden_file_with_gateway(gateway: TestGateway, file: &str) {
    let mut actual = String::new();
    for case in file.split_inclusive("====\n") {
        let (request, _) = case.split_once("----\n").expect("a request and an answer");
        let comments: String = request.split_inclusive('\n').filter(|line| line.starts_with('#')).collect();
        let request = request.strip_prefix(comments.as_str()).unwrap_or(request);
        let over_http1 = send_http1(&gateway, request).await;
        let over_http2 = send_http2(&gateway, request).await;
        assert_eq!(over_http1, over_http2, "HTTP/1.1 and HTTP/2 differ for {request}");
        write!(actual, "{comments}{request}----\n{over_http1}====\n").expect("formatted");
    }
    gateway.stop().await;
    let differs = actual.lines().zip(file.lines()).position(|(got, expected)| got != expected);
    assert!(differs.is_none(), "line {} differs; the actual text is:\n{actual}", differs.unwrap_or(0) + 1);
    assert_eq!(actual, file);
}

/// Method, target, headers, and the body without the final line break of the file.
pub(crate) fn parse_request(request: &str) -> (&str, &str, Vec<(&str, &str)>, &str) {
    let (head, body) = request.split_once("\n\n").unwrap_or((request.trim_end_matches('\n'), ""));
    let mut lines = head.lines();
    let (method, target) = lines.next().and_then(|line| line.split_once(' ')).expect("method and target");
    let headers = lines.map(|line| line.split_once(": ").expect("a name and a value")).collect();
    (method, target, headers, body.trim_end_matches('\n'))
}

pub(crate) async fn send_http1(gateway: &TestGateway, request: &str) -> String {
    let (method, target, headers, body) = parse_request(request);
    let mut text = format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    for (name, value) in headers {
        write!(text, "{name}: {value}\r\n").expect("formatted");
    }
    write!(text, "Content-Length: {}\r\n\r\n{body}", body.len()).expect("formatted");
    let answer = gateway.send_raw(text.as_bytes()).await;
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).expect("a status").to_owned();
    let headers = lines.map(|line| line.split_once(": ").expect("a name and a value"));
    let headers = headers.filter(|(name, _)| *name != "Connection");
    let mut headers: Vec<(String, String)> =
        headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect();
    let chunked = headers.iter().position(|(name, _)| name == "transfer-encoding");
    let body = match chunked.map(|at| headers.remove(at)) {
        Some(_) => decode_chunked_body(body),
        None => body.to_owned(),
    };
    format_response(gateway, &status, headers, &body, method)
}

fn decode_chunked_body(mut rest: &str) -> String {
    let mut body = String::new();
    while let Some((length, after)) = rest.split_once("\r\n") {
        let length = usize::from_str_radix(length, 16).expect("a length");
        body.push_str(&after[..length]);
        rest = &after[length + 2..];
    }
    body
}

async fn send_http2(gateway: &TestGateway, request: &str) -> String {
    let (method, target, headers, body) = parse_request(request);
    let io = TokioIo::new(gateway.connect().await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("connected");
    let connection = tokio::spawn(connection);
    let mut builder = Request::builder().method(method).uri(format!("http://localhost{target}"));
    for (name, value) in headers {
        builder = builder.header(name, value);
    }
    let request = builder.body(Full::new(Bytes::from(body.to_owned()))).expect("a request");
    let response: Response<_> = sender.send_request(request).await.expect("an answer");
    drop(sender);
    let (head, mut incoming) = response.into_parts();
    let mut body = Vec::new();
    while let Some(frame) = incoming.frame().await {
        // A v2 stream has no regular end.
        let Ok(frame) = frame.inspect_err(|error| assert!(target.contains("stream=true"), "{error}")) else {
            break;
        };
        body.extend(frame.into_data().unwrap_or_default());
    }
    drop(incoming);
    connection.await.expect("no panic").expect("a connection that ends well");
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| (name.as_str().to_owned(), value.to_str().expect("visible ASCII").to_owned()));
    let body = String::from_utf8_lossy(&body);
    format_response(gateway, head.status.as_str(), headers.collect(), &body, method)
}

fn format_response(
    gateway: &TestGateway,
    status: &str,
    mut headers: Vec<(String, String)>,
    body: &str,
    method: &str,
) -> String {
    let mut take = |name: &str| {
        let at = headers.iter().position(|(known, _)| known == name);
        headers.remove(at.unwrap_or_else(|| panic!("{name} is missing"))).1
    };
    assert!(take("date").ends_with(" GMT"));
    assert_eq!(take("access-control-allow-origin"), "*");
    assert_eq!(take("access-control-allow-methods"), "POST, GET, OPTIONS, PUT, DELETE");
    assert_eq!(take("access-control-allow-headers"), "accept, content-type, authorization");
    let length = headers.iter().position(|(known, _)| known == "content-length");
    if let Some(length) = length.map(|at| headers.remove(at).1) {
        assert!(length == body.len().to_string() || method == "HEAD", "{length} for {body:?}");
    } else {
        // Streams have no length.
        let streams = [r#"{"result":"#, r#"{"action":"set","#];
        let is_stream = streams.iter().any(|begin| body.starts_with(begin));
        assert!(body.is_empty() || is_stream, "{body:?} has no length");
    }
    headers.sort_unstable();
    let mut shown = String::new();
    for seen in gateway.fake.take_calls() {
        writeln!(shown, "> {seen}").expect("formatted");
    }
    writeln!(shown, "{status}").expect("formatted");
    for (name, value) in headers {
        writeln!(shown, "{name}: {value}").expect("formatted");
    }
    if !body.is_empty() {
        let line_end = if body.ends_with('\n') { "" } else { "\\\n" };
        write!(shown, "\n{body}{line_end}").expect("formatted");
    }
    shown
}
