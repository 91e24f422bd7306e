//! One client for each member, which reads and writes whenever that member serves.
//!
//! INVARIANT: each read is checked against all writes that any member had acknowledged before. A second cluster fails that
//! check, or makes the first one fail it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::tests::Client;
use anyhow::{Context as _, ensure};
use parking_lot::Mutex;

const PREFIX: &str = "key-";
const REQUEST_INTERVAL: Duration = Duration::from_millis(25);

/// What the clients share.
#[derive(Default)]
pub(super) struct Clients {
    /// Keys with their revisions. Each key is written once.
    acknowledged: Mutex<BTreeSet<(String, i64)>>,
    next_key: AtomicU64,
    is_stopped: AtomicBool,
}

impl Clients {
    pub(super) fn write(&self, client: &Client) -> anyhow::Result<()> {
        let key = format!("{PREFIX}{}", self.next_key.fetch_add(1, Ordering::Relaxed));
        let revision = client.put(&key, "value")?;
        self.acknowledged.lock().insert((key, revision));
        Ok(())
    }

    /// Reads all keys, and fails if a write is missing. Returns the member's id, or `None` if it does not serve.
    pub(super) fn check(&self, client: &Client) -> anyhow::Result<Option<u64>> {
        let mut missing = self.acknowledged.lock().clone();
        let Ok(reply) = client.get_prefix(PREFIX) else { return Ok(None) };
        for pair in &reply.kvs {
            missing.remove(&(String::from_utf8_lossy(&pair.key).into_owned(), pair.mod_revision));
        }
        let id = reply.header.context("a reply has no header")?.member_id;
        ensure!(missing.is_empty(), "member {id:x} serves without the acknowledged writes {missing:?}");
        Ok(Some(id))
    }

    /// Runs one client until [`Self::stop`]. `lost_id` is an id under which its member must not serve.
    pub(super) fn run(&self, client: &Client, lost_id: Option<u64>) -> anyhow::Result<()> {
        while !self.is_stopped.load(Ordering::Relaxed) {
            if let Some(id) = self.check(client)? {
                ensure!(Some(id) != lost_id, "member {id:x} has lost its data, and serves under its old id");
                // A write that fails was promised to nobody.
                drop(self.write(client));
            }
            // Reason to sleep: limits the rate, so that the clients do not starve the members.
            std::thread::sleep(REQUEST_INTERVAL);
        }
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
