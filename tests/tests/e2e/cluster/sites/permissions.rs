//! Users have the same rights at both sites, and only root moves the votes, by whichever route.

use std::fs;

use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::cluster::{Member, Proxy, ProxyKind};
use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::http1::{Reply, encode_request, send_on_new_connection};
use ::tests::json::{base64, call_v3};
use ::tests::until;
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{TIMEOUT, config};

/// `authorization` may be empty.
fn send(member: &Member, method: &str, path: &str, authorization: &str, body: &str) -> anyhow::Result<Reply> {
    let headers =
        [("Authorization", authorization), ("X-Kvorum-Console", "1"), ("Content-Type", "application/json")];
    let headers = headers.into_iter().filter(|(_, value)| !value.is_empty());
    let headers: Vec<_> = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let request = encode_request(method, path, &headers, Some(body.as_bytes()));
    Ok(send_on_new_connection(member.address(), &request, TIMEOUT)?)
}

fn log_in(member: &Member, name: &str, password: &str) -> anyhow::Result<String> {
    let reply = call_v3(member.address(), "auth/authenticate", &json!({"name": name, "password": password}))?;
    Ok(reply["token"].as_str().context("a token")?.to_owned())
}

#[test]
fn standby_checks_users_as_a_voter_does_and_only_root_promotes() -> anyhow::Result<()> {
    let flags = ["--bcrypt-cost=4", "--enable-ui", "--audit-log-path=audit.log"];
    let mut cluster = sites::start(&config(1)?.with_links().with_flags(&flags), 1)?;
    let proxy = Proxy::start_with_cluster(&mut cluster, ProxyKind::Grpc)?;
    let standby = cluster.member(1);
    create_users(|words| cluster.etcdctl(&[1], words).map(drop))?;
    ensure!(log_in(standby, "ana", "wrong").is_err(), "a wrong password is accepted");
    let (ana, root) = (log_in(standby, "ana", "word")?, log_in(standby, "root", "secret")?);
    for member in [cluster.member(0), standby] {
        check_v3_rights(member, &ana, &root).context(member.name.clone())?;
    }
    check_v2_rights(standby)?;

    let url = format!("http://{}", proxy.address);
    let promote_through_proxy =
        |user| kvorumctl(&["--endpoints", &url, "--command-timeout=20s", user, "site", "promote", WEST]);
    let denied = promote_through_proxy("--user=ana:word");
    ensure!(format!("{denied:?}").contains("permission denied"), "{denied:?}");
    ensure!(sites::list(standby.address())?.has_all_votes(EAST), "a denied promotion has had an effect");
    sites::wait_healthy(&cluster, &[0, 1])?;
    promote_through_proxy("--user=root:secret")?;
    sites::wait_active(&cluster, &[0, 1], WEST)?;
    sites::wait_healthy(&cluster, &[0, 1])?;
    let reply = send(standby, "POST", "/ui/api/v3/site/promote", &root, r#"{"site":"east"}"#)?;
    ensure!(reply.status == 200, "{}", reply.body_text());
    sites::wait_active(&cluster, &[0, 1], EAST)?;

    wait_audit_line(standby, &json!({"user": "ana", "result": "denied", "site": WEST}))?;
    wait_audit_line(standby, &json!({"user": "root", "result": "ok", "site": EAST, "console": true}))?;
    cluster.mark_passed()
}

fn check_v3_rights(member: &Member, ana: &str, root: &str) -> anyhow::Result<()> {
    let (readable, other) = (json!({"key": base64("key-1")}), json!({"key": base64("other")}));
    let local = json!({"key": base64("other"), "serializable": true});
    // The statuses for nobody, for ana, and for root. Promoting the active site changes nothing.
    for (path, body, expected) in [
        ("/v3/kv/range", &readable, [400, 200, 200]),
        ("/v3/kv/range", &other, [400, 403, 200]),
        ("/v3/kv/range", &local, [400, 403, 200]),
        ("/v3/kv/put", &readable, [400, 403, 200]),
        ("/v3/auth/user/list", &json!({}), [400, 403, 200]),
        ("/v3/site/list", &json!({}), [400, 200, 200]),
        ("/v3/site/promote", &json!({"site": EAST}), [400, 403, 200]),
    ] {
        for (token, status) in ["", ana, root].into_iter().zip(expected) {
            let reply = send(member, "POST", path, token, &body.to_string())?;
            ensure!(reply.status == status, "{path} {body} with {token:?}: {reply:?}, {}", reply.body_text());
        }
    }
    for path in ["/v3/site/promote", "/ui/api/v3/site/promote"] {
        for (token, error) in [("", "user name is empty"), (ana, "permission denied")] {
            let answer = send(member, "POST", path, token, r#"{"site":"west"}"#)?.body_text();
            ensure!(answer.contains(error), "{path}: {answer}");
        }
    }
    Ok(())
}

fn check_v2_rights(standby: &Member) -> anyhow::Result<()> {
    let (root, guess) =
        (format!("Basic {}", base64("root:secret")), format!("Basic {}", base64("root:guess")));
    for (method, path, authorization, body, status) in [
        // The users of v3 count until v2 has its own.
        ("PUT", "keys/node?value=y", "", "", 401),
        ("PUT", "auth/users/root", &root, r#"{"user":"root","password":"secret"}"#, 201),
        ("PUT", "auth/enable", &root, "", 200),
        ("PUT", "keys/node?value=x", &root, "", 201),
        ("PUT", "keys/node?value=y", "", "", 401),
        ("GET", "keys/node", &guess, "", 401),
        ("GET", "keys/node", &root, "", 200),
    ] {
        let reply = send(standby, method, &format!("/v2/{path}"), authorization, body)?;
        ensure!(reply.status == status, "{method} {path}: {}, {}", reply.status, reply.body_text());
    }
    Ok(())
}

/// Waits for a line of `SitePromote` with these fields.
fn wait_audit_line(member: &Member, fields: &Value) -> anyhow::Result<()> {
    let read = || fs::read_to_string(member.dir().join("audit.log")).unwrap_or_default();
    let is_wanted = |line: Value| {
        line["operation"] == "SitePromote"
            && fields.as_object().into_iter().flatten().all(|(name, value)| line[name] == *value)
    };
    until(TIMEOUT, || {
        read().lines().filter_map(|line| serde_json::from_str(line).ok()).any(is_wanted).then_some(())
    })
    .with_context(|| format!("no line has {fields}:\n{}", read()))
}
