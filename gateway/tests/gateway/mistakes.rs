//! Tests of common mistakes in requests: the error says what to correct, and repeats no value.

use gateway::Limits;

use crate::TestGateway;
use crate::descriptions::{call, description};
use crate::golden::send_http1;

/// A route, a body, and a part of the message. `hunter2` stands for a secret.
const BODIES: &[(&str, &str, &str)] = &[
    ("kv/put", r#"{"key":"YQ==","lease":"694d77aa9e38260f"}"#, "field lease takes a decimal number"),
    ("kv/put", r#"{"key":"YQ==","lease":"694d77aa9e38260f"}"#, "send 7587852521871779343"),
    ("lease/revoke", r#"{"ID":694d77aa9e38260f}"#, "send 7587852521871779343"),
    ("lease/keepalive", r#"{"ID":"0x1f"}"#, "send 31"),
    ("cluster/member/remove", r#"{"ID":"8e9e05c52164694d"}"#, "send 10276657743932975437"),
    ("lease/revoke", r#"{"ID":"8e9e05c52164694d"}"#, "field ID takes a whole decimal number"),
    ("lease/revoke", r#"{"ID":-9223372036854775809}"#, "field ID takes a whole decimal number"),
    ("lease/revoke", r#"{"ID":9007199254740993.5}"#, "field ID takes a whole decimal number"),
    ("lease/revoke", r#"{"ID": }"#, "field ID takes a whole decimal number"),
    ("cluster/member/remove", r#"{"ID":18446744073709551616}"#, "from 0 to 18446744073709551615"),
    ("lease/grant", r#"{"TTL":"1d"}"#, "field TTL takes a whole decimal number"),
    (
        "kv/range",
        r#"{"x":[{"key":1}],"key":null,"range_end":"hunter2."}"#,
        "field range_end takes a string in base64",
    ),
    ("kv/put", "{\"key\":\"YQ==\",\"value\":\"hunter2\nYQ==\"}", "field value takes a string in base64"),
    ("kv/put", r#"{"key":"YQ\n==","value":{"hunter2":1}}"#, "field value takes a string in base64"),
    ("kv/put", r#"{"prev_kv":"hunter2"}"#, "field prev_kv takes true or false"),
    ("kv/range", r#"{"sort_order":DESCEND}"#, "NONE, ASCEND, DESCEND"),
    (
        "kv/txn",
        r#"{"success":[{},{"requestPut":{"lease":"1f"}}]}"#,
        "field success[1].requestPut.lease takes",
    ),
    ("kv/txn", r#"{"success":{"request_put":{}}}"#, "field success takes a list"),
    ("kv/txn", r#"{"failure":["hunter2"]}"#, "field failure[0] takes an object"),
    ("kv/txn", r#"{"compare":[{"version":1,"value":"YQ=="}]}"#, "field compare[0].value is one too many"),
    (
        "watch",
        r#"{"create_request":{"key":"hunter2!"}}"#,
        "field create_request.key takes a string in base64",
    ),
    ("watch", r#"{"create_request":{"filters":[0,true]}}"#, "field create_request.filters[1] takes one of"),
    ("auth/authenticate", r#"{"name":"a","password":hunter2}"#, "field password takes a string"),
    ("auth/authenticate", r#"{"name":"a","password":"hunter2\x"}"#, "field password takes a string"),
    ("auth/authenticate", r#""hunter2""#, "encoded twice"),
    (
        "auth/authenticate",
        "name=a&password=hunter2",
        r#"-d '{"name":"NAME","password":"PASSWORD"}'; it is a form"#,
    ),
    ("auth/authenticate", "'{name:a,password:hunter2}'", "pass -d @FILE"),
    ("kv/put", "{key:YQ==}", "pass -d @FILE"),
    ("watch", "{create_request:{key:YQ==}}", "pass -d @FILE"),
    ("kv/put", "{'key':'YQ=='}", "straight double quotes"),
    ("kv/put", r#"{\"key\":\"YQ==\"}"#, "backslashes"),
    ("watch", r#"{\"create_request\":{}}"#, "backslashes"),
    ("kv/put", "\u{feff}{}", "byte order mark"),
    ("kv/put", "@hunter2.json", "name of a file"),
    ("kv/put", r#"{"key":"YQ==",}"#, "trailing comma at line 1 column 15"),
    ("kv/put", r#"{"key":"hunter2"#, "ends before"),
    ("watch", r#"{"create_request":{"#, "ends before"),
];

#[tokio::test]
async fn malformed_body_is_explained_without_its_values() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (route, body, expected) in BODIES {
        let (status, values) = call(&gateway, &format!("POST /v3/{route}\n\n{body}")).await;
        // For streams, these are etcd's status and code.
        let is_stream = matches!(*route, "watch" | "lease/keepalive");
        let (expected_status, code) = if is_stream { ("500", 2) } else { ("400", 3) };
        assert_eq!((status.as_str(), values[0]["code"].as_i64()), (expected_status, Some(code)), "{body}");
        let message = values[0]["message"].as_str().expect("a message");
        assert!(message.contains(expected) && !message.contains("hunter2"), "{body}: {message}");
    }
    gateway.stop().await;
}

#[tokio::test]
async fn every_route_explains_a_form_and_a_wrong_method() {
    let gateway = TestGateway::start(Limits::default()).await;
    for route in description(&gateway, "/openapi.json").await["paths"].as_object().expect("paths").keys() {
        let form = call(&gateway, &format!("POST {route}\n\nkey=a")).await.1.remove(0);
        assert!(form["message"].to_string().contains("must be a JSON object, as in curl -d '{"), "{form}");
        let get = call(&gateway, &format!("GET {route}")).await.1.remove(0);
        assert!(get["message"] == "Method Not Allowed" && get["hint"].to_string().contains("POST"), "{get}");
    }
    gateway.stop().await;
}

#[tokio::test]
async fn error_quotes_only_a_short_piece_of_a_long_input() {
    let gateway = TestGateway::start(Limits::default()).await;
    let (long, json) = ("x".repeat(30_000), "content-type: application/json");
    for request in [
        format!("POST /v3/kv/put\n\n{{\"prev_kv\":\"{long}\"}}"),
        format!("POST /v3/kv/put\n\n{{\"{long}\":1}}"),
        format!("POST /v3/watch\n\n{{\"create_request\":\"{long}\"}}"),
        format!("POST /v3/kv/range\ngrpc-timeout: {long}\n\n{{}}"),
        format!("POST /v2/members\n{json}\n\n{{\"peerURLs\":[\"{long}\"]}}"),
        format!("POST /v2/members\ncontent-type: {long}\n\n{{}}"),
        format!("DELETE /v2/members/{long}"),
    ] {
        let answer = send_http1(&gateway, &request).await;
        assert!(answer.starts_with(['4', '5']) && answer.len() < 3000, "{}: {answer}", &request[..30]);
    }
    gateway.stop().await;
}

#[tokio::test]
async fn large_numbers_reach_the_member_exactly() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (route, body, expected) in [
        ("lease/grant", r#"{"ID": 1.799025403123e18, "TTL": 6e1}"#, "1799025403123000000"),
        ("lease/keepalive", r#"{"ID":5}{"ID":7587852521871779343.0}"#, "7587852521871779343"),
        ("kv/range", r#"{"key":"YQ\n==","limit":9007199254740993.0}"#, "9007199254740993"),
        ("cluster/member/remove", r#"{"ID":1.8446744073709551615E19}"#, "ffffffffffffffff"),
    ] {
        let answer = send_http1(&gateway, &format!("POST /v3/{route}\n\n{body}")).await;
        assert!(
            answer.lines().any(|line| line.starts_with('>') && line.contains(expected)),
            "{body}: {answer}"
        );
    }
    gateway.stop().await;
}

#[tokio::test]
async fn etcd_text_stays_and_the_hint_has_the_advice() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (request, message, hint) in [
        ("POST /v3/kv/get", "Not Found", "POST /v3/kv/range"),
        ("GET /v3/health", "Not Found", "GET /health"),
        ("POST /v3/kv/range", "etcdserver: key is not provided", "not in the URL"),
    ] {
        let answer = call(&gateway, request).await.1.remove(0);
        assert!(
            answer["message"] == message && answer["hint"].to_string().contains(hint),
            "{request}: {answer}"
        );
    }
    gateway.stop().await;
}

#[tokio::test]
async fn v2_error_has_a_hint_only_for_curl() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (request, message, hint) in [
        ("PUT /v2/keys/a?ttl=60s", "The given TTL in POST form is not a number", "whole seconds"),
        ("GET /v2/keys/a?wait=true?recursive=true", "Invalid field", "separate parameters with &"),
        ("PUT /v2/keys/a?value=100%", "Invalid POST form", "--data-urlencode"),
        ("POST /v2/members", "Bad Content-Type , accept application/json", "-H 'Content-Type"),
    ] {
        for (agent, has_hint) in [("curl/8.5.0", true), ("etcd4j", false)] {
            let answer = send_http1(&gateway, &format!("{request}\nUser-Agent: {agent}")).await;
            let body = answer.lines().find(|line| line.starts_with('{')).expect("it has an error");
            let error: serde_json::Value =
                serde_json::from_str(body.trim_end_matches('\\')).expect("it is JSON");
            assert_eq!(error["message"], message);
            assert_eq!(
                error.get("hint").map(|text| text.to_string().contains(hint)),
                has_hint.then_some(true),
                "{answer}"
            );
        }
    }
    gateway.stop().await;
}

#[tokio::test]
async fn plain_not_found_has_a_hint_only_for_curl() {
    let gateway = TestGateway::start(Limits::default()).await;
    for (path, hint) in [("/v2/message", "/v2/keys/"), ("/kv/put", "POST /v3/kv/put")] {
        let answer = send_http1(&gateway, &format!("GET {path}\nUser-Agent: curl/8.5.0")).await;
        assert!(answer.contains("\n404 page not found\nhint: ") && answer.contains(hint), "{answer}");
        let answer = send_http1(&gateway, &format!("GET {path}\nUser-Agent: Go-http-client/1.1")).await;
        assert!(answer.ends_with("\n\n404 page not found\n"), "{answer}");
    }
    gateway.stop().await;
}
