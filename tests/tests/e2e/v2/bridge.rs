//! v2 as a view of v3 keys: clients of both APIs use one cluster of real processes, while members are killed and
//! restarted.

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::v2::{V2Client, V2Response};
use ::tests::{Client, Cluster, until};
use anyhow::{Context, ensure};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};

use crate::support::write_until_wal_truncated;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(20);
const BRIDGE: &str = "--v2-bridge-prefix=/reg/";
/// How many times each side increments their shared counter.
const ROUNDS: usize = 40;

struct BridgedCluster {
    cluster: Cluster,
    addresses: Vec<SocketAddr>,
}

impl BridgedCluster {
    fn v2_client(&self, member: usize) -> V2Client {
        V2Client::new(&self.addresses, TIMEOUT).with_first_member(member)
    }

    fn v3_client(&self, member: usize) -> anyhow::Result<Client> {
        Client::with_timeout(self.addresses[member], TIMEOUT)
    }

    /// Starts a v2 wait at a member in another thread.
    fn spawn_v2_watch(&self, member: usize, path: &str) -> JoinHandle<anyhow::Result<V2Response>> {
        let (mut client, path) = (self.v2_client(member), path.to_owned());
        thread::spawn(move || client.request("GET", &path, &[]))
    }
}

#[test]
fn v2_and_v3_see_the_same_data_through_failures() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(
        &ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--enable-v2=true", BRIDGE]),
    )?;
    let leader = cluster.wait_leader()?;
    let addresses = (0..cluster.len()).map(|number| cluster.member(number).address()).collect();
    let mut bridged = BridgedCluster { cluster, addresses };
    check_writes_visible_in_both_apis(&bridged)?;
    check_watches(&bridged)?;
    check_concurrent_cas(&bridged)?;
    check_ttls(&bridged)?;
    let before =
        bridged.v2_client(0).request_with_retry("GET", "/?recursive=true&sorted=true&quorum=true", &[])?;
    check_leader_failure(&mut bridged, leader)?;
    let since = bridged.v2_client(0).request_with_retry("GET", "/kept?quorum=true", &[])?.modified_index();
    bridged.cluster.start_all()?;
    bridged.cluster.wait_leader()?;
    for member in 0..3 {
        let mut client = bridged.v2_client(member);
        let after = client.request_with_retry("GET", "/?recursive=true&sorted=true&quorum=true", &[])?;
        for (key, value, index) in before.nodes() {
            ensure!(after.nodes().contains(&(key.clone(), value, index)), "{key} is lost: {after:?}");
        }
        let response =
            client.request_with_retry("GET", &format!("/kept?wait=true&waitIndex={since}"), &[])?;
        ensure!(response.body["action"] == "create" && response.modified_index() == since, "{response:?}");
    }
    bridged.cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(
        !bridged.cluster.logs().contains("different values of --v2-bridge-prefix"),
        "the prefixes differ"
    );
    bridged.cluster.mark_passed()
}

fn check_writes_visible_in_both_apis(bridged: &BridgedCluster) -> anyhow::Result<()> {
    let (mut v2, v3) = (bridged.v2_client(0), bridged.v3_client(1)?);
    let response = v2.request_with_retry("PUT", "/app/config", &[("value", "one")])?;
    ensure!(response.status == 201 && response.index == response.modified_index(), "{response:?}");
    ensure!(v3.get("/reg/app/config")?.as_deref() == Some("one"));
    let revision = v3.put("/reg/app/config", "two")?;
    let response = bridged.v2_client(2).request_with_retry("GET", "/app/config?quorum=true", &[])?;
    ensure!(
        response.node("value") == "two" && response.modified_index() == u64::try_from(revision)?,
        "{response:?}"
    );
    v3.put("/reg/app/deep/er", "x")?;
    let response = bridged.v2_client(2).request_with_retry("GET", "/app?quorum=true&sorted=true", &[])?;
    let names: Vec<String> = response.nodes().into_iter().map(|(key, ..)| key).collect();
    ensure!(names == ["/app/config", "/app/deep"], "{response:?}");
    let response = v2.request_with_retry("DELETE", "/app?recursive=true", &[])?;
    ensure!(response.body["action"] == "delete" && response.node("dir") == true, "{response:?}");
    ensure!(v3.get_prefix("/reg/app/")?.count == 0, "v3 still has the key");
    let response = v2.request_with_retry("POST", "/queue", &[("value", "job")])?;
    ensure!(response.node("key") == format!("/queue/{:020}", response.index).as_str(), "{response:?}");
    v3.put("/elsewhere", "x")?;
    ensure!(v2.request_with_retry("GET", "/elsewhere?quorum=true", &[])?.error_code() == 100);
    Ok(())
}

