//! Passwords that cannot be set.

use ::tests::json::base64;
use ::tests::{ServerBinary, StandaloneServer, etcdctl, http1};
use anyhow::ensure;
use serde_json::json;

use super::user_client::{TIMEOUT, UserClient, enable_auth, header_pair};

const INVALID_ARGUMENT: u16 = 3;
const HASH_OF_EMPTY: &str = "$2a$04$abcdefghijklmnopqrstuubyCG3zY1GIXMyxfivm.ClDiInHzxjiq";

fn start() -> anyhow::Result<StandaloneServer> {
    StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])
}

#[test]
fn empty_v3_password_is_refused_and_changes_nothing() -> anyhow::Result<()> {
    let node = start()?;
    enable_auth(node.address(), "root-password", "alice-password")?;
    let root = UserClient::log_in(node.address(), "root", "root-password")?;
    for (method, name) in [("Auth/UserAdd", "bob"), ("Auth/UserChangePassword", "alice")] {
        for request in [
            json!({"name": name}),
            json!({"name": name, "password": "\0"}),
            json!({"name": name, "hashedPassword": base64(HASH_OF_EMPTY)}),
        ] {
            for reply in [root.call_json(method, &request)?, root.call_grpc(method, &request)?] {
                ensure!(
                    reply.code == INVALID_ARGUMENT && reply.text.contains("the password is empty"),
                    "{request}: {reply:?}"
                );
            }
        }
    }
    UserClient::log_in(node.address(), "alice", "alice-password")?;
    root.call_json("Auth/UserAdd", &json!({"name": "bob", "options": {"no_password": true}}))?.into_body()?;
    Ok(())
}

#[test]
fn empty_or_long_v2_password_is_refused() -> anyhow::Result<()> {
    let node = start()?;
    let put = |name: &str, password: &str| {
        let body = json!({"user": name, "password": password}).to_string();
        let headers = [header_pair("Content-Type", "application/json")];
        let request =
            http1::encode_request("PUT", &format!("/v2/auth/users/{name}"), &headers, Some(body.as_bytes()));
        http1::send_on_new_connection(node.address(), &request, TIMEOUT)
    };
    ensure!(put("old", &"p".repeat(72))?.status == 201);
    for name in ["new", "old"] {
        for (password, cause) in [
            ("", "password"),
            ("\0", "is empty"),
            (&"p".repeat(73), "72 bytes"),
            (&"ü".repeat(37), "72 bytes"),
        ] {
            let reply = put(name, password)?;
            ensure!(
                reply.status == 400 && reply.body_text().contains(cause),
                "{name}: {}",
                reply.body_text()
            );
        }
    }
    Ok(())
}

#[test]
fn kvorumctl_sends_no_empty_password() -> anyhow::Result<()> {
    let node = start()?;
    for command in
        ["user add root:", "user add root --interactive=false", "user passwd root --interactive=false"]
    {
        let result = etcdctl::kvorumctl(
            &format!("--endpoints={} {command}", node.url()).split(' ').collect::<Vec<_>>(),
        );
        ensure!(result.is_err_and(|error| error.to_string().contains("empty password")), "{command}");
    }
    Ok(())
}

#[test]
fn secret_with_more_than_the_password_adds_no_root_but_keeps_an_existing_one() -> anyhow::Result<()> {
    let node = start()?;
    let endpoints = format!("--endpoints={}", node.url());
    let add = |secret: &str| {
        etcdctl::kvorumctl(&[
            &endpoints,
            "user",
            "add",
            "--if-not-exists",
            &format!("--new-user-password={secret}"),
            "--",
            "root",
        ])
    };
    for (secret, cause) in
        [("word\n", "line break"), ("word ", "space"), ("\u{feff}word", "invisible"), (HASH_OF_EMPTY, "hash")]
    {
        ensure!(add(secret).is_err_and(|error| error.to_string().contains(cause)), "{secret:?}");
    }
    ensure!(add("word")?.contains("created") && add("word\n")?.is_empty());
    Ok(())
}
