//! A member fits its budgets to its memory limit.

use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::json::{self, base64};
use ::tests::small_machine::MachineLimits;
use ::tests::{Cluster, ServerBinary, StandaloneServer, etcdctl};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn budgets_follow_the_limit_unless_a_flag_sets_them() -> anyhow::Result<()> {
    for (flags, expected_mib) in [
        (&["--memory-limit=128MiB"][..], [16, 8, 32, 64]),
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
#[ignore = "make test-full: needs root and cgroups"]
fn deletion_and_list_that_exceed_the_container_are_refused_needs_root() -> anyhow::Result<()> {
    const BATCHES: usize = 40;
    const BATCH_KEYS: usize = 5_000;
    let config =
        ClusterConfig::new(&ServerBinary::kvorum()?, 1).on_disk().with_flags(&["--max-txn-ops=5000"]);
    let mut cluster = Cluster::new_unstarted(&config)?;
    let limits = MachineLimits { memory_bytes: Some(128 << 20), disk_bytes_per_second: None };
    cluster.member_mut(0).set_machine_limits(limits)?;
    cluster.start_all()?;
    let call =
        |path, body: Value| json::call_v3_with_timeout(cluster.member(0).address(), path, &body, TIMEOUT);
    for batch in 0..BATCHES {
        let put = |number| json!({"request_put": {"key": base64(&format!("{batch:02}/{number:0200}"))}});
        call("kv/txn", json!({"success": (0..BATCH_KEYS).map(put).collect::<Value>()}))?;
    }
    let all = json!({"key": base64("0"), "range_end": base64("9")});
    let in_txn = json!({"success": [{"request_txn": {"success": [{"request_delete_range": all}]}}]});
    for (path, body, error) in [
        ("kv/deleterange", all.clone(), "too many keys to delete"),
        ("kv/txn", in_txn, "too many keys to delete"),
        ("kv/range", all, "no memory for its large response"),
    ] {
        let result = call(path, body).map(drop);
        ensure!(result.as_ref().is_err_and(|found| found.to_string().contains(error)), "{path}: {result:?}");
    }
    for batch in 0..BATCHES {
        let range =
            json!({"key": base64(&format!("{batch:02}/")), "range_end": base64(&format!("{batch:02}0"))});
        ensure!(call("kv/deleterange", range)?["deleted"] == BATCH_KEYS.to_string().as_str());
    }
    // Each of these lists fits alone, so they wait for each other.
    let client = ::tests::Client::with_timeout(cluster.member(0).address(), TIMEOUT)?;
    (0..45).try_for_each(|number| client.put(&format!("large{number}"), &"v".repeat(1 << 20)).map(drop))?;
    let address = cluster.member(0).address();
    let all = json!({"key": base64("large"), "range_end": base64("largf")});
    let list = || json::call_v3_with_timeout(address, "kv/range", &all, TIMEOUT).map(drop);
    std::thread::scope(|scope| {
        let lists = [(); 3].map(|()| scope.spawn(list));
        lists.into_iter().try_for_each(|list| list.join().expect("it does not panic"))
    })?;
    ensure!(cluster.member(0).machine().oom_kills()? == 0);
    cluster.mark_passed()
}