fn check_watches(bridged: &BridgedCluster) -> anyhow::Result<()> {
    let (mut v2, v3) = (bridged.v2_client(0), bridged.v3_client(1)?);
    let index = v2.request_with_retry("GET", "/?quorum=true", &[])?.index;
    v3.put("/reg/w/a", "v3")?;
    v2.request_with_retry("PUT", "/w/a", &[("value", "v2")])?;
    v2.request_with_retry("PUT", "/w/b", &[("value", "new"), ("prevExist", "false")])?;
    v3.delete("/reg/w/a")?;
    let mut response = Vec::new();
    let mut next = index + 1;
    for _ in 0..4 {
        let event = bridged.v2_client(2).request_with_retry(
            "GET",
            &format!("/w?wait=true&recursive=true&waitIndex={next}"),
            &[],
        )?;
        next = event.modified_index() + 1;
        response
            .push((event.body["action"].as_str().unwrap_or_default().to_owned(), event.node("key").clone()));
    }
    let expect = [("set", "/w/a"), ("set", "/w/a"), ("create", "/w/b"), ("delete", "/w/a")];
    ensure!(response == expect.map(|(action, key)| (action.to_owned(), key.into())), "{response:?}");
    // A v3 watch gets the same four events in the same order.
    let seen = collect_v3_watch_events(bridged.addresses[1], "/reg/w/", i64::try_from(index + 1)?, 4)?;
    let expect = ["put /reg/w/a v3", "put /reg/w/a v2", "put /reg/w/b new", "delete /reg/w/a "];
    ensure!(seen == expect, "{seen:?}");
    // Wait for new events at other members than the writer's.
    let live = bridged.spawn_v2_watch(2, "/live?wait=true&recursive=true");
    // The wait may start after the first put, so the put is repeated.
    let received = until(TIMEOUT, || {
        v3.put("/reg/live/x", "now").ok()?;
        live.is_finished().then_some(())
    });
    ensure!(received.is_some(), "the wait gets no event");
    let event = live.join().expect("it reports")?;
    ensure!(event.body["action"] == "set" && event.node("key") == "/live/x", "{event:?}");
    Ok(())
}

fn collect_v3_watch_events(
    address: SocketAddr,
    prefix: &str,
    start: i64,
    count: usize,
) -> anyhow::Result<Vec<String>> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().context("a prefix")? += 1;
    let create = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: end.into(),
        start_revision: start,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::new(lazy_channel(address, TIMEOUT)?);
    runtime().block_on(async {
        let requests = tokio_stream::once(request);
        let mut replies = client
            .watch(tokio_stream::StreamExt::chain(requests, tokio_stream::pending()))
            .await?
            .into_inner();
        let mut seen = Vec::new();
        while seen.len() < count {
            let reply = replies.message().await?.context("the stream ends")?;
            for event in reply.events {
                let kv = event.kv.context("an event without a key")?;
                let act = if event.r#type == 0 { "put" } else { "delete" };
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                seen.push(format!("{act} {} {}", text(&kv.key), text(&kv.value)));
            }
        }
        Ok(seen)
    })
}

