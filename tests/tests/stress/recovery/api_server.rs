//! A real kube-apiserver, whose watch cache has seen the lost writes.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use ::tests::cluster::Member;
use ::tests::{Cluster, free_port};
use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{LOST, SURVIVOR, addresses, cluster_config, cut_off_survivor, lose_majority_and_recover, wait};
use crate::kubernetes::{
    CONFIG_MAPS, KillOnDrop, create_config_map, curl, get_with_retry, start_api_server_with_flags,
    wait_for_watch_event,
};

/// The names of the config maps. The resource version 0 asks for the watch cache, however old that is.
pub(super) fn list(port: u16, query: &str) -> anyhow::Result<BTreeSet<String>> {
    let list: Value = serde_json::from_str(&get_with_retry(port, &format!("{CONFIG_MAPS}{query}"))?)?;
    let items = list["items"].as_array().context("a list has no items")?;
    Ok(items.iter().filter_map(|item| item["metadata"]["name"].as_str()).map(str::to_owned).collect())
}

pub(super) fn wait_cached(port: u16, expected: &[&str]) -> anyhow::Result<()> {
    let mut names = BTreeSet::new();
    wait(&format!("the watch cache has {expected:?}"), || {
        names = list(port, "?resourceVersion=0").unwrap_or_default();
        names.iter().eq(expected)
    })
    .with_context(|| format!("it has {names:?}"))
}

/// Starts an API server with all members as its endpoints, and waits until it is ready.
pub(super) fn start_api_server(cluster: &Cluster, port: u16) -> anyhow::Result<KillOnDrop> {
    let servers: Vec<_> = addresses(cluster).iter().map(|address| format!("http://{address}")).collect();
    let api_server = start_api_server_with_flags(cluster.dir(), &servers.join(","), &[], port)?;
    get_with_retry(port, "/readyz")?;
    Ok(api_server)
}

/// Starts a watch of the config maps, which writes to the file `events`.
pub(super) fn start_watch(port: u16, events: &Path) -> anyhow::Result<KillOnDrop> {
    let mut command = curl(port, &format!("{CONFIG_MAPS}?watch=true"));
    Ok(KillOnDrop(command.stdout(File::create(events)?).spawn()?))
}

pub(super) fn delete_config_map(port: u16, name: &str) -> anyhow::Result<()> {
    wait("the deletion succeeds", || {
        // An attempt that has timed out may have deleted it.
        drop(curl(port, &format!("{CONFIG_MAPS}/{name}")).args(["-m", "10", "-X", "DELETE"]).output());
        list(port, "").is_ok_and(|names| !names.contains(name))
    })
}

/// Checks that a member, the watch cache and a consistent list all have these config maps, which are sorted.
pub(super) fn check_lists(member: &Member, port: u16, expected: &[&str]) -> anyhow::Result<()> {
    let stored = member.client()?.get_prefix("/registry/configmaps/default/")?.kvs;
    let stored: Vec<_> = stored.iter().map(|pair| String::from_utf8_lossy(&pair.key)).collect();
    let names: Vec<_> = stored.iter().filter_map(|key| key.rsplit('/').next()).collect();
    ensure!(names == expected, "the store has {names:?} instead of {expected:?}");
    wait_cached(port, expected)?;
    let consistent = list(port, "")?;
    ensure!(consistent.iter().eq(expected), "a consistent list has {consistent:?}");
    Ok(())
}

#[test]
#[ignore = "make test-full PART=clients: needs kube-apiserver"]
fn watch_cache_agrees_with_the_store_after_lost_writes() -> anyhow::Result<()> {
    let (mut cluster, port) = (Cluster::start(&cluster_config()?)?, free_port()?);
    let mut api_server = start_api_server(&cluster, port)?;
    ["before", "deleted"].into_iter().try_for_each(|name| create_config_map(port, name))?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    let events = cluster.dir().join("events");

    cut_off_survivor(&cluster)?;
    create_config_map(port, "lost")?;
    // The API server sends every third call to the survivor, where it times out. Its deletion needs several calls in a row.
    cluster.member(LOST[0]).client()?.delete("/registry/configmaps/default/deleted")?;
    wait_cached(port, &["before", "lost"])?;
    let mut watch = start_watch(port, &events)?;
    wait_for_watch_event(&events, "lost")?;
    // With the same revisions again, the cache would skip the writes that reuse those that it has seen.
    lose_majority_and_recover(&mut cluster)?;
    create_config_map(port, "after")?;

    check_lists(cluster.member(SURVIVOR), port, &["after", "before", "deleted"])?;
    // That makes an informer list again.
    wait("the old watch ends", || matches!(watch.0.try_wait(), Ok(Some(_))))?;
    let watch = start_watch(port, &events)?;
    wait_for_watch_event(&events, "after")?;
    create_config_map(port, "watched")?;
    wait_for_watch_event(&events, "watched")?;
    get_with_retry(port, "/readyz")?;
    ensure!(api_server.0.try_wait()?.is_none(), "kube-apiserver has exited");
    drop((watch, api_server));
    cluster.mark_passed()
}
