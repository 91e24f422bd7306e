//! A client that is the only writer of its keys, so that it knows exactly what every read must return.
//!
//! Each write is conditional on a counter, and is repeated until it is answered. So it takes effect exactly once, even
//! if an earlier attempt is executed late.

use std::collections::BTreeMap;

use ::tests::json::base64;
use anyhow::ensure;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::failover_client::{FailoverClient, decode_base64_field};

const KEYS: u32 = 8;

pub(super) struct ExclusiveWriter {
    session: FailoverClient,
    number: u64,
    rng: StdRng,
    /// The number of writes so far, which is the version of the key `count`.
    count: u64,
    /// The other keys with their values, and whether they are attached to the lease.
    keys: BTreeMap<String, (String, bool)>,
    lease: Option<u64>,
    /// The v2 node's value; 0 before it exists.
    v2_count: u64,
}

impl ExclusiveWriter {
    pub(super) fn new(session: FailoverClient, number: u64, rng: StdRng) -> Self {
        Self { session, number, rng, count: 0, keys: BTreeMap::new(), lease: None, v2_count: 0 }
    }

    /// Executes and checks one operation.
    pub(super) fn run_random_operation(&mut self) -> anyhow::Result<()> {
        // The member that has acknowledged a write has also applied it; only the others could be stale.
        if self.rng.random_ratio(1, 20) {
            self.session.switch_to_next_member();
        }
        match self.rng.random_range(0..100) {
            0..45 => self.write(),
            45..70 => self.read_and_check_keys(),
            70..73 => self.grant_or_revoke_lease(),
            73..88 => self.write_v2(),
            _ => self.read_v2(),
        }
    }

    fn write(&mut self) -> anyhow::Result<()> {
        let counter = base64(&format!("count/{}", self.number));
        let key = format!("keys/{}/{}", self.number, self.rng.random_range(0..KEYS));
        let value = self.count.to_string();
        let lease = self.lease.filter(|_| self.rng.random_bool(0.3));
        let is_put = self.rng.random_bool(0.8);
        let change = if is_put {
            json!({"request_put": {"key": base64(&key), "value": base64(&value), "lease": lease.unwrap_or(0).to_string()}})
        } else {
            json!({"request_delete_range": {"key": base64(&key)}})
        };
        let txn = json!({
            "compare": [{"key": counter, "target": "VERSION", "version": value}],
            "success": [{"request_put": {"key": counter}}, change],
            "failure": [{"request_range": {"key": counter}}],
        });
        let reply = self.session.v3_with_retry("kv/txn", &txn.to_string())?;
        self.count += 1;
        let found = &reply["responses"][0]["response_range"]["kvs"][0]["version"];
        let was_repeated = self.session.attempts > 1 && found.as_str() == Some(&self.count.to_string());
        ensure!(reply["succeeded"] == true || was_repeated, "write {} of {key}: {reply}", self.count);
        if is_put {
            self.keys.insert(key, (value, lease.is_some()));
        } else {
            self.keys.remove(&key);
        }
        Ok(())
    }

    pub(super) fn read_and_check_keys(&mut self) -> anyhow::Result<()> {
        let [key, end] = ['/', '0'].map(|last| base64(&format!("keys/{}{last}", self.number)));
        let reply =
            self.session.v3_with_retry("kv/range", &json!({"key": key, "range_end": end}).to_string())?;
        let pair = |pair: &Value| {
            (
                decode_base64_field(&pair["key"]),
                (decode_base64_field(&pair["value"]), !pair["lease"].is_null()),
            )
        };
        let found: BTreeMap<_, _> = reply["kvs"].as_array().into_iter().flatten().map(pair).collect();
        ensure!(found == self.keys, "a range returns {found:?}, and not {:?}", self.keys);
        Ok(())
    }

    fn grant_or_revoke_lease(&mut self) -> anyhow::Result<()> {
        let reply = if let Some(lease) = self.lease.take() {
            self.keys.retain(|_, (_, is_leased)| !*is_leased);
            self.session.v3_with_retry("lease/revoke", &json!({"ID": lease.to_string()}).to_string())?
        } else {
            let lease = self.lease.insert(self.rng.random_range(1..1 << 62));
            self.session
                .v3_with_retry("lease/grant", &json!({"ID": lease.to_string(), "TTL": 3600}).to_string())?
        };
        ensure!(reply["header"].is_object() || self.session.attempts > 1, "a lease: {reply}");
        Ok(())
    }

    fn write_v2(&mut self) -> anyhow::Result<()> {
        let condition = match self.v2_count {
            0 => "prevExist=false".to_owned(),
            count => format!("prevValue={count}"),
        };
        self.v2_count += 1;
        let form = format!("value={}&{condition}", self.v2_count);
        let reply = self.session.v2_with_retry("PUT", &format!("count/{}", self.number), &form)?;
        if reply["node"].is_object() {
            return Ok(());
        }
        ensure!(self.session.attempts > 1, "v2 write {}: {reply}", self.v2_count);
        self.read_v2()
    }

    pub(super) fn read_v2(&mut self) -> anyhow::Result<()> {
        let reply = self.session.v2_with_retry("GET", &format!("count/{}?quorum=true", self.number), "")?;
        let found = reply["node"]["value"].as_str().unwrap_or("0");
        ensure!(found == self.v2_count.to_string(), "v2 returns {reply}, and not {}", self.v2_count);
        Ok(())
    }
}
