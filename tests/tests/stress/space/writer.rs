//! Writes the data of a mix, and changes it. No request is repeated.

use std::collections::VecDeque;
use std::net::SocketAddr;

use ::tests::Client;
use ::tests::client::{lazy_channel, runtime};
use ::tests::v2::V2Client;
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::seq::index::sample;
use rand::{RngExt as _, SeedableRng as _};

use super::TIMEOUT;
use super::mix::{Churn, Mix, Prefix};

const POOL_BYTES: usize = 2 << 20;
const TXN_BYTES_MAX: u64 = 900_000;
const TXN_OPS_MAX: u64 = 128;
const LEASE_SECONDS: i64 = 3;
/// Keys get a lease in one of this many rounds, and are created again in the last of them.
const LEASE_ROUNDS: u64 = 8;

pub(super) struct Writer {
    address: SocketAddr,
    random: StdRng,
    /// Text that does not compress.
    pool: String,
    round: u64,
    v2_queue: VecDeque<String>,
}

#[derive(Clone, Copy)]
enum Change {
    Put,
    PutWithLease,
    Delete,
}

impl Writer {
    pub(super) fn new(address: SocketAddr, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let pool = Alphanumeric.sample_string(&mut random, POOL_BYTES);
        Self { address, random, pool, round: 0, v2_queue: VecDeque::new() }
    }

    pub(super) fn load(&mut self, mix: &Mix) -> anyhow::Result<()> {
        for named @ (_, prefix) in mix.prefixes.iter().enumerate() {
            let keys = sample(&mut self.random, prefix.keys as usize, prefix.keys as usize).into_vec();
            match prefix.churn {
                Churn::V2Overwrite | Churn::V2Queue => self.write_v2(prefix, &keys)?,
                _ => self.write_v3(named, &keys, Change::Put)?,
            }
        }
        Ok(())
    }

    pub(super) fn write_round(&mut self, mix: &Mix) -> anyhow::Result<()> {
        for named @ (_, prefix) in mix.prefixes.iter().enumerate() {
            let (all, count) = (prefix.keys as usize, prefix.keys_per_round as usize);
            let keys = sample(&mut self.random, all, count).into_vec();
            let from = |first: usize| (first..first + count).collect::<Vec<_>>();
            match (prefix.churn, self.round % LEASE_ROUNDS + 1) {
                (Churn::Cold, _) => {}
                (Churn::Expire, 1) => self.write_v3(named, &from(0), Change::PutWithLease)?,
                (Churn::Expire, LEASE_ROUNDS) => self.write_v3(named, &from(0), Change::Put)?,
                (Churn::Overwrite | Churn::Expire, _) => self.write_v3(named, &keys, Change::Put)?,
                (Churn::Recreate, _) => {
                    self.write_v3(named, &keys, Change::Delete)?;
                    self.write_v3(named, &keys, Change::Put)?;
                }
                (Churn::Queue, _) => {
                    let oldest = self.round as usize * count;
                    self.write_v3(named, &from(oldest), Change::Delete)?;
                    self.write_v3(named, &from(oldest + all), Change::Put)?;
                }
                (Churn::V2Overwrite | Churn::V2Queue, _) => self.write_v2(prefix, &keys)?,
            }
        }
        self.round += 1;
        Ok(())
    }

    fn value(&mut self, prefix: &Prefix) -> String {
        let noise = (prefix.value_bytes / prefix.compression) as usize;
        let start = self.random.random_range(0..POOL_BYTES - noise);
        "a".repeat(prefix.value_bytes as usize - noise) + &self.pool[start..start + noise]
    }

    fn write_v3(
        &mut self,
        (name, prefix): (usize, &Prefix),
        keys: &[usize],
        change: Change,
    ) -> anyhow::Result<()> {
        let mut kv = KvClient::new(lazy_channel(self.address, TIMEOUT)?);
        let leases = Client::with_timeout(self.address, TIMEOUT)?;
        for keys in keys.chunks((TXN_BYTES_MAX / prefix.value_bytes).clamp(1, TXN_OPS_MAX) as usize) {
            let lease =
                if matches!(change, Change::PutWithLease) { leases.grant_lease(LEASE_SECONDS)? } else { 0 };
            let operation = |number: &usize| {
                let key = format!("/{name}/{number:08}").into();
                let request = if matches!(change, Change::Delete) {
                    Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
                } else {
                    Request::RequestPut(PutRequest {
                        key,
                        value: self.value(prefix).into(),
                        lease,
                        ..Default::default()
                    })
                };
                RequestOp { request: Some(request) }
            };
            let success = keys.iter().map(operation).collect();
            runtime().block_on(kv.txn(TxnRequest { success, ..Default::default() }))?;
        }
        Ok(())
    }

    fn write_v2(&mut self, prefix: &Prefix, keys: &[usize]) -> anyhow::Result<()> {
        let mut client = V2Client::new(&[self.address], TIMEOUT);
        let mut request = |method, path: &str, form: &[(&str, &str)]| {
            let response = client.request(method, path, form)?;
            ensure!(response.status < 300, "{method} {path}: {}", response.body);
            response.node("key").as_str().map(str::to_owned).context("the response has no key")
        };
        for key in keys {
            let value = self.value(prefix);
            if prefix.churn == Churn::V2Overwrite {
                request("PUT", &format!("/state/{key}"), &[("value", &value)])?;
                continue;
            }
            self.v2_queue.push_back(request("POST", "/queue", &[("value", &value)])?);
            for oldest in self.v2_queue.drain(..self.v2_queue.len().saturating_sub(prefix.keys as usize)) {
                request("DELETE", &oldest, &[])?;
            }
        }
        Ok(())
    }
}
