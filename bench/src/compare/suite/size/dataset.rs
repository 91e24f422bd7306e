//! The data of the size run: writes it, reads it, and checks what was read.
//!
//! INVARIANT: writes are numbered. Write `n` goes to the object `n * stride % count`, and creates its version
//! `n / count + 1`. So the number of writes so far determines every value, and keys are not written in their order.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::{Compare, DeleteRangeRequest, RangeRequest, TxnRequest};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::compare::suite::client::{Client, prefix_range, prefix_range_request, put_op};
use crate::compare::suite::objects::ObjectGenerator;
use crate::workload::{Rng, TXN_OPS};

/// About the size of a key.
pub(super) const KEY_BYTES: u64 = 90;
/// Below etcd's request limit of 1.5 MiB.
const TXN_BYTES_MAX: u64 = 1 << 20;
const WRITE_CLIENTS: u64 = 8;
const GET_CLIENTS: u64 = 32;
const LIST_CLIENTS: u64 = 4;
const PAGE_KEYS: i64 = 500;
const WRITE_ATTEMPTS_MAX: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Number of values that [`Dataset::check_member`] reads.
const SAMPLES: u64 = 200;

pub(super) struct Dataset {
    objects: ObjectGenerator,
    stride: u64,
    /// Puts per transaction.
    pub(super) txn_puts: u64,
    /// Number of writes that have started.
    writes: Cell<u64>,
    /// The objects below this number are deleted.
    deleted: Cell<u64>,
    /// Number of transactions that failed and were repeated.
    pub(super) retries: Cell<u64>,
}

impl Dataset {
    pub(super) fn new(keys: u64, value_bytes: u64) -> Self {
        Self {
            objects: ObjectGenerator::with_value_size(keys, value_bytes as usize),
            stride: scattering_stride(keys),
            txn_puts: (TXN_BYTES_MAX / (KEY_BYTES + value_bytes)).clamp(1, TXN_OPS),
            writes: Cell::new(0),
            deleted: Cell::new(0),
            retries: Cell::new(0),
        }
    }

    /// The object of a write, and the version that it creates.
    fn write_target(&self, write: u64) -> (u64, i64) {
        let count = self.objects.count;
        (write % count * self.stride % count, (write / count + 1) as i64)
    }

    /// Writes each key once, but starts no transaction after `span`. Returns the number of puts.
    pub(super) async fn write(self: &Rc<Self>, client: &Client, span: Duration) -> Result<u64> {
        let end = self.writes.get() + self.objects.count;
        self.run_clients(WRITE_CLIENTS, client, span, async move |data, client, _| {
            let first = data.writes.get();
            data.writes.set(end.min(first + data.txn_puts));
            let writes = first..data.writes.get();
            if !writes.is_empty() {
                data.commit(client, writes.clone()).await?;
            }
            Ok(writes.end - writes.start)
        })
        .await
    }

