//! Deleting many keys and compacting cancels no watch, and stops no member, also on a disk that is almost full.

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{ClusterConfig, Member, Proxy, ProxyKind};
use ::tests::http1::{LineStream, encode_request};
use ::tests::json::{self, base64};
use ::tests::metrics::metric_sum;
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use testbed::disk::TmpfsDisk;
use tokio_stream::StreamExt as _;

use super::TIMEOUT;
use crate::support::{next_change, renew};

/// Long keys make a deletion large without many writes.
const KEY_BYTES: usize = 1000;
const KEYS_PER_TXN: usize = 125;
const REFUSAL: &str = "too many keys to delete at once";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Deletion {
    Range,
    Txn,
    Revoke,
    Expiry,
}

/// The last member has its data in the folder `disk`. All have time for long requests.
fn prepare_cluster(size: usize) -> anyhow::Result<Cluster> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, size).on_disk().with_timing(500, 5000);
    let mut cluster = Cluster::new_unstarted(&config)?;
    cluster.member_mut(size - 1).setup.flags.push("--data-dir=disk/data".to_owned());
    Ok(cluster)
}

fn mount_large_disk(member: &Member) -> anyhow::Result<TmpfsDisk> {
    TmpfsDisk::mount_image(&member.dir().join("disk"), "ext4", 2 << 30)
}

/// Waits until the database has nothing left to write, and then takes the space away.
fn leave_space(member: &Member, disk: &TmpfsDisk, mib: u64) -> anyhow::Result<()> {
    call(member, "maintenance/defragment", &json!({}))?;
    disk.fill_except(mib << 20)
}

fn call(member: &Member, path: &str, body: &Value) -> anyhow::Result<Value> {
    json::call_v3_with_timeout(member.address(), path, body, TIMEOUT)
}

fn range(prefix: &str) -> Value {
    json!({"key": base64(prefix), "range_end": base64(&format!("{prefix}~"))})
}

fn count_old_keys(member: &Member) -> anyhow::Result<usize> {
    let mut query = range("old/");
    query["count_only"] = true.into();
    Ok(call(member, "kv/range", &query)?["count"].as_str().unwrap_or("0").parse()?)
}

fn compact(member: &Member) -> anyhow::Result<()> {
    let client = Client::with_timeout(member.address(), TIMEOUT)?;
    client.compact(client.status()?.header.context("a header")?.revision)
}

fn wait_for_space(member: &Member) -> anyhow::Result<()> {
    let free = || metric_sum(member.address(), "kvorum_disk_free_bytes", "").ok();
    until(TIMEOUT, || free().filter(|free| *free > 1.5e8)).context("the disk stays full")?;
    member.client()?.put("new", "v").map(drop)
}

