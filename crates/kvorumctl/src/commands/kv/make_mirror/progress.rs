//! The progress and lag of a mirror, as messages and as metrics over HTTP.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::Client;
use proto::etcdserverpb::RangeRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{interval, timeout};

use crate::failure::{Done, Failure};
use crate::output::{print_line, say};

/// The interval for printing the number of keys, as in etcdctl.
const REPORT: Duration = Duration::from_secs(30);
/// The interval and the timeout of requests for the source's revision.
const LOOK: Duration = Duration::from_secs(1);
/// The maximum number of remembered source revisions. If the lag is longer, at least the age of the oldest one is
/// reported.
const LOOKS_MAX: usize = 3600;
/// The timeout for a metrics request, and its maximum size in bytes.
const VISIT: Duration = Duration::from_secs(2);
const VISIT_BYTES_MAX: usize = 8 * 1024;

/// The progress of a mirror.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of keys written or deleted.
    written: AtomicU64,
    /// The number of repeated writes.
    repeated: AtomicU64,
    /// The mirrored source revision; 0 until the first copy is complete.
    at: AtomicI64,
    /// The last known revision of the source.
    source: AtomicI64,
    copying: AtomicBool,
    /// Source revisions that are not mirrored yet, in order, with the time at which they were first seen.
    looks: Mutex<VecDeque<(i64, Instant)>>,
}

impl Progress {
    /// Called when a copy starts.
    pub(super) fn copies(&self) {
        self.copying.store(true, Ordering::Relaxed);
    }

    /// Called when the copy is complete up to `revision` and changes are mirrored from then on.
    pub(super) fn follows(&self, revision: i64) {
        self.copying.store(false, Ordering::Relaxed);
        self.came_to(revision);
    }

    /// Called when everything up to `revision` is mirrored.
    pub(super) fn came_to(&self, revision: i64) {
        self.at.fetch_max(revision, Ordering::Relaxed);
    }

    /// Called when keys were written or deleted.
    pub(super) fn wrote(&self, keys: u64) {
        self.written.fetch_add(keys, Ordering::Relaxed);
    }

    /// Called when a write is repeated.
    pub(super) fn repeats(&self) {
        self.repeated.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether anything was done.
    pub(super) fn has_begun(&self) -> bool {
        self.written.load(Ordering::Relaxed) > 0 || self.at.load(Ordering::Relaxed) > 0
    }

    /// A message about the state in which the mirror stopped.
    pub(super) fn ended(&self, has_position: bool) -> String {
        let (written, at) = (self.written.load(Ordering::Relaxed), self.at.load(Ordering::Relaxed));
        let state = if self.copying.load(Ordering::Relaxed) || at == 0 {
            "the copy is incomplete".to_owned()
        } else {
            format!("the destination has everything up to revision {at}")
        };
        let next = if has_position {
            "run the same command again to continue"
        } else {
            "without --position the next run starts from the beginning"
        };
        format!("make-mirror stopped after writing or deleting {written} keys: {state}; {next}")
    }

    /// Prints the number of written keys periodically.
    pub(super) async fn report(&self) -> Done {
        let mut ticks = interval(REPORT);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            print_line(&self.written.load(Ordering::Relaxed).to_string())?;
        }
    }

    /// Requests the revision of the source periodically, and prints the progress.
    pub(super) async fn watch(&self, source: &Client, question: RangeRequest, every: Duration) -> Done {
        let mut ticks = interval(LOOK);
        let (mut said, mut written) = (Instant::now(), 0);
        loop {
            ticks.tick().await;
            if let Ok(reply) = source.call(question.clone(), Some(LOOK)).await {
                self.looked(reply.header.map_or(0, |header| header.revision), Instant::now());
            }
            if !every.is_zero() && said.elapsed() >= every {
                let now = self.written.load(Ordering::Relaxed);
                let rate = (now - written) as f64 / said.elapsed().as_secs_f64();
                say(&self.line(rate));
                (said, written) = (Instant::now(), now);
            }
        }
    }

    fn looked(&self, revision: i64, now: Instant) {
        self.source.store(revision, Ordering::Relaxed);
        let mut looks = self.looks.lock().expect("not poisoned");
        let at = self.at.load(Ordering::Relaxed);
        while looks.front().is_some_and(|(revision, _)| *revision <= at) {
            looks.pop_front();
        }
        if looks.back().is_none_or(|(known, _)| *known < revision) && looks.len() < LOOKS_MAX && revision > at
        {
            looks.push_back((revision, now));
        }
    }

