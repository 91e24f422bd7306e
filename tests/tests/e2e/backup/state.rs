//! Creates data of every kind, and reads everything that a member shows of it.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::v2::{V2Client, basic_auth};
use ::tests::{Cluster, etcdctl, http1, until};
use anyhow::{Context, ensure};
use serde_json::Value;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The flag to log in as root.
pub(crate) const ROOT: &str = "--user=root:secret";
/// The root of v3, whose users also count in v2.
const V2_ROOT: &str = "root:secret";

/// Revisions at which the v3 keyspace is read.
const REVISIONS: [i64; 4] = [2, 10, 60, 110];

/// Runs kvorumctl with the endpoints of these members; returns its output.
pub(crate) fn run_kvorumctl(cluster: &Cluster, members: &[usize], words: &[&str]) -> anyhow::Result<String> {
    let urls: Vec<String> = members.iter().map(|number| cluster.member(*number).setup.client_url()).collect();
    etcdctl::kvorumctl(&[&["--endpoints", &urls.join(","), "--command-timeout=20s"], words].concat())
}

/// Writes v3 keys with a history and leases, v2 keys, and users and roles of both. Then enables authentication.
pub(crate) fn write_keys_and_enable_auth(cluster: &Cluster, at: usize) -> anyhow::Result<()> {
    let client = cluster.member(at).client()?;
    for number in 0..100 {
        client.put(&format!("key-{}", number % 40), &format!("value {number}"))?;
    }
    for number in 0..10 {
        let lease = client.grant_lease(3600 + number)?;
        client.put_with_lease(&format!("leased-{number}"), lease)?;
    }
    client.delete("key-7")?;
    run_kvorumctl(cluster, &[at], &["compaction", "50"])?;
    let mut v2 = V2Client::new(&[cluster.member(at).address()], TIMEOUT);
    for number in 0..50 {
        v2.request_with_retry(
            "PUT",
            &format!("/tree/{}/{number}", number % 5),
            &[("value", "x"), ("ttl", "7200")],
        )?;
        v2.request_with_retry("POST", "/queue", &[("value", "job")])?;
    }
    v2.request_with_retry("PUT", "/_hidden/a", &[("value", "1")])?;
    v2.request_with_retry("PUT", "/later", &[("dir", "true"), ("ttl", "3600")])?;
    let (users, address) = ("/v2/auth/users/", cluster.member(at).address());
    for (path, body) in [
        (format!("{users}root"), r#"{"user":"root","password":"secret"}"#),
        (format!("{users}ana"), r#"{"user":"ana","password":"word"}"#),
    ] {
        let reply = http1::send_on_new_connection(
            address,
            &http1::encode_request("PUT", &path, &[], Some(body.as_bytes())),
            TIMEOUT,
        )?;
        ensure!(reply.status < 300, "{path}: {}", reply.body_text());
    }
    etcdctl::create_users(|words| run_kvorumctl(cluster, &[at], words).map(drop))
}

/// Everything that a member shows: v3 keys at several revisions, leases, users, roles, v2 keys with their history.
pub(crate) fn dump_state(cluster: &Cluster, at: usize) -> anyhow::Result<String> {
    let mut state = String::new();
    let mut show = |words: &[&str]| -> anyhow::Result<()> {
        let shown = run_kvorumctl(cluster, &[at], &[&[ROOT], words].concat())?;
        let mut lines: Vec<&str> = shown.lines().filter(|line| !line.contains("member_id")).collect();
        if words[0] == "lease" {
            // Leases are listed by expiry, which changes when the member starts.
            lines.sort_unstable();
        }
        writeln!(state, "{words:?}\n{}", lines.join("\n"))?;
        Ok(())
    };
    for revision in REVISIONS.into_iter().filter(|revision| *revision > 50) {
        show(&["get", "", "--prefix", "-w", "jsonl", "--rev", &revision.to_string()])?;
    }
    for words in [
        &["get", "", "--prefix", "-w", "jsonl"][..],
        &["lease", "list"],
        &["user", "list"],
        &["role", "list"],
        &["role", "get", "reader"],
        &["user", "get", "ana", "--detail"],
    ] {
        show(words)?;
    }
    let address = cluster.member(at).address();
    for target in
        ["/v2/keys/?recursive=true&sorted=true", "/v2/keys/_hidden?recursive=true", "/v2/auth/users"]
    {
        writeln!(state, "{}", read_v2(address, target)?)?;
    }
    let newest = V2Client::new(&[address], TIMEOUT).with_user(V2_ROOT).request("GET", "/none", &[])?.index;
    // The latest events are about users, and are not reported.
    for since in (newest - 90..newest - 30).step_by(5) {
        writeln!(
            state,
            "{}",
            read_v2(address, &format!("/v2/keys/?recursive=true&wait=true&waitIndex={since}"))?
        )?;
    }
    Ok(state)
}

/// The latest revision and its v3 hash.
pub(crate) fn latest_revision_and_hash(cluster: &Cluster, at: usize) -> anyhow::Result<(i64, u32)> {
    let output = run_kvorumctl(cluster, &[at], &[ROOT, "endpoint", "hashkv", "-w", "json"])?;
    let output: Value = serde_json::from_str(&output)?;
    let answer = &output[0]["HashKV"];
    let revision = answer["header"]["revision"].as_i64().context("a revision")?;
    Ok((revision, answer["hash"].as_u64().and_then(|hash| u32::try_from(hash).ok()).context("a hash")?))
}

/// Waits until these members have the same hash at the same revision, and returns both.
pub(crate) fn wait_equal_hashes(cluster: &Cluster, members: &[usize]) -> anyhow::Result<(i64, u32)> {
    let equal = until(TIMEOUT, || {
        let hashes: Vec<(i64, u32)> =
            members.iter().filter_map(|at| latest_revision_and_hash(cluster, *at).ok()).collect();
        let first = hashes.first().copied()?;
        (hashes.len() == members.len() && hashes.iter().all(|hash| *hash == first)).then_some(first)
    });
    equal.context("the hashes stay different")
}

/// The ids of the members, according to one of them.
pub(crate) fn member_ids(cluster: &Cluster, at: usize) -> anyhow::Result<Vec<u64>> {
    let output: Value =
        serde_json::from_str(&run_kvorumctl(cluster, &[at], &[ROOT, "member", "list", "-w", "json"])?)?;
    let members = output["members"].as_array().context("a list")?;
    Ok(members.iter().filter_map(|member| member["ID"].as_u64()).collect())
}

/// Checks the permissions: ana may read her keys, and all other requests fail.
pub(crate) fn check_user_permissions(cluster: &Cluster, at: usize) -> anyhow::Result<()> {
    ensure!(run_kvorumctl(cluster, &[at], &["--user=ana:word", "get", "key-1"])?.starts_with("key-1\n"));
    for words in [
        &["get", "key-1"][..],
        &["--user=ana:wrong", "get", "key-1"],
        &["--user=ana:word", "put", "key-1", "x"],
        &["--user=ana:word", "get", "leased-1"],
    ] {
        ensure!(run_kvorumctl(cluster, &[at], words).is_err(), "{words:?} is allowed");
    }
    Ok(())
}

/// A response body and its index, without the remaining TTL, which depends on the clock.
fn read_v2(address: SocketAddr, target: &str) -> anyhow::Result<String> {
    let reply = http1::send_on_new_connection(
        address,
        &http1::encode_request("GET", target, &basic_auth(V2_ROOT), None),
        TIMEOUT,
    )?;
    ensure!(reply.status == 200, "{target}: {}", reply.body_text());
    let index = reply.header("x-etcd-index").unwrap_or_default();
    let mut body = reply.body_text();
    while let Some(at) = body.find("\"ttl\":") {
        let end = body.get(at..).and_then(|rest| rest.find(',')).context("the ttl is not the last field")?;
        body.replace_range(at..=at.saturating_add(end), "");
    }
    Ok(format!("{target} {} {index} {body}", reply.status))
}
