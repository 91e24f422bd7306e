//! v2 users and roles on three members: permissions must be the same at each member, also after restarts and the
//! leader's failure.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, ServerBinary, http1, until};
use anyhow::{Context, ensure};

use crate::support::write_until_wal_truncated;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The `Authorization` headers for `root:pw` and `ann:pw`.
const ROOT: &str = "Basic cm9vdDpwdw==";
const ANN: &str = "Basic YW5uOnB3";

/// Sends a request. Returns the status, or 0 without a response.
fn http_status(address: SocketAddr, method: &str, path: &str, who: Option<&str>, body: Option<&str>) -> u16 {
    let headers: Vec<(String, String)> =
        who.map(|who| ("Authorization".to_owned(), who.to_owned())).into_iter().collect();
    let request = http1::encode_request(method, path, &headers, body.map(str::as_bytes));
    http1::send_on_new_connection(address, &request, TIMEOUT).map_or(0, |reply| reply.status)
}

/// Creates users and roles, and enables authentication. Some requests need root's password afterwards.
fn create_users(address: SocketAddr) -> anyhow::Result<()> {
    let changes = [
        ("keys/own/a", None, "value=1"),
        ("keys/other", None, "value=1"),
        (
            "auth/roles/own",
            None,
            r#"{"role":"own","permissions":{"kv":{"read":["/own/*"],"write":["/own/*"]}}}"#,
        ),
        ("auth/roles/guest", None, r#"{"role":"guest"}"#),
        ("auth/users/root", None, r#"{"user":"root","password":"pw"}"#),
        ("auth/users/ann", None, r#"{"user":"ann","password":"old","roles":["own"]}"#),
        ("auth/enable", None, ""),
        ("auth/users/ann", Some(ROOT), r#"{"user":"ann","password":"pw"}"#),
    ];
    for (path, who, body) in changes {
        let status = http_status(address, "PUT", &format!("/v2/{path}"), who, Some(body));
        ensure!((200..300).contains(&status), "PUT {path}: {status}");
    }
    Ok(())
}

/// Checks that every member has the same permissions once it has applied all changes.
fn check_permissions(cluster: &Cluster, when: &str) -> anyhow::Result<()> {
    let expected = [200, 401, 200, 401, 401, 200];
    for number in 0..cluster.len() {
        let address = cluster.member(number).address();
        let get = |path: &str, who| http_status(address, "GET", path, who, None);
        let mut seen = [0; 6];
        let agrees = until(TIMEOUT, || {
            seen = [
                get("/v2/keys/own/a", Some(ANN)),
                get("/v2/keys/other", Some(ANN)),
                get("/v2/keys/other", Some(ROOT)),
                get("/v2/keys/own/a", None),
                get("/v2/auth/users", Some(ANN)),
                get("/v2/auth/users", Some(ROOT)),
            ];
            (seen == expected).then_some(())
        });
        agrees.with_context(|| format!("{when}, member {number}: {seen:?}"))?;
    }
    Ok(())
}

#[test]
fn permissions_are_equal_on_all_members_after_failures() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--snapshot-count=10"]))?;
    let leader = cluster.wait_leader()?;
    let [one, other] = cluster.other_members(leader)[..] else { anyhow::bail!("three members") };
    // This member gets everything as a snapshot, because the others truncate the log entries that it needs.
    cluster.member_mut(other).kill()?;
    create_users(cluster.member(one).address())?;
    write_until_wal_truncated(&cluster, [one, leader])?;
    cluster.restart(other)?;
    check_permissions(&cluster, "after a snapshot")?;
    cluster.member(other).wait_log_text(&["installed a snapshot"])?;
    cluster.member_mut(leader).kill()?;
    cluster.restart(leader)?;
    check_permissions(&cluster, "after the leader's failure")?;
    for number in 0..cluster.len() {
        cluster.member_mut(number).kill()?;
    }
    cluster.start_all()?;
    check_permissions(&cluster, "after a restart of all")?;
    cluster.mark_passed()
}

#[test]
fn hidden_nodes_are_listed_only_with_the_permission_for_the_subtree() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let address = cluster.member(0).address();
    create_users(address)?;
    let grant = r#"{"role":"own","grant":{"kv":{"read":["/"]}}}"#;
    ensure!(http_status(address, "PUT", "/v2/auth/roles/own", Some(ROOT), Some(grant)) == 200);
    for (path, expected) in [("/", 200), ("/?hidden=true", 401), ("/own/?hidden=true", 200)] {
        ensure!(
            http_status(address, "GET", &format!("/v2/keys{path}"), Some(ANN), None) == expected,
            "{path}"
        );
    }
    cluster.mark_passed()
}

/// The next event of a stream; `None` if it has ended.
fn next_event(stream: &mut http1::LineStream) -> anyhow::Result<Option<String>> {
    match stream.receive() {
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(None),
        line => line?.context("the stream ended as if it were complete").map(Some),
    }
}

#[test]
fn wait_stream_ends_when_read_permission_is_lost() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 1))?;
    let address = cluster.member(0).address();
    let wait = |who: Option<&str>| -> anyhow::Result<http1::LineStream> {
        let headers: Vec<_> =
            who.map(|who| ("Authorization".to_owned(), who.to_owned())).into_iter().collect();
        let target = "/v2/keys/own/a?wait=true&stream=true";
        let mut lines =
            http1::LineStream::open(address, &http1::encode_request("GET", target, &headers, None), TIMEOUT)?;
        lines.read_head()?;
        Ok(lines)
    };
    let write = |value: &str| {
        let status =
            http_status(address, "PUT", "/v2/keys/own/a", Some(ROOT), Some(&format!("value={value}")));
        ensure!(status == 200 || status == 201, "{status}");
        Ok(())
    };
    // A stream that was opened before authentication was enabled is subject to it, too.
    let mut early = wait(None)?;
    create_users(address)?;
    let first = next_event(&mut early)?.context("an earlier event")?;
    ensure!(first.contains("/own/a"), "{first}");
    let mut ann = wait(Some(ANN))?;
    write("hers")?;
    ensure!(next_event(&mut early)?.is_none(), "a guest still gets events");
    let event = next_event(&mut ann)?.context("she may")?;
    ensure!(event.contains("hers"), "{event}");
    let revoke = r#"{"role":"own","revoke":{"kv":{"read":["/own/*"]}}}"#;
    ensure!(http_status(address, "PUT", "/v2/auth/roles/own", Some(ROOT), Some(revoke)) == 200, "revoked");
    write("secret")?;
    let after = next_event(&mut ann)?;
    ensure!(after.is_none(), "she still gets events: {after:?}");
    cluster.mark_passed()
}
