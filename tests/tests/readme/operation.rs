//! What a healthy cluster does by itself.

use std::fs;

use ::tests::cluster::BackgroundWriter;
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::{Client, Cluster, etcdctl, until};
use anyhow::{Context as _, ensure};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

use crate::{TIMEOUT, config};

/// Writes 10 MB that hardly compress, and returns the value of each key.
fn write_large_values(client: &Client) -> anyhow::Result<String> {
    let value = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 200_000);
    (0..50).try_for_each(|number| client.put(&format!("large/{number}"), &value).map(drop))?;
    Ok(value)
}

/// The row "database size".
#[test]
fn quota_of_20_gb_is_accepted_and_values_need_not_fit_the_caches() -> anyhow::Result<()> {
    let flags = ["--quota-backend-bytes=20000000000", "--database-memory=16MiB"];
    let cluster = Cluster::start(&config(1, &flags)?)?;
    let (member, client) = (cluster.member(0), cluster.member(0).client()?);
    let value = write_large_values(&client)?;
    for number in 0..50 {
        ensure!(client.get(&format!("large/{number}"))?.as_ref() == Some(&value));
    }
    assert_eq!(metric_sum(member.address(), "etcd_server_quota_backend_bytes", "")? as u64, 20_000_000_000);
    ensure!(!member.log().lines().any(|line| line.contains("\"warn\"") && line.contains("quota")));
    cluster.mark_passed()
}

/// The row "defragmentation".
#[test]
fn space_returns_after_a_compaction_while_writes_continue() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, &[])?)?;
    write_large_values(&cluster.member(0).client()?)?;
    // A stop moves the values from memory into files.
    cluster.member_mut(0).terminate()?;
    cluster.restart(0)?;
    let (member, client) = (cluster.member(0), cluster.member(0).client()?);
    let full = client.status()?.db_size;
    ensure!(full > 5_000_000, "{full}");
    let writer = BackgroundWriter::start(member.address(), "small/", TIMEOUT)?;
    cluster.etcdctl(&[0], &["del", "--prefix", "large/"])?;
    client.compact(client.put("after", "the deletion")?)?;
    wait_metric(member.address(), "etcd_disk_backend_defrag_duration_seconds_count", "", 1.0..)?;
    writer.wait_more_writes(1)?;
    writer.finish()?.check_no_failures()?;
    until(TIMEOUT, || client.status().ok().filter(|status| status.db_size < full / 2))
        .context("it stays large")?;
    cluster.mark_passed()
}

/// The row "who deleted a key".
#[test]
fn audit_log_names_the_user_who_deleted_a_key() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1, &["--audit-log-path=audit.log", "--bcrypt-cost=4"])?)?;
    cluster.etcdctl(&[0], &["put", "key-1", "value"])?;
    etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
    cluster.etcdctl(&[0], &["--user=root:secret", "del", "--prefix", "key-"])?;
    let line = until(TIMEOUT, || {
        let log = fs::read_to_string(cluster.member(0).dir().join("audit.log")).ok()?;
        log.lines().find(|line| line.contains(r#""deleted":["key-1"]"#)).map(str::to_owned)
    });
    ensure!(line.as_ref().is_some_and(|line| line.contains(r#""user":"root""#)), "{line:?}");
    cluster.mark_passed()
}
