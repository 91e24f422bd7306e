//! Few large dead rows among many small live ones are found and merged away, and space is watched during a flush.

use std::fs;

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{ClusterConfig, LagInjector, Member};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, json, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use testbed::disk::TmpfsDisk;

use super::TIMEOUT;

pub(super) fn noise(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), bytes)
}

pub(super) fn prepare_member(flags: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(flags))
}

fn put(key: String, value: &str) -> RequestOp {
    let put = PutRequest { key: key.into(), value: value.to_owned().into(), ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

/// Writes the keys from `{prefix}0` on.
fn put_keys(member: &Member, prefix: &str, keys: usize, value: &str) -> anyhow::Result<()> {
    let mut client = KvClient::new(lazy_channel(member.address(), TIMEOUT)?);
    let puts: Vec<_> = (0..keys).map(|key| put(format!("{prefix}{key}"), value)).collect();
    for success in puts.chunks((1_000_000 / value.len()).min(100)) {
        runtime().block_on(client.txn(TxnRequest { success: success.to_vec(), ..Default::default() }))?;
    }
    Ok(())
}

/// Writes `versions` of each of `keys` large keys, and a hundred small keys beside each version.
pub(super) fn write_history(member: &Member, keys: u32, versions: u32, value: &str) -> anyhow::Result<()> {
    let mut client = KvClient::new(lazy_channel(member.address(), TIMEOUT)?);
    for number in 0..keys * versions {
        let large = format!("{:03}", number % keys);
        let small = (0..100).map(|small| put(format!("{large}/{number}/{small}"), "v"));
        let success = small.chain([put(large.clone(), value)]).collect();
        runtime().block_on(client.txn(TxnRequest { success, ..Default::default() }))?;
    }
    let defragment = serde_json::json!({});
    json::call_v3_with_timeout(member.address(), "maintenance/defragment", &defragment, TIMEOUT).map(drop)
}

pub(super) fn compact(member: &Member) -> anyhow::Result<()> {
    let client = member.client()?;
    client.compact(client.status()?.header.context("a header")?.revision)
}

pub(super) fn wait_size_below(member: &Member, bytes: i64) -> anyhow::Result<()> {
    let client = member.client()?;
    let status = until(TIMEOUT, || client.status().ok().filter(|status| status.db_size < bytes));
    status.map(drop).with_context(|| format!("the database does not shrink: {:?}", client.status()))
}

#[test]
fn few_large_removed_values_are_reclaimed_without_further_writes() -> anyhow::Result<()> {
    let mut cluster = prepare_member(&[])?;
    cluster.start_all()?;
    let member = cluster.member(0);
    write_history(member, 20, 2, &noise(500_000))?;
    compact(member)?;
    wait_size_below(member, 12_000_000)?;
    (0..10).try_for_each(|key| member.client()?.delete(&format!("{key:03}")).map(drop))?;
    compact(member)?;
    wait_size_below(member, 6_000_000)?;
    cluster.mark_passed()
}

#[test]
fn large_values_that_are_removed_after_many_small_ones_are_reclaimed() -> anyhow::Result<()> {
    let mut cluster = prepare_member(&[])?;
    cluster.start_all()?;
    let (member, value) = (cluster.member(0), noise(1_000_000));
    let client = member.client()?;
    put_keys(member, "static/", 10, &value)?;
    put_keys(member, "small/", 17_000, "v")?;
    put_keys(member, "large/", 20, &value)?;
    // The member measures its rows after this first removal.
    put_keys(member, "static/", 10, &value)?;
    compact(member)?;
    wait_size_below(member, 34_000_000)?;
    put_keys(member, "small/", 17_000, "w")?;
    (0..20).try_for_each(|key| client.delete(&format!("large/{key}")).map(drop))?;
    compact(member)?;
    wait_size_below(member, 14_000_000)?;
    cluster.mark_passed()
}

#[test]
fn member_that_catches_up_raises_no_alarm_for_compacted_history() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--quota-backend-bytes=8MiB"]);
    let mut cluster = Cluster::start(&config)?;
    cluster.member_mut(2).terminate()?;
    let (client, value) = (cluster.member(0).client()?, noise(1_000_000));
    for _ in 0..8 {
        (0..3).try_for_each(|_| client.put("large", &value).map(drop))?;
        compact(cluster.member(0))?;
        (0..2).try_for_each(|member| wait_size_below(cluster.member(member), 4_000_000))?;
    }
    cluster.restart(2)?;
    wait_size_below(cluster.member(2), 4_000_000)?;
    client.put("after", "v")?;
    ensure!(!cluster.member(2).log().contains("raising the NOSPACE alarm"), "it has stopped the cluster");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn bloated_directory_names_the_missing_space_and_shrinks_when_it_gets_that_needs_root() -> anyhow::Result<()>
{
    const FREE_MIB: u64 = 24;
    const DISK_MIB: u64 = 1024;
    let mut cluster = prepare_member(&["--data-dir=disk/data", "--wal-dir=wal"])?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), DISK_MIB << 20)?;
    cluster.start_all()?;
    // The live values take 25 MB in files, and would not fit without their compression.
    let value = noise(250_000) + &"a".repeat(750_000);
    write_history(cluster.member(0), 100, 3, &value)?;
    cluster.member_mut(0).terminate()?;
    disk.fill_except(FREE_MIB << 20)?;
    cluster.restart(0)?;
    compact(cluster.member(0))?;
    let named_mib = |text: &str| text.split_once("free about ")?.1.split(' ').next()?.parse::<u64>().ok();
    // This request comes before the member has scanned its rows.
    let (path, body) = ("maintenance/defragment", serde_json::json!({}));
    let refusal = json::call_v3_with_timeout(cluster.member(0).address(), path, &body, TIMEOUT);
    ensure!(named_mib(&format!("{refusal:?}")).is_some_and(|mib| mib < 80), "{refusal:?}");
    cluster.member_mut(0).terminate()?;
    cluster.restart(0)?;

    let member = cluster.member(0);
    let advice = || named_mib(&member.log_since_start());
    let missing_mib = until(TIMEOUT, advice).context("the missing space is not named")?;
    let status = member.client()?.status()?;
    ensure!(
        (22_000_000..30_000_000).contains(&status.db_size_in_use) && status.db_size > 75_000_000,
        "{status:?}"
    );
    ensure!(missing_mib < 80 && member.client()?.get("007")? == Some(value), "{missing_mib} MiB are missing");
    disk.resize((DISK_MIB + missing_mib) << 20)?;
    wait_size_below(member, 30_000_000)?;
    until(TIMEOUT, || member.client().ok()?.put("new", "v").ok()).context("writes stay refused")?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn v2_budget_and_disk_are_checked_during_a_slow_flush_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_member(&["--data-dir=disk/data", "--quota-backend-bytes=8MiB"])?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), 400 << 20)?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    cluster.member_mut(0).setup.environment.push(("TESTS_HELD_SYNCS".to_owned(), ".sst".to_owned()));
    cluster.start_all()?;
    let (member, client, value) = (cluster.member(0), cluster.member(0).client()?, noise(250_000));
    fs::write(member.dir().join("held"), "")?;
    (0..20).try_for_each(|key| client.put(&key.to_string(), &value).map(drop))?;
    until(TIMEOUT, || member.dir().join("held.count").exists().then_some(()))
        .context("the idle member does not flush")?;

    let mut v2 = V2Client::new(&[member.address()], TIMEOUT);
    (0..36).try_for_each(|_| v2.request("POST", "/queue", &[("value", &value)]).map(drop))?;
    let is_refused =
        || v2.request("POST", "/queue", &[("value", "v")]).ok().filter(|response| response.status == 507);
    until(TIMEOUT, is_refused).context("v2 has no limit")?;
    client.put("small", "v")?;
    disk.fill_except(40 << 20)?;
    let refusal = until(TIMEOUT, || client.put("small", "v").err()).context("writes are accepted")?;
    ensure!(format!("{refusal:#}").contains("database space exceeded"), "{refusal:#}");
    fs::remove_file(member.dir().join("held"))?;
    disk.remove_filler()?;
    until(TIMEOUT, || client.put("small", "v").ok()).context("writes stay refused")?;
    drop(disk);
    cluster.mark_passed()
}