    /// The lag: the number of missing revisions, and the age of the oldest one.
    fn lag(&self) -> (i64, Duration) {
        let at = self.at.load(Ordering::Relaxed);
        let behind = (self.source.load(Ordering::Relaxed) - at).max(0);
        let looks = self.looks.lock().expect("not poisoned");
        let first = looks.iter().find(|(revision, _)| *revision > at);
        (behind, first.map_or(Duration::ZERO, |(_, when)| when.elapsed()))
    }

    fn line(&self, rate: f64) -> String {
        let (written, at) = (self.written.load(Ordering::Relaxed), self.at.load(Ordering::Relaxed));
        if self.copying.load(Ordering::Relaxed) || at == 0 {
            return format!("copying: {written} keys written, {rate:.0} keys/s");
        }
        let (behind, since) = self.lag();
        let lag = match behind {
            0 => "up to date".to_owned(),
            behind => format!("{behind} revisions behind, for {:.1}s", since.as_secs_f64()),
        };
        format!("following: {written} keys written or deleted, {rate:.0} keys/s, at revision {at}, {lag}")
    }

    fn metrics(&self) -> String {
        let (behind, since) = self.lag();
        let metric = |name: &str, kind: &str, help: &str, value: String| {
            format!(
                "# HELP kvorumctl_mirror_{name} {help}\n# TYPE kvorumctl_mirror_{name} {kind}\nkvorumctl_mirror_{name} {value}\n"
            )
        };
        [
            metric(
                "keys_written_total",
                "counter",
                "Keys written or deleted at the destination.",
                self.written.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "repeated_writes_total",
                "counter",
                "Writes that were retried.",
                self.repeated.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "copying",
                "gauge",
                "1 while the initial copy is in progress.",
                u8::from(self.copying.load(Ordering::Relaxed)).to_string(),
            ),
            metric(
                "revision",
                "gauge",
                "The source revision up to which everything is mirrored.",
                self.at.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "source_revision",
                "gauge",
                "The current revision of the source.",
                self.source.load(Ordering::Relaxed).to_string(),
            ),
            metric("lag_revisions", "gauge", "Revisions not mirrored yet.", behind.to_string()),
            metric(
                "lag_seconds",
                "gauge",
                "The age of the oldest change that is not mirrored yet.",
                format!("{:.3}", since.as_secs_f64()),
            ),
        ]
        .concat()
    }
}

/// Serves metrics, one request at a time. Never returns, also without an address.
pub(super) async fn serve(listen: Option<String>, progress: Arc<Progress>) -> Done {
    let Some(place) = listen else { return std::future::pending().await };
    let listener = TcpListener::bind(&place)
        .await
        .map_err(|error| Failure::io(format!("metrics cannot be served at {place}: {error}")))?;
    if let Ok(address) = listener.local_addr() {
        say(&format!("metrics: http://{address}/metrics"));
    }
    loop {
        // Ignore failed connections: the client will retry.
        let Ok((socket, _)) = listener.accept().await else { continue };
        let _late = timeout(VISIT, answer(socket, &progress)).await;
    }
}

async fn answer(mut socket: TcpStream, progress: &Progress) -> std::io::Result<()> {
    let mut said = Vec::new();
    while !said.windows(4).any(|end| end == b"\r\n\r\n") && said.len() < VISIT_BYTES_MAX {
        if socket.read_buf(&mut said).await? == 0 {
            return Ok(());
        }
    }
    let (status, body) = if said.starts_with(b"GET /metrics ") {
        ("200 OK", progress.metrics())
    } else {
        ("404 Not Found", "404 page not found\n".to_owned())
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    socket.write_all((head + &body).as_bytes()).await?;
    socket.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_as_old_as_the_first_look_at_it() {
        let (progress, now) = (Progress::default(), Instant::now());
        progress.follows(10);
        progress.looked(10, now);
        assert_eq!(progress.lag(), (0, Duration::ZERO));
        progress.looked(12, now.checked_sub(Duration::from_secs(5)).expect("the clock has run that long"));
        progress.looked(15, now);
        let (behind, since) = progress.lag();
        assert!(behind == 5 && since >= Duration::from_secs(5), "{behind} {since:?}");
        progress.came_to(12);
        assert!(progress.lag().0 == 3 && progress.lag().1 < Duration::from_secs(5));
        progress.came_to(15);
        assert_eq!(progress.lag(), (0, Duration::ZERO));
        assert!(progress.metrics().contains("\nkvorumctl_mirror_revision 15\n"));
    }
}