    /// A failed transaction may have been applied. Its comparison makes it safe to repeat.
    async fn commit(&self, client: &Client, writes: Range<u64>) -> Result<()> {
        let (first, version) = self.write_target(writes.start);
        let mut attempt = 1;
        loop {
            let compare = vec![Compare {
                key: self.objects.key(first),
                target: CompareTarget::Version.into(),
                target_union: Some(TargetUnion::Version(version - 1)),
                ..Compare::default()
            }];
            let targets = writes.clone().map(|write| self.write_target(write));
            let puts = targets.map(|(number, version)| {
                put_op(self.objects.key(number), self.objects.value(number, version), 0)
            });
            match client
                .kv_client()
                .txn(TxnRequest { compare, success: puts.collect(), failure: Vec::new() })
                .await
            {
                Ok(response) => {
                    ensure!(
                        response.get_ref().succeeded || attempt > 1,
                        "object {first} has a wrong version"
                    );
                    return Ok(());
                }
                Err(status) if attempt == WRITE_ATTEMPTS_MAX => return Err(status.into()),
                Err(status) => eprintln!("bench: repeating a transaction: {}", status.message()),
            }
            attempt += 1;
            self.retries.set(self.retries.get() + 1);
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads random keys for `span`; returns their number.
    pub(super) async fn get(self: &Rc<Self>, client: &Client, span: Duration) -> Result<u64> {
        self.run_clients(GET_CLIENTS, client, span, async |data, client, random| {
            data.check_recent_write(client, random.next_below(data.objects.count), false).await.map(|()| 1)
        })
        .await
    }

    /// Lists random collections in pages for `span`; returns the number of keys.
    pub(super) async fn list(self: &Rc<Self>, client: &Client, span: Duration) -> Result<u64> {
        self.run_clients(LIST_CLIENTS, client, span, async |data, client, random| {
            let number = random.next_below(data.objects.count);
            let mut expected = data.objects.collection_range(number);
            let keys = expected.end - expected.start;
            let all = prefix_range_request(&data.objects.collection_prefix(number));
            let pages = client.range_in_pages(RangeRequest { limit: PAGE_KEYS, ..all }, |_, page| {
                for pair in &page.kvs {
                    let number = data.objects.check_value(pair)?;
                    ensure!(expected.next() == Some(number), "object {number} is out of order in a list");
                }
                Ok(())
            });
            pages.await?;
            ensure!(expected.is_empty(), "a list ends early");
            Ok(keys)
        })
        .await
    }

    /// Deletes one collection after the other, until half of the keys are gone; returns their number.
    pub(super) async fn delete_half(&self, client: &Client) -> Result<u64> {
        while self.deleted.get() < self.objects.count / 2 {
            let numbers = self.objects.collection_range(self.deleted.get());
            let (key, range_end) = prefix_range(&self.objects.collection_prefix(numbers.start));
            let request = DeleteRangeRequest { key, range_end, prev_kv: false };
            let deleted = client.kv_client().delete_range(request).await?.into_inner().deleted;
            ensure!(
                deleted as u64 == numbers.end - numbers.start,
                "{deleted} keys of {numbers:?} were deleted"
            );
            self.deleted.set(numbers.end);
        }
        Ok(self.deleted.get())
    }

    /// Checks the value of the write that is `age` writes before the last one. `age` is below the number of keys.
    pub(super) async fn check_recent_write(
        &self,
        client: &Client,
        age: u64,
        serializable: bool,
    ) -> Result<()> {
        let (number, version) = self.write_target(self.writes.get() - 1 - age);
        let request = RangeRequest { key: self.objects.key(number), serializable, ..RangeRequest::default() };
        let response = client.range(request).await?;
        if number < self.deleted.get() {
            ensure!(response.kvs.is_empty(), "object {number} is not deleted");
            return Ok(());
        }
        let pair = response.kvs.first().with_context(|| format!("object {number} is missing"))?;
        ensure!(
            self.objects.check_value(pair)? == number && pair.version == version,
            "object {number} has version {}, not {version}",
            pair.version
        );
        Ok(())
    }

    /// Checks a member's number of keys, and values of all ages.
    pub(super) async fn check_member(&self, client: &Client) -> Result<()> {
        let keys = self.objects.count - self.deleted.get();
        let found =
            client.range(RangeRequest { count_only: true, ..prefix_range_request("/registry") }).await?.count;
        ensure!(found as u64 == keys, "a member has {found} keys, not {keys}");
        for sample in 0..SAMPLES {
            self.check_recent_write(client, sample * self.objects.count / SAMPLES, false).await?;
        }
        Ok(())
    }

    /// Each of `clients` repeats `step` for `span`, or until it returns zero. Returns the sum of all steps.
    async fn run_clients(
        self: &Rc<Self>,
        clients: u64,
        client: &Client,
        span: Duration,
        step: impl AsyncFn(&Self, &Client, &mut Rng) -> Result<u64> + Copy + 'static,
    ) -> Result<u64> {
        let begin = Instant::now();
        let mut tasks = JoinSet::new();
        for seed in 0..clients {
            let (data, client) = (Rc::clone(self), client.clone());
            tasks.spawn_local(async move {
                let (mut random, mut sum) = (Rng(seed), 0);
                while begin.elapsed() < span {
                    match step(&data, &client, &mut random).await? {
                        0 => break,
                        keys => sum += keys,
                    }
                }
                anyhow::Ok(sum)
            });
        }
        let mut sum = 0;
        while let Some(ended) = tasks.join_next().await {
            sum += ended??;
        }
        Ok(sum)
    }
}

/// A step that visits every number below `count` once. The golden ratio spreads any run of steps evenly.
fn scattering_stride(count: u64) -> u64 {
    let is_coprime = |&stride: &u64| {
        let (mut a, mut b) = (stride, count);
        while b > 0 {
            (a, b) = (b, a % b);
        }
        a == 1
    };
    ((count as f64 * 0.618_033_988_75) as u64..count).find(is_coprime).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pass_writes_every_key_once_and_out_of_order() {
        let data = Dataset::new(1000, 256);
        let mut pass: Vec<(u64, i64)> = (1000..2000).map(|write| data.write_target(write)).collect();
        assert!(pass.windows(2).all(|pair| pair[0].0.abs_diff(pair[1].0) > 300));
        pass.sort_unstable();
        assert!(pass.into_iter().eq((0..1000).map(|number| (number, 2))));
    }
}
