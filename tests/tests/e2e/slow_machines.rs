//! A member whose disk is slow to read, and members and clients that are far apart.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LagInjector, LagKind, LinkState};
use ::tests::json::{self, base64};
use ::tests::metrics::queues::{queue_length, queue_metric};
use ::tests::{Cluster, ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn reads_that_wait_for_the_disk_block_no_other_connection() -> anyhow::Result<()> {
    // Connections go to the workers in turn, and there are at most this many.
    const READS: usize = 8;
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    cluster.start_all()?;
    let (address, client) = (cluster.member(0).address(), cluster.member(0).client()?);
    (0..READS).try_for_each(|number| client.put(&format!("cold{number}"), &"v".repeat(20_000)).map(drop))?;
    client.put("hot", "value")?;
    cluster.etcdctl(&[0], &["defrag"])?;
    // This caches the value, and the rows that the metrics need.
    client.get("hot")?;
    queue_length(address, "reads")?;

    cluster.member(0).inject_lag(LagKind::ReadLag, Duration::from_hours(1))?;
    let start_read = |number: usize| {
        // Every other one is a list, whose size is estimated from its values.
        let end = if number.is_multiple_of(2) { String::new() } else { base64("cole") };
        json::start_v3_call(
            address,
            "kv/range",
            &json!({"key": base64(&format!("cold{number}")), "range_end": end}),
        )
    };
    let _reads = (0..READS).map(start_read).collect::<anyhow::Result<Vec<_>>>()?;
    let all_wait = until(TIMEOUT, || {
        let running = queue_metric(address, "used", "reads").ok()? as usize;
        (running + queue_length(address, "reads").ok()? == READS).then_some(())
    });
    all_wait.context("the reads do not wait in the queue `reads`")?;
    for _ in 0..READS {
        ensure!(cluster.member(0).client()?.get("hot")?.as_deref() == Some("value"));
    }
    cluster.member_mut(0).kill()?;
    cluster.mark_passed()
}

#[test]
fn largest_put_needs_three_windows() -> anyhow::Result<()> {
    const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=1GiB"])?;
    let mut connection = TcpStream::connect(server.address())?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    let mut head = [0; 9];
    connection.read_exact(&mut head)?;
    let mut settings = vec![0; usize::from(head[2])];
    connection.read_exact(&mut settings)?;
    let window = settings.chunks(6).find_map(|setting| setting.strip_prefix(&INITIAL_WINDOW_SIZE));
    let window = u32::from_be_bytes(window.context("the first frame has no window")?.try_into()?);
    ensure!(3 * window >= 1536 << 10, "a window has {window} bytes");
    Ok(())
}

#[test]
fn more_large_writes_are_admitted_between_distant_members() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 2).with_links().with_timing(200, 2000);
    let mut cluster = Cluster::new_unstarted(&config.with_flags(&["--memory-limit=1GiB"]))?;
    cluster.links().set_both_directions(0, 1, LinkState::Slow(Duration::from_millis(100)));
    cluster.start_all()?;
    let leader = cluster.wait_leader()?;
    let address = cluster.member(leader).address();
    cluster.member(leader).client()?.put("key", "value")?;
    // This counts as a large write, but has few bytes, which suits the narrow link.
    let put = json!({"key": base64("key"), "ignore_value": true});
    let capacity = || queue_metric(address, "capacity", "large-writes");
    let before = capacity()?;
    let grown = until(TIMEOUT, || {
        let calls: Vec<_> =
            (0..80).filter_map(|_| json::start_v3_call(address, "kv/put", &put).ok()).collect();
        let capacities = calls.into_iter().filter_map(|call| call.into_reply().ok().and(capacity().ok()));
        (capacities.fold(0.0, f64::max) > before).then_some(())
    });
    grown.context("the capacity for large writes does not grow")?;
    cluster.mark_passed()
}
