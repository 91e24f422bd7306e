//! Patroni on v2 and a v3 watcher live through two restores of one backup. The third member misses the second, and keeps running.

use std::fs;

use ::tests::Cluster;
use ::tests::client::{lazy_channel, runtime};
use ::tests::operator_actions::save_snapshot;
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio_stream::StreamExt as _;

use super::patroni::{
    Backend, Node, create_dir, prepare_store, stored_leader, wait_replicated, wait_roles,
    with_one_primary_at_most,
};
use super::{JUMP, TIMEOUT, cluster_config};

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

#[test]
#[ignore = "make test-full PART=clients: needs Patroni"]
fn patroni_and_a_watcher_see_no_revision_twice_when_one_backup_is_restored_twice() -> anyhow::Result<()> {
    let (dir, mut cluster) = (&create_dir()?, Cluster::start(&cluster_config()?)?);
    let section = prepare_store(&cluster, Backend::V2, dir)?;
    let nodes = [Node::start("a", dir, &section)?, Node::start("b", dir, &section)?];
    wait_replicated(wait_roles(&nodes, || stored_leader(&cluster, 0, Backend::V2, 0))?, "before")?;
    let snapshot = save_snapshot(&cluster, 0)?;
    let mut seen = cluster.member(0).client()?.put("key", "lost")?;
    with_one_primary_at_most(&nodes, || {
        for (round, members) in [(1, &[0, 1, 2][..]), (2, &[0, 1])] {
            cluster.kill_members(members)?;
            for number in members {
                let mut command = cluster.member(*number).restore_command(&["--yes"]);
                let mut output = command.arg(&snapshot).output()?;
                if round > 1 {
                    let bump = format!("--bump-revision={}", round * JUMP);
                    ensure!(String::from_utf8_lossy(&output.stderr).contains(&bump), "{output:?}");
                    output = command.arg(bump).output()?;
                }
                ensure!(output.status.success(), "{output:?}");
            }
            cluster.start_members(members)?;
            let compacted = resume_watch(&cluster, seen)?.compact_revision;
            ensure!(compacted > seen, "the watcher is not told to list again");
            seen = cluster.member(0).client()?.put("key", "new")?;
            let events = resume_watch(&cluster, compacted)?.events;
            ensure!(
                events.iter().filter_map(|event| event.kv.as_ref()).map(|pair| pair.mod_revision).eq([seen])
            );
            let roles = wait_roles(&nodes, || stored_leader(&cluster, 0, Backend::V2, round * JUMP))?;
            wait_replicated(roles, &format!("round{round}"))?;
        }
        ensure!(cluster.member(2).client()?.put("key", "stale").is_err(), "the old member accepts a write");
        Ok(())
    })?;
    nodes.iter().try_for_each(Node::check_running)?;
    drop(nodes);
    fs::remove_dir_all(dir)?;
    cluster.mark_passed()
}
