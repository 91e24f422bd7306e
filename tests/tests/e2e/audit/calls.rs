//! What the lines say: changed keys, reads, streams, and writes whose callers have left.

use std::fs;
use std::process::Command;

use ::tests::cluster::{Proxy, ProxyKind};
use ::tests::http1::{LineStream, encode_request};
use ::tests::json::{base64, start_v3_call};
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::{Cluster, repository_root, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{Audited, TIMEOUT, config};

/// The operations that the guide's command finds.
fn who_deleted(member: &Audited, key: &str) -> anyhow::Result<Vec<Value>> {
    let guide = fs::read_to_string(repository_root().join("docs/operations/audit.md"))?;
    let command =
        guide.split("```").filter_map(|block| block.strip_prefix("sh\n")).find(|block| block.contains("jq "));
    let mut shell = Command::new("sh");
    shell.args(["-c", command.context("a command")?]).env("KEY", key);
    let output = shell.current_dir(member.file.with_file_name("")).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    lines.map(|line| Ok(line?["operation"].take())).collect()
}

#[test]
#[ignore = "make test-interop: needs jq"]
fn guide_finds_who_deleted_a_key_in_any_way() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1, &[])?)?;
    let (mut member, client) = (Audited::of_member(&cluster, 0), cluster.member(0).client()?);
    let large = |at| format!("large/{at}/{}", "x".repeat(100_000));
    for key in ["range/a", "range/b", "txn", "kept"].map(str::to_owned).into_iter().chain((10..25).map(large))
    {
        client.put(&key, "top-secret")?;
    }
    let lease = client.grant_lease(600)?;
    client.put_with_lease("revoked", lease)?;
    let short = client.grant_lease(3)?;
    client.put_with_lease("expired", short)?;
    member.send("PUT", "/v2/keys/ends", "", "value=top-secret&ttl=1")?;
    member.send("PUT", "/v2/keys/dir/sub/file", "", "value=top-secret")?;
    member.wait_line(&json!({"operation": "LeaseExpiry", "deleted": ["expired"], "leases": [format!("{short:x}")], "user": null}))?;
    member.wait_line(&json!({"operation": "KeyExpiry", "deleted": ["/ends"]}))?;
    member.new_lines()?;

    let range = |first: &str, end: &str| json!({"key": base64(first), "range_end": base64(end)});
    let deleted = member.call("kv/deleterange", "", &range("range/", "range0"))?;
    let revision: u64 = deleted["header"]["revision"].as_str().context("a revision")?.parse()?;
    let delete = |key| json!([{"request_delete_range": range(key, "")}]);
    let compare = json!([{"key": base64("txn"), "target": "VERSION", "version": 9}]);
    member.call(
        "kv/txn",
        "",
        &json!({"compare": compare, "success": delete("kept"), "failure": delete("txn")}),
    )?;
    client.revoke_lease(lease)?;
    member.call("kv/deleterange", "", &range("large/", "large0"))?;
    member.send("DELETE", "/v2/keys/dir/sub/file?prevValue=not-top-secret", "", "")?;
    member.send("DELETE", "/v2/keys/dir/?recursive=true", "", "")?;
    member.send("POST", "/v3/kv/put", "", r#"{"key":"aw==","lease":"top-secret"}"#)?;
    member.expect_lines(&[
        json!({"keys": [{"key": "range/", "range_end": "range0"}], "deleted": ["range/a", "range/b"], "revision": revision}),
        json!({"keys": [{"key": "kept"}, {"key": "txn"}], "deleted": ["txn"], "revision": revision + 1}),
        json!({"lease": format!("{lease:x}"), "deleted": ["revoked"]}),
        json!({"deleted_count": 15, "truncated": true}),
        json!({"result": "failed", "error": "Compare failed", "deleted": null}),
        json!({"keys": [{"key": "/dir"}], "deleted": ["/dir"]}),
        json!({"operation": "Put", "result": "failed"}),
    ])?;
    for (key, operation) in [
        ("range/b", "DeleteRange"),
        (&large(24), "DeleteRange"),
        ("txn", "Txn"),
        ("revoked", "LeaseRevoke"),
        ("expired", "LeaseExpiry"),
        ("/ends", "KeyExpiry"),
        ("/dir/sub/file", "DELETE /v2/keys"),
    ] {
        ensure!(who_deleted(&member, key)? == [operation], "{operation}: {:?}", who_deleted(&member, key)?);
    }
    ensure!(who_deleted(&member, "kept")?.is_empty() && who_deleted(&member, "range/c")?.is_empty());
    cluster.mark_passed()
}

