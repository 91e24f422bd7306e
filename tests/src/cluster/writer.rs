//! A client that keeps writing through one member while a test disturbs the cluster.
//!
//! Each key is written once. Failed writes are counted and never retried, so that a retry cannot hide a failure.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::client::Client;
use crate::wait::{TIMEOUT, until};

/// Pause between two writes.
const PAUSE: Duration = Duration::from_millis(2);

/// A running client.
#[derive(Debug)]
pub struct BackgroundWriter {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<WriteReport>,
}

/// The results of a client.
#[derive(Clone, Debug, Default)]
pub struct WriteReport {
    /// The prefix of its keys.
    pub prefix: String,
    /// Keys whose write was acknowledged, with the revision.
    pub acknowledged: Vec<(String, i64)>,
    /// The errors of all other writes.
    pub failed: Vec<String>,
}

impl BackgroundWriter {
    /// Starts to write keys with `prefix` through the member at `address`. `timeout` is the timeout for each write.
    pub fn start(address: SocketAddr, prefix: &str, timeout: Duration) -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let client = Client::with_timeout(address, timeout)?;
        let prefix = prefix.to_owned();
        let thread = thread::spawn({
            let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
            move || write_until_stopped(&client, prefix, &stop, &acknowledged)
        });
        let writer = Self { stop, acknowledged, thread };
        writer.wait_more_writes(1).context("the first write")?;
        Ok(writer)
    }

    /// Waits until this many more writes are acknowledged.
    pub fn wait_more_writes(&self, count: u64) -> anyhow::Result<()> {
        let goal = self.acknowledged.load(Ordering::Relaxed) + count;
        let reached = until(TIMEOUT, || (self.acknowledged.load(Ordering::Relaxed) >= goal).then_some(()));
        reached.with_context(|| format!("{count} more writes were not acknowledged within {TIMEOUT:?}"))
    }

    /// Stops the client and returns its results.
    pub fn finish(self) -> anyhow::Result<WriteReport> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().ok().context("the writer panicked")
    }
}

impl WriteReport {
    /// Fails if an acknowledged write is missing or has another revision.
    pub fn check_no_lost_writes(&self, client: &Client) -> anyhow::Result<()> {
        let reply = client.get_prefix(&self.prefix)?;
        let found: std::collections::BTreeMap<String, i64> = reply
            .kvs
            .iter()
            .map(|pair| (String::from_utf8_lossy(&pair.key).into_owned(), pair.mod_revision))
            .collect();
        for (key, revision) in &self.acknowledged {
            let now = found.get(key);
            ensure!(now == Some(revision), "{key} was acknowledged at {revision} and is now at {now:?}");
        }
        Ok(())
    }

    /// Fails if any write was not acknowledged.
    pub fn check_no_failures(&self) -> anyhow::Result<()> {
        ensure!(
            self.failed.is_empty(),
            "{} of {} writes failed, the first with: {}",
            self.failed.len(),
            self.failed.len() + self.acknowledged.len(),
            self.failed.first().map_or("", String::as_str)
        );
        Ok(())
    }
}

fn write_until_stopped(
    client: &Client,
    prefix: String,
    stop: &AtomicBool,
    acknowledged: &AtomicU64,
) -> WriteReport {
    let mut report = WriteReport { prefix, ..WriteReport::default() };
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{}{number:08}", report.prefix);
        match client.put(&key, &number.to_string()) {
            Ok(revision) => {
                report.acknowledged.push((key, revision));
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => report.failed.push(format!("{error:#}")),
        }
        // Reason to sleep: limits the write rate, so that the client does not starve the members.
        thread::sleep(PAUSE);
    }
    report
}
