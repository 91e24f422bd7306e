//! A member fits its budgets to its memory limit.

use ::tests::{ServerBinary, StandaloneServer, etcdctl};
use anyhow::{Context as _, ensure};
use serde_json::Value;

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
    let client = ::tests::Client::with_timeout(server.address(), std::time::Duration::from_mins(1))?;
    (0..3).try_for_each(|number| client.put(&format!("key{number}"), &"v".repeat(1 << 20)).map(drop))?;
    ensure!(client.get_prefix("key").context("the list")?.kvs.len() == 3);
    Ok(())
}

#[test]
fn caches_shrink_and_doctor_warns_when_keys_fill_the_limit() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=4MiB"])?;
    let client = ::tests::Client::with_timeout(server.address(), std::time::Duration::from_mins(1))?;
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
    server.wait_log_line(&["shrinking the caches"]).map(drop)
}