/// Both sides increment the same counter with compare-and-swap. No increment may be lost.
fn check_concurrent_cas(bridged: &BridgedCluster) -> anyhow::Result<()> {
    bridged.v2_client(0).request_with_retry("PUT", "/counter", &[("value", "0")])?;
    thread::scope(|scope| -> anyhow::Result<()> {
        let v2 =
            (0..2).map(|member| scope.spawn(move || increment_via_v2(bridged, member))).collect::<Vec<_>>();
        let v3 =
            (1..3).map(|member| scope.spawn(move || increment_via_v3(bridged, member))).collect::<Vec<_>>();
        v2.into_iter().chain(v3).try_for_each(|counter| counter.join().expect("it reports"))
    })?;
    let response = bridged.v2_client(0).request_with_retry("GET", "/counter?quorum=true", &[])?;
    ensure!(response.node("value") == (4 * ROUNDS).to_string().as_str(), "{response:?}");
    Ok(())
}

fn increment_via_v2(bridged: &BridgedCluster, member: usize) -> anyhow::Result<()> {
    let mut client = bridged.v2_client(member);
    let mut done = 0;
    while done < ROUNDS {
        let now = client.request("GET", "/counter?quorum=true", &[])?;
        let number: usize = now.node("value").as_str().context("a value")?.parse()?;
        let (next, index) = ((number + 1).to_string(), now.modified_index().to_string());
        let response = client.request("PUT", "/counter", &[("value", &next), ("prevIndex", &index)])?;
        match response.error_code() {
            0 => done += 1,
            101 => {}
            _ => anyhow::bail!("{response:?}"),
        }
    }
    Ok(())
}

fn increment_via_v3(bridged: &BridgedCluster, member: usize) -> anyhow::Result<()> {
    let mut client = KvClient::new(lazy_channel(bridged.addresses[member], TIMEOUT)?);
    let key = bytes::Bytes::from_static(b"/reg/counter");
    runtime().block_on(async {
        let mut done = 0;
        while done < ROUNDS {
            let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            let now = client.range(range).await?.into_inner().kvs.into_iter().next().context("a counter")?;
            let number: usize = std::str::from_utf8(&now.value)?.parse()?;
            let value = (number + 1).to_string().into();
            let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
            let compare = Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(now.mod_revision)),
                ..Compare::default()
            };
            let txn = TxnRequest {
                compare: vec![compare],
                success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
                failure: Vec::new(),
            };
            done += usize::from(client.txn(txn).await?.into_inner().succeeded);
        }
        Ok(())
    })
}

fn check_ttls(bridged: &BridgedCluster) -> anyhow::Result<()> {
    let (mut v2, v3) = (bridged.v2_client(1), bridged.v3_client(2)?);
    let began = Instant::now();
    let response = v2.request_with_retry("PUT", "/t/soon", &[("value", "x"), ("ttl", "2")])?;
    ensure!(response.node("ttl") == 2 && response.node("expiration").is_string(), "{response:?}");
    let index = response.modified_index();
    let kv = v3.get_prefix("/reg/t/")?.kvs.into_iter().next().context("the key")?;
    ensure!(kv.lease != 0, "the key has no lease in v3");
    let response = v2.request_with_retry("PUT", "/t/soon", &[("refresh", "true"), ("ttl", "3")])?;
    ensure!(response.body["prevNode"]["value"] == "x" && response.node("ttl") == 3, "{response:?}");
    v2.request_with_retry("PUT", "/t/dir", &[("dir", "true"), ("ttl", "3")])?;
    v3.put("/reg/t/dir/inside", "y")?;
    let mut waits = Vec::new();
    for (member, path) in [(0, "/t/soon"), (2, "/t/dir/inside")] {
        // Waits for the event after the last write. The refresh creates no event.
        let next = if path == "/t/soon" {
            index + 1
        } else {
            v2.request_with_retry("GET", &format!("{path}?quorum=true"), &[])?.modified_index() + 1
        };
        waits.push(bridged.spawn_v2_watch(member, &format!("{path}?wait=true&waitIndex={next}")));
    }
    let response: anyhow::Result<Vec<V2Response>> =
        waits.into_iter().map(|wait| wait.join().expect("it reports")).collect();
    let response = response?;
    ensure!(began.elapsed() > Duration::from_millis(2_900), "it expired after {:?}", began.elapsed());
    let received: Vec<_> = response
        .iter()
        .map(|response| (response.body["action"].clone(), response.node("key").clone()))
        .collect();
    ensure!(
        received == [("expire".into(), "/t/soon".into()), ("expire".into(), "/t/dir".into())],
        "{response:?}"
    );
    ensure!(v3.get("/reg/t/soon")?.is_none() && v3.get("/reg/t/dir/inside")?.is_none());
    // The directory is kept, as in v2.
    ensure!(v2.request_with_retry("GET", "/t?quorum=true", &[])?.node("dir") == true);
    let lease = v3.grant_lease(600)?;
    v3.put_with_lease("/reg/t/leased", lease)?;
    let response = v2.request_with_retry("GET", "/t/leased?quorum=true", &[])?;
    ensure!(response.node("ttl") == 600, "{response:?}");
    Ok(())
}

