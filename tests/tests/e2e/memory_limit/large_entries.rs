//! An entry that is too large to hold stays atomic, and its watches get all of it.

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::ClusterConfig;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, json};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;

use super::{TIMEOUT, call, count_keys, prefix, put_keys, wait_for_level};
use crate::support::next_change;

#[test]
fn member_that_is_killed_amid_a_spilled_entry_agrees_with_the_others() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--corrupt-check-time=1s"]);
    let mut cluster = Cluster::new_unstarted(&config)?;
    let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    cluster.member_mut(1).setup.environment = vec![variable("KVORUM_FAULT", "spill-bytes=2000")];
    cluster.start_all()?;
    let address = cluster.member(2).address();
    wait_for_level(address)?;
    let client = Client::with_timeout(cluster.member(0).address(), TIMEOUT)?;
    let lease = client.grant_lease(600)?;
    put_keys(address, "k/", 5, 10, lease)?;
    cluster.member_mut(2).terminate()?;
    cluster.wait_leader_among(&[0, 1])?;
    client.revoke_lease(lease)?;
    // Each start finds what the one before has left.
    for spills in [3, 1, 5] {
        let member = cluster.member_mut(2);
        member.setup.environment = vec![
            variable("KVORUM_FAULT", "spill-bytes=0,flush-spills"),
            variable("KVORUM_FAILPOINT", &format!("after-spill:{spills}")),
        ];
        member.spawn()?;
        member.wait_exit()?;
        ensure!(member.log_since_start().contains("reached the failpoint"), "{}", member.log_tail());
        let verified =
            member.program.run(&["verify", &format!("--data-dir={}", member.data_dir().display())])?;
        ensure!(verified.status.success(), "{verified:?}");
    }
    cluster.member_mut(2).setup.environment.clear();
    cluster.restart(2)?;
    ensure!(count_keys(address, "k")? == 0);
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn watches_get_a_large_revision_whole_although_it_is_compacted_meanwhile() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=128MiB"])?;
    let (address, client) = (server.address(), Client::with_timeout(server.address(), TIMEOUT)?);
    wait_for_level(address)?;
    // Too many keys, and too large values.
    for (keys, value_bytes) in [(12_000, 1), (150, 60_000)] {
        put_keys(address, "k/", keys, value_bytes, 0)?;
        let watch = |fragment| {
            let (key, range_end) = ("k/".into(), "k0".into());
            let create = WatchCreateRequest { key, range_end, prev_kv: true, fragment, ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let mut client =
                WatchClient::new(lazy_channel(address, TIMEOUT)?).max_decoding_message_size(usize::MAX);
            let requests = tokio_stream::once(request).chain(tokio_stream::pending());
            let mut stream = runtime().block_on(client.watch(requests))?.into_inner();
            runtime().block_on(stream.message())?;
            anyhow::Ok(stream)
        };
        let (mut whole, mut fragmented) = (watch(false)?, watch(true)?);
        let mut create = prefix("k");
        create["prev_kv"] = (value_bytes == 1).into();
        let mut lines = json::start_v3_call(address, "watch", &json!({"create_request": create}))?;
        lines.receive()?;
        call(address, "kv/deleterange", &prefix("k"))?;
        let mut fragments = vec![next_change(&mut fragmented)?];
        client.compact(client.put("k/last", "")?)?;

        let events = next_change(&mut whole)?.events;
        ensure!(events.len() == keys, "{} events", events.len());
        for (number, event) in events.iter().enumerate() {
            let previous = event.prev_kv.as_ref().context("a previous value")?;
            ensure!(previous.key == format!("k/{number:078}") && previous.value.len() == value_bytes);
        }
        ensure!(next_change(&mut whole)?.events.len() == 1, "the watch goes on");
        while fragments.last().is_some_and(|last| last.fragment) {
            fragments.push(next_change(&mut fragmented)?);
        }
        ensure!(fragments.len() > 1 && fragments.into_iter().flat_map(|part| part.events).eq(events));
        let line: Value = serde_json::from_str(&lines.receive()?.context("the stream has ended")?)?;
        ensure!(line["result"]["events"].as_array().map(Vec::len) == Some(keys));
        client.delete("k/last")?;
    }
    Ok(())
}
