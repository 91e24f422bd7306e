//! The single requests of the training run: three members get the loads of Flannel or Patroni, where nothing is batched.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use crate::compare::cases::ClientRouting;
use crate::compare::cluster::Cluster;
use crate::stream::HttpConnection;

const DIRECTORY: &str = "/v2/keys/everyday";
const WAITS: usize = 250;
/// Time for a new cluster to finish the work of its start.
const START_PAUSE: Duration = Duration::from_secs(2);
/// Time to replicate the key before a load.
const SETUP_TIME: Duration = Duration::from_millis(500);
/// Requests are more frequent than in those programs, because the compiler optimizes rare code for size.
const PERIOD: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Scrape,
    CompressedScrape,
    GetOnNewConnection,
    Waits,
    PutWithTtl,
}

/// Each load with its number of requests.
const LOADS: [(Load, usize); 5] = [
    (Load::Scrape, 50),
    (Load::CompressedScrape, 50),
    (Load::GetOnNewConnection, 50),
    (Load::Waits, 50),
    (Load::PutWithTtl, 100),
];

pub(super) async fn run_all(cluster: &Cluster) -> Result<()> {
    let endpoints = cluster.endpoints(ClientRouting::Spread, cluster.leader().await?.index);
    sleep(START_PAUSE).await;
    for (load, count) in LOADS {
        run_load(load, &endpoints, count).await?;
    }
    Ok(())
}

/// Sends `count` requests to the members in turn.
async fn run_load(load: Load, endpoints: &[String], count: usize) -> Result<()> {
    let key = format!("{DIRECTORY}/key");
    let put = |number: usize| format!("{key}?value={number:0256}");
    let (mut connections, mut waits) = (Vec::new(), JoinSet::new());
    for endpoint in endpoints {
        connections.push(HttpConnection::connect(endpoint).await?);
    }
    send(&mut connections[0], "PUT", &put(0)).await?;
    if load == Load::Waits {
        let index = modified_index(&connections[0])?;
        for endpoint in endpoints.iter().cycle().take(WAITS) {
            waits.spawn_local(wait_for_changes(HttpConnection::connect(endpoint).await?, index, count));
        }
    }
    sleep(SETUP_TIME).await;
    let mut ticks = interval(PERIOD);
    for number in 0..count {
        ticks.tick().await;
        let member = number % endpoints.len();
        let connection = &mut connections[member];
        match load {
            Load::Scrape => send(connection, "GET", "/metrics").await?,
            Load::CompressedScrape => {
                ensure!(connection.get_accepting_gzip("/metrics").await?, "the metrics are not compressed");
            }
            Load::GetOnNewConnection => {
                send(&mut HttpConnection::connect(&endpoints[member]).await?, "GET", &key).await?;
            }
            Load::Waits => send(connection, "PUT", &put(number)).await?,
            Load::PutWithTtl => send(connection, "PUT", &(put(number) + "&ttl=30")).await?,
        }
    }
    waits.join_all().await.into_iter().collect()
}

/// Follows the directory for `count` changes after `index`.
async fn wait_for_changes(mut connection: HttpConnection, mut index: u64, count: usize) -> Result<()> {
    for _ in 0..count {
        let target = format!("{DIRECTORY}?wait=true&recursive=true&waitIndex={}", index + 1);
        send(&mut connection, "GET", &target).await?;
        let changed = modified_index(&connection)?;
        ensure!(changed > index, "a wait after index {index} returned index {changed}");
        index = changed;
    }
    Ok(())
}

async fn send(connection: &mut HttpConnection, method: &str, target: &str) -> Result<()> {
    let failure = connection.send(method, target).await?.failure;
    ensure!(failure.is_none(), "a {method} failed: {}", failure.unwrap_or_default());
    Ok(())
}

/// The index of the node in the last response.
fn modified_index(connection: &HttpConnection) -> Result<u64> {
    let body: Value = serde_json::from_slice(connection.response_body())?;
    body["node"]["modifiedIndex"].as_u64().context("a response has no index")
}
