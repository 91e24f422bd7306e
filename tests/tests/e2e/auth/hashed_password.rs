//! Requests that carry the hash of a password instead of the password.

use std::time::Duration;

use ::tests::{ServerBinary, StandaloneServer, etcdctl, http1};
use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// bcrypt of `new-secret`.
const HASH: &str = "$2a$04$abcdefghijklmnopqrstuu3Pu20TXel8FhhEnNrY5yjlYxuoMtNsa";

#[test]
fn hashed_password_field_sets_password_and_invalid_hash_is_refused() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let call = |path: &str, token: &str, body: Value| -> anyhow::Result<Value> {
        let headers = [("Authorization".to_owned(), token.to_owned())];
        let body = body.to_string();
        let request =
            http1::encode_request("POST", &format!("/v3/auth/{path}"), &headers, Some(body.as_bytes()));
        Ok(serde_json::from_slice(
            &http1::send_on_new_connection(node.address(), &request, Duration::from_mins(1))?.body,
        )?)
    };
    let token = |name: &str, password: &str| {
        let reply = call("authenticate", "", json!({"name": name, "password": password})).ok()?;
        reply["token"].as_str().map(str::to_owned)
    };
    etcdctl::create_users(|words| etcdctl::run(&node.url(), words).map(drop))?;
    let root = token("root", "secret").unwrap_or_default();
    let set = |path: &str, token: &str, name: &str, hash: &str| {
        call(path, token, json!({"name": name, "hashedPassword": STANDARD.encode(hash)}))
    };
    ensure!(set("user/changepw", &root, "ana", "no hash")?["code"] == 3);
    ensure!(set("user/changepw", &token("ana", "word").unwrap_or_default(), "root", HASH)?["code"] == 7);
    for (path, name) in [("user/changepw", "ana"), ("user/add", "bob")] {
        let reply = set(path, &root, name, HASH)?;
        let works = ["new-secret", "word", ""].map(|password| token(name, password).is_some());
        ensure!(works == [true, false, false], "{path}: {reply}, {works:?}");
    }
    Ok(())
}
