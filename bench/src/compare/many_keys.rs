//! Measurements with many keys: how fast they are written, how much memory and disk space they use, how long a
//! restart takes, and whether reading the last page takes longer than the first.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::prefill::KeyPrefill;
use super::server::ServerProcess;
use super::systems::ServerProgram;
use crate::call::UnaryClient;
use crate::load::LoadReport;
use crate::proc::MemoryUsage;
use crate::wire::protobuf as pb;
use crate::workload::LoadKind;

const PAGE_KEYS: u64 = 500;
/// Number of pages at the start, in the middle and at the end whose median is shown.
const PAGES_SHOWN: usize = 20;
/// Time for background work after the keys were written, before memory is measured.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const CLIENTS: usize = 8;

/// Times for reading all keys in pages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PagingTimes {
    /// Number of pages.
    pub(super) pages: usize,
    /// Median of the first pages in milliseconds.
    pub(super) first_ms: f64,
    /// Median of the middle pages in milliseconds.
    pub(super) middle_ms: f64,
    /// Median of the last pages in milliseconds.
    pub(super) last_ms: f64,
    /// The slowest page in milliseconds.
    pub(super) max_ms: f64,
    /// Time for all pages in seconds.
    pub(super) seconds: f64,
}

/// The results for one server with many keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ManyKeysResult {
    /// tmpfs or disk.
    pub(super) medium: String,
    /// The name of the server program.
    pub(super) system: String,
    /// Number of keys.
    pub(super) keys: u64,
    /// Results of writing the keys.
    pub(super) fill: LoadReport,
    /// Memory some seconds after the last write.
    pub(super) memory: MemoryUsage,
    /// Disk usage in bytes at that time.
    pub(super) disk_bytes: u64,
    /// Restart time after SIGTERM until a linearizable read finds the last key, in seconds.
    pub(super) restart_seconds: f64,
    /// Memory after that restart.
    pub(super) memory_restarted: MemoryUsage,
    /// The same restart time after SIGKILL.
    pub(super) crash_seconds: f64,
    /// Reading all keys in pages after that restart.
    pub(super) walk: PagingTimes,
    /// Memory after reading all pages.
    pub(super) memory_walked: MemoryUsage,
}

/// Measures a server with `keys` keys and its data in `dir`.
pub(super) async fn measure(
    system: &ServerProgram,
    medium: &str,
    dir: &Path,
    keys: u64,
    show_progress: bool,
) -> Result<ManyKeysResult> {
    let mut server = ServerProcess::start(system, dir).await?;
    let fill = prefill_keys(&server, keys, show_progress).await?;
    sleep(SETTLE_TIME).await;
    let memory = server.memory_usage()?;
    let disk_bytes = server.disk_bytes()?;
    let last = format!("k{:07}", keys - 1).into_bytes();

    server.stop().await?;
    let restart = server.restart(system, &last).await?;
    let memory_restarted = server.memory_usage()?;
    // Overwrite some keys, so that the WAL has recent writes when the server is killed.
    self::prefill_keys(&server, 10_000.min(keys), false).await?;
    server.kill()?;
    let crash = server.restart(system, &last).await?;

    let walk = read_all_pages(&server.client_address(), keys).await?;
    let memory_walked = server.memory_usage()?;
    server.stop().await?;
    Ok(ManyKeysResult {
        medium: medium.to_owned(),
        system: system.name.clone(),
        keys,
        fill,
        memory,
        disk_bytes,
        restart_seconds: restart.as_secs_f64(),
        memory_restarted,
        crash_seconds: crash.as_secs_f64(),
        walk,
        memory_walked,
    })
}

async fn prefill_keys(server: &ServerProcess, keys: u64, show_progress: bool) -> Result<LoadReport> {
    let (endpoints, server_pids) = (vec![server.client_address()], vec![server.pid()]);
    KeyPrefill { kind: LoadKind::Fill, keys, clients: CLIENTS, endpoints, server_pids, show_progress }
        .run()
        .await
}

/// Reads all keys like Kubernetes: page by page, at the revision of the first page.
async fn read_all_pages(authority: &str, keys: u64) -> Result<PagingTimes> {
    let mut client = UnaryClient::connect(authority).await?;
    let (mut from, mut revision, mut seen) = (b"k".to_vec(), 0, 0);
    let mut pages_ms = Vec::new();
    let begin = Instant::now();
    loop {
        let mut request = Vec::new();
        pb::put_bytes_field(&mut request, 1, &from);
        pb::put_bytes_field(&mut request, 2, b"l");
        pb::put_varint_field(&mut request, 3, PAGE_KEYS);
        pb::put_varint_field(&mut request, 4, revision);
        let sent_at = Instant::now();
        let response = client.call(&request).await?;
        pages_ms.push(sent_at.elapsed().as_secs_f64() * 1000.0);
        if revision == 0 {
            revision = pb::length_delimited_fields(&response, 1)
                .next()
                .map_or(0, |header| pb::varint_field(header, 3));
        }
        let left = keys - seen;
        ensure!(
            pb::varint_field(&response, 4) == left,
            "a page counts {} keys, not {left}",
            pb::varint_field(&response, 4)
        );
        let (mut count, mut last) = (0, &[][..]);
        for pair in pb::length_delimited_fields(&response, 2) {
            count += 1;
            last = pb::length_delimited_fields(pair, 1).next().unwrap_or_default();
        }
        ensure!(count == left.min(PAGE_KEYS), "a page holds {count} keys");
        seen += count;
        if seen == keys {
            return Ok(PagingTimes::new(&pages_ms, begin.elapsed()));
        }
        from = [last, b"\0"].concat();
    }
}

impl PagingTimes {
    fn new(pages_ms: &[f64], whole: Duration) -> Self {
        let shown = PAGES_SHOWN.min(pages_ms.len());
        let middle = (pages_ms.len() - shown) / 2;
        Self {
            pages: pages_ms.len(),
            first_ms: super::table::median(&pages_ms[..shown]),
            middle_ms: super::table::median(&pages_ms[middle..middle + shown]),
            last_ms: super::table::median(&pages_ms[pages_ms.len() - shown..]),
            max_ms: pages_ms.iter().copied().fold(0.0, f64::max),
            seconds: whole.as_secs_f64(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paging_times_are_medians_of_first_middle_and_last_pages() {
        let pages: Vec<f64> = (0..100).map(f64::from).collect();
        let walk = PagingTimes::new(&pages, Duration::from_secs(1));
        assert_eq!((walk.first_ms, walk.middle_ms, walk.last_ms, walk.max_ms), (9.5, 49.5, 89.5, 99.0));
        assert_eq!(PagingTimes::new(&[3.0], Duration::ZERO).pages, 1);
    }
}
