//! Writes through both APIs, and checks that every member has those that were acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::json;
use tests::json::base64;

use super::network::{ALL, Network};

pub(super) const LARGE_BYTES: usize = 1_400_000;
const SMALL_BYTES: usize = 20;
/// The pause of each writer of small values.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Api {
    V2,
    V3,
}

pub(super) struct Writes<'a> {
    network: &'a Network,
    acknowledged: Mutex<BTreeMap<(Api, String), String>>,
    pub(super) is_finished: AtomicBool,
}

impl<'a> Writes<'a> {
    pub(super) fn new(network: &'a Network) -> Self {
        Self { network, acknowledged: Mutex::default(), is_finished: AtomicBool::new(false) }
    }

    /// Writes a value that cannot be compressed.
    pub(super) fn put(&self, member: usize, api: Api, key: &str, bytes: usize) -> anyhow::Result<()> {
        let value = Alphanumeric.sample_string(&mut rand::rng(), bytes);
        match api {
            Api::V2 => drop(self.network.v2(member, "PUT", key, &[("value", &value)])?),
            Api::V3 => drop(self.network.v3(
                member,
                "kv/put",
                &json!({"key": base64(key), "value": base64(&value)}),
            )?),
        }
        self.acknowledged.lock().insert((api, key.to_owned()), value);
        Ok(())
    }

    /// Writes small values until the test is finished. Fails if none was acknowledged.
    pub(super) fn put_small_values(&self, member: usize, api: Api) -> anyhow::Result<()> {
        let mut has_succeeded = false;
        for number in (0..u32::MAX).take_while(|_| !self.is_finished.load(Ordering::Relaxed)) {
            has_succeeded |= self.put(member, api, &format!("/small-{member}-{number}"), SMALL_BYTES).is_ok();
            // Reason to sleep: the small writes must not fill the link.
            thread::sleep(PAUSE);
        }
        ensure!(has_succeeded, "member {member} has acknowledged no small write of {api:?}");
        Ok(())
    }

    /// Whether `member` has applied a write of `key`.
    pub(super) fn is_applied(&self, member: usize, api: Api, key: &str) -> bool {
        let range = json!({"key": base64(key), "serializable": true, "count_only": true});
        match api {
            Api::V2 => self.network.v2(member, "GET", &format!("{key}?quorum=false"), &[]).is_ok(),
            Api::V3 => self.network.v3(member, "kv/range", &range).is_ok_and(|found| found["count"] == "1"),
        }
    }

    /// To be called when all members have caught up.
    pub(super) fn check_none_is_lost(&self) -> anyhow::Result<()> {
        for member in ALL {
            let range = json!({"key": base64("/"), "range_end": base64("0"), "serializable": true});
            let v3 = self.network.v3(member, "kv/range", &range)?;
            let v2 = self.network.v2(member, "GET", "/?quorum=false", &[])?.nodes();
            for ((api, key), value) in &*self.acknowledged.lock() {
                let is_there = if *api == Api::V2 {
                    v2.iter().any(|node| (&node.0, &node.1) == (key, value))
                } else {
                    let (key, value) = (base64(key), base64(value));
                    v3["kvs"]
                        .as_array()
                        .into_iter()
                        .flatten()
                        .any(|kv| kv["key"] == key && kv["value"] == value)
                };
                ensure!(is_there, "member {member} has lost the acknowledged write of {key} in {api:?}");
            }
        }
        Ok(())
    }
}
