//! A member fits its budgets to its memory limit.

mod borrowing;
mod client_pool;
mod connections;
mod containers;
mod growth;
mod json_watches;
mod large_entries;
mod large_records;
mod plan_table;
mod responses;

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use ::tests::client::{lazy_channel, runtime};
use ::tests::json::{self, base64};
use ::tests::metrics::wait_metric;
use ::tests::{ServerBinary, StandaloneServer, etcdctl};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_mins(1);

fn call(address: SocketAddr, path: &str, body: &Value) -> anyhow::Result<Value> {
    json::call_v3_with_timeout(address, path, body, TIMEOUT)
}

/// A script in `dir` that passes Kvorum and its flags to the shell command `wrapper`.
fn wrap_kvorum(dir: &Path, wrapper: &str) -> anyhow::Result<ServerBinary> {
    let (program, path) = (ServerBinary::kvorum()?, dir.join("wrapper"));
    fs::write(&path, format!("#!/bin/sh\n{wrapper} '{}' \"$@\"\n", program.path.display()))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(ServerBinary { path, ..program })
}

/// The range of the keys that begin with `directory` and a slash.
fn prefix(directory: &str) -> Value {
    json!({"key": base64(&format!("{directory}/")), "range_end": base64(&format!("{directory}0"))})
}

fn count_keys(address: SocketAddr, directory: &str) -> anyhow::Result<usize> {
    let mut query = prefix(directory);
    query["count_only"] = true.into();
    Ok(call(address, "kv/range", &query)?["count"].as_str().unwrap_or("0").parse()?)
}

/// Writes keys that have 78 bytes after their prefix.
fn put_keys(
    address: SocketAddr,
    prefix: &str,
    count: usize,
    value_bytes: usize,
    lease: i64,
) -> anyhow::Result<()> {
    let mut client = KvClient::new(lazy_channel(address, TIMEOUT)?);
    let step = (500_000 / (prefix.len() + value_bytes)).clamp(1, 128);
    for first in (0..count).step_by(step) {
        let put = |number| {
            let (key, value) = (format!("{prefix}{number:078}").into(), vec![b'v'; value_bytes].into());
            RequestOp {
                request: Some(Request::RequestPut(PutRequest { key, value, lease, ..Default::default() })),
            }
        };
        let success = (first..count.min(first + step)).map(put).collect();
        runtime().block_on(client.txn(TxnRequest { success, ..Default::default() }))?;
    }
    Ok(())
}

fn expect_error<T>(result: anyhow::Result<T>, text: &str) -> anyhow::Result<()> {
    let error = format!("{:#}", result.err().with_context(|| format!("a success instead of {text:?}"))?);
    ensure!(error.contains(text), "{error}");
    Ok(())
}

fn wait_for_level(address: SocketAddr) -> anyhow::Result<()> {
    let level = f64::from(types::LEVEL);
    wait_metric(address, "kvorum_cluster_level", "", level..=level).map(drop)
}

/// Waits until the member reports exactly this capacity for keys.
fn wait_for_capacity(address: SocketAddr, bytes: u32) -> anyhow::Result<()> {
    wait_metric(address, "kvorum_memory_capacity_bytes", "", f64::from(bytes)..=f64::from(bytes)).map(drop)
}

#[test]
fn budgets_follow_the_limit_unless_a_flag_sets_them() -> anyhow::Result<()> {
    for (flags, expected_mib) in [
        (&["--memory-limit=128MiB"][..], [16, 8, 32, 256]),
        (&["--memory-limit=512MiB"], [64, 32, 128, 256]),
        (&["--memory-limit=1GiB"], [128, 64, 256, 256]),
        (&["--memory-limit=4GiB"], [1024, 64, 256, 256]),
        (
            &["--memory-limit=128MiB", "--database-memory=48MiB", "--response-memory=1GiB"],
            [48, 8, 1024, 1024],
        ),
    ] {
        let server = StandaloneServer::start(&ServerBinary::kvorum()?, flags)?;
        let line: Value = serde_json::from_str(&server.wait_log_line(&["fitted caches and queues"])?)?;
        let mib = ["database", "upload", "response", "backlog"]
            .map(|name| Some(line[format!("{name}-bytes")].as_u64()? >> 20));
        ensure!(mib == expected_mib.map(Some), "{flags:?}: {line}");
    }
    Ok(())
}

#[test]
fn response_above_the_budgets_is_served() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=8MiB"])?;
    let client = ::tests::Client::with_timeout(server.address(), TIMEOUT)?;
    (0..3).try_for_each(|number| client.put(&format!("key{number}"), &"v".repeat(1 << 20)).map(drop))?;
    ensure!(client.get_prefix("key").context("the list")?.kvs.len() == 3);
    Ok(())
}

#[test]
fn caches_shrink_and_doctor_warns_when_keys_fill_the_limit() -> anyhow::Result<()> {
    let server =
        StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=4MiB", "--refuse-growth=false"])?;
    let client = ::tests::Client::with_timeout(server.address(), TIMEOUT)?;
    let doctor = || {
        let words = ["--endpoints", &server.url(), "--command-timeout=20s", "doctor"];
        // On a busy machine, the disk can be found bad.
        etcdctl::kvorumctl(&words).unwrap_or_else(|error| error.to_string())
    };
    let before = doctor();
    ensure!(before.contains("ok       memory"), "{before}");
    (0..40).try_for_each(|number| client.put(&format!("{number:02}").repeat(50_000), "").map(drop))?;
    let after = doctor();
    ensure!(after.contains("warning  memory"), "{after}");
    server.wait_log_line(&["more than half of the available memory"])?;
    server.wait_log_line(&["shrinking the caches"]).map(drop)
}

#[test]
fn responses_from_the_history_of_a_watch_follow_the_limit() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=128MiB"])?;
    let client = ::tests::Client::with_timeout(server.address(), TIMEOUT)?;
    (0..40).try_for_each(|_| client.put("key", &"v".repeat(30_000)).map(drop))?;
    let create = json!({"create_request": {"key": base64("key"), "start_revision": 1}});
    let (mut stream, mut events) = (json::start_v3_call(server.address(), "watch", &create)?, 0);
    stream.read_head()?;
    while events < 40 {
        let response: Value = serde_json::from_str(&stream.receive()?.context("the stream has ended")?)?;
        let count = response["result"]["events"].as_array().map_or(0, Vec::len);
        ensure!(count <= 5, "a response has {count} events of 30 KB");
        events += count;
    }
    Ok(())
}

#[test]
fn page_above_the_response_budget_is_shortened() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=16MiB"])?;
    put_keys(server.address(), "k/", 60, 100_000, 0)?;
    let query = json!({"key": base64("k/"), "range_end": base64("k0"), "limit": 100});
    let page = call(server.address(), "kv/range", &query)?;
    let count = page["kvs"].as_array().map_or(0, Vec::len);
    ensure!((30..50).contains(&count) && page["more"] == true && page["count"] == "60", "{count} keys");
    Ok(())
}

#[test]
fn deletion_whose_previous_values_do_not_fit_changes_nothing() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=16MiB"])?;
    put_keys(server.address(), "k/", 100, 100_000, 0)?;
    let mut delete = prefix("k");
    delete["prev_kv"] = true.into();
    expect_error(
        call(server.address(), "kv/deleterange", &delete),
        "not enough memory for the previous values",
    )?;
    ensure!(call(server.address(), "kv/deleterange", &prefix("k"))?["deleted"] == "100");
    Ok(())
}
