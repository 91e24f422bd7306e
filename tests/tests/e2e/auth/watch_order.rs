//! The order of the answers on a watch stream, which is all by which a client tells its watches apart.

use std::time::Duration;

use ::tests::http1::{self, LineStream};
use ::tests::json::{self, base64};
use ::tests::{ServerBinary, StandaloneServer, etcdctl};
use anyhow::Context as _;
use serde_json::{Value, json};

/// Sends all requests in one body, and returns the first `count` answers.
fn send_watch_requests(
    node: &StandaloneServer,
    token: &str,
    requests: &[Value],
    count: usize,
) -> anyhow::Result<Vec<Value>> {
    let body: Vec<String> = requests.iter().map(Value::to_string).collect();
    let headers = [("Authorization".to_owned(), token.to_owned())];
    let request = http1::encode_request("POST", "/v3/watch", &headers, Some(body.join("\n").as_bytes()));
    let mut stream = LineStream::open(node.address(), &request, Duration::from_mins(1))?;
    let mut next =
        || Ok(serde_json::from_str::<Value>(&stream.receive()?.context("the end")?)?["result"].take());
    (0..count).map(|_| next()).collect()
}

fn watch_create_request(key: &str) -> Value {
    json!({"create_request": {"key": base64(key)}})
}

#[test]
fn refused_watches_are_answered_in_request_order() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let etcdctl = |words: &[&str]| etcdctl::run(&node.url(), words).map(drop);
    etcdctl::create_users(etcdctl)?;
    etcdctl(&["--user=root:secret", "role", "add", "watcher"])?;
    etcdctl(&["--user=root:secret", "role", "grant-permission", "watcher", "read", "permitted"])?;
    etcdctl(&["--user=root:secret", "user", "grant-role", "ana", "watcher"])?;
    let login =
        json::call_v3(node.address(), "auth/authenticate", &json!({"name": "ana", "password": "word"}))?;
    let refused: Vec<bool> = (0..600).map(|number| number % 7 % 3 == 1).collect();
    let requests: Vec<Value> = refused
        .iter()
        .map(|is_refused| watch_create_request(if *is_refused { "forbidden" } else { "permitted" }))
        .collect();
    let answers =
        send_watch_requests(&node, login["token"].as_str().unwrap_or_default(), &requests, requests.len())?;
    assert_eq!(answers.iter().map(|answer| answer["canceled"] == true).collect::<Vec<_>>(), refused);
    Ok(())
}

#[test]
fn canceled_future_revision_watch_does_not_block_progress() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let mut requests = vec![watch_create_request("key"); 1100];
    requests.extend([
        json!({"create_request": {"key": base64("key"), "watch_id": 5000, "start_revision": 1000}}),
        json!({"cancel_request": {"watch_id": 5000}}),
        json!({"progress_request": {}}),
    ]);
    let answers = send_watch_requests(&node, "", &requests, requests.len())?;
    assert_eq!((&answers[1101]["canceled"], &answers[1102]["watch_id"]), (&json!(true), &json!("-1")));
    Ok(())
}
