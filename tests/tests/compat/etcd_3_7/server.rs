//! Responses and metrics of the server.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::json::{base64, call_v3, start_v3_call};
use ::tests::metrics::metric_sum;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, grpc, http1, operator_actions};
use anyhow::{Context, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start_node() -> anyhow::Result<StandaloneServer> {
    StandaloneServer::start(&ServerBinary::kvorum()?, &["--enable-v2=true", "--bcrypt-cost=4"])
}

#[test]
fn auth_status_needs_no_token_and_role_root_shows_all_keys() -> anyhow::Result<()> {
    let node = start_node()?;
    call_v3(node.address(), "auth/role/add", &json!({"name": "root"}))?;
    call_v3(node.address(), "auth/role/grant", &json!({"name": "root", "perm": {"key": base64("a")}}))?;
    let role = call_v3(node.address(), "auth/role/get", &json!({"role": "root"}))?;
    ensure!(role["perm"] == json!([{"permType": "READWRITE", "range_end": "AA=="}]), "{role}");
    let endpoints = format!("--endpoints={}", node.url());
    create_users(|words| kvorumctl(&[&[endpoints.as_str()], words].concat()).map(drop))?;
    let status = call_v3(node.address(), "auth/status", &json!({}))?;
    ensure!(status["enabled"] == true, "{status}");
    ensure!(
        call_v3(node.address(), "auth/user/list", &json!({})).is_err(),
        "users are listed without a token"
    );
    Ok(())
}

#[test]
fn hashed_password_may_have_line_breaks() -> anyhow::Result<()> {
    let node = start_node()?;
    let hash = base64(&format!("$2a$04${}", ".".repeat(53)));
    let (first, second) = hash.split_at(76);
    let user = json!({"name": "ana", "hashedPassword": format!("{first}\n{second}\n")});
    call_v3(node.address(), "auth/user/add", &user)?;
    let users = call_v3(node.address(), "auth/user/list", &json!({}))?;
    ensure!(users["users"] == json!(["ana"]), "{users}");
    Ok(())
}

#[test]
fn empty_keyspace_has_hashes_and_a_size() -> anyhow::Result<()> {
    let node = start_node()?;
    for path in ["maintenance/hash", "maintenance/hashkv"] {
        let answer = call_v3(node.address(), path, &json!({}))?;
        ensure!(answer["hash"].is_u64(), "{path}: {answer}");
    }
    // etcdctl divides by it.
    let status = call_v3(node.address(), "maintenance/status", &json!({}))?;
    ensure!(status["dbSize"].is_string() && status["dbSizeInUse"].is_string(), "{status}");
    Ok(())
}

#[test]
fn watch_from_negative_revision_is_refused_in_order() -> anyhow::Result<()> {
    let node = start_node()?;
    let create = |start: i64| json!({"create_request": {"key": base64("a"), "start_revision": start}});
    let body = [0, -1, 0].map(|start| create(start).to_string()).concat();
    let request = http1::encode_request("POST", "/v3/watch", &[], Some(body.as_bytes()));
    let mut lines = http1::LineStream::open(node.address(), &request, TIMEOUT)?;
    let reason = "etcdserver: mvcc: required revision has been compacted";
    for expected in [
        json!({"created": true}),
        json!({"watch_id": "-1", "created": true, "canceled": true, "cancel_reason": reason}),
        json!({"watch_id": "1", "created": true}),
    ] {
        let mut line: Value = serde_json::from_str(&lines.receive()?.context("the stream has ended")?)?;
        line["result"].as_object_mut().context("a result")?.remove("header");
        ensure!(line["result"] == expected, "{line} instead of {expected}");
    }
    Ok(())
}

#[test]
fn watch_request_may_have_line_breaks_in_base64() -> anyhow::Result<()> {
    let node = start_node()?;
    let revision = Client::new(node.address())?.put("abcdef", "1")?;
    let create = json!({"create_request": {"key": "YWJj\nZGVm\n", "start_revision": revision}});
    let mut lines = start_v3_call(node.address(), "watch", &create)?;
    lines.receive()?;
    let event = lines.receive()?.context("the stream has ended")?;
    ensure!(event.contains(r#""key":"YWJjZGVm""#), "{event}");
    Ok(())
}

/// The pairs of all parts, and the status.
fn call_range_stream(address: SocketAddr, request: &Value) -> anyhow::Result<(Vec<Value>, String)> {
    let method = grpc::method_by_name("KV/RangeStream").context("a known method")?;
    let message = grpc::encode(method.input(), &request.to_string())?;
    let reply = grpc::call(address, &grpc::method_path(&method), &[], &message, TIMEOUT)?;
    let mut pairs = Vec::new();
    for message in reply.messages.iter().flatten() {
        let part: Value = serde_json::from_str(&grpc::decode(method.output(), message)?)?;
        pairs.extend(part["range_response"]["kvs"].as_array().into_iter().flatten().cloned());
    }
    let status = reply.trailers.iter().chain(&reply.headers).find(|(name, _)| name == "grpc-status");
    Ok((pairs, status.context("a status")?.1.clone()))
}

#[test]
fn range_stream_takes_a_sort_target_without_a_direction() -> anyhow::Result<()> {
    let node = start_node()?;
    let client = Client::new(node.address())?;
    for (key, value) in [("b", "3"), ("c", "1"), ("a", "2")] {
        client.put(key, value)?;
    }
    let all = json!({"key": base64("a"), "range_end": base64("z")});
    for (target, expected) in [("CREATE", ["b", "c", "a"]), ("VALUE", ["c", "a", "b"])] {
        let mut request = all.clone();
        (request["sort_target"], request["keys_only"]) = (target.into(), true.into());
        let (pairs, status) = call_range_stream(node.address(), &request)?;
        let keys: Vec<&str> = pairs.iter().filter_map(|pair| pair["key"].as_str()).collect();
        ensure!(status == "0" && keys == expected.map(base64), "{target}: {status} {pairs:?}");
        ensure!(pairs.iter().all(|pair| pair["value"].is_null()), "{target}: {pairs:?}");
        request["sort_order"] = "ASCEND".into();
        ensure!(
            call_range_stream(node.address(), &request)?.1 == "12",
            "{target} with a direction is not refused"
        );
    }
    let mut filtered = all;
    filtered["min_mod_revision"] = (-1).into();
    ensure!(call_range_stream(node.address(), &filtered)?.1 == "12", "a negative filter is not refused");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl"]
fn unescaped_url_characters_are_accepted_over_http1_and_http2() -> anyhow::Result<()> {
    let node = start_node()?;
    let punctuation = r#"{"a":"<!#$'()*,-./:=>?@[\]^_`|~>"}"#;
    // HTTP/2 compresses a target only if that makes it shorter.
    for old in [punctuation.to_owned(), punctuation.to_owned() + &"a".repeat(300)] {
        for version in ["--http1.1", "--http2-prior-knowledge"] {
            let put = |target: &str, value: &str| -> anyhow::Result<Value> {
                let mut curl = Command::new("curl");
                curl.args(["--silent", "--noproxy", "*", version, "-X", "PUT", "--request-target", target]);
                let output =
                    curl.args(["--data-urlencode", &format!("value={value}"), &node.url()]).output()?;
                serde_json::from_slice(&output.stdout).with_context(|| format!("{version}: {output:?}"))
            };
            put("/v2/keys/%3Ca%23b%3E", &old)?;
            let swapped = put(&format!("/v2/keys/<a#b>?prevValue={old}"), "new")?;
            let is_swapped = swapped["action"] == "compareAndSwap" && swapped["node"]["key"] == "/<a#b>";
            ensure!(is_swapped, "{version}: {swapped}");
        }
    }
    Ok(())
}

#[test]
fn request_duration_metric_is_labeled_by_type_and_success() -> anyhow::Result<()> {
    let node = start_node()?;
    let (address, key) = (node.address(), base64("a"));
    for _ in 0..3 {
        call_v3(address, "kv/put", &json!({"key": key}))?;
    }
    call_v3(address, "kv/range", &json!({"key": key}))?;
    call_v3(address, "kv/range", &json!({"key": key, "serializable": true}))?;
    call_v3(address, "kv/txn", &json!({"success": [{"request_range": {"key": key}}]}))?;
    call_v3(address, "auth/role/add", &json!({"name": "reader"}))?;
    ensure!(
        call_v3(address, "kv/range", &json!({"key": key, "revision": 99})).is_err(),
        "a future revision is read"
    );
    ensure!(call_v3(address, "kv/put", &json!({"key": key, "lease": 7})).is_err(), "a missing lease is used");
    let v2 = http1::encode_request("POST", "/v2/keys/queue", &[], Some(b"value=1"));
    ensure!(http1::send_on_new_connection(address, &v2, TIMEOUT)?.status == 201, "a v2 write fails");
    for (name, labels, expected) in [
        ("request", r#"success="true",type="Put""#, 4),
        ("request", r#"success="true",type="Range""#, 2),
        ("request", r#"success="false",type="Range""#, 1),
        ("request", r#"success="true",type="ReadonlyTxn""#, 1),
        ("request", r#"success="true",type="AuthRoleAdd""#, 1),
        ("range", r#"success="true""#, 2),
        ("range", r#"success="false""#, 1),
        ("apply", r#"op="Put",success="true",version="v3""#, 3),
        ("apply", r#"op="Put",success="false",version="v3""#, 1),
        ("apply", r#"op="AuthRoleAdd",success="true",version="v3""#, 1),
        ("apply", r#"op="POST",success="true",version="v2""#, 1),
    ] {
        let count = metric_sum(address, &format!("etcd_server_{name}_duration_seconds_count"), labels)?;
        ensure!(count as u64 == expected, "{name} {labels}: {count} instead of {expected}");
    }
    Ok(())
}

#[test]
fn known_peers_metric_includes_own_and_removed_members() -> anyhow::Result<()> {
    let mut node = start_node()?;
    let known = |node: &StandaloneServer, id: u64| {
        metric_sum(node.address(), "etcd_network_known_peers", &format!("Remote=\"{id:x}\""))
            .map(|flag| flag as u8)
    };
    let own = Client::new(node.address())?.member_id()?;
    ensure!(known(&node, own)? == 1, "the member does not count itself");
    let learner =
        json!({"peerURLs": [format!("http://127.0.0.1:{}", ::tests::free_port()?)], "isLearner": true});
    let added = call_v3(node.address(), "cluster/member/add", &learner)?;
    let id: u64 = added["member"]["ID"].as_str().context("an id")?.parse()?;
    call_v3(node.address(), "cluster/member/remove", &json!({"ID": id.to_string()}))?;
    node.terminate()?;
    node.restart()?;
    ensure!(known(&node, id)? == 0, "a removed member counts");
    Ok(())
}

#[test]
fn member_is_added_while_one_of_four_is_down() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 4))?;
    cluster.member_mut(0).kill()?;
    let leader = cluster.wait_leader_among(&[1, 2, 3])?;
    let urls = format!("--peer-urls=http://127.0.0.1:{}", ::tests::free_port()?);
    operator_actions::etcdctl_with_retry(&cluster, &[leader], &["member", "add", "new", "--learner", &urls])?;
    ensure!(cluster.member(leader).client()?.members()?.len() == 5, "the learner is not listed");
    cluster.mark_passed()
}
