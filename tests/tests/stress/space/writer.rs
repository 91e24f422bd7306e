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
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use testbed::prefix::{Change, Churn, Prefix, text_pool};

use super::TIMEOUT;
use super::mix::Mix;

const TXN_BYTES_MAX: u64 = 900_000;
const TXN_OPS_MAX: u64 = 128;
const LEASE_SECONDS: i64 = 3;

pub(super) struct Writer {
    address: SocketAddr,
    random: StdRng,
    pool: String,
    round: u64,
    v2_queue: VecDeque<String>,
}

impl Writer {
    pub(super) fn new(address: SocketAddr, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let pool = text_pool(&mut random);
        Self { address, random, pool, round: 0, v2_queue: VecDeque::new() }
    }

    pub(super) fn load(&mut self, mix: &Mix) -> anyhow::Result<()> {
        for named @ (_, prefix) in mix.prefixes.iter().enumerate() {
            let keys = prefix.shuffled_keys(&mut self.random);
            self.write(named, &keys, Change::Put)?;
        }
        Ok(())
    }

    pub(super) fn write_round(&mut self, mix: &Mix) -> anyhow::Result<()> {
        for named @ (_, prefix) in mix.prefixes.iter().enumerate() {
            for (change, keys) in prefix.changes(self.round, &mut self.random) {
                self.write(named, &keys, change)?;
            }
        }
        self.round += 1;
        Ok(())
    }

    fn write(
        &mut self,
        named @ (_, prefix): (usize, &Prefix),
        keys: &[usize],
        change: Change,
    ) -> anyhow::Result<()> {
        if prefix.is_v2() { self.write_v2(prefix, keys) } else { self.write_v3(named, keys, change) }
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
                        value: prefix.value(&self.pool, &mut self.random).into(),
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
            let value = prefix.value(&self.pool, &mut self.random);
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