#[test]
fn concurrent_writes_each_have_their_own_key_and_revision() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &[])?)?;
    cluster.wait_leader()?;
    let write = |writer: usize| {
        let client = cluster.member(writer % 3).client()?;
        let put = |at| {
            let key = format!("{writer}/{at}");
            client.delete("none")?;
            Ok((writer % 3, json!({"revision": client.put(&key, "top-secret")?, "written": [key]})))
        };
        (0..20).map(put).collect::<anyhow::Result<Vec<_>>>()
    };
    let written = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..12).map(|writer| scope.spawn(move || write(writer))).collect();
        writers.into_iter().map(|writer| writer.join().expect("no panic")).collect::<anyhow::Result<Vec<_>>>()
    })?;
    for number in 0..3 {
        let lines = Audited::of_member(&cluster, number).new_lines()?;
        ensure!(lines.len() == 160 && lines.iter().filter(|line| !line["written"].is_null()).count() == 80);
        for (_, fields) in written.iter().flatten().filter(|(member, _)| *member == number) {
            ensure!(lines.iter().any(|line| super::has_fields(line, fields)), "no line has {fields}");
        }
    }
    cluster.mark_passed()
}

#[test]
fn reads_are_recorded_by_prefix_and_denied_streams_always() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1, &["--audit-log-read-prefixes=/s/, /other"])?)?;
    let mut member = Audited::of_member(&cluster, 0);
    let [root, ana] = member.enable_auth()?;
    member.call("kv/put", &root, &json!({"key": base64("/s/e/1")}))?;
    // Both APIs get a root with this password.
    let v2_root = format!("Basic {}", base64("root:top-secret"));
    member.send("DELETE", "/v2/members/1", "", "")?;
    member.wait_line(&json!({"operation": "DELETE /v2/members", "result": "denied"}))?;
    member.new_lines()?;
    member.call("kv/range", &root, &json!({"key": base64("/public")}))?;
    member.call("kv/range", &root, &json!({"key": "AA==", "range_end": "AA=="}))?;
    member.call("kv/txn", &root, &json!({"compare": [{"key": base64("/s/a")}]}))?;
    member.send("GET", "/v2/keys/public", &v2_root, "")?;
    member.send("GET", "/v2/keys/s", &v2_root, "")?;
    member.expect_lines(&[
        json!({"operation": "Range", "user": "root", "revision": 2, "keys": [{"key": "\0", "range_end": "\0"}]}),
        json!({"operation": "Txn", "keys": [{"key": "/s/a"}]}),
        json!({"operation": "GET /v2/keys", "user": "root", "keys": [{"key": "/s"}]}),
    ])?;

    let watch = |key| json!({"create_request": {"key": base64(key)}}).to_string();
    let mut streams = Vec::new();
    for (path, token, body, answers) in [
        ("watch", &root, watch("/public") + &watch("/s/a"), 2),
        ("watch", &ana, watch("/public"), 1),
        ("election/observe", &root, json!({"name": base64("/s/e")}).to_string(), 1),
        ("election/observe", &ana, json!({"name": base64("/e")}).to_string(), 1),
    ] {
        let headers = [("Authorization".to_owned(), token.clone())];
        let request = encode_request("POST", &format!("/v3/{path}"), &headers, Some(body.as_bytes()));
        let mut stream = LineStream::open(member.address, &request, TIMEOUT)?;
        if token == &ana && path != "watch" {
            ensure!(stream.into_reply()?.status != 200);
            continue;
        }
        (0..answers).try_for_each(|_| stream.receive().map(drop))?;
        streams.push(stream);
    }
    member.expect_lines(&[
        json!({"operation": "Watch", "user": "root", "result": "ok", "keys": [{"key": "/s/a"}]}),
        json!({"operation": "Watch", "user": "ana", "result": "denied", "keys": [{"key": "/public"}]}),
        json!({"operation": "Observe", "user": "root", "result": "ok"}),
        json!({"operation": "Observe", "user": "ana", "result": "denied"}),
    ])?;
    drop(streams);

    member.call("auth/role/add", &root, &json!({"name": "v2-anonymous"}))?;
    member.call(
        "auth/role/grant",
        &root,
        &json!({"name": "v2-anonymous", "perm": {"key": base64("/s/w")}}),
    )?;
    member.send("PUT", "/v2/auth/users/root", &v2_root, r#"{"user":"root","password":"top-secret"}"#)?;
    let mut wait = LineStream::open(
        member.address,
        &encode_request("GET", "/v2/keys/s/w?wait=true", &[], None),
        TIMEOUT,
    )?;
    wait.read_head()?;
    // The guest of v2 has no rights.
    member.send("PUT", "/v2/auth/enable", &v2_root, "")?;
    for result in ["ok", "denied"] {
        member
            .wait_line(&json!({"operation": "GET /v2/keys", "keys": [{"key": "/s/w"}], "result": result}))?;
    }
    // The users of v3 still guard the members, and the answer of v2 is then etcd's internal error.
    member.new_lines()?;
    ensure!(member.send("DELETE", "/v2/members/1", &v2_root, "")?.status == 500);
    member.expect_lines(&[json!({"operation": "DELETE /v2/members", "result": "denied"})])?;

    let headers = [("Sec-Fetch-Site", "cross-site"), ("X-Forwarded-For", "\"a\\")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let request = encode_request("POST", "/ui/api/v3/kv/put?value=top-secret", &headers, Some(b"{}"));
    ensure!(::tests::http1::send_on_new_connection(member.address, &request, TIMEOUT)?.status == 403);
    member.expect_lines(&[
        json!({"operation": "POST /ui/api/v3/kv/put", "result": "denied", "forwarded_for": "\"a\\"}),
    ])?;
    cluster.mark_passed()
}

#[test]
fn calls_through_the_grpc_proxy_have_their_user_and_its_probes_no_line() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1, &["--audit-log-read-prefixes=*"])?.with_links())?;
    let proxy = Proxy::start_with_cluster(&mut cluster, ProxyKind::Grpc)?;
    let mut member = Audited::of_member(&cluster, 0);
    member.enable_auth()?;
    member.new_lines()?;
    let probes = || metric_sum(member.address, "grpc_server_handled_total", "\"Range\"");
    let before = probes()?;
    let was_probed = || probes().ok().filter(|now| *now >= before + 2.0);
    until(TIMEOUT, was_probed).context("no probes")?;
    let endpoint = format!("--endpoints=http://{}", proxy.address);
    ::tests::etcdctl::kvorumctl(&[&endpoint, "--user=root:top-secret", "put", "key", "top-secret"])?;
    member
        .expect_lines(&[json!({"operation": "Authenticate"}), json!({"written": ["key"], "user": "root"})])?;
    cluster.mark_passed()
}

