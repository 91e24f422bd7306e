//! Many clients write scattered keys as fast as they can, while another one holds a lock and sends small puts.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{figure, table};
use crate::compare::cluster::Cluster;
use crate::compare::suite::client::Client;
use crate::stream::Measurement;
use crate::values::value_pool;
use crate::workload::Rng;

const WRITERS: usize = 32;
const POOL_BYTES: usize = 16 << 20;
/// Each piece of the pool has four parts that compress to half, and one that does not compress.
const PART_BYTES: usize = 256;
const LOCK_TTL_SECONDS: i64 = 5;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1600);
const SMALL_PUT_INTERVAL: Duration = Duration::from_millis(50);

/// Values of one size, which compress to 60 %.
#[derive(Clone, Copy)]
pub(super) struct BulkData {
    pub(super) megabytes: u64,
    pub(super) value_bytes: usize,
}

impl BulkData {
    pub(super) fn keys(self) -> u64 {
        self.megabytes * 1_000_000 / self.value_bytes as u64
    }

    /// Writes the keys with these numbers, and returns how many puts have failed.
    pub(super) async fn write(self, address: &str, numbers: Range<u64>) -> Result<u32> {
        let (mut pool, mut random) = (Vec::new(), Rng(numbers.end));
        while pool.len() < POOL_BYTES + self.value_bytes {
            pool.append(&mut value_pool(&mut random, 4 * PART_BYTES, true));
            pool.append(&mut value_pool(&mut random, PART_BYTES, false));
        }
        let (pool, failures, mut writers) = (Bytes::from(pool), Rc::new(Cell::new(0)), JoinSet::new());
        for writer in 0..WRITERS {
            let (pool, failures) = (pool.clone(), Rc::clone(&failures));
            let numbers = numbers.clone().skip(writer).step_by(WRITERS);
            let client = Client::connect(address, None).await?;
            writers.spawn_local(async move {
                for number in numbers {
                    let at = Rng(number).next_below(POOL_BYTES as u64) as usize;
                    put(&client, scattered_key(number), pool.slice(at..at + self.value_bytes), &failures)
                        .await;
                }
            });
        }
        writers.join_all().await;
        Ok(failures.get())
    }
}

/// The multiplier is odd, so no two numbers have the same key.
pub(super) fn scattered_key(number: u64) -> Bytes {
    format!("bulk/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into()
}

async fn put(client: &Client, key: Bytes, value: Bytes, failures: &Cell<u32>) {
    if let Err(error) = client.kv_client().put(PutRequest { key, value, ..PutRequest::default() }).await
        && failures.replace(failures.get() + 1) == 0
    {
        eprintln!("bench: a put failed: {error}");
    }
}

/// Loads the data, through a follower if there is one.
pub(super) async fn measure(cluster: &Cluster, data: BulkData) -> Result<Vec<Measurement>> {
    let (leader, servers) = (cluster.leader().await?, cluster.servers());
    let address = servers[(leader.index + 1) % servers.len()].client_address();
    let (bystander, is_loading, begin) =
        (Client::connect(&address, None).await?, Cell::new(true), Instant::now());
    let load = async {
        let failures = data.write(&address, 0..data.keys()).await;
        is_loading.set(false);
        (failures, begin.elapsed())
    };
    let small_failures = Cell::new(0);
    let small_puts = async {
        let mut slowest = Duration::ZERO;
        while is_loading.get() {
            let sent = Instant::now();
            put(&bystander, "small".into(), "value".into(), &small_failures).await;
            slowest = slowest.max(sent.elapsed());
            sleep(SMALL_PUT_INTERVAL).await;
        }
        slowest
    };
    let ((failures, took), slowest, lock) =
        tokio::join!(load, small_puts, hold_lock(&bystander, &is_loading));
    let lock = lock.inspect_err(|error| eprintln!("bench: the lock is lost: {error:#}"));
    Ok(vec![
        figure("load s", took.as_secs_f64()),
        figure(table::FAILED_PUTS, f64::from(failures? + small_failures.get())),
        figure("slowest small put ms", slowest.as_secs_f64() * 1000.0),
        figure(table::LOST_LOCKS, f64::from(u8::from(lock.is_err()))),
        figure(table::ELECTIONS, cluster.leader().await?.term.saturating_sub(leader.term) as f64),
    ])
}

/// Like etcd's client, it gives the lock up if no renewal is confirmed within the TTL.
async fn hold_lock(client: &Client, is_wanted: &Cell<bool>) -> Result<()> {
    let id = client.grant_lease(LOCK_TTL_SECONDS).await?;
    let mut confirmed = Instant::now();
    client.kv_client().put(PutRequest { key: "lock".into(), lease: id, ..PutRequest::default() }).await?;
    while is_wanted.get() {
        sleep(RENEWAL_INTERVAL).await;
        let renewal = tokio_stream::once(LeaseKeepAliveRequest { id });
        let answer = client.lease_client().lease_keep_alive(renewal).await?.into_inner().message().await?;
        let age = std::mem::replace(&mut confirmed, Instant::now()).elapsed();
        let ttl = answer.context("no answer")?.ttl;
        ensure!(age.as_secs_f64() < ttl as f64, "a TTL of {ttl} s was confirmed after {age:?}");
    }
    let found = client.range(RangeRequest { key: "lock".into(), ..RangeRequest::default() }).await?;
    ensure!(found.count == 1, "its key is gone");
    Ok(())
}
