//! Many watchers of one prefix at a gRPC proxy: measures the proxy's CPU time, and counts the watches at the member.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

use super::link::Progress;
use super::meter::Meter;
use super::watch::{self, Asked, WatchLayout};
use super::{Figure, Target, Wanted};
use crate::call::Caller;
use crate::proc;
use crate::wire::protobuf as pb;

const WATCHES: u64 = 10_000;
const LINKS: u64 = 100;
const PUTS: u64 = 50;
const PUT_INTERVAL: Duration = Duration::from_millis(100);
const VALUE_BYTES: usize = 256;
/// Timeout for the events of one put.
const DRAIN_MAX: Duration = Duration::from_mins(1);

/// Creates the watches at `proxy`, each on its own stream or on one stream per connection, and writes at `member`.
pub(crate) async fn measure(proxy: &Target, member: &str, own_streams: bool) -> Result<Vec<Figure>> {
    let (streams, watches) = if own_streams { (WATCHES / LINKS, 1) } else { (1, WATCHES / LINKS) };
    let layout = WatchLayout { links: LINKS, streams, watches };
    let measuring = async {
        let (progress, mut tasks) = (Progress::new(), JoinSet::new());
        let meter = Meter::start(proxy)?;
        watch::create(&proxy.authority, layout, Asked { keys: 0, start_revision: 0 }, &progress, &mut tasks)
            .await?;
        let creation = meter.used()?;
        let mut caller = Caller::connect_for(member, "/etcdserverpb.KV/Put").await?;
        let (meter, mut pace) = (Meter::start(proxy)?, tokio::time::interval(PUT_INTERVAL));
        for number in 1..=PUTS {
            pace.tick().await;
            let mut put = Vec::new();
            pb::put_bytes(&mut put, 1, &watch::key('l', number));
            pb::put_bytes(&mut put, 2, &[b'v'; VALUE_BYTES]);
            caller.call(&put).await?;
            // So a slow proxy cannot save time by sending several events in one message.
            progress.wait_heard(number * WATCHES, DRAIN_MAX).await?;
        }
        let events = meter.used()?;
        Ok(vec![
            Figure::new("watches at the member", watches_at(member).await?, Wanted::Less),
            Figure::new("CPU µs per event", events.server_s * 1e6 / (PUTS * WATCHES) as f64, Wanted::Less),
            Figure::new("CPU µs per creation", creation.server_s * 1e6 / WATCHES as f64, Wanted::Less),
            Figure::new("peak RSS MiB", proc::memory(proxy.pid)?.peak_kib as f64 / 1024.0, Wanted::Less),
        ])
    };
    LocalSet::new().run_until(measuring).await
}

async fn watches_at(member: &str) -> Result<f64> {
    let (mut socket, mut page) = (TcpStream::connect(member).await?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    socket.read_to_string(&mut page).await?;
    let count = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    Ok(count.context("the member does not report its watches")?.parse()?)
}