fn check_leader_failure(bridged: &mut BridgedCluster, leader: usize) -> anyhow::Result<()> {
    let others = bridged.cluster.other_members(leader);
    let mut client = bridged.v2_client(others[0]);
    let began = Instant::now();
    client.request_with_retry("PUT", "/k/short", &[("value", "x"), ("ttl", "4")])?;
    let long = client.request_with_retry("PUT", "/k/long", &[("value", "x"), ("ttl", "3600")])?;
    client.request_with_retry("PUT", "/kept", &[("value", "x"), ("prevExist", "false")])?;
    bridged.cluster.member_mut(leader).kill()?;
    bridged.cluster.wait_leader_among(&others)?;
    let gone = until(TIMEOUT, || {
        (client.request("GET", "/k/short", &[]).ok()?.error_code() == 100).then(|| began.elapsed())
    });
    let gone = gone.context("it stays")?;
    ensure!(gone >= Duration::from_millis(3_900), "it expired after {gone:?}");
    // v2 uses absolute times, so the new leader does not restart the TTL.
    let response = client.request_with_retry("GET", "/k/long?quorum=true", &[])?;
    ensure!(response.node("expiration") == long.node("expiration"), "{long:?} {response:?}");
    ensure!(response.node("ttl").as_i64().is_some_and(|ttl| (3_500..=3_600).contains(&ttl)), "{response:?}");
    Ok(())
}

#[test]
fn differing_bridge_prefixes_warn_and_keep_state_equal() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(
        &ClusterConfig::new(&program_under_test()?, 2).with_flags(&["--enable-v2=true"]),
    )?;
    cluster.member_mut(0).setup.flags.push(BRIDGE.to_owned());
    cluster.start_all()?;
    cluster.wait_leader()?;
    let client =
        |cluster: &Cluster, member: usize| V2Client::new(&[cluster.member(member).address()], TIMEOUT);
    client(&cluster, 0).request_with_retry("PUT", "/a", &[("value", "bridged"), ("ttl", "600")])?;
    client(&cluster, 1).request_with_retry("PUT", "/a", &[("value", "own")])?;
    let value = |cluster: &Cluster, member: usize| {
        let response = client(cluster, member).request_with_retry("GET", "/a?quorum=true", &[])?;
        anyhow::Ok(response.node("value").as_str().unwrap_or_default().to_owned())
    };
    ensure!(value(&cluster, 0)? == "bridged" && value(&cluster, 1)? == "own");
    cluster.wait_equal_hashes(&[0, 1])?;
    for member in 0..2 {
        cluster.member(member).wait_log_text(&["different values of --v2-bridge-prefix"])?;
    }
    ensure!(!cluster.member(0).log().contains("is kept, but hidden"), "hidden keys are logged too early");
    for member in 0..2 {
        cluster.member_mut(member).terminate()?;
    }
    cluster.member_mut(1).setup.flags.push(BRIDGE.to_owned());
    cluster.start_all()?;
    cluster.wait_leader()?;
    cluster.member(1).wait_log_text(&["is kept, but hidden"])?;
    ensure!(value(&cluster, 1)? == "bridged", "hidden keys are shown");
    cluster.mark_passed()
}

