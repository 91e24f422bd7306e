//! The attacking clients, and the well-behaved one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use base64::Engine as _;
use tests::client::runtime;
use tls::Client;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use crate::overload::connection::TlsConnection;
use crate::overload::target::AttackTarget;

/// The number of attackers of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttackerCounts {
    /// Connections with an incomplete handshake.
    pub(crate) half_open: usize,
    /// Requests with a body that does not end.
    pub(crate) slow: usize,
    /// Clients that put a value of nearly 1.5 MiB at the same time.
    pub(crate) large: usize,
}

/// The results.
#[derive(Debug)]
#[allow(dead_code, reason = "all of it is printed")]
pub(crate) struct AttackReport {
    pub(crate) large_done: usize,
    /// Slow requests that were ended with a response.
    pub(crate) slow_ended: usize,
    pub(crate) good_requests: usize,
    pub(crate) good_failed: usize,
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
    pub(crate) longest: Duration,
    /// The longest time for a request on a new connection.
    pub(crate) longest_new: Duration,
}

impl AttackerCounts {
    pub(crate) const FULL: Self = Self { half_open: 10_000, slow: 1_000, large: 200 };
    pub(crate) const SMALL: Self = Self { half_open: 2_500, slow: 120, large: 20 };

    /// Reduces the number of half-open connections to what the limit of open files allows.
    pub(crate) fn cap_to_open_file_limit(self, files_max: u64) -> Self {
        let available =
            usize::try_from(files_max).unwrap_or(usize::MAX).saturating_sub(self.slow + self.large + 500);
        Self { half_open: self.half_open.min(available), ..self }
    }
}

/// A slow request announces this many bytes, sends some of them, and then one byte at a time.
const SLOW_BYTES: usize = 1 << 20;
const SLOW_INITIAL_BYTES: usize = 16 << 10;
const SLOW_PAUSE: Duration = Duration::from_secs(2);
/// Longer than the member's time limit for a request body.
const SLOW_TIMEOUT: Duration = Duration::from_secs(75);
/// Size of a value in a request of at most 1.5 MiB.
const VALUE_BYTES: usize = 1_572_000;
/// Pause between requests of the well-behaved client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// Starts all clients, and waits for the responses to the large requests and, at full scale, for the end of the slow
/// requests. Half-open connections stay open until they are dropped.
pub(crate) fn run_attack(
    target: &AttackTarget,
    scale: AttackerCounts,
) -> anyhow::Result<(AttackReport, Vec<TcpStream>)> {
    runtime().block_on(run_all_clients(target.node.client_port, Arc::clone(&target.tls), scale))
}

async fn run_all_clients(
    port: u16,
    tls: Arc<Client>,
    scale: AttackerCounts,
) -> anyhow::Result<(AttackReport, Vec<TcpStream>)> {
    let over = Arc::new(AtomicBool::new(false));
    let good_client = tokio::spawn(run_good_client(port, Arc::clone(&tls), Arc::clone(&over)));
    let reconnecting = tokio::spawn(reconnect_repeatedly(port, Arc::clone(&tls), Arc::clone(&over)));
    let mut half_open = Vec::new();
    for _ in 0..scale.half_open {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.context("a half-open connection")?;
        if half_open.len() % 2 == 0 {
            // The beginning of a TLS handshake.
            drop(stream.write_all(&[0x16, 3, 1, 2, 0, 1, 0]).await);
        }
        half_open.push(stream);
    }
    let mut slow = JoinSet::new();
    for _ in 0..scale.slow {
        slow.spawn(send_slow_body(port, Arc::clone(&tls)));
    }
    let together = Arc::new(Barrier::new(scale.large));
    let mut large = JoinSet::new();
    for number in 0..scale.large {
        large.spawn(send_large_put(port, Arc::clone(&tls), number, Arc::clone(&together)));
    }
    let mut large_done = 0;
    while let Some(status) = large.join_next().await {
        match status?? {
            (200, _) => large_done += 1,
            (other, body) => anyhow::bail!("the response to a large request was {other}: {body}"),
        }
    }
    let mut slow_ended = 0;
    if scale.slow == AttackerCounts::FULL.slow {
        while let Some(ended) = slow.join_next().await {
            slow_ended += usize::from(ended?);
        }
    }
    over.store(true, Ordering::Relaxed);
    let (mut times, good_failed) = good_client.await??;
    let longest_new = reconnecting.await??;
    times.sort_unstable();
    let at = |part: usize| times.get(times.len() * part / 100).copied().unwrap_or_default();
    let report = AttackReport {
        large_done,
        slow_ended,
        good_requests: times.len(),
        good_failed,
        p50: at(50),
        p99: at(99),
        longest: times.last().copied().unwrap_or_default(),
        longest_new,
    };
    Ok((report, half_open))
}

