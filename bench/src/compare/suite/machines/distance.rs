//! The round trips that large puts take over a delayed link.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::puts::LargeValueWriter;
use super::{figure, table};
use crate::compare::cluster::Cluster;
use crate::compare::table::median;
use crate::stream::Measurement;

/// The delay of the link.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(100);
const VALUE_BYTES: usize = 1_400_000;
/// The first batches are not counted, because flow-control windows grow while a connection is in use.
const WARM_UP_BATCHES: usize = 2;
const MEASURED_BATCHES: usize = 3;

/// Sends batches of `at_once` puts to the leader, and takes the median time until the last response of a batch.
pub(super) async fn measure(cluster: &Cluster, at_once: u64) -> Result<Vec<Measurement>> {
    let leader = cluster.leader().await?;
    let writer =
        LargeValueWriter::connect(&cluster.servers()[leader.index].client_address(), VALUE_BYTES).await?;
    let mut round_trips = Vec::new();
    for _ in 0..WARM_UP_BATCHES + MEASURED_BATCHES {
        let begin = Instant::now();
        writer.put_at_once(0..at_once).await?;
        round_trips.push(begin.elapsed().div_duration_f64(ROUND_TRIP));
    }
    ensure!(cluster.leader().await? == leader, "there was an election during the puts");
    Ok(vec![figure(table::ROUND_TRIPS, median(&round_trips[WARM_UP_BATCHES..]))])
}