#[test]
fn bridged_view_is_equal_after_a_snapshot_install() -> anyhow::Result<()> {
    let flags = ["--enable-v2=true", "--snapshot-count=10", BRIDGE];
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&flags))?;
    let leader = cluster.wait_leader()?;
    let addresses = (0..cluster.len()).map(|number| cluster.member(number).address()).collect();
    let [one, other] = cluster.other_members(leader)[..] else { anyhow::bail!("three members") };
    cluster.member_mut(other).kill()?;
    let mut bridged = BridgedCluster { cluster, addresses };
    let mut client = V2Client::new(&[bridged.addresses[one]], TIMEOUT);
    let since = client.request_with_retry("PUT", "/a/file", &[("value", "1")])?.modified_index();
    client.request_with_retry("PUT", "/a/file", &[("value", "2"), ("prevIndex", &since.to_string())])?;
    client.request_with_retry("PUT", "/leased", &[("value", "x"), ("ttl", "3600")])?;
    client.request_with_retry("PUT", "/dir", &[("dir", "true"), ("ttl", "3600")])?;
    client.request_with_retry("PUT", "/dir/inside", &[("value", "y")])?;
    client.request_with_retry("POST", "/queue", &[("value", "job")])?;
    let v3 = bridged.v3_client(one)?;
    v3.put("/reg/from/v3", "z")?;
    // These keys are outside of the prefix.
    write_until_wal_truncated(&bridged.cluster, [one, leader])?;
    let read = |member: usize| {
        let mut client = V2Client::new(&[bridged.addresses[member]], TIMEOUT);
        let top = client.request_with_retry("GET", "/", &[])?;
        let mut seen = Vec::new();
        for path in ["/a/file", "/from/v3", "/queue?recursive=true"] {
            seen.push(client.request_with_retry("GET", path, &[])?.body);
        }
        anyhow::Ok((top.index, top.nodes(), seen))
    };
    let expected = read(one)?;
    ensure!(expected.2[1]["node"]["value"] == "z", "{expected:?}");
    bridged.cluster.restart(other)?;
    let same = until(TIMEOUT, || read(other).ok().filter(|seen| *seen == expected));
    same.with_context(|| format!("it returns {:?}, expected {expected:?}", read(other)))?;
    bridged.cluster.member(other).wait_log_text(&["installed a snapshot"])?;
    // The snapshot contains the history too, and the member gets changes from both sides.
    let response = V2Client::new(&[bridged.addresses[other]], TIMEOUT).request_with_retry(
        "GET",
        &format!("/a?recursive=true&wait=true&waitIndex={}", since + 1),
        &[],
    )?;
    ensure!(response.body["action"] == "compareAndSwap" && response.node("value") == "2", "{response:?}");
    let waiting = bridged
        .spawn_v2_watch(other, &format!("/from?recursive=true&wait=true&waitIndex={}", expected.0 + 1));
    bridged.v3_client(other)?.put("/reg/from/v3", "again")?;
    let response = waiting.join().expect("the thread does not panic")?;
    ensure!(response.node("value") == "again", "{response:?}");
    let ttl = V2Client::new(&[bridged.addresses[other]], TIMEOUT)
        .request_with_retry("GET", "/leased?quorum=true", &[])?
        .node("ttl")
        .as_i64();
    ensure!(ttl.is_some_and(|ttl| (3_400..=3_600).contains(&ttl)), "{ttl:?}");
    bridged.cluster.wait_equal_hashes(&[0, 1, 2])?;
    bridged.cluster.mark_passed()
}