/// Writes keys in random order. They begin with `old/` and a hexadecimal digit, and do not compress.
fn put_old_keys(member: &Member, count: usize, lease: i64, random: &mut StdRng) -> anyhow::Result<()> {
    let mut client = KvClient::new(lazy_channel(member.address(), TIMEOUT)?);
    let text = Alphanumeric.sample_string(random, 200 * KEY_BYTES);
    for _ in 0..count / KEYS_PER_TXN {
        let put = |_| {
            let rest = &text[random.random_range(0..text.len() - KEY_BYTES)..][..KEY_BYTES];
            let key = format!("old/{:016x}{rest}", random.random::<u64>()).into();
            let put = PutRequest { key, value: "v".into(), lease, ..Default::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = (0..KEYS_PER_TXN).map(put).collect();
        runtime().block_on(client.txn(TxnRequest { success, ..Default::default() }))?;
        ensure!(lease == 0 || renew(member, lease)? > 0, "the lease has expired");
    }
    Ok(())
}

/// Reads the deletions below `prefix` up to that of the key `end`, and returns their number.
fn watch_deletions(address: SocketAddr, prefix: &str) -> anyhow::Result<JoinHandle<anyhow::Result<usize>>> {
    let (key, range_end) = (format!("{prefix}\0").into(), format!("{prefix}~").into());
    let create = WatchCreateRequest { key, range_end, prev_kv: true, fragment: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut client = WatchClient::new(lazy_channel(address, TIMEOUT)?);
    let mut stream = runtime().block_on(client.watch(requests))?.into_inner();
    runtime().block_on(stream.message())?;
    Ok(thread::spawn(move || {
        let mut count = 0;
        loop {
            let response = next_change(&mut stream)?;
            ensure!(!response.canceled, "a watch was canceled: {response:?}");
            for event in response.events {
                count += 1;
                if event.prev_kv.context("an event has no previous value")?.key == "end" {
                    return Ok(count);
                }
            }
        }
    }))
}

/// Makes each kind of deletion once. The seed chooses their order, their sizes, which of them spill, and the restarts.
fn check_cleanups(cluster: &mut Cluster, disk: Option<&TmpfsDisk>) -> anyhow::Result<()> {
    let seed = std::env::var("TORTURE_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let random = &mut StdRng::seed_from_u64(seed);
    let mut deletions = [Deletion::Range, Deletion::Txn, Deletion::Revoke, Deletion::Expiry];
    deletions.shuffle(random);
    for (round, deletion) in deletions.into_iter().enumerate() {
        let spill = format!("spill-bytes={}", [u64::MAX, 1_000_000][round % 2]);
        cluster.member_mut(0).setup.environment = vec![("KVORUM_FAULT".to_owned(), spill)];
        cluster.restart(0)?;
        let member = cluster.member(0);
        let client = Client::with_timeout(member.address(), TIMEOUT)?;
        // The keys are too many for the queue of the watches, and for the free space. At first, that has room for some flushes.
        let mib = if disk.is_some() && round < 2 { 96 } else { 44 } + random.random_range(0..8);
        let count = mib as usize * 6 * KEYS_PER_TXN;
        eprintln!("seed {seed}, round {round}: {deletion:?} of {count} keys");
        client.put("done", "")?;
        client.put("end", "")?;
        let lease = client.grant_lease(if deletion == Deletion::Expiry { 15 } else { 3600 })?;
        put_old_keys(member, count, lease, random)?;
        let watches = [watch_deletions(member.address(), "e")?, watch_deletions(member.address(), "")?];
        if let Some(disk) = disk {
            thread::scope(|scope| {
                let filling = scope.spawn(|| leave_space(member, disk, mib));
                until(TIMEOUT, || renew(member, lease).ok().filter(|_| filling.is_finished()));
                filling.join().expect("it does not panic")
            })?;
        }
        match deletion {
            Deletion::Range => drop(call(member, "kv/deleterange", &range("old/"))?),
            Deletion::Txn => {
                drop(call(member, "kv/txn", &json!({"success": [{"request_delete_range": range("old/")}]}))?);
            }
            Deletion::Revoke => client.revoke_lease(lease)?,
            Deletion::Expiry => {}
        }
        let left = until(TIMEOUT, || count_old_keys(member).ok().filter(|left| *left < count));
        ensure!(left == Some(0), "{left:?} keys are left");
        client.delete("done")?;
        compact(member)?;
        client.delete("end")?;
        let received = watches.map(|watch| watch.join().expect("it does not panic"));

        // The second start finds what the replay of the first has written.
        for _ in 0..2 {
            if random.random() {
                cluster.member_mut(0).kill()?;
            } else {
                cluster.member_mut(0).terminate()?;
            }
            cluster.restart(0)?;
        }
        let client = Client::with_timeout(cluster.member(0).address(), TIMEOUT)?;
        ensure!(count_old_keys(cluster.member(0))? == 0 && client.get("end")?.is_none());
        until(TIMEOUT, || client.put("new", "v").ok()).context("writes stay refused")?;
        ensure!(received.into_iter().collect::<anyhow::Result<Vec<_>>>()? == [1, count + 2]);
        disk.map(TmpfsDisk::remove_filler).transpose()?;
        cluster.member_mut(0).terminate()?;
    }
    Ok(())
}

#[test]
fn cleanups_cancel_no_watch() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    check_cleanups(&mut cluster, None)?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn cleanups_on_a_low_disk_stop_no_member_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    let disk = mount_large_disk(cluster.member(0))?;
    check_cleanups(&mut cluster, Some(&disk))?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn cleanup_cancels_no_watch_at_the_grpc_proxy() -> anyhow::Result<()> {
    const COUNT: usize = 10_000;
    const LATER: [&str; 4] = ["a", "b", "c", "end"];
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_links())?;
    let proxy = Proxy::start_with_cluster(&mut cluster, ProxyKind::Grpc)?;
    let (member, client) = (cluster.member(0), cluster.member(0).client()?);
    put_old_keys(member, COUNT, 0, &mut StdRng::seed_from_u64(1))?;
    LATER.iter().try_for_each(|key| client.put(key, "").map(drop))?;
    let watches = [watch_deletions(proxy.address, "")?, watch_deletions(proxy.address, "")?];
    call(member, "kv/deleterange", &range("old/"))?;
    LATER.iter().try_for_each(|key| client.delete(key).map(drop))?;
    compact(member)?;
    for watch in watches {
        ensure!(watch.join().expect("it does not panic")? == COUNT + LATER.len());
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn disk_that_an_expired_lease_has_filled_is_freed_as_defrag_advises_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), 300 << 20)?;
    cluster.start_all()?;
    let member = cluster.member(0);
    let client = Client::with_timeout(member.address(), TIMEOUT)?;
    let full = put_old_keys(member, 1_000_000, client.grant_lease(15)?, &mut StdRng::seed_from_u64(1));
    ensure!(format!("{full:?}").contains("database space exceeded"), "{full:?}");
    until(TIMEOUT, || count_old_keys(member).ok().filter(|left| *left == 0))
        .context("the lease does not end")?;
    compact(member)?;
    let advice = call(member, "maintenance/defragment", &json!({}));
    ensure!(format!("{advice:?}").contains("put any key with an empty value"), "{advice:?}");
    client.put("any", "")?;
    compact(member)?;
    wait_for_space(member)?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn quota_that_names_have_filled_is_freed_after_an_empty_put() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.member_mut(0).setup.flags.push("--quota-backend-bytes=4MiB".to_owned());
    cluster.start_all()?;
    let (member, client) = (cluster.member(0), cluster.member(0).client()?);
    ensure!(put_old_keys(member, 100_000, 0, &mut StdRng::seed_from_u64(1)).is_err());
    call(member, "kv/deleterange", &range("old/"))?;
    for value in ["", "v"] {
        compact(member)?;
        call(member, "maintenance/defragment", &json!({}))?;
        cluster.etcdctl(&[0], &["alarm", "disarm"])?;
        client.put("any", value)?;
    }
    ensure!(client.status()?.db_size < 1 << 20);
    cluster.mark_passed()
}

#[test]
fn bridged_v2_stream_gets_a_deletion_that_is_compacted_at_once() -> anyhow::Result<()> {
    const COUNT: usize = 10_000;
    let mut cluster = prepare_cluster(1)?;
    cluster.member_mut(0).setup.flags.push("--v2-bridge-prefix=old/".to_owned());
    cluster.start_all()?;
    let member = cluster.member(0);
    put_old_keys(member, COUNT, 0, &mut StdRng::seed_from_u64(1))?;
    let request = encode_request("GET", "/v2/keys/?wait=true&recursive=true&stream=true", &[], None);
    let mut stream = LineStream::open(member.address(), &request, TIMEOUT)?;
    stream.read_head()?;
    let reader = thread::spawn(move || {
        (0..=COUNT).try_fold(String::new(), |_, _| stream.receive()?.context("the stream has ended"))
    });
    call(member, "kv/deleterange", &range("old/"))?;
    member.client()?.put("old/last", "")?;
    compact(member)?;
    ensure!(reader.join().expect("it does not panic")?.contains("/last"));
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn disk_that_clients_have_filled_is_freed_by_smaller_deletions_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), 400 << 20)?;
    cluster.start_all()?;
    let (member, random) = (cluster.member(0), &mut StdRng::seed_from_u64(1));
    let client = Client::with_timeout(member.address(), TIMEOUT)?;
    let lease = client.grant_lease(3600)?;
    let full = put_old_keys(member, 1_000_000, lease, random).err().context("the disk is not full")?;
    ensure!(format!("{full:#}").contains("database space exceeded"), "{full:#}");
    let count = count_old_keys(member)?;
    for result in [call(member, "kv/deleterange", &range("old/")).map(drop), client.revoke_lease(lease)] {
        ensure!(format!("{result:?}").contains(REFUSAL), "{result:?}");
    }
    ensure!(count_old_keys(member)? == count);
    for digits in 0..=u8::MAX {
        call(member, "kv/deleterange", &range(&format!("old/{digits:02x}")))?;
    }
    compact(member)?;
    wait_for_space(member)?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn member_with_uncommitted_rows_starts_on_a_full_disk_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    let disk = mount_large_disk(cluster.member(0))?;
    let faults = [("KVORUM_FAULT", "spill-bytes=16000000"), ("KVORUM_FAILPOINT", "after-spill:70")];
    cluster.member_mut(0).setup.environment =
        faults.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    cluster.start_all()?;
    put_old_keys(cluster.member(0), 50_000, 0, &mut StdRng::seed_from_u64(1))?;
    ensure!(
        call(cluster.member(0), "kv/deleterange", &range("old/")).is_err(),
        "the failpoint was not reached"
    );
    cluster.member_mut(0).wait_exit()?;
    cluster.member_mut(0).setup.environment.clear();
    disk.fill_except(5 << 20)?;
    for _ in 0..2 {
        cluster.restart(0)?;
        ensure!(count_old_keys(cluster.member(0))? == 0);
        cluster.member_mut(0).terminate()?;
    }

    cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
    cluster.spawn_member(0)?;
    cluster.member(0).wait_log_text(&["the disk has no room to store the new cluster"])?;
    disk.remove_filler()?;
    cluster.member_mut(0).wait_ready()?;
    ensure!(count_old_keys(cluster.member(0))? == 0);
    drop(disk);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn committed_deletion_that_fits_neither_disk_nor_memory_waits_for_space_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(3)?;
    let disk = mount_large_disk(cluster.member(2))?;
    cluster.member_mut(2).setup.flags.push("--memory-limit=128MiB".to_owned());
    cluster.start_all()?;
    crate::support::make_leader(&mut cluster, 0)?;
    put_old_keys(cluster.member(2), 45_000, 0, &mut StdRng::seed_from_u64(1))?;
    leave_space(cluster.member(2), &disk, 5)?;
    let refused = call(cluster.member(2), "kv/deleterange", &range("old/"));
    ensure!(format!("{refused:?}").contains(REFUSAL), "{refused:?}");
    call(cluster.member(2), "kv/deleterange", &range("old/00"))?;

    call(cluster.member(0), "kv/deleterange", &range("old/"))?;
    let wait_blocked = |member: &Member| {
        let has_said_it =
            || member.log_since_start().contains("the disk and the memory are full").then_some(());
        until(TIMEOUT, has_said_it).context("the member does not wait")
    };
    wait_blocked(cluster.member(2))?;
    cluster.member_mut(2).terminate()?;
    cluster.spawn_member(2)?;
    wait_blocked(cluster.member(2))?;
    disk.remove_filler()?;
    cluster.member_mut(2).wait_ready()?;
    ensure!(count_old_keys(cluster.member(2))? == 0);
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    drop(disk);
    cluster.mark_passed()
}
