//! Fills a database and recovers it with the usual etcd steps.

use std::time::Duration;

use ::tests::cluster::{ClusterConfig, is_etcd, program_under_test};
use ::tests::v2::V2Client;
use ::tests::{Cluster, until};
use anyhow::{Context, ensure};

pub(crate) const QUOTA: &str = "--quota-backend-bytes=16777216";
const QUOTA_BYTES: i64 = 16 << 20;
/// With a single writing client, the database does not exceed the quota by more.
const OVERSHOOT_BYTES: i64 = 4 << 20;
const VALUE_BYTES: usize = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(20);
const KEYS: u32 = 40;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// A value that is hard to compress.
pub(super) fn incompressible_value(number: u32) -> String {
    let mut state = u64::from(number) + 1;
    let mut letter = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'0' + (state >> 59) as u8)
    };
    (0..VALUE_BYTES).map(|_| letter()).collect()
}

/// Puts keys until the quota rejects them.
pub(crate) fn fill_quota(cluster: &Cluster, at: usize) -> anyhow::Result<()> {
    let client = cluster.member(at).client()?;
    for number in 0..100_000 {
        let key = format!("/load/{}/key", number % KEYS);
        if let Err(error) = client.put(&key, &incompressible_value(number)) {
            let text = format!("{error:#}");
            ensure!(text.contains(NO_SPACE), "rejected with another error: {text}");
            return Ok(());
        }
    }
    anyhow::bail!("all writes are accepted")
}

/// Puts keys until the database has this size.
fn fill_to_size(cluster: &Cluster, bytes: i64) -> anyhow::Result<()> {
    let client = cluster.member(0).client()?;
    for number in 0..100_000 {
        if client.status()?.db_size >= bytes {
            return Ok(());
        }
        client.put(&format!("/load/{}/key", number % KEYS), &incompressible_value(number))?;
    }
    anyhow::bail!("it does not grow to {bytes} bytes")
}

/// Reads the current revision as in the documented steps.
pub(crate) fn current_revision(cluster: &Cluster) -> anyhow::Result<String> {
    let output = cluster.etcdctl(&[0], &["get", "/load/0/key", "--keys-only", "--write-out=json"])?;
    let output: serde_json::Value = serde_json::from_str(&output)?;
    Ok(output["header"]["revision"].as_i64().context("no revision")?.to_string())
}

fn ensure_nospace_error(cluster: &Cluster, at: usize, arguments: &[&str]) -> anyhow::Result<()> {
    let error = match cluster.etcdctl(&[at], arguments) {
        Ok(output) => anyhow::bail!("{arguments:?} succeeds at {at}: {output}"),
        Err(error) => error.to_string(),
    };
    ensure!(error.contains(NO_SPACE), "{arguments:?} at {at}: {error}");
    Ok(())
}

fn check_nospace_recovery(size: usize) -> anyhow::Result<()> {
    let program = program_under_test()?;
    let cluster =
        Cluster::start(&ClusterConfig::new(&program, size).with_flags(&[QUOTA, "--enable-v2=true"]))?;
    let all: Vec<usize> = (0..size).collect();
    if !is_etcd(&program) {
        // Memory tables grow in steps, so such a small database can skip the warning at 95 %.
        fill_to_size(&cluster, QUOTA_BYTES * 82 / 100)?;
        cluster.member(0).wait_log_text(&["has reached 80 %"])?;
    }
    fill_quota(&cluster, 0)?;
    let status = cluster.member(0).client()?.status()?;
    ensure!(
        (QUOTA_BYTES - OVERSHOOT_BYTES..QUOTA_BYTES + OVERSHOOT_BYTES).contains(&status.db_size),
        "{} bytes",
        status.db_size
    );
    if !is_etcd(&program) {
        ensure!(status.db_size_quota == QUOTA_BYTES, "{status:?}");
        // Sizes differ a little between members, and the alarm of the first one stops the others short of the quota.
        let mut logs = all.iter().cycle().map(|at| cluster.member(*at).log());
        let exceeded =
            until(TIMEOUT, || logs.next().filter(|log| log.contains("has exceeded --quota-backend-bytes")));
        let log =
            exceeded.context("no member logs that it has exceeded the quota")? + &cluster.member(0).log();
        for word in ["/load/ ", "`etcdctl compact ", "`kvorumctl alarm resolve`"] {
            ensure!(log.contains(word), "{word} is not in the log");
        }
    }
    for at in &all {
        ensure!(cluster.etcdctl(&[*at], &["alarm", "list"])?.contains("alarm:NOSPACE"), "no alarm at {at}");
        let response = cluster.etcdctl(&[*at], &["endpoint", "status", "--write-out=json"])?;
        ensure!(response.contains("alarm:NOSPACE"), "status at {at}: {response}");
        ensure_nospace_error(&cluster, *at, &["put", "b", "1"])?;
        ensure_nospace_error(&cluster, *at, &["lease", "grant", "60"])?;
        ensure!(cluster.etcdctl(&[*at], &["get", "/load/1/key"])?.len() > VALUE_BYTES, "reads do not work");
    }
    ensure!(cluster.etcdctl(&all, &["del", "/load/2/key"])?.trim() == "1", "deletes do not work");
    let mut v2 = V2Client::new(&[cluster.member(0).address()], Duration::from_secs(10));
    ensure!(v2.request("PUT", "/a", &[("value", "1")])?.status == 201, "a v2 write failed: v2 has no quota");

    cluster.etcdctl(&all, &["compact", &current_revision(&cluster)?])?;
    cluster.etcdctl(&all, &["defrag"])?;
    for at in &all {
        let status = cluster.member(*at).client()?.status()?;
        ensure!(status.db_size < QUOTA_BYTES / 4, "{} bytes at {at}", status.db_size);
        ensure!(status.db_size_in_use * 3 > status.db_size, "{status:?}");
        // Free space alone is not enough: the alarm must be disarmed.
        ensure_nospace_error(&cluster, *at, &["put", "b", "1"])?;
    }
    ensure!(cluster.etcdctl(&[0], &["alarm", "disarm"])?.contains("alarm:NOSPACE"), "no alarm is disarmed");
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm is still active");
    for at in &all {
        cluster.etcdctl(&[*at], &["put", "b", "1"])?;
    }
    cluster.wait_equal_hashes(&all)?;
    cluster.mark_passed()
}

#[test]
fn single_member_recovers_from_nospace() -> anyhow::Result<()> {
    check_nospace_recovery(1)
}

#[test]
fn three_members_recover_from_nospace() -> anyhow::Result<()> {
    check_nospace_recovery(3)
}