/// Repeatedly puts a small value. Returns the time of each put, and the number of failures.
async fn run_good_client(
    port: u16,
    tls: Arc<Client>,
    over: Arc<AtomicBool>,
) -> anyhow::Result<(Vec<Duration>, usize)> {
    let mut line = TlsConnection::open(port, &tls).await?;
    let (mut times, mut failed) = (Vec::new(), 0);
    while !over.load(Ordering::Relaxed) {
        let began = Instant::now();
        let answer = line.request("POST", "/v3/kv/put", br#"{"key": "Z29vZA==", "value": "eA=="}"#).await?;
        times.push(began.elapsed());
        failed += usize::from(answer.0 != 200);
        // Reason to sleep: limits the request rate, so that this client is not an attacker too.
        tokio::time::sleep(REQUEST_INTERVAL.saturating_sub(began.elapsed())).await;
    }
    Ok((times, failed))
}

/// Repeatedly opens a new connection during the attack. Returns the longest time for a request.
async fn reconnect_repeatedly(
    port: u16,
    tls: Arc<Client>,
    over: Arc<AtomicBool>,
) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    while !over.load(Ordering::Relaxed) {
        let began = Instant::now();
        let mut line = TlsConnection::open(port, &tls).await.context("a new connection")?;
        let answer = line.request("GET", "/v2/keys/?quorum=true", b"").await?;
        anyhow::ensure!(answer.0 == 200, "{answer:?}");
        longest = longest.max(began.elapsed());
        // Reason to sleep: limits the request rate.
        tokio::time::sleep(REQUEST_INTERVAL * 10).await;
    }
    Ok(longest)
}

/// Sends a slow request; returns whether it was ended with a response.
async fn send_slow_body(port: u16, tls: Arc<Client>) -> bool {
    let trickle = async {
        let mut line = TlsConnection::open(port, &tls).await.ok()?;
        line.0
            .write_all(TlsConnection::request_head("POST", "/v3/kv/put", SLOW_BYTES).as_bytes())
            .await
            .ok()?;
        line.0.write_all(&[b' '; SLOW_INITIAL_BYTES]).await.ok()?;
        let mut pace = tokio::time::interval(SLOW_PAUSE);
        loop {
            tokio::select! {
                answer = line.read_response() => return answer.ok().map(drop),
                _ = pace.tick() => {}
            }
            line.0.write_all(b" ").await.ok()?;
            line.0.flush().await.ok()?;
        }
    };
    tokio::time::timeout(SLOW_TIMEOUT, trickle).await.is_ok_and(|ended| ended.is_some())
}

async fn send_large_put(
    port: u16,
    tls: Arc<Client>,
    number: usize,
    together: Arc<Barrier>,
) -> anyhow::Result<(u16, String)> {
    let base64 = base64::engine::general_purpose::STANDARD;
    let (key, value) =
        (base64.encode(format!("large{}", number % 10)), base64.encode(vec![b'v'; VALUE_BYTES]));
    let body = format!(r#"{{"key": "{key}", "value": "{value}"}}"#);
    let mut line = TlsConnection::open(port, &tls).await?;
    together.wait().await;
    line.request("POST", "/v3/kv/put", body.as_bytes()).await
}
