//! Uses the store like Kubernetes: clients list in pages at one revision, watch from there, and write only if an
//! object has not changed. The history is compacted meanwhile. In the end, all clients must have the same state.
//!
//! Another test starts thousands of watches at an old revision. `CLUSTER_OF=etcd` runs both with etcd.

mod catch_up;
mod informer;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, client};
use anyhow::{Context, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{CompactionRequest, PutRequest};
use tokio::task::JoinSet;

use crate::list_watch::informer::{Informer, SharedLoadState};

/// Number of clients that list, watch and write.
const CLIENTS: usize = 20;

/// How many of them pause until their revision is compacted.
const LAGGING_CLIENTS: usize = 4;

/// Number of objects that they share.
const OBJECTS: usize = 300;

/// Minimum number of compactions, and the time between two.
const COMPACTIONS: u64 = 4;
const COMPACTED_EVERY: Duration = Duration::from_secs(2);

/// Timeout for the whole test.
const TIMEOUT: Duration = Duration::from_mins(3);

#[test]
fn twenty_informers_converge_to_the_same_state() {
    let cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test().expect("a program"), 3)).expect("it starts");
    let run = client::runtime().block_on(async {
        tokio::time::timeout(TIMEOUT, run_informers(&cluster)).await.context("it takes too long")?
    });
    run.unwrap_or_else(|error| panic!("{error:#}"));
    cluster.mark_passed().expect("the end");
}

async fn run_informers(cluster: &Cluster) -> anyhow::Result<()> {
    let channel =
        |number: usize| client::lazy_channel(cluster.member(number % 3).address(), Duration::from_secs(20));
    let mut first = KvClient::new(channel(0)?);
    for object in 0..OBJECTS {
        first
            .put(PutRequest { value: "new".into(), ..put_request(object) })
            .await
            .context("make an object")?;
    }
    let shared = Arc::new(SharedLoadState { objects: OBJECTS, ..SharedLoadState::default() });
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let informer = Informer::new(number, channel(number)?, Arc::clone(&shared));
        clients.push(if number < LAGGING_CLIENTS {
            tokio::spawn(informer.run_with_compacted_revisions())
        } else {
            tokio::spawn(informer.run())
        });
    }
    let mut behind = 0;
    let left = LAGGING_CLIENTS as u64;
    while shared.compactions.load(Ordering::Relaxed) < COMPACTIONS
        || (shared.relists.load(Ordering::Relaxed) < left
            && clients.iter().all(|client| !client.is_finished()))
    {
        // Reason to sleep: Kubernetes compacts periodically.
        tokio::time::sleep(COMPACTED_EVERY).await;
        // Like Kubernetes, compact up to the revision of one period ago.
        let now = shared.newest.load(Ordering::Relaxed);
        if behind > 0 {
            first
                .compact(CompactionRequest { revision: behind, physical: false })
                .await
                .context("compact")?;
            shared.compacted.store(behind, Ordering::Relaxed);
            shared.compactions.fetch_add(1, Ordering::Relaxed);
            shared.changed.notify_waiters();
        }
        behind = now;
    }
    shared.stop_writing();
    // Clients wait for each other, so the first error must be reported immediately.
    let mut ends = JoinSet::new();
    for (number, client) in clients.into_iter().enumerate() {
        ends.spawn(async move { anyhow::Ok((number, client.await.context("a client panicked")??)) });
    }
    let mut states = Vec::new();
    while let Some(end) = ends.join_next().await {
        states.push(end??);
    }
    let (state, revision) = informer::list_with_retry(&mut first).await?;
    ensure!(state.len() == OBJECTS, "{} objects of {OBJECTS} exist", state.len());
    for (number, other) in states {
        ensure!(other == state, "client {number} holds another state at revision {revision}");
    }
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let (writes, relists, expired) = (read(&shared.writes), read(&shared.relists), read(&shared.expired));
    eprintln!(
        "{writes} writes, {} refused, {expired} lists expired, {relists} new lists after a compaction",
        read(&shared.conflicts)
    );
    ensure!(writes > 0, "no client has written anything");
    ensure!(expired >= left && relists >= left, "history was not compacted under {left} clients");
    Ok(())
}

fn put_request(object: usize) -> PutRequest {
    PutRequest { key: informer::object_key(object).into(), ..PutRequest::default() }
}

/// Relaxed ordering is sufficient, because the counters are independent.
fn store_max_revision(newest: &AtomicI64, revision: i64) {
    newest.fetch_max(revision, Ordering::Relaxed);
}

/// Increments a counter.
fn increment_counter(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
