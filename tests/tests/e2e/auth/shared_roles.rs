//! Users share the permissions of their roles.

use ::tests::json::base64;
use ::tests::metrics::metric_sum;
use ::tests::{ServerBinary, StandaloneServer};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::auth::user_client::{call_json, header_pair};

#[test]
fn users_with_a_role_of_their_own_do_not_copy_a_shared_role() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let call = |method: &str, body: Value| call_json(server.address(), method, &[], &body)?.into_body();
    let grant = |role: &str, key: &str, end: &str| {
        let perm = json!({"permType": "READWRITE", "key": base64(key), "range_end": base64(end)});
        call("Auth/RoleGrantPermission", json!({"name": role, "perm": perm})).map(drop)
    };
    call("Auth/RoleAdd", json!({"name": "shared"}))?;
    (100..200).try_for_each(|number| grant("shared", &format!("{number}a"), &format!("{number}b")))?;
    let users = ["root", "101", "102", "103"];
    for user in users {
        call("Auth/UserAdd", json!({"name": user, "password": "word"}))?;
        call("Auth/RoleAdd", json!({"name": user}))?;
        grant(user, &format!("{user}b"), &format!("{user}c"))?;
        for role in [user, "shared"] {
            call("Auth/UserGrantRole", json!({"user": user, "role": role}))?;
        }
    }
    call("Auth/AuthEnable", json!({}))?;
    let mut bytes = Vec::new();
    for user in &users[1..] {
        let login = call("Auth/Authenticate", json!({"name": user, "password": "word"}))?;
        let token = [header_pair("Authorization", login["token"].as_str().context("a token")?)];
        for owner in &users[1..] {
            let range =
                json!({"key": base64(&format!("{owner}a")), "range_end": base64(&format!("{owner}c"))});
            let code = call_json(server.address(), "KV/DeleteRange", &token, &range)?.code;
            ensure!(code == if owner == user { 0 } else { 7 }, "{user} at {owner}: {code}");
        }
        bytes.push(metric_sum(server.address(), "kvorum_memory_bytes", "permissions")?);
    }
    ensure!(bytes[0] > 10_000.0 && bytes[2] < bytes[0] + 1000.0, "{bytes:?}");
    Ok(())
}

#[test]
fn long_list_of_v2_users_has_the_roles_of_each() -> anyhow::Result<()> {
    use ::tests::http1::{encode_request, send_on_new_connection};
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4", "--enable-v2"])?;
    let call = |method: &str, path: &str, body: &Value| -> anyhow::Result<Value> {
        let request =
            encode_request(method, &format!("/v2/auth/{path}"), &[], Some(body.to_string().as_bytes()));
        let reply = send_on_new_connection(server.address(), &request, std::time::Duration::from_mins(1))?;
        ensure!(reply.status < 300, reply.body_text());
        Ok(serde_json::from_str(&reply.body_text())?)
    };
    let keys: Vec<_> = (0..1000).map(|number| format!("/apps/{number:020}")).collect();
    call("PUT", "roles/shared", &json!({"role": "shared", "permissions": {"kv": {"read": keys}}}))?;
    let mut users = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let path = format!("users/{name}");
        call("PUT", &path, &json!({"user": name, "password": "word", "roles": ["root", "shared"]}))?;
        users.push(call("GET", &path, &Value::Null)?);
    }
    ensure!(call("GET", "users", &Value::Null)? == json!({"users": users}));
    Ok(())
}
