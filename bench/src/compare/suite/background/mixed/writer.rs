//! Writes the data of a mixed seed, and changes it. No request is repeated.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, bail};
use proto::etcdserverpb::LeaseRevokeRequest;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::Value;
use testbed::prefix::{Change, Churn, Prefix};

use super::scenario::{Feature, Mixed};
use crate::compare::suite::background::keys::{LEASE_SECONDS, delete_op, for_each_key};
use crate::compare::suite::client::{Client, put_op};
use crate::stream::HttpConnection;

pub(super) struct Writer<'a> {
    scenario: &'a Mixed,
    address: String,
    pool: &'a str,
    random: StdRng,
    round: u64,
    v2_queue: VecDeque<String>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(scenario: &'a Mixed, address: String, pool: &'a str) -> Self {
        let random = StdRng::seed_from_u64(scenario.seed);
        Self { scenario, address, pool, random, round: 0, v2_queue: VecDeque::new() }
    }

    pub(super) async fn load(&mut self, client: &Client) -> Result<()> {
        for (name, prefix) in self.scenario.prefixes.iter().enumerate() {
            let keys = prefix.shuffled_keys(&mut self.random);
            self.write(client, name, prefix, Change::Put, keys).await?;
        }
        Ok(())
    }

    pub(super) async fn write_rounds(&mut self, client: &Client, rounds: u64) -> Result<()> {
        for _ in 0..rounds {
            for (name, prefix) in self.scenario.prefixes.iter().enumerate() {
                for (change, keys) in prefix.changes(self.round, &mut self.random) {
                    self.write(client, name, prefix, change, keys).await?;
                }
            }
            self.round += 1;
        }
        Ok(())
    }

    pub(super) async fn import(&mut self, client: &Client) -> Result<()> {
        let Mixed { import, prefixes, .. } = self.scenario;
        let keys = import.shuffled_keys(&mut self.random);
        self.write(client, prefixes.len(), import, Change::Put, keys).await
    }

    async fn write(
        &mut self,
        client: &Client,
        name: usize,
        prefix: &Prefix,
        change: Change,
        mut keys: Vec<usize>,
    ) -> Result<()> {
        if !self.scenario.has(Feature::Scattered) {
            keys.sort_unstable();
        }
        if prefix.is_v2() {
            return self.write_v2(prefix, &keys).await;
        }
        let lease = if change == Change::PutWithLease { client.grant_lease(LEASE_SECONDS).await? } else { 0 };
        let operation = |key| match change {
            Change::Delete => delete_op(key),
            Change::Put | Change::PutWithLease => {
                put_op(key, prefix.value(self.pool, &mut self.random).into(), lease)
            }
        };
        for_each_key(client, &format!("/{name}"), &keys, prefix.value_bytes, operation).await?;
        if change == Change::PutWithLease {
            client.lease_client().lease_revoke(LeaseRevokeRequest { id: lease }).await?;
        }
        Ok(())
    }

    async fn write_v2(&mut self, prefix: &Prefix, keys: &[usize]) -> Result<()> {
        let mut connection = HttpConnection::connect_keeping(&self.address, usize::MAX).await?;
        let mut request = async |method: &str, key: &str, form: &str| {
            if let Some(failure) =
                connection.send_form(method, &format!("/v2/keys{key}"), form).await?.failure
            {
                bail!("{method} {key}: {failure}");
            }
            let response: Value = serde_json::from_slice(connection.response_body())?;
            response["node"]["key"].as_str().map(str::to_owned).context("the response has no key")
        };
        for key in keys {
            let form = format!("value={}", prefix.value(self.pool, &mut self.random));
            if prefix.churn == Churn::V2Overwrite {
                request("PUT", &format!("/state/{key}"), &form).await?;
                continue;
            }
            self.v2_queue.push_back(request("POST", "/queue", &form).await?);
            for oldest in self.v2_queue.drain(..self.v2_queue.len().saturating_sub(prefix.keys as usize)) {
                request("DELETE", &oldest, "").await?;
            }
        }
        Ok(())
    }
}
