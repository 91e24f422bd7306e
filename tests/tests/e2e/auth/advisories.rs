//! Vulnerabilities that etcd had, tested here. docs/SECURITY.md lists them all, including those with tests elsewhere.

use std::fs;
use std::path::Path;

use ::tests::{ServerBinary, StandaloneServer, http1};
use anyhow::{Context, ensure};
use serde_json::json;

use crate::auth::user_client::{TIMEOUT, UserClient, base64_json_value, enable_auth, header_pair};

const SECRET: &str = "a-Password-that-is-looked-for";

/// Sends a request and returns the response.
fn send_http_request(
    node: &StandaloneServer,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> anyhow::Result<http1::Reply> {
    let headers: Vec<_> = headers.iter().map(|(name, value)| header_pair(name, value)).collect();
    let body = (method != "GET").then_some(body.as_bytes());
    Ok(http1::send_on_new_connection(
        node.address(),
        &http1::encode_request(method, path, &headers, body),
        TIMEOUT,
    )?)
}

/// A foreign web page must not be able to write through the browser of a user who can reach this member, using
/// requests that browsers send without a preflight. Only the origins in `--cors` and the member's own origin
/// may write.
#[test]
fn cve_2018_1098_cross_origin_write_is_refused() -> anyhow::Result<()> {
    let known = "http://good.example:80";
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[&format!("--cors={known}")])?;
    let own = node.url();
    let host = node.address().to_string();
    let put = json!({"key": base64_json_value("k"), "value": base64_json_value("v")}).to_string();
    let writes = [
        ("POST", "/v2/keys/queue", "application/x-www-form-urlencoded", "value=1"),
        ("PUT", "/v2/keys/k", "application/x-www-form-urlencoded", "value=1"),
        ("DELETE", "/v2/keys/queue", "text/plain", ""),
        ("POST", "/v3/kv/put", "text/plain", put.as_str()),
        ("PUT", "/v2/auth/enable", "text/plain", ""),
    ];
    for (method, path, kind, body) in writes {
        for origin in ["http://evil.example", "null", "http://good.example:80.evil.example"] {
            let headers = [("Host", host.as_str()), ("Content-Type", kind), ("Origin", origin)];
            let reply = send_http_request(&node, method, path, &headers, body)?;
            ensure!(
                reply.status == 403,
                "{method} {path} of {origin}: {} {}",
                reply.status,
                reply.body_text()
            );
            ensure!(reply.header("access-control-allow-origin").is_none(), "{origin} may read the response");
        }
    }
    // Browsers let every page open a WebSocket.
    let socket = [("Connection", "Upgrade"), ("Upgrade", "websocket"), ("Origin", "http://evil.example")];
    let reply = send_http_request(&node, "GET", "/v3/kv/put", &socket, "")?;
    ensure!(reply.status == 403, "a WebSocket: {}", reply.status);
    let read = send_http_request(&node, "GET", "/v2/keys/", &[("Origin", "http://evil.example")], "")?;
    ensure!(read.status == 403, "a read: {}", read.status);
    let read = send_http_request(&node, "GET", "/v2/keys/?recursive=true", &[], "")?;
    ensure!(!read.body_text().contains("queue"), "something was written: {}", read.body_text());
    ensure!(read.header("access-control-allow-origin").is_none(), "a foreign page may read the response");
    for origin in [known, own.as_str()] {
        let headers = [("Host", host.as_str()), ("Origin", origin)];
        let reply = send_http_request(&node, "POST", "/v2/keys/queue", &headers, "value=1")?;
        ensure!(reply.status == 201, "{origin}: {}", reply.body_text());
        let response = reply.header("access-control-allow-origin");
        ensure!(response == (origin == known).then_some(known), "{origin}: {response:?}");
    }
    ensure!(
        send_http_request(&node, "POST", "/v2/keys/queue", &[], "value=1")?.status == 201,
        "clients other than browsers send no origin"
    );
    // An HTML form cannot send the content type JSON, which changes of members require.
    let reply = send_http_request(&node, "POST", "/v2/members", &[("Content-Type", "text/plain")], "{}")?;
    ensure!(reply.status == 415, "{}", reply.status);
    Ok(())
}

/// DNS rebinding: a web page's host name resolves to this member, so that a browser treats the member as part of that
/// site.
#[test]
#[ignore = "make test-interop: needs etcd"]
fn cve_2018_1099_host_outside_whitelist_is_refused() -> anyhow::Result<()> {
    let flag = "--host-whitelist=good.example,127.0.0.1";
    let (ours, theirs) = (
        StandaloneServer::start(&ServerBinary::kvorum()?, &[flag])?,
        StandaloneServer::start(&ServerBinary::etcd()?, &[flag])?,
    );
    let range = json!({"key": base64_json_value("k")}).to_string();
    for host in [
        "evil.example",
        "evil.example:2379",
        "good.example",
        "good.example:1",
        "127.0.0.1",
        "GOOD.example",
        "",
        "[::1]:1",
    ] {
        for (method, path, body) in [
            ("GET", "/v2/keys/", ""),
            ("PUT", "/v2/keys/k", "value=1"),
            ("POST", "/v3/kv/range", range.as_str()),
            ("GET", "/metrics", ""),
            ("GET", "/health", ""),
        ] {
            let headers = [("Host", host)];
            let (here, there) = (
                send_http_request(&ours, method, path, &headers, body)?,
                send_http_request(&theirs, method, path, &headers, body)?,
            );
            ensure!(
                here.status == there.status,
                "{host:?} {method} {path}: {}, etcd {}",
                here.status,
                there.status
            );
            if here.status == 421 {
                ensure!(here.body == there.body, "{}, etcd: {}", here.body_text(), there.body_text());
            }
            let is_known = host.starts_with("good.example") || host == "127.0.0.1";
            ensure!((here.status == 421) != is_known, "{host:?}: {}", here.status);
        }
    }
    // By default, every host name is accepted, as in etcd.
    let open = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    ensure!(send_http_request(&open, "GET", "/version", &[("Host", "evil.example")], "")?.status == 200);
    Ok(())
}

