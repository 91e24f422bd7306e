//! Patroni, kube-apiserver and a v3 watcher keep running while one snapshot is restored twice, with default options, onto
//! emptied members.

use std::fs;
use std::path::{Path, PathBuf};

use ::tests::client::{lazy_channel, runtime};
use ::tests::operator_actions::restore_snapshot;
use ::tests::v2::V2Client;
use ::tests::{Cluster, free_port};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use serde_json::Value;
use tokio_stream::StreamExt as _;

use super::api_server::{check_lists, delete_config_map, start_api_server, start_watch};
use super::patroni::{
    Backend, Node, advertise_tls, create_dir, ctl, prepare_store, put_expiring_key, store_config,
    stored_leader, wait_key_expired, wait_replicated, wait_roles, with_one_primary_at_most,
};
use super::{TIMEOUT, cluster_config, wait};
use crate::kubernetes::{CONFIG_MAPS, create_config_map, get_with_retry, wait_for_watch_event};

const ALL: &[usize] = &[0, 1, 2];

/// Also works with authentication.
fn save_snapshot_as_root(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let file = cluster.dir().join("snapshot.db");
    ctl(cluster, 0, &format!("--command-timeout=2m snapshot save {}", file.display()))?;
    Ok(file)
}

/// Empties these members, and starts them from the snapshot with the same URLs and ids.
fn restore(cluster: &mut Cluster, members: &[usize], snapshot: &Path) -> anyhow::Result<()> {
    cluster.kill_members(members)?;
    for number in members {
        let member = cluster.member(*number);
        member.wipe()?;
        restore_snapshot(cluster, *number, snapshot, &member.setup.token)?;
    }
    cluster.start_members(members)
}

