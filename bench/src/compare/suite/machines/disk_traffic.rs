//! What a large database costs the volume of one member, in written bytes, space and read operations.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::{RangeRequest, SnapshotRequest};
use tokio::time::Instant;

use super::bulk_load::{self, BulkData, scattered_key};
use super::{ROW_TIMEOUT, figure};
use crate::compare::cluster::Cluster;
use crate::compare::server::{MemberConfig, wait_until_idle};
use crate::compare::suite::client::{Client, prefix_range_request};
use crate::stream::Measurement;

const READS_PER_SECOND: u64 = 3000;
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
const LISTS: u64 = 100;
const LIST_KEYS: i64 = 500;
const OVERWRITE_PASSES: u64 = 10;
const OVERWRITTEN_PERCENT: u64 = 2;

/// Runs `work`, and returns its seconds, its written megabytes, the peak of the used space, and its read operations.
async fn count(
    config: &MemberConfig,
    name: &str,
    work: impl Future<Output = Result<()>>,
) -> Result<[Measurement; 4]> {
    let (machine, volume) = (&config.machine, config.data_dir().with_file_name(""));
    let (running, ended) = mpsc::sync_channel::<()>(0);
    // The file system also counts temporary files without a name.
    let sampler = thread::spawn(move || {
        let mut peak = 0;
        loop {
            let space = rustix::fs::statvfs(&volume)?;
            peak = peak.max((space.f_blocks - space.f_bfree) * space.f_frsize);
            if ended.recv_timeout(SPACE_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                return anyhow::Ok(peak);
            }
        }
    });
    let (before, begin) = (machine.disk_traffic()?, Instant::now());
    work.await?;
    let (took, after) = (begin.elapsed(), machine.disk_traffic()?);
    drop(running);
    let peak = sampler.join().ok().context("the sampler has panicked")??;
    Ok([
        figure(&format!("{name} s"), took.as_secs_f64()),
        figure(&format!("{name} MB written"), (after.written_bytes - before.written_bytes) as f64 / 1e6),
        figure(&format!("{name} peak MB"), peak as f64 / 1e6),
        figure(&format!("{name} reads"), (after.read_operations - before.read_operations) as f64),
    ])
}

/// The written bytes include the compactions that follow the load.
pub(super) async fn measure_load(cluster: &Cluster, data: BulkData) -> Result<Vec<Measurement>> {
    let (machine, mut figures) = (cluster.servers()[0].machine(), Vec::new());
    machine.throttle_reads(READS_PER_SECOND)?;
    let load = async {
        figures = bulk_load::measure(cluster, data).await?;
        wait_until_idle(cluster.servers()).await
    };
    let [_, written, peak, _] = count(cluster.servers()[0].config(), "load", Box::pin(load)).await?;
    figures.extend([written, peak]);
    Ok(figures)
}

pub(super) async fn measure_overwrites(cluster: &Cluster, data: BulkData) -> Result<Vec<Measurement>> {
    let (server, keys) = (&cluster.servers()[0], data.keys() * OVERWRITTEN_PERCENT / 100);
    let address = server.client_address();
    let client = Client::connect(&address, None).await?;
    let write_and_compact = async |numbers| {
        ensure!(data.write(&address, numbers).await? == 0, "puts have failed");
        client.compact(client.current_revision().await?, true).await?;
        wait_until_idle(cluster.servers()).await
    };
    write_and_compact(0..data.keys()).await?;
    let passes = async {
        for pass in 0..OVERWRITE_PASSES {
            write_and_compact(pass * keys..(pass + 1) * keys).await?;
        }
        Ok(())
    };
    let [_, written, peak, _] = count(server.config(), "overwrites", Box::pin(passes)).await?;
    Ok(vec![written, peak])
}

/// Loads the data, lists parts of it, saves it as `file`, and replaces the member's data with that by means of `tool`.
pub(super) async fn measure_load_and_backup(
    cluster: &mut Cluster,
    data: BulkData,
    tool: &Path,
    file: &Path,
) -> Result<Vec<Measurement>> {
    let mut figures = measure_load(cluster, data).await?;
    let server = &cluster.servers()[0];
    let client = Client::connect_with_timeout(&server.client_address(), None, ROW_TIMEOUT).await?;
    let lists = async {
        for key in (0..LISTS).map(scattered_key) {
            client.range(RangeRequest { key, limit: LIST_KEYS, ..prefix_range_request("bulk") }).await?;
        }
        Ok(())
    };
    let [.., reads] = count(server.config(), "lists", lists).await?;
    figures.push(reads);
    let snapshot = async {
        let mut file = File::create(file)?;
        let mut chunks = client.maintenance_client().snapshot(SnapshotRequest {}).await?.into_inner();
        while let Some(chunk) = chunks.message().await? {
            file.write_all(&chunk.blob)?;
        }
        Ok(())
    };
    figures.extend(count(server.config(), "snapshot", snapshot).await?);

    let config = server.config().clone();
    cluster.servers_mut().remove(0).delete()?;
    let restore = async {
        ensure!(
            config.restore_command(tool, file)?.status()?.success(),
            "the restore failed: {}",
            config.log_tail()
        );
        Ok(())
    };
    figures.extend(count(&config, "restore", restore).await?);
    Ok(figures)
}