#[test]
fn writes_whose_callers_have_left_are_recorded_with_their_outcome() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &[])?.with_timing(100, 3000))?;
    let leader = cluster.wait_leader()?;
    let (member, others) = (Audited::of_member(&cluster, leader), cluster.other_members(leader));
    let client = cluster.member(leader).client()?;
    let revision = client.put("gone", "top-secret")?;
    others.iter().try_for_each(|other| cluster.member(*other).pause())?;
    let v3 = start_v3_call(member.address, "kv/deleterange", &json!({"key": base64("gone")}))?;
    let v2 = LineStream::open(
        member.address,
        &encode_request("PUT", "/v2/keys/left", &[], Some(b"value=top-secret")),
        TIMEOUT,
    )?;
    wait_metric(member.address, "etcd_server_proposals_pending", "", 2.0..)?;
    drop((v3, v2));
    wait_metric(member.address, "etcd_server_proposals_failed_total", "", 2.0..)?;
    others.iter().try_for_each(|other| cluster.member(*other).resume())?;
    member.wait_line(
        &json!({"result": "ok", "unanswered": true, "deleted": ["gone"], "revision": revision + 1}),
    )?;
    member.wait_line(&json!({"result": "ok", "unanswered": true, "written": ["/left"]}))?;

    let lock = |lease| json!({"name": base64("lock"), "lease": lease});
    member.call("lock/lock", "", &lock(client.grant_lease(600)?))?;
    let waiter = start_v3_call(member.address, "lock/lock", &lock(client.grant_lease(600)?))?;
    until(TIMEOUT, || client.get_prefix("lock/").ok().filter(|found| found.kvs.len() == 2))
        .context("a waiter")?;
    drop(waiter);
    let line = member.wait_line(&json!({"operation": "Lock", "result": "canceled", "deleted_count": 1}))?;
    ensure!(line["written"] == line["deleted"], "{line}");
    cluster.mark_passed()
}