/// What a watcher gets first when it resumes after the revision `seen`.
fn resume_watch(cluster: &Cluster, seen: i64) -> anyhow::Result<WatchResponse> {
    let create =
        WatchCreateRequest { key: "key".into(), start_revision: seen + 1, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::new(lazy_channel(cluster.member(0).address(), TIMEOUT)?);
    runtime().block_on(async {
        let responses =
            client.watch(tokio_stream::once(request).chain(tokio_stream::pending())).await?.into_inner();
        Ok(tokio::time::timeout(TIMEOUT, responses.skip(1).next())
            .await?
            .context("the stream has ended")??)
    })
}

/// A watcher that has seen the revision `seen` must be told to list again, and then get the next write. Returns its revision.
fn check_watcher_lists_again(cluster: &Cluster, seen: i64) -> anyhow::Result<i64> {
    let compacted = resume_watch(cluster, seen)?.compact_revision;
    ensure!(compacted > seen, "the watcher is not told to list again");
    let written = cluster.member(0).client()?.put("key", "new")?;
    let events = resume_watch(cluster, compacted)?.events;
    ensure!(events.iter().filter_map(|event| event.kv.as_ref()).map(|pair| pair.mod_revision).eq([written]));
    Ok(written)
}

/// Writes a key through the backend's API, and returns its revision or index.
fn write_marker(cluster: &Cluster, backend: Backend) -> anyhow::Result<u64> {
    if backend == Backend::V2 {
        let mut client = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
        return Ok(client.request("PUT", "/marker", &[("value", "1")])?.modified_index());
    }
    let reply: Value = serde_json::from_str(&ctl(cluster, 0, "put marker 1 -w json")?)?;
    reply["header"]["revision"].as_u64().with_context(|| format!("there is no revision in {reply}"))
}

/// The second restore is that of the members in `second`. `check_more` runs after each restore.
fn check_patroni_carries_on(
    backend: Backend,
    second: &[usize],
    mut check_more: impl FnMut(&Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (dir, mut cluster) = (&create_dir()?, Cluster::new_unstarted(&store_config(backend)?)?);
    advertise_tls(&mut cluster, ALL);
    cluster.start_all()?;
    let section = prepare_store(&cluster, backend, dir)?;
    let nodes = [Node::start("a", dir, &section)?, Node::start("b", dir, &section)?];
    wait_replicated(wait_roles(&nodes, || stored_leader(&cluster, 0, backend, 0))?, "before")?;
    let snapshot = save_snapshot_as_root(&cluster)?;
    with_one_primary_at_most(&nodes, || {
        let mut seen = 0;
        for (round, members) in [(1, ALL), (2, second)] {
            seen = write_marker(&cluster, backend)?;
            restore(&mut cluster, members, &snapshot)?;
            let next = write_marker(&cluster, backend)?;
            ensure!(
                next > seen,
                "after restore {round}, a write gets {next}, although clients have seen {seen}"
            );
            check_more(&cluster)?;
            let roles = wait_roles(&nodes, || stored_leader(&cluster, 0, backend, seen + 1))?;
            wait_replicated(roles, &format!("round{round}"))?;
        }
        let leader = || stored_leader(&cluster, 0, backend, seen + 1);
        let primary = wait_roles(&nodes, leader)?[0].name;
        put_expiring_key(&cluster, 0)?;
        wait_key_expired(&cluster, 0)?;
        ensure!(wait_roles(&nodes, leader)?[0].name == primary, "the primary has not kept its key");
        for number in ALL.iter().filter(|number| !second.contains(number)) {
            ensure!(ctl(&cluster, *number, "put key stale").is_err(), "the old member accepts a write");
        }
        Ok(())
    })?;
    nodes.iter().try_for_each(Node::check_running)?;
    drop(nodes);
    fs::remove_dir_all(dir)?;
    cluster.mark_passed()
}

/// The third member misses the second restore, and keeps running.
#[test]
#[ignore = "make test-full PART=clients: needs Patroni"]
fn patroni_on_v2_and_a_watcher_carry_on_after_two_restores_of_one_snapshot() -> anyhow::Result<()> {
    // The revision of a cluster without v3 writes.
    let mut seen = 1;
    check_patroni_carries_on(Backend::V2, &[0, 1], |cluster| {
        seen = check_watcher_lists_again(cluster, seen)?;
        Ok(())
    })
}

#[test]
#[ignore = "make test-full PART=clients: needs Patroni"]
fn patroni_on_v3_carries_on_after_two_restores_of_one_snapshot() -> anyhow::Result<()> {
    check_patroni_carries_on(Backend::V3, ALL, |cluster| {
        ensure!(
            cluster.member(0).client()?.get("marker").is_err(),
            "the restore has turned authentication off"
        );
        Ok(())
    })
}

/// The resource version of an object or a list.
fn resource_version(port: u16, path: &str) -> anyhow::Result<u64> {
    let reply: Value = serde_json::from_str(&get_with_retry(port, &format!("{CONFIG_MAPS}{path}"))?)?;
    Ok(reply["metadata"]["resourceVersion"].as_str().context("there is no resource version")?.parse()?)
}

#[test]
#[ignore = "make test-full PART=clients: needs kube-apiserver"]
fn api_server_carries_on_after_two_restores_of_one_snapshot() -> anyhow::Result<()> {
    let (mut cluster, port) = (Cluster::start(&cluster_config()?)?, free_port()?);
    let mut api_server = start_api_server(&cluster, port)?;
    ["before", "deleted"].into_iter().try_for_each(|name| create_config_map(port, name))?;
    let (snapshot, events) = (save_snapshot_as_root(&cluster)?, cluster.dir().join("events"));
    let mut watch = start_watch(port, &events)?;

    for round in 1..=2 {
        let [lost, after, watched] = ["lost", "after", "watched"].map(|word| format!("{word}-{round}"));
        delete_config_map(port, "deleted")?;
        create_config_map(port, &lost)?;
        wait_for_watch_event(&events, &lost)?;
        let seen = resource_version(port, "")?;

        restore(&mut cluster, ALL, &snapshot)?;
        create_config_map(port, &after)?;
        check_lists(cluster.member(0), port, &[&after, "before", "deleted"])?;
        for path in [format!("/{after}").as_str(), "", "?resourceVersion=0"] {
            let version = resource_version(port, path)?;
            ensure!(
                version > seen,
                "after restore {round}, {path:?} has the version {version}, and {seen} was seen"
            );
        }
        // That makes an informer list again.
        wait("the old watch ends", || matches!(watch.0.try_wait(), Ok(Some(_))))?;
        watch = start_watch(port, &events)?;
        wait_for_watch_event(&events, "deleted")?;
        create_config_map(port, &watched)?;
        wait_for_watch_event(&events, &watched)?;
        ensure!(!fs::read_to_string(&events)?.contains(&lost), "a new watch shows a lost object");
        get_with_retry(port, "/readyz")?;
    }
    ensure!(api_server.0.try_wait()?.is_none(), "kube-apiserver has exited");
    drop((watch, api_server));
    cluster.mark_passed()
}
