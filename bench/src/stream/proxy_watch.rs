//! Many watchers of one prefix at a gRPC proxy: measures the proxy's CPU time, and counts the watches at the member.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

use super::connection::ScenarioProgress;
use super::measurement::{Measurement, PerformanceGoal};
use super::meter::{CpuMeter, TargetServer};
use super::watch::{self, WatchDistribution};
use crate::call::UnaryClient;
use crate::proc;
use crate::wire::protobuf as pb;

const WATCHES: u64 = 10_000;
const CONNECTIONS: u64 = 100;
const PUTS: u64 = 50;
const PUT_INTERVAL: Duration = Duration::from_millis(100);
const VALUE_BYTES: usize = 256;
/// Timeout for the events of one put.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// Creates the watches at `proxy`, each on its own stream or on one stream per connection, and writes at `member`.
pub(crate) async fn measure(
    proxy: &TargetServer,
    member: &str,
    own_streams: bool,
) -> Result<Vec<Measurement>> {
    let (streams, watches) =
        if own_streams { (WATCHES / CONNECTIONS, 1) } else { (1, WATCHES / CONNECTIONS) };
    let layout = WatchDistribution { connections: CONNECTIONS, streams, watches };
    let measuring = async {
        let (progress, mut tasks) = (ScenarioProgress::new(), JoinSet::new());
        let meter = CpuMeter::start(proxy)?;
        watch::create_watches(&proxy.authority, layout, 0, &progress, &mut tasks).await?;
        let creation = meter.usage()?;
        let mut client = UnaryClient::connect_for_method(member, "/etcdserverpb.KV/Put").await?;
        let (meter, mut pace) = (CpuMeter::start(proxy)?, tokio::time::interval(PUT_INTERVAL));
        for number in 1..=PUTS {
            pace.tick().await;
            let mut put = Vec::new();
            pb::put_bytes_field(&mut put, 1, &watch::numbered_key('l', number));
            pb::put_bytes_field(&mut put, 2, &[b'v'; VALUE_BYTES]);
            client.call(&put).await?;
            // So a slow proxy cannot save time by sending several events in one message.
            progress.wait_for_events(number * WATCHES, DRAIN_TIMEOUT).await?;
        }
        let events = meter.usage()?;
        Ok(vec![
            Measurement::new("watches at the member", watcher_count(member).await?, PerformanceGoal::Less),
            Measurement::new(
                "CPU µs per event",
                events.server_s * 1e6 / (PUTS * WATCHES) as f64,
                PerformanceGoal::Less,
            ),
            Measurement::new(
                "CPU µs per creation",
                creation.server_s * 1e6 / WATCHES as f64,
                PerformanceGoal::Less,
            ),
            Measurement::new(
                "peak RSS MiB",
                proc::memory_usage(proxy.pid)?.peak_kib as f64 / 1024.0,
                PerformanceGoal::Less,
            ),
        ])
    };
    LocalSet::new().run_until(measuring).await
}

async fn watcher_count(member: &str) -> Result<f64> {
    let (mut socket, mut page) = (TcpStream::connect(member).await?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    socket.read_to_string(&mut page).await?;
    let count = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    Ok(count.context("the member does not report its watches")?.parse()?)
}