/// Short passwords are accepted, as documented by etcd. A short one is logged, without the password.
#[test]
fn cve_2020_15115_short_password_logs_a_warning() -> anyhow::Result<()> {
    let mut node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let anonymous = UserClient::anonymous(node.address());
    anonymous.call_json("Auth/UserAdd", &json!({"name": "short", "password": "q7Z"}))?.into_body()?;
    anonymous.call_json("Auth/UserAdd", &json!({"name": "long", "password": "q7Z-q7Z-q7Z"}))?.into_body()?;
    let long = "x".repeat(73);
    let result = anonymous.call_json("Auth/UserAdd", &json!({"name": "longer", "password": long}))?;
    ensure!(result.text == "bcrypt: password length exceeds 72 bytes", "{result:?}");
    // Log lines are written by another thread, at the latest before the exit.
    node.terminate()?;
    let log = node.log();
    ensure!(log.contains("a password of fewer than 8 bytes was set"), "{log}");
    let noted: Vec<&str> = log.lines().filter(|line| line.contains("fewer than")).collect();
    ensure!(noted.len() == 1 && noted[0].contains("short"), "{noted:?}");
    ensure!(!log.contains("q7Z"), "{log}");
    Ok(())
}

/// If a user without a password tries to log in with one, this is not logged as a wrong password.
#[test]
fn ghsa_vjg6_93fv_qv64_passwordless_user_gets_distinct_error() -> anyhow::Result<()> {
    let mut node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    enable_auth(node.address(), SECRET, "alice-password")?;
    let root = UserClient::log_in(node.address(), "root", SECRET)?;
    root.call_json("Auth/UserAdd", &json!({"name": "ben", "options": {"no_password": true}}))?.into_body()?;
    let anonymous = UserClient::anonymous(node.address());
    let result = anonymous.call_json("Auth/Authenticate", &json!({"name": "ben", "password": "x"}))?;
    ensure!(result.text.contains("no password"), "{result:?}");
    let result = anonymous.call_json("Auth/Authenticate", &json!({"name": "alice", "password": "x"}))?;
    ensure!(result.code == 3, "{result:?}");
    node.terminate()?;
    let log = node.log();
    let wrong: Vec<&str> = log.lines().filter(|line| line.contains("a wrong password was given")).collect();
    ensure!(wrong.len() == 1 && wrong[0].contains("alice"), "{log}");
    Ok(())
}

/// etcd wrote the passwords of Authenticate requests to its WAL.
#[test]
fn ghsa_528j_9r78_wffx_data_dir_contains_no_password() -> anyhow::Result<()> {
    let mut node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    enable_auth(node.address(), SECRET, SECRET)?;
    let root = UserClient::log_in(node.address(), "root", SECRET)?;
    root.put("a-key-that-is-looked-for")?.into_body()?;
    let second = format!("{SECRET}-too");
    root.call_json("Auth/UserChangePassword", &json!({"name": "alice", "password": second}))?.into_body()?;
    UserClient::log_in(node.address(), "alice", &second)?;
    node.terminate()?;
    let mut files = 0;
    let found_key = find_in_files(&node.data_dir(), b"a-key-that-is-looked-for", &mut files)?;
    ensure!(found_key.is_some(), "none of {files} files contains the key");
    let found = find_in_files(&node.data_dir(), SECRET.as_bytes(), &mut files)?;
    ensure!(found.is_none(), "{found:?} contains a password");
    Ok(())
}

/// Finds a file below this directory that contains these bytes.
fn find_in_files(dir: &Path, bytes: &[u8], files: &mut usize) -> anyhow::Result<Option<String>> {
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            if let Some(found) = find_in_files(&path, bytes, files)? {
                return Ok(Some(found));
            }
        } else {
            *files += 1;
            let text = fs::read(&path)?;
            if text.windows(bytes.len()).any(|window| window == bytes) {
                return Ok(Some(path.display().to_string()));
            }
        }
    }
    Ok(None)
}

/// With debug logging, etcd showed Authenticate requests with their passwords.
#[test]
fn cve_2021_28235_debug_output_contains_no_password() -> anyhow::Result<()> {
    let mut node =
        StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4", "--log-level=debug"])?;
    enable_auth(node.address(), SECRET, SECRET)?;
    UserClient::log_in(node.address(), "root", SECRET)?;
    UserClient::anonymous(node.address())
        .call_grpc("Auth/Authenticate", &json!({"name": "alice", "password": SECRET}))?
        .into_body()?;
    for path in [
        "/debug/requests?fam=grpc.Recv.etcdserverpb.Auth&b=0&exp=1",
        "/debug/events",
        "/debug/pprof/",
        "/debug/pprof/cmdline",
        "/config/local/log",
    ] {
        let reply = send_http_request(&node, "GET", path, &[], "")?;
        ensure!(reply.status == 404, "{path}: {}", reply.status);
    }
    for path in ["/debug/vars", "/metrics", "/health"] {
        let reply = send_http_request(&node, "GET", path, &[], "")?;
        ensure!(reply.status == 200 && !reply.body_text().contains(SECRET), "{path} has it");
    }
    node.terminate()?;
    ensure!(!node.log().contains(SECRET), "the log contains the password: {}", node.log());
    Ok(())
}
